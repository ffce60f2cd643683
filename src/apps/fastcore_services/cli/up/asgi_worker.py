"""uvicorn's gunicorn worker, with support for gunicorn's `--reload`."""

import signal
from typing import Any

from uvicorn_worker import UvicornWorker


class AsgiWorker(UvicornWorker):  # type: ignore[misc]
    """Stops when gunicorn's reloader clears `alive`, which the base class ignores."""

    def __init__(self, *args: Any, **kwargs: Any):
        super().__init__(*args, **kwargs)
        self.config.timeout_notify = 0  # uvicorn then calls `callback_notify` every second.
        if self.cfg.reload:  # The new code starts only after this process has ended, so streams must not keep it.
            self.config.timeout_graceful_shutdown = self.cfg.graceful_timeout

    async def callback_notify(self) -> None:
        await super().callback_notify()
        if not self.alive:
            signal.raise_signal(signal.SIGTERM)
