"""A backend for Django's Tasks API: `django.tasks` in Django 6, and its backport `django_tasks`."""

import asyncio
import inspect
import re
import time
import traceback
from collections.abc import Iterable, Mapping, Sequence
from typing import Annotated, Any

import msgspec
from django.apps import apps
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from msgspec import Meta, Struct

from fastcore_client._internal.annotations import signature_of
from fastcore_client._internal.django_project import TASK_MEMBER
from fastcore_client._internal.operation import Operation, arun, run, step
from fastcore_client._shared.requests import to_json
from fastcore_client.codecs import Decoder
from fastcore_client.commands import POLL_SECONDS, JobStatus
from fastcore_client.django import api_tasks
from fastcore_client.django.api_tasks import Call, Record
from fastcore_client.django.app import app
from fastcore_client.django.settings import convert
from fastcore_client.errors import UnavailableError
from fastcore_client.job import format_time
from fastcore_client.options import Options
from fastcore_client.received_job import ReceivedJob

DEFAULT_PRIORITY = 128  # The broker's priority for the API's priority 0.


class BackendOptions(Struct, rename="upper", forbid_unknown_fields=True):
    """The backend's OPTIONS. docs/tasks/django.md describes them."""

    retries: Annotated[int, Meta(ge=0)] = 0
    backoff: Any = None
    timeout: float | None = None
    result_ttl: Annotated[int, Meta(ge=1)] = 86_400

    def __post_init__(self) -> None:
        Options(**self.task_options()).static_custom("")

    def task_options(self) -> dict[str, Any]:
        options = {"retry": self.retries, "backoff": self.backoff, "timeout": self.timeout, "track": self.result_ttl}
        return {name: value for name, value in options.items() if value is not None}


class _Parameters(Struct, rename="upper", forbid_unknown_fields=True):
    backend: str = ""
    queues: set[str] = msgspec.field(default_factory=lambda: {"default"})
    options: BackendOptions = msgspec.field(default_factory=BackendOptions)


def _read_options(alias: str, params: Mapping[str, Any]) -> BackendOptions:
    return convert(params, _Parameters, f"TASKS[{alias!r}]").options


def check_backend(alias: str, params: Mapping[str, Any]) -> list[checks.CheckMessage]:
    """Report the errors in one entry of the TASKS setting."""
    try:
        _read_options(alias, params)
    except ImproperlyConfigured as error:
        return [checks.Error(str(error), id="fastcore_tasks.E003")]
    return []


def _calling_api() -> api_tasks.Api | None:
    """Return the implementation of the Tasks API that is innermost on the call stack, or None.

    Both implementations pass the same arguments to a backend, so only the stack shows which one is creating it.
    """
    for frame, _ in traceback.walk_stack(inspect.currentframe()):
        module = frame.f_globals.get("__name__", "")
        api = api_tasks.api_of(module)
        if api is not None:
            return api
    return None


class FastcoreBackend:
    """Runs the API's tasks on the broker of `fastcore_client.django.app`.

    Both implementations of the API read the TASKS setting, and each creates its own backend from it. This class
    therefore inherits from neither base class, and uses the classes of the implementation that has created it.
    """

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: Mapping[str, Any]):
        """Create the backend for the entry `alias` of the TASKS setting. Only the Tasks API may call this."""
        api = _calling_api()
        if api is None:
            raise TypeError("FastcoreBackend must be created by the Tasks API; use task_backends[alias]")
        # As a virtual subclass, this class passes `isinstance` checks for the base class of that implementation.
        api.base_backend.register(type(self))
        self._api = api
        self.task_class = api.base.Task
        self.alias = alias
        self._params = params
        self.queues = set(params.get("QUEUES", ["default"]))
        self.options = params.get("OPTIONS", {})

    def check(self, **kwargs: Any) -> Iterable[checks.CheckMessage]:
        """Report the errors in the backend's settings, unless the application's own check does."""
        return [] if apps.is_installed("fastcore_client.django") else check_backend(self.alias, self._params)

    def validate_task(self, task: Any) -> None:
        """Raise the API's error if the task is invalid. The API calls this when a task is defined."""
        self._api.base_backend.validate_task(self, task)
        api_tasks.register(task)

    def enqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Enqueue a call, and return its TaskResult. Raises the errors of `fastcore_client.Task.enqueue`."""
        result = run(self._enqueue_op(task, args, kwargs))
        self._api.signals.task_enqueued.send(type(self), task_result=result)
        return result

    async def aenqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Enqueue a call like `enqueue`, without blocking the event loop."""
        result = await arun(self._enqueue_op(task, args, kwargs))
        await self._api.signals.task_enqueued.asend(type(self), task_result=result)
        return result

    def _enqueue_op(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Operation[Any]:
        """Check the call's arguments, send its job, and return its TaskResult, which is READY."""
        self.validate_task(task)
        path = task.module_path
        context_placeholder = [None] if task.takes_context else []
        try:
            signature_of(task.func).bind(*context_placeholder, *args, **kwargs)
        except TypeError as error:
            raise TypeError(f"{path}: {error}") from None
        run_after = task.run_after
        run_after_text = run_after.isoformat() if run_after else None
        call = Call(self.alias, int(task.priority), task.queue_name, run_after_text, api_tasks.sign(path))
        record = Record(path, call, self._api.to_plain(args), self._api.to_plain(kwargs), format_time(app.clock()))
        registered = app.tasks[path]
        # The routes in the settings apply only if the task has not chosen a queue itself.
        route = app.settings.route(path) if task.queue_name == "default" else {}
        task_with_options = registered.options(
            queue=route.get("queue", task.queue_name),
            priority=DEFAULT_PRIORITY + int(task.priority),
            custom={**registered.job_options.custom, TASK_MEMBER: msgspec.to_builtins(call)},
            **_read_options(self.alias, self._params).task_options(),
        )
        job = task_with_options.build_job(record.args, record.kwargs, run_after and run_after.timestamp())
        yield from app.send_op(job)
        return record.to_result(job.jid, "READY", task)

    def get_result(self, result_id: str) -> Any:
        """Return the current TaskResult of a job.

        Raises:
            TaskResultDoesNotExist: The job is unknown, was cancelled, or its result has expired.
            UnavailableError: No broker responded in time.
        """
        return run(self._get_result_op(result_id))

    async def aget_result(self, result_id: str) -> Any:
        """Return a TaskResult like `get_result`, without blocking the event loop."""
        return await arun(self._get_result_op(result_id))

    def _get_result_op(self, jid: str) -> Operation[Any]:
        """Return the TaskResult of a job. Raises TaskResultDoesNotExist if the id is malformed or unknown."""
        found = None
        # Ids often come from URLs, so anything but a short run of visible ASCII characters counts as unknown.
        if isinstance(jid, str) and re.fullmatch(r"[!-~]{1,255}", jid):
            found = yield from _find_op(jid)
        if found is None:
            raise self._api.exceptions.TaskResultDoesNotExist(jid)
        record, status = found
        try:
            return record.to_result(jid, status)
        except (ValueError, OverflowError) as error:  # Another client has written an invalid time.
            raise self._api.exceptions.TaskResultDoesNotExist(jid) from error


def _find_op(jid: str) -> Operation[tuple[Record, str] | None]:
    """Return the record and the name of the status of a job, or None unless it is a known job of the API."""
    uncommitted = app.uncommitted_job(jid)
    if uncommitted is not None:
        waiting = msgspec.json.decode(to_json(uncommitted), type=ReceivedJob)
        waiting.created_at = format_time(app.clock())
        return _describe(waiting, JobStatus("pending"))
    deadline = time.monotonic() + app.timeout
    while time.monotonic() < deadline:
        # The job is read first, because its status outlives it.
        job = yield from app.broker.job_op(jid)
        status = yield from app.broker.track_op(jid)
        if status.state == "success":
            try:
                decoded, _ = Decoder(app.types, app.codec).decode(status.result)
                record = msgspec.convert(decoded, Record)
            except (ValueError, TypeError):  # The result of another kind of job.
                return None
            return (record, "SUCCESSFUL") if api_tasks.load(record.task_path, record.call) else None
        if job is not None and job.attempt == _attempt(status):  # Both replies describe the same attempt.
            return _describe(job, status)
        # The job is gone, or is a workflow step that has not started. Neither can be described.
        if job is None and (status.is_final or status.waits_for):
            return None
        # The job has changed between the two requests, or the broker has yet to import it from a transaction.
        yield from step(time.sleep, asyncio.sleep, POLL_SECONDS)
    raise UnavailableError(f"the broker has not read job {jid} from the database within {app.timeout:g} s")


def _attempt(status: JobStatus) -> int:
    """Return the number of the current attempt, from 1. `retry_count` is 0 after the first failure."""
    if status.failure is None:
        return 1
    return int(status.failure.get("retry_count", 0)) + 2


def _describe(job: ReceivedJob, status: JobStatus) -> tuple[Record, str] | None:
    """Return the record and the name of the status of an unfinished or failed job, or None if it is not the API's."""
    if not api_tasks.load_for_job(job):
        return None
    record = Record.of_job(job)
    if status.state == "working" and status.wid and status.started_at:
        record.add_attempt(status.wid, status.started_at)
        return record, "RUNNING"
    if status.state in ("dead", "cancelled"):
        record.finished_at = job.failure.failed_at if job.failure else status.updated_at
        return record, "FAILED"
    return record, "READY"
