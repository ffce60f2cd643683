"""uvicorn's gunicorn worker, adapted to reloads behind the gateway."""

import os
import sys
import time
from typing import Any

from gunicorn.arbiter import Arbiter
from uvicorn import Server
from uvicorn_worker import UvicornWorker

OLD_WORKER_SECONDS = 3600  # How long streams and background tasks may continue after HUP.


class AsgiWorker(UvicornWorker):  # type: ignore[misc]
    """Lets an old process finish its streams and background tasks.

    gunicorn's watchdog replaces a process whose event loop is blocked while it serves. It begins with the first
    heartbeat, which uvicorn sends after the application's start-up, and is suspended while the process drains.
    """

    def __init__(self, *args: Any, **kwargs: Any):
        super().__init__(*args, **kwargs)
        self.config.root_path = self.cfg.root_path
        # Busy keep-alive connections end with `Connection: close`, instead of closing while a request is in transit.
        self.config.timeout_lame_duck = 1
        # With `max_requests`, the replacement starts only after this process has exited, so an open stream must not
        # delay that exit for long.
        blocks_successor = bool(self.cfg.max_requests)
        self.config.timeout_graceful_shutdown = self.cfg.graceful_timeout if blocks_successor else OLD_WORKER_SECONDS

    async def _serve(self) -> None:
        self.config.app = self.wsgi
        self._install_sigquit_handler()
        server = _Server(self)
        await server.serve(sockets=self.sockets)
        if not server.started:
            sys.exit(Arbiter.WORKER_BOOT_ERROR)

    def suspend_watchdog(self) -> None:
        """Date the last heartbeat to the end of the drain. A process that still hangs after that is killed."""
        self.config.callback_notify = None
        end = time.monotonic() + self.config.timeout_graceful_shutdown
        os.utime(self.tmp.fileno(), (end, end))


class _Server(Server):
    def __init__(self, worker: AsgiWorker):
        super().__init__(worker.config)
        self._worker = worker

    async def shutdown(self, sockets: Any = None) -> None:
        self._worker.suspend_watchdog()
        # uvicorn would accept connections until the end of `timeout_lame_duck`, and close the last ones unanswered.
        for listener in self.servers:
            listener.close()
        await super().shutdown(sockets)
