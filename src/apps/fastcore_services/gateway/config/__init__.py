"""The gateway's configuration: schema, validation and loading."""

from fastcore_services.gateway.config.loader import checked, load_settings

__all__ = ["checked", "load_settings"]
