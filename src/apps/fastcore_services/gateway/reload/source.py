"""The configuration state that the master passes to new workers."""

from dataclasses import dataclass, replace

from fastcore_services.common.config.service_settings import Flags
from fastcore_services.gateway.config.model import Gateway, Route
from fastcore_services.gateway.config.restart_required import changes_needing_new_workers
from fastcore_services.gateway.reload.compiled import Compiled, no_yield
from fastcore_services.gateway.reload.shared_directory import Entry, SharedDirectory


@dataclass(frozen=True, slots=True)
class ConfigSource:
    """The configuration with which a worker starts, and what the worker needs to load later ones.

    That is the config file's path, the command-line flags and the directory that the workers share.
    """

    file: str | None
    flags: Flags | None
    directory: SharedDirectory
    entry: Entry
    compiled: Compiled
    settings: Gateway
    route_cache: dict[bytes, Route]
    """Unpickled routes, keyed by their pickled bytes."""
    drops_root: bool
    """Whether the master is root and the workers are not. The master then watches the config file."""
    launch_id: str
    """Differs after each HUP, so that new workers read the secrets of a stored configuration again."""

    def newest(self) -> ConfigSource:
        """Return a copy with the active configuration, so that a respawned worker does not start with a stale one."""
        entry = self.directory.current()
        if entry is None or entry.number == self.entry.number:
            return self
        compiled = self.directory.load(entry.number)
        settings, route_cache = compiled.settings(self.route_cache, no_yield)
        # The newest settings cannot be applied to this worker. Keep the old ones until the master replaces the worker.
        if changes_needing_new_workers(self.settings, settings):
            return self
        return replace(self, entry=entry, compiled=compiled, settings=settings, route_cache=route_cache)
