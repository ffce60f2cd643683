"""Embeds gunicorn in the `fastcore` command.

Each service supplies a function that loads its settings and returns a `Plan` (gunicorn options and callbacks). It is
called at start-up and again on each SIGHUP.
"""

import gc
import math
from collections.abc import Callable
from typing import Any

from gunicorn.app.base import BaseApplication

from fastcore.worker import STOP_SECONDS
from fastcore_services.common.process.arbiter import ServiceArbiter
from fastcore_services.common.process.listeners import BACKLOG
from fastcore_services.common.process.plan import Plan
from fastcore_services.common.process.process_directory import memory_directory

WORKER_CLASS = "fastcore.worker.FastcoreWorker"


def heartbeat_directory() -> str | None:
    """Return a memory-backed directory for gunicorn's heartbeat files (`worker_tmp_dir`), or None if there is none.

    If the files were on a disk that stalls, the master would kill healthy workers.
    """
    directory = memory_directory()
    return str(directory) if directory else None


def service_options(name: str, settings: Any, *, workers: int, connections: int) -> dict[str, Any]:
    """Return the gunicorn settings that all services use."""
    return {
        "bind": [str(address) for address in settings.addresses()],
        "workers": workers,
        "worker_class": WORKER_CLASS,
        "worker_connections": connections,
        "graceful_timeout": math.ceil(settings.timeouts.drain / 1000) + STOP_SECONDS,
        "backlog": BACKLOG,
        "pidfile": settings.pid_file,
        "proc_name": f"fastcore {name}",
        # Disable gunicorn's control socket. Its default path is the same for all of a user's gunicorn instances, so two
        # services would overwrite each other's socket.
        "control_socket_disable": True,
        "worker_tmp_dir": heartbeat_directory(),
    }


class ServiceApplication(BaseApplication):  # type: ignore[misc]
    """A gunicorn application that calls `plan` at start-up and on each HUP. Workers inherit the result through fork."""

    def __init__(self, plan: Callable[[], Plan], *, single_worker: bool = False):
        self.single_worker = single_worker
        self.make_plan = plan
        self.plan = plan()
        super().__init__()

    def load_config(self) -> None:
        for name, value in self.plan.options.items():
            self.cfg.set(name, value)

    def load(self) -> Any:
        return self.plan.load()

    def use_plan(self, plan: Plan) -> None:
        """Replace gunicorn's options with those in `plan`.

        An invalid option raises an exception, unlike in gunicorn's own config loader, which exits the process.
        """
        self.plan = plan
        self.load_default_config()
        self.load_config()

    def run(self) -> None:
        # Exclude all existing objects from garbage collection; they live as long as the process. Otherwise each
        # worker's first collection would write to them, and so copy the memory pages that it shares with the master.
        gc.freeze()
        ServiceArbiter(self).run()
