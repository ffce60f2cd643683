"""The control plane: health, figures, and who is connected."""

from fastcore_services.realtime.control.app import create_app as create_app
