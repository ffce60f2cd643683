"""Prepares an application for a worker: its imports, its tasks, its schedules and the worker's signals."""

import atexit
import functools
import logging
import os
import socket
from collections.abc import Mapping
from datetime import timedelta
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from fastcore_client._internal import django_project
from fastcore_client.app import App
from fastcore_client.celery import canvas, exceptions, schedules, serialization, signals
from fastcore_client.celery.app import trace
from fastcore_client.celery.app.message import Message, register_annotations
from fastcore_client.celery.app.settings import WITHOUT_EFFECT
from fastcore_client.celery.utils.log import task_logger

if TYPE_CHECKING:
    from fastcore_client.celery.app.base import Celery

log = logging.getLogger("fastcore.tasks.worker")


class CeleryApp(App):
    """The SDK's App of an application."""

    retries_unknown_tasks = False  # The jobs have practically unlimited retries, which are meant for `Task.retry`.

    def __init__(self, app: "Celery", urls: list[str] | None):
        super().__init__(urls, name=app.main or "celery")
        self._conf = app.conf

    @property
    def queues(self) -> tuple[str, ...]:
        """The queues of `task_queues`, or else the default queue. Routed queues may have workers of their own."""
        names = tuple(getattr(queue, "name", queue) for queue in self._conf.task_queues or ())
        return names or (self._conf.task_default_queue,)


def django_packages() -> list[str]:
    """Return the names of Django's installed applications, or none in another project."""
    if not django_project.is_django_project():
        return []
    from django.apps import apps

    return [config.name for config in apps.get_app_configs()]


def load(app: "Celery") -> App:
    """Import the project, and give the SDK's App its tasks, schedules and hooks. Raises ImproperlyConfigured."""
    app.set_current()
    django_project.set_up_django()
    if django_project.is_django_project() and not os.environ.get("CELERY_SKIP_CHECKS"):
        django_project.run_checks()
    app.import_default_modules()
    app.set_current()  # An imported module may have created another application.
    sdk = app.sdk
    if sdk.hooks.loaded:  # It has been loaded before.
        return sdk
    if app.tasks:  # Otherwise this internal task would suppress the worker's warning about an App without tasks.
        register = sdk.task(name=canvas.CHORD_ERROR, retry_for=())
        register(functools.partial(_report_chord_error, app))
    # `retry_for=()` turns off the SDK's automatic retries, because a Celery task is retried only on request.
    for name, task in app.tasks.items():
        register = sdk.task(name=name, retry_for=(), queue=_default_queue(task))
        register(functools.partial(trace.run_job, task))
        if serialization.keeps_types(task.serializer):
            register_annotations(task)
    for name, entry in {**app.conf.beat_schedule, **app.periodic_tasks}.items():
        _declare_schedule(app, name, entry)
    sdk.hooks.loaded.append(functools.partial(_announce_worker, app))
    sdk.on_worker_start(lambda: signals.worker_process_init.send(None))
    sdk.on_worker_stop(lambda: signals.worker_process_shutdown.send(None, pid=os.getpid(), exitcode=0))
    return sdk


def _default_queue(task: Any) -> str:
    queue = getattr(task, "queue", None) or task.app.conf.task_default_queue
    return str(getattr(queue, "name", queue))


def _report_chord_error(app: "Celery", failure: Mapping[str, str], request: Mapping[str, Any]) -> None:
    error = exceptions.ChordError(f"Dependency {failure['jid']} raised {failure['errtype']}({failure['message']!r})")
    trace.call_errbacks(app, trace.new_request(request), error, None)


def _declare_schedule(app: "Celery", name: str, entry: Mapping[str, Any]) -> None:
    """Declare an entry of `beat_schedule` as a schedule of the SDK. Raises ImproperlyConfigured."""
    when = entry["schedule"]
    request = {}
    timing: dict[str, Any]
    # A subclass with its own `is_due` has logic that the broker cannot run.
    if isinstance(when, schedules.crontab) and not hasattr(when, "is_due"):
        cron, weekdays = when.to_cron()
        zone = app.timezone.key
        timing = {"cron": cron, "tz": zone}
        request = {"weekdays": weekdays, "timezone": zone}
    elif type(when) is schedules.schedule or isinstance(when, int | float | timedelta):
        interval = when if isinstance(when, schedules.schedule) else schedules.schedule(when)
        timing = {"every": max(1, round(interval.seconds))}
    else:
        raise exceptions.ImproperlyConfigured(
            f"the schedule {name!r} must be a crontab, a timedelta or a number of seconds, not {when!r}; "
            "use an interval, and test any condition in the task"
        )
    options = entry.get("options") or {}
    message = Message(app, entry["task"], entry.get("args") or (), entry.get("kwargs") or {}, options)
    request |= {"headers": options.get("headers"), "delay": options.get("countdown")}
    draft = message.draft(request, expires=message.options.get("expires"))
    app.sdk.declare_schedule(name, draft, **timing)


def _announce_worker(app: "Celery") -> None:
    """Send the signals of Celery's main process, in the process that has loaded the application."""
    for name, hint in WITHOUT_EFFECT.items():
        if app.conf[name]:
            log.warning("the setting %s has no effect; %s", name, hint)
    worker = SimpleNamespace(app=app, hostname=f"celery@{socket.gethostname()}", pid=os.getpid())
    signals.celeryd_init.send(worker.hostname, instance=worker, conf=app.conf, options={})
    signals.worker_init.send(worker)
    details = {"loglevel": logging.root.level, "logfile": None, "format": logging.BASIC_FORMAT, "colorize": False}
    # As in Celery, a receiver of `setup_logging` takes over, and the two later signals are then not sent.
    if not signals.setup_logging.send(None, **details):
        signals.after_setup_logger.send(None, logger=logging.root, **details)
        signals.after_setup_task_logger.send(None, logger=task_logger, **details)
    signals.celeryd_after_setup.send(worker.hostname, instance=worker, conf=app.conf)
    signals.worker_before_create_process.send(worker)
    signals.worker_ready.send(worker)

    def announce_shutdown() -> None:
        if os.getpid() == worker.pid:  # Forks inherit the exit handlers.
            signals.worker_shutdown.send(worker)

    atexit.register(announce_shutdown)
