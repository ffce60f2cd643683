"""The control plane: health checks, metrics, and the admin API and web console for connections and channels."""

from fastcore_services.realtime.control.app import create_app as create_app
