"""Settings for live reload and the configuration history."""

from fastcore_services.common.config.base import Section


class Reload(Section):
    watch: bool = True
    """Watch the config file and htpasswd files, and apply changes. If false, only HUP and `PUT /config` apply them."""
    directory: str | None = None
    """Directory of the configuration history, which must have mode 0700. By default the history is kept in memory and
    lost when the gateway stops.
    """
