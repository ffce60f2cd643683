"""Registers and runs the tasks of Django's Tasks API, and describes their jobs as TaskResult objects.

The API exists twice, as `django.tasks` and as its backport `django_tasks`. Each has its own classes and signals.
"""

import asyncio
import builtins
import functools
import importlib
import inspect
import json
import os
import pkgutil
import re
import socket
import sys
from datetime import UTC, datetime
from typing import Any

import msgspec
from django.conf import settings
from django.core import signing
from msgspec import Struct

import fastcore_client
from fastcore_client._compat.django import set_return_value
from fastcore_client._internal.django_project import TASK_MEMBER
from fastcore_client._internal.execution import outcome_from_error
from fastcore_client.context import Retry, Snooze, current
from fastcore_client.django.app import app
from fastcore_client.errors import JobCancelled, WorkerShutdown
from fastcore_client.job import format_time
from fastcore_client.outcome import Failed
from fastcore_client.received_job import Failure, ReceivedJob
from fastcore_client.shared import shared_task

PACKAGES = {"django.tasks": "django.utils.json", "django_tasks": "django_tasks.utils"}
"""The packages that implement the API, and the module that has the `normalize_json` function of each."""
UNKNOWN_WORKER = "unknown"
DEFAULT_RETRIES = 25  # The broker's default, for a job that was enqueued without the backend.

# The broker keeps only the traceback of a failed attempt, so this note at its end holds the other facts.
_NOTE = "Attempt started at {} on worker {}; first attempt started at {}"
_NOTE_PATTERN = re.compile(_NOTE.format(*[r"([\w.:+-]+)"] * 3))
# Another note proves that one of the project's workers named the exception's class, so its module may be imported.
_CLASS_NOTE = "Signed exception class: "
_CLASS_SALT = f"{__name__}.exception"

_definitions: dict[str, Any] = {}
"""The API's Task objects by module path. Jobs can run nothing else."""


class Api:
    """The modules of one implementation of the API."""

    def __init__(self, package: str):
        self.base = importlib.import_module(f"{package}.base")
        self.signals = importlib.import_module(f"{package}.signals")
        self.exceptions = importlib.import_module(f"{package}.exceptions")
        self.base_backend = importlib.import_module(f"{package}.backends.base").BaseTaskBackend
        self._normalize = importlib.import_module(PACKAGES[package]).normalize_json

    def to_plain(self, value: Any) -> Any:
        """Return `value` as it is after a round trip through JSON. Raises TypeError or ValueError."""
        return json.loads(json.dumps(self._normalize(value)))


@functools.cache
def api_of(module: str) -> Api | None:
    """Return the implementation of the API to which the module called `module` belongs."""
    for package in PACKAGES:
        if module == package or module.startswith(f"{package}."):
            return Api(package)
    return None


def _api_of_task(task: Any) -> Api | None:
    for cls in type(task).__mro__:
        if api := api_of(cls.__module__):
            return api
    return None


class Call(Struct, omit_defaults=True):
    """What the backend adds to a job's metadata."""

    backend: str | None = None
    priority: int | None = None
    queue_name: str | None = None
    run_after: str | None = None
    signed_path: str = ""
    """Proves that the project itself named the task, so that its module may be imported."""


class Record(Struct):
    """Everything that a TaskResult needs. It is the result of a successful job, because the job itself is deleted."""

    task_path: str
    call: Call
    args: list[Any]
    kwargs: dict[str, Any]
    enqueued_at: str
    worker_ids: list[str] = []
    started_at: str | None = None
    last_attempted_at: str | None = None
    finished_at: str | None = None
    failure: Failure | None = None
    return_value: Any = None

    @classmethod
    def of_job(cls, job: ReceivedJob) -> "Record":
        """Describe a job and its failed attempts."""
        call = msgspec.convert(job.custom.get(TASK_MEMBER, {}), Call)
        args, kwargs = _registered(job.jobtype).signature.decode(job, is_strict=False)
        record = cls(job.jobtype, call, list(args), dict(kwargs), job.created_at, failure=job.failure)
        if job.failure is not None:
            # The broker does not record which workers ran the earlier attempts.
            record.worker_ids = [UNKNOWN_WORKER] * (job.attempt - 1)
            record.started_at = job.failure.failed_at
            record.last_attempted_at = record.started_at
            if notes := _NOTE_PATTERN.findall("\n".join(job.failure.backtrace)):
                # The worker has added these facts about the last failed attempt to its traceback.
                record.last_attempted_at, record.worker_ids[-1], record.started_at = notes[-1]
        return record

    def add_attempt(self, worker_id: str, started_at: str) -> None:
        self.worker_ids.append(worker_id)
        self.started_at = self.started_at or started_at
        self.last_attempted_at = started_at

    def to_result(self, jid: str, status: str, task: Any = None) -> Any:
        """Return the API's TaskResult. `status` is the name of a TaskResultStatus."""
        call = self.call
        task = task or _definitions[self.task_path].using(
            backend=call.backend, priority=call.priority, queue_name=call.queue_name, run_after=_time(call.run_after)
        )
        api = _api_of_task(task)
        assert api is not None
        result = api.base.TaskResult(
            task=task,
            id=jid,
            status=api.base.TaskResultStatus[status],
            enqueued_at=_time(self.enqueued_at),
            started_at=_time(self.started_at),
            last_attempted_at=_time(self.last_attempted_at),
            finished_at=_time(self.finished_at),
            args=self.args,
            kwargs=self.kwargs,
            backend=task.backend,
            errors=[] if self.failure is None else [_task_error(api, self.failure)],
            worker_ids=list(self.worker_ids),
        )
        set_return_value(result, self.return_value)
        return result


def _time(text: str | None) -> datetime | None:
    if not text:
        return None
    timestamp = datetime.fromisoformat(text).timestamp()
    zone = UTC if settings.USE_TZ else None
    return datetime.fromtimestamp(timestamp, zone)


def _task_error(api: Api, failure: Failure) -> Any:
    """Return Django's TaskError for `failure`. Its class path falls back to JobFailedError if it cannot be trusted."""
    path = failure.errtype
    lines = failure.backtrace or [f"{failure.errtype}: {failure.message}"]
    traceback = "\n".join(lines) + "\n"
    if "." not in path:  # The name of a built-in or SDK exception, or the cause of a worker's crash.
        module = builtins if hasattr(builtins, path) else fastcore_client
        name = path if hasattr(module, path) else "JobFailedError"
        path = f"{module.__name__}.{name}"
    elif not _is_loaded(path):
        # Django imports the class's module, which is safe only if one of the project's workers has named it.
        if _is_signed(failure) and "<locals>" not in path:
            return _importing_error(api.base.TaskError, path, traceback)
        path = "fastcore_client.JobFailedError"
    return api.base.TaskError(exception_class_path=path, traceback=traceback)


def _importing_error(base: type, path: str, traceback: str) -> Any:
    return _importing_error_class(base)(exception_class_path=path, traceback=traceback)


@functools.cache
def _importing_error_class(base: Any) -> Any:
    """Return a subclass of the API's TaskError that also finds nested classes, such as `User.DoesNotExist`."""

    class TaskError(base):  # type: ignore[misc]
        @property
        def exception_class(self) -> type[BaseException]:
            found = pkgutil.resolve_name(self.exception_class_path)
            if not (isinstance(found, type) and issubclass(found, BaseException)):
                raise ValueError(f"{self.exception_class_path!r} is not an exception class")
            return found

        def __reduce__(self) -> tuple[Any, ...]:
            return _importing_error, (base, self.exception_class_path, self.traceback)

    return TaskError


def _is_loaded(path: str) -> bool:
    module, _, name = path.rpartition(".")
    return name in getattr(sys.modules.get(module), "__dict__", ())


def _is_signed(failure: Failure) -> bool:
    """Return whether one of the project's workers named the exception's class. Any client can record a failure."""
    signed = re.findall(f"{_CLASS_NOTE}(\\S+)", "\n".join(failure.backtrace))
    return any(_unsign(text, _CLASS_SALT) == failure.errtype for text in signed)


# --- registration ---


def _registered(path: str) -> fastcore_client.Task[..., Any]:
    return app.tasks[path]


def register(task: Any) -> fastcore_client.Task[..., Any]:
    """Make a task of the API a shared task with its module path as the name, and return that."""
    path = task.module_path
    if path not in _definitions or _definitions[path].func is not task.func:
        options = {} if task.queue_name == "default" else {"queue": task.queue_name}
        function = _run_async if inspect.iscoroutinefunction(task.func) else _run
        shared_task(name=path, retry=0, codec=None, **options)(function)
        _definitions[path] = task
    return _registered(path)


def sign(path: str) -> str:
    return signing.Signer(salt=__name__).sign(path)


def _unsign(text: str, salt: str) -> str | None:
    try:
        return signing.Signer(salt=salt).unsign(text)
    except signing.BadSignature:
        return None


def load_for_job(job: ReceivedJob) -> bool:
    """Return whether the job is for a task of the API, importing the task like `load`."""
    try:
        call = msgspec.convert(job.custom.get(TASK_MEMBER, {}), Call)
    except msgspec.ValidationError:
        return False
    return load(job.jobtype, call)


def load(path: str, call: Call) -> bool:
    """Return whether `path` names a task of the API. Its module is imported only if the signature in `call` is valid.

    Importing a module runs its code, so access to the broker must not suffice for that.
    """
    if path in _definitions:
        return True
    if _unsign(call.signed_path, __name__) != path:
        return False
    module, _, name = path.rpartition(".")
    found = getattr(importlib.import_module(module), name, None)
    api = _api_of_task(found)
    # A task whose own backend is another one has not registered itself.
    if api is not None and isinstance(found, api.base.Task):
        register(found)
    return path in _definitions


# --- execution ---


class _Attempt:
    """One attempt of the running job."""

    def __init__(self) -> None:
        """Build the job's record and its RUNNING TaskResult, and find the task's implementation of the API."""
        context = current()
        self._context = context
        self.record = Record.of_job(context.job)
        self.record.add_attempt(f"{socket.gethostname()}:{os.getpid()}", format_time(context.started))
        self.result = self.record.to_result(context.id, "RUNNING")
        self._task = self.result.task
        api = _api_of_task(self._task)
        assert api is not None
        self.api = api
        self.sender = type(self._task.get_backend())

    def call(self) -> Any:
        first = [self.api.base.TaskContext(task_result=self.result)] if self._task.takes_context else []
        return self._task.func(*first, *self.result.args, **self.result.kwargs)

    def succeed(self, value: Any) -> None:
        try:
            self.record.return_value = self.api.to_plain(value)
        except (TypeError, ValueError) as error:
            error.add_note("The task has run, but its return value cannot be converted to JSON.")
            raise
        self._finish("SUCCESSFUL")

    def fail(self, error: BaseException) -> bool:
        """Record an exception, and return whether the task has failed for good."""
        if isinstance(error, Snooze | JobCancelled | WorkerShutdown):
            return False
        if isinstance(error, asyncio.CancelledError) and self._context.stopping:
            return False
        job = self._context.job
        record = self.record
        recorded_error = error
        if isinstance(error, Retry):
            recorded_error = error.__cause__ or error
        # The broker keeps only the traceback, so notes carry the signed class path and the facts of the attempt.
        module = type(recorded_error).__module__
        if module != "builtins":
            path = f"{module}.{type(recorded_error).__qualname__}"
            recorded_error.add_note(_CLASS_NOTE + signing.Signer(salt=_CLASS_SALT).sign(path))
        recorded_error.add_note(_NOTE.format(record.last_attempted_at, record.worker_ids[-1], record.started_at))
        failed = outcome_from_error(job, error)
        assert isinstance(failed, Failed)
        retries = DEFAULT_RETRIES if job.retry is None else job.retry
        if not failed.final and job.attempt <= retries:
            return False
        record.failure = Failure(errtype=failed.errtype, message=failed.message, backtrace=list(failed.backtrace))
        self._finish("FAILED")
        return True

    def _finish(self, status: str) -> None:
        self.record.finished_at = format_time(datetime.now(UTC))
        self.result = self.record.to_result(self._context.id, status, self._task)


def _run(*args: Any, **kwargs: Any) -> Any:
    """Run the current job's task of the API with its signals, and return the Record that becomes the job's result.

    The arguments are unused, because `_Attempt` reads them from the job.
    """
    attempt = _Attempt()
    signals = attempt.api.signals
    try:
        signals.task_started.send(attempt.sender, task_result=attempt.result)
        value = attempt.call()
        attempt.succeed(value)
    except BaseException as error:
        is_final_failure = attempt.fail(error)
        if is_final_failure:
            signals.task_finished.send_robust(attempt.sender, task_result=attempt.result)
        raise
    signals.task_finished.send_robust(attempt.sender, task_result=attempt.result)
    return msgspec.to_builtins(attempt.record)


async def _run_async(*args: Any, **kwargs: Any) -> Any:
    """Run an `async def` task of the API like `_run`, and return the Record that becomes the job's result."""
    attempt = _Attempt()
    signals = attempt.api.signals
    try:
        await signals.task_started.asend(attempt.sender, task_result=attempt.result)
        value = await attempt.call()
        attempt.succeed(value)
    except BaseException as error:
        is_final_failure = attempt.fail(error)
        if is_final_failure:
            await signals.task_finished.asend_robust(attempt.sender, task_result=attempt.result)
        raise
    await signals.task_finished.asend_robust(attempt.sender, task_result=attempt.result)
    return msgspec.to_builtins(attempt.record)
