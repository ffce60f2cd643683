"""gunicorn worker that serves a WSGI application, or a raw-socket service, on fastcore's reactor.

    gunicorn -k fastcore.worker.FastcoreWorker yourapp:app

If the application has a `fastcore_service` attribute (see `Service`), that service claims listeners for its data plane.
All other listeners serve the WSGI application. The worker is a replacement for gunicorn's `gevent` worker,
and takes the same settings, hooks and signals. docs/toolkit/worker.md lists the differences.

Before it forks, the master creates one shared memory region, `FastcoreWorker.region`, which contains
`FastcoreWorker.metrics`. The region survives SIGHUP, and also SIGUSR2 because the new master inherits its descriptor.
During a reload, old workers keep serving until a new worker has imported the application (`fastcore.worker.handoff`).
"""

from fastcore._internal.wsgi import ClientDisconnectedError
from fastcore.worker._worker import REGION_BYTES, REGION_FD, REGION_PROCESSES, STOP_SECONDS, FastcoreWorker, Service
from fastcore.worker.logger import Logger
from fastcore.worker.server import wsgi_server

__all__ = [
    "REGION_BYTES",
    "REGION_FD",
    "REGION_PROCESSES",
    "STOP_SECONDS",
    "ClientDisconnectedError",
    "FastcoreWorker",
    "Logger",
    "Service",
    "wsgi_server",
]
