"""The `app` object that gunicorn imports. Loading it makes the gevent workers run `StockWorker`."""

from dataclasses import dataclass
from typing import Any, NoReturn

from gunicorn.app.base import BaseApplication
from gunicorn.arbiter import Arbiter
from gunicorn.workers.ggevent import GeventWorker

from fastcore._compat.gunicorn import find_caller, refuse_application, take_over_gevent_workers
from fastcore._internal import logstream
from fastcore_services.common.process.container_init import remove_stale_pid_file
from fastcore_services.common.process.service_descriptor import ServiceDescriptor
from fastcore_services.common.process.stock_gunicorn.worker import StockWorker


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
    application = find_caller(BaseApplication)
    if application is not None:
        if application.cfg.worker_class is not GeventWorker:
            refuse_application(f"{_usage(service)}, but the worker class is {application.cfg.worker_class_str!r}")
        logstream.install()
        # Without --preload, the gunicorn master writes its log with blocking calls. Make the workers leave space in the
        # shared log pipe, so that they cannot fill it and stall the master.
        if not application.cfg.preload_app:
            logstream.reserve_capacity()
        take_over_gevent_workers(EntryPoint, StockWorker)
        # With --preload, this runs in the master, just before gunicorn checks its pid file.
        if application.cfg.preload_app and find_caller(Arbiter) is not None:
            remove_stale_pid_file(application.cfg.pidfile)
    return EntryPoint(service)


def _usage(service: ServiceDescriptor[Any]) -> str:
    return f"the {service.name} service must be started with `gunicorn -k gevent fastcore_services.{service.name}:app`"
