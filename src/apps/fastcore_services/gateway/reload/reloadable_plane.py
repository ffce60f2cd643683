"""Combines a worker's data plane with the reloader that updates its configuration."""

import socket
from collections.abc import Callable

from fastcore.reactor import Reactor
from fastcore.worker import FastcoreWorker
from fastcore_services.gateway.data.plane import DataPlane
from fastcore_services.gateway.reload.reloader import Reloader
from fastcore_services.gateway.reload.source import ConfigSource


class ReloadablePlane:
    """A `fastcore.worker.Service` that runs the data plane and its reloader.

    Args:
        on_control_change: Called after a change to the control plane's settings has been applied.
    """

    exclusive = False

    def __init__(self, config_source: ConfigSource, on_control_change: Callable[[], None]):
        self._config_source, self._on_control_change = config_source.newest(), on_control_change
        self.plane = DataPlane(self._config_source.settings)
        self.reloader: Reloader | None = None

    def start(self, worker: FastcoreWorker, reactor: Reactor, listeners: list[socket.socket]) -> list[socket.socket]:
        data_listeners = self.plane.start(worker, reactor, listeners)
        self.reloader = Reloader(self._config_source, self.plane, worker.metrics, self._on_control_change)
        self.reloader.start()
        return data_listeners

    def drain(self) -> None:
        assert self.reloader is not None
        self.reloader.stop_following()
        self.plane.drain()

    def drained(self) -> bool:
        return self.plane.drained()

    def stop(self) -> None:
        if self.reloader is not None:
            self.reloader.stop()
        self.plane.stop()

    def reopen_logs(self) -> None:
        self.plane.reopen_logs()
