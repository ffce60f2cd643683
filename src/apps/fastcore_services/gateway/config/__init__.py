"""The gateway's configuration: schema, validation and loading."""

from fastcore_services.gateway.config.loader import load_settings

__all__ = ["load_settings"]
