"""uvicorn's gunicorn worker, adapted to reloads behind the gateway."""

import signal
from typing import Any

from uvicorn_worker import UvicornWorker

OLD_WORKER_SECONDS = 3600  # How long streams and background tasks may continue after HUP.


class AsgiWorker(UvicornWorker):  # type: ignore[misc]
    """Stops when gunicorn's reloader clears `alive`, which the base class ignores."""

    def __init__(self, *args: Any, **kwargs: Any):
        super().__init__(*args, **kwargs)
        self.config.timeout_notify = 0  # uvicorn then calls `callback_notify` every second.
        self.config.root_path = self.cfg.root_path
        # Busy keep-alive connections end with `Connection: close`, instead of closing while a request is in transit.
        self.config.timeout_lame_duck = 1
        # In these modes the next process starts only after this one has ended, so a stream must not keep it for long.
        blocks_successor = self.cfg.reload or self.cfg.max_requests
        self.config.timeout_graceful_shutdown = self.cfg.graceful_timeout if blocks_successor else OLD_WORKER_SECONDS

    async def callback_notify(self) -> None:
        await super().callback_notify()
        if not self.alive:
            signal.raise_signal(signal.SIGTERM)
