"""uvicorn's gunicorn worker, adapted to reloads behind the gateway."""

from typing import Any

from uvicorn_worker import UvicornWorker

OLD_WORKER_SECONDS = 3600  # How long streams and background tasks may continue after HUP.


class AsgiWorker(UvicornWorker):  # type: ignore[misc]
    """Lets an old process finish its streams and background tasks."""

    def __init__(self, *args: Any, **kwargs: Any):
        super().__init__(*args, **kwargs)
        self.config.root_path = self.cfg.root_path
        # Busy keep-alive connections end with `Connection: close`, instead of closing while a request is in transit.
        self.config.timeout_lame_duck = 1
        # With `max_requests`, the next process starts only after this one, so a stream must not keep it for long.
        blocks_successor = bool(self.cfg.max_requests)
        self.config.timeout_graceful_shutdown = self.cfg.graceful_timeout if blocks_successor else OLD_WORKER_SECONDS
