"""Loads the application into a process of the worker."""

import logging
import sys
import time

from fastcore_client._internal import deploys
from fastcore_client._internal.django_project import is_django_project
from fastcore_client._internal.middleware import RunMiddleware
from fastcore_client._internal.schedules import build_manifest
from fastcore_client._internal.tracing import traceparent
from fastcore_client._internal.web_requests import current_id
from fastcore_client._shared import logformat, trace_log
from fastcore_client._shared.auto_instrumentation import instrument_if_requested
from fastcore_client._shared.exits import CONFIG
from fastcore_client._shared.requests import to_json
from fastcore_client._worker.settings import GroupConfig, Settings
from fastcore_client.app import App
from fastcore_client.client import Client
from fastcore_client.context import running

log = logging.getLogger("fastcore.tasks.worker")


def load(settings: Settings, group: GroupConfig) -> tuple[App, Client, str]:
    """Import the App and configure logging. Return the App, its broker and the JSON that lists its schedules.

    If that fails, log the reason and exit with the status CONFIG.
    """
    # The format is set before the import and again after it, because importing the application may change it.
    logformat.set_format(settings.log_format)
    try:
        instrument_if_requested(serves_requests=False)
        app = App.load(settings.app, settings.broker)
        manifest = to_json(build_manifest(app)).decode()
        broker = network_client(app)
    except Exception:
        logformat.set_format(settings.log_format)
        # Write directly to standard error, because the partly imported application may have disabled this logger.
        record = log.makeRecord(log.name, logging.ERROR, "", 0, "cannot load %s", (settings.app,), sys.exc_info())
        print(logformat.FORMATTER.format(record), file=sys.stderr)
        sys.exit(CONFIG)
    deploys.loaded_at = time.time()
    logformat.FORMATTER.context = _job_log_fields
    logformat.set_format(settings.log_format)
    if logformat.has_root_handler():  # The application's own logging configuration takes precedence.
        trace_log.add_handler_if_requested()
    else:
        logformat.configure(settings.log_level, settings.log_format)
    if is_django_project():
        _prepare_django(app, group)
    logformat.enable_own_loggers()
    app.hooks.lifecycle.on_loaded(group.pool, group.queues, group.slots * group.max_children)
    if not app.tasks:
        log.warning("%s has no tasks, so it cannot run jobs; import the modules that define them", settings.app)
    unknown_queues = set(group.weights or ()) - set(app.queues)
    if unknown_queues and not group.queues:
        log.error(
            "--weight names the queue %r, which no task uses; correct it or list it with --queue", min(unknown_queues)
        )
        sys.exit(CONFIG)
    return app, broker, manifest


def _prepare_django(app: App, group: GroupConfig) -> None:
    """Add the middleware that resets Django's locale and database connections around each job."""
    from fastcore_client._worker.django_connections import ConnectionCleanup
    from fastcore_client._worker.django_locale import restore_locale

    app.run_middleware.insert(0, RunMiddleware(restore_locale))
    ConnectionCleanup(reuses_threads=group.pool != "greenlets").install(app)


def _job_log_fields() -> dict[str, object]:
    if (context := running()) is None:
        return {}
    trace_id = logformat.parse_trace_id(traceparent())
    return {"job_id": context.job.jid, "request_id": current_id(), "trace_id": trace_id}


def network_client(app: App) -> Client:
    """Return the App's broker client. Raises ValueError if the App does not use a network broker."""
    if not isinstance(app.broker, Client):
        raise ValueError("the App's broker must be a network client to run a worker, not an in-process test broker")
    return app.broker
