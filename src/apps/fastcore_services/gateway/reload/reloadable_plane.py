"""Combines a worker's data plane with the reloader that updates its configuration."""

import socket
from collections.abc import Callable

from fastcore.reactor import Reactor
from fastcore.worker import FastcoreWorker
from fastcore_services.gateway.data.plane import DataPlane
from fastcore_services.gateway.reload.htpasswd import refresh_users
from fastcore_services.gateway.reload.reloader import Reloader
from fastcore_services.gateway.reload.source import ConfigSource


class ReloadablePlane(DataPlane):
    """A data plane that applies configuration changes while it runs.

    Args:
        on_control_change: Called after a change to the control plane's settings has been applied.
    """

    def __init__(self, config_source: ConfigSource, on_control_change: Callable[[], None]):
        self._config_source = config_source.newest()
        self._on_control_change = on_control_change
        super().__init__(refresh_users(self._config_source.settings))
        self.reloader: Reloader | None = None

    def start(self, worker: FastcoreWorker, reactor: Reactor, listeners: list[socket.socket]) -> list[socket.socket]:
        data_listeners = super().start(worker, reactor, listeners)
        self.reloader = Reloader(self._config_source, self, worker.metrics, self._on_control_change)
        self.reloader.start()
        return data_listeners

    def drain(self) -> None:
        assert self.reloader is not None
        self.reloader.stop_following()
        super().drain()

    def stop(self) -> None:
        if self.reloader is not None:
            self.reloader.stop()
        super().stop()
