"""Settings for live reload and the configuration history."""

from typing import Annotated

from pydantic import Field

from fastcore_services.common.config.base import Section
from fastcore_services.common.config.units import Whole


class Reload(Section):
    watch: bool = True
    """Watch the config file and htpasswd files, and apply changes. If false, only HUP and `PUT /config` apply them."""
    keep: Annotated[int, Field(ge=1, le=1000), Whole] = 10
    """Number of configurations to keep for comparison and rollback."""
    directory: str | None = None
    """Directory of the configuration history, which must have mode 0700. By default the history is kept in memory and
    lost when the gateway stops.
    """
