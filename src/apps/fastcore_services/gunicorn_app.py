"""gunicorn as a library: one application class for every service of the `fastcore` command.

A service gives a function that reads its settings and one that makes its WSGI callable. HUP calls the first again; when
it finds problems they are logged and the running settings stay, where gunicorn alone would end the master.
"""

import contextlib
import gc
import logging
import sys
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from gunicorn.app.base import BaseApplication
from gunicorn.arbiter import Arbiter
from gunicorn.errors import HaltServer

from fastcore_services.exits import UNAVAILABLE
from fastcore_services.settings import InvalidSettings
from fastcore_services.settings_file import FileError
from fastcore_services.units import Address

WORKER_CLASS = "fastcore.worker.FastcoreWorker"
BACKLOG = 4096  # new connections that may queue while every worker is busy; the kernel cuts it to net.core.somaxconn
BOOT_ERROR_SUFFIX = f"exited with code {Arbiter.WORKER_BOOT_ERROR}."

log = logging.getLogger("fastcore")


@dataclass(frozen=True, slots=True)
class Plan:
    """How to run a service: gunicorn's settings, and the WSGI callable each worker makes after the fork."""

    options: Mapping[str, Any]
    load: Callable[[], Any]


def service_options(
    name: str, addresses: Iterable[Address], *, workers: int, connections: int, drain_ms: int, pid_file: str | None
) -> dict[str, Any]:
    """gunicorn's settings, as all services have them."""
    return {
        "bind": [str(address) for address in addresses],
        "workers": workers,
        "worker_class": WORKER_CLASS,
        "worker_connections": connections,
        "graceful_timeout": -(-drain_ms // 1000),
        "backlog": BACKLOG,
        "pidfile": pid_file,
        "proc_name": f"fastcore {name}",
        # One default control socket for all of a user's gunicorns: a second service would take the first one's away.
        "control_socket_disable": True,
        # The heartbeat file on a disk would stall with that disk, and the master kill a healthy worker.
        "worker_tmp_dir": "/dev/shm" if Path("/dev/shm").is_dir() else None,  # noqa: S108
    }


class ServiceApplication(BaseApplication):  # type: ignore[misc]
    """Runs `plan()`; on HUP runs it again. The callable and its settings reach the workers through fork."""

    def __init__(self, plan: Callable[[], Plan], *, single_worker: bool = False):
        self.single_worker = single_worker
        self._make_plan = plan
        self._plan = plan()
        super().__init__()

    def load_config(self) -> None:
        for name, value in self._plan.options.items():
            self.cfg.set(name, value)

    def load(self) -> Any:
        return self._plan.load()

    def accept_reload(self) -> bool:
        """Reads the settings again. False when they have problems: nothing may change then."""
        try:
            self._plan = self._make_plan()
        except (InvalidSettings, FileError) as error:
            log.error("reload refused, the running settings stay:\n%s", error)
            return False
        self.callable = None
        return True

    def run(self) -> None:
        # Everything imported so far lives as long as the process. Without this, each new worker's first garbage
        # collection would traverse those objects and thereby copy the pages that it shares with the master.
        gc.freeze()
        ServiceArbiter(self).run()


class ServiceArbiter(Arbiter):  # type: ignore[misc]
    """gunicorn's master, but a reload with wrong settings replaces no worker: connections and pools stay."""

    app: ServiceApplication

    def reload(self) -> None:
        if self.app.accept_reload():
            super().reload()

    def handle_ttin(self) -> None:
        if self.app.single_worker:  # A second worker would fail to lock the data directory, and stop the master.
            log.warning("TTIN ignored: this service supports only one worker")
        else:
            super().handle_ttin()

    def start(self) -> None:
        # A worker that cannot start logs the cause itself. gunicorn's own exit code would only confuse.
        self.log.error_log.addFilter(lambda record: not record.getMessage().endswith(BOOT_ERROR_SUFFIX))
        super().start()

    def halt(self, reason: str | None = None, exit_status: int = 0) -> None:
        if exit_status != self.WORKER_BOOT_ERROR:
            super().halt(reason, exit_status)
        with contextlib.suppress(SystemExit, HaltServer):
            super().halt()
        sys.exit(UNAVAILABLE)
