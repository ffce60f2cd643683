"""gunicorn worker that serves a WSGI application, or a raw-socket service, on fastcore's reactor.

    gunicorn -k fastcore.worker.FastcoreWorker yourapp:app

Each listener gets a protocol. What gunicorn loads may have an attribute `fastcore_service` (see `Service`): it takes
the listeners its data plane wants; all others serve the WSGI application through `fastcore.wsgi`. Signals keep
gunicorn's meaning, and its settings for limits, keep-alive, proxies, hooks and logs are respected. `certfile` is not
supported. `timeout` is only the worker's heartbeat; see BODY_TIMEOUT and WRITE_TIMEOUT for the limits on clients.

The master makes one shared memory region before it forks: `FastcoreWorker.region`, with `FastcoreWorker.metrics` in it.
It survives HUP because the master does, and USR2 because the new master inherits the descriptor and its number. There
the workers also see whether their successors serve yet (`fastcore.worker.handoff`): a reload makes no connection wait for
an application that is still being imported.
"""

from fastcore.worker._worker import REGION_BYTES, REGION_FD, REGION_PROCESSES, FastcoreWorker, Service, wsgi_server
from fastcore.worker.logger import Logger

__all__ = ["REGION_BYTES", "REGION_FD", "REGION_PROCESSES", "FastcoreWorker", "Logger", "Service", "wsgi_server"]
