"""Combines a worker's data plane with its access to the store, and with the reloader that updates its configuration."""

import logging
import socket
import sys
from collections.abc import Callable

from gunicorn.arbiter import Arbiter

from fastcore.reactor import Reactor
from fastcore.worker import FastcoreWorker
from fastcore_services.common.config.loader import InvalidSettingsError
from fastcore_services.gateway.data.plane import PREFIX, DataPlane
from fastcore_services.gateway.fleet.member import FleetMember
from fastcore_services.gateway.reload.htpasswd import refresh_users
from fastcore_services.gateway.reload.reloader import REFUSAL_MESSAGE, Reloader
from fastcore_services.gateway.reload.rollouts import Rollouts
from fastcore_services.gateway.reload.source import ConfigSource

log = logging.getLogger("fastcore.gateway")

LOAD_SECONDS = 5.0  # How long connections wait for a new gateway to load its store, before they receive 503.


class ReloadablePlane(DataPlane):
    """A data plane that applies configuration changes while it runs.

    Args:
        on_control_change: Called after a change to the control plane's settings has been applied.
    """

    def __init__(self, config_source: ConfigSource, on_control_change: Callable[[], None]):
        self._config_source = config_source.newest()
        self._on_control_change = on_control_change
        super().__init__(self._config_source.settings)
        self._reloader: Reloader | None = None

    def start(self, worker: FastcoreWorker, reactor: Reactor, listeners: list[socket.socket]) -> list[socket.socket]:
        source = self._config_source
        self.fleet = FleetMember(
            self.settings, source.directory, worker.region, worker.metrics, PREFIX, lambda: bool(self.settings.plans)
        )
        self.fleet.start(LOAD_SECONDS)
        reloader = Reloader(source, self, worker.metrics, self._on_control_change)
        try:
            self.settings = refresh_users(reloader.initial_settings(can_refuse=worker.can_refuse_reload))
        except InvalidSettingsError as error:
            reloader.rejected.inc()
            log.error(REFUSAL_MESSAGE, error)
            sys.exit(Arbiter.WORKER_BOOT_ERROR)
        data_listeners = super().start(worker, reactor, listeners)
        self._reloader = reloader
        self.rollouts = Rollouts(reloader, self)
        reloader.start()
        return data_listeners

    def drain(self) -> None:
        assert self._reloader is not None
        self._reloader.stop_following()
        super().drain()
        self.fleet.drain()

    def stop(self) -> None:
        if self._reloader is None:  # The worker has failed to start.
            return
        self._reloader.stop()
        self._stop_proxy()
        # The usage leaves first, because a slow collector of spans could take all the time that the worker has left.
        with self.fleet.stopping():
            self._flush_telemetry()
