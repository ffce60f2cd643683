"""The `app` object that gunicorn imports, and the hook that gives it the gevent worker's main loop.

gunicorn has no API through which an application can take over the listening sockets, so this module replaces
`GeventWorker.run`. This package relies on gunicorn's internals, so pyproject.toml bounds its version.
"""

import functools
import inspect
import signal
import sys
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, NoReturn, TypeVar

import gunicorn
from gunicorn.app.base import BaseApplication
from gunicorn.arbiter import Arbiter
from gunicorn.workers.ggevent import GeventWorker

from fastcore._internal import logstream
from fastcore_services.common.process.container_init import remove_stale_pid_file
from fastcore_services.common.process.service_descriptor import ServiceDescriptor
from fastcore_services.common.process.stock_gunicorn.worker import StockWorker

Caller = TypeVar("Caller")


@dataclass(frozen=True)
class EntryPoint:
    """The `app` object that gunicorn imports. It only identifies the service that the workers must run.

    It holds no settings, so a reload picks up new ones even when gunicorn runs with `--preload`.
    """

    service: ServiceDescriptor[Any]

    def __call__(self, environ: dict[str, Any], start_response: Any) -> NoReturn:
        raise RuntimeError(f"`app` cannot be called by WSGI middleware or another server: {_usage(self.service)}")


def entry_point(service: ServiceDescriptor[Any]) -> EntryPoint:
    """Return the `app` object of `service`. Exits if gunicorn is loading it with a worker class other than gevent."""
    application = _find_caller(BaseApplication)
    if application is not None:
        if application.cfg.worker_class is not GeventWorker:
            _refuse(f"{_usage(service)}, but the worker class is {application.cfg.worker_class_str!r}")
        logstream.install()
        # Without --preload, the gunicorn master writes its log with blocking calls. Make the workers leave space in the
        # shared log pipe, so that they cannot fill it and stall the master.
        if not application.cfg.preload_app:
            logstream.reserve_capacity()
        _replace_main_loop()
        if application.cfg.preload_app and _find_caller(Arbiter) is not None:
            remove_stale_pid_file(application.cfg.pidfile)
    return EntryPoint(service)


@functools.cache
def _replace_main_loop() -> None:
    original: Callable[[GeventWorker], None] = GeventWorker.run

    def run(worker: GeventWorker) -> None:
        if not isinstance(worker.wsgi, EntryPoint):
            return original(worker)
        master: Any = _find_caller(Arbiter)  # This is the worker's copy of the master object, as it was at the fork.
        reloads = getattr(master, "_stats", {}).get("reloads")
        if reloads is None or not hasattr(master, "SIG_QUEUE"):
            _refuse(f"gunicorn {gunicorn.__version__} is not supported; install the version that fastcore requires")
        # A signal that arrived just after the fork was queued by the handlers inherited from the master. Workers never
        # read that queue, so check it here for a missed stop signal.
        while not master.SIG_QUEUE.empty():
            if master.SIG_QUEUE.get_nowait() in (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT):
                worker.alive = False
        return StockWorker.take_over(worker, worker.wsgi.service, reloads)

    GeventWorker.run = run


def _find_caller(kind: type[Caller]) -> Caller | None:
    """Return the innermost instance of `kind` that has a method on the call stack."""
    frame = inspect.currentframe()
    while frame is not None:
        if isinstance(caller := frame.f_locals.get("self"), kind):
            return caller
        frame = frame.f_back
    return None


def _usage(service: ServiceDescriptor[Any]) -> str:
    return f"the {service.name} service must be started with `gunicorn -k gevent fastcore_services.{service.name}:app`"


def _refuse(message: str) -> NoReturn:
    print(f"fastcore: {message}", file=sys.stderr)
    sys.exit(Arbiter.APP_LOAD_ERROR)
