"""Settings of the real-time server."""

from fastcore_services.realtime.config.settings import Realtime, load_settings

__all__ = ["Realtime", "load_settings"]
