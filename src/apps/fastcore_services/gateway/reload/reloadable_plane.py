"""The data plane with settings that change under it: what a worker serves, and its reloader beside it."""

import socket
from collections.abc import Callable

from fastcore.reactor import Reactor
from fastcore.worker import FastcoreWorker
from fastcore_services.gateway.data.plane import DataPlane
from fastcore_services.gateway.reload.reloader import Reloader
from fastcore_services.gateway.reload.source import Origin


class LivePlane:
    """Started, drained and stopped by the worker (fastcore.worker.Service). changed: called after other settings
    of the control plane have come into force."""

    succeeds = False

    def __init__(self, origin: Origin, changed: Callable[[], None]):
        self._origin, self._changed = origin.newest(), changed
        self.plane = DataPlane(self._origin.settings)
        self.reloader: Reloader | None = None

    def start(self, worker: FastcoreWorker, reactor: Reactor, listeners: list[socket.socket]) -> list[socket.socket]:
        taken = self.plane.start(worker, reactor, listeners)
        self.reloader = Reloader(self._origin, self.plane, worker.metrics, self._changed)
        self.reloader.start()
        return taken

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
