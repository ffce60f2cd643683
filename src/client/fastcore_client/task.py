"""The Task class, which turns function calls into jobs."""

import functools
import inspect
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime
from itertools import repeat
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Generic, NoReturn, ParamSpec, TypeVar, Unpack
from uuid import UUID

import msgspec

from fastcore_client._internal.converters import module_name
from fastcore_client._internal.durations import Duration, time_after, to_timestamp
from fastcore_client._internal.operation import Operation, arun, run
from fastcore_client._internal.signature import Signature
from fastcore_client.handle import Handle, Handles
from fastcore_client.job import Job, format_time, new_enqueue_token, new_jid
from fastcore_client.options import OptionArgs, Options, check_key, check_name, fairness_custom
from fastcore_client.workflow import Draft

if TYPE_CHECKING:
    from fastcore_client.app import App

P = ParamSpec("P")
R = TypeVar("R")
ExceptionTypes = type[BaseException] | tuple[type[BaseException], ...]

_SEQUENCES = (tuple, list)


class Task(Generic[P, R]):
    """A function that can be enqueued, created by `App.task`. Calling it directly runs the function without a job."""

    def __init__(
        self,
        app: "App",
        function: Callable[P, Any],
        name: str,
        job_options: Options,
        retry_for: ExceptionTypes = BaseException,
    ):
        kinds = retry_for if isinstance(retry_for, tuple) else (retry_for,)
        if not all(isinstance(kind, type) and issubclass(kind, BaseException) for kind in kinds):
            raise TypeError(f"retry_for must be an exception class or a tuple of them, not {retry_for!r}")
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(f"task {name} must not be a generator, because calling one does not run its body")
        check_name(name, "the task name")
        functools.update_wrapper(self, function)
        self.app = app
        self.function = function
        self.name = name
        self.retry_for = retry_for
        # Argument errors omit the module, as Python's own do.
        self.signature = Signature(app, function, name.removeprefix(f"{module_name(function)}."))
        self._set_options(job_options)

    def _set_options(self, job_options: Options) -> None:
        """Adopt the options, and compute once the parts of a job that are the same for every call."""
        self.job_options = job_options
        if job_options.codec is not None:
            self.app.codec(job_options.codec)  # This raises ValueError for an unknown codec.
        self._custom = job_options.static_custom(self.name)
        if job_options.unique_for is not None and job_options.unique_key is None and self.signature.positional_names:
            # The broker then compares arguments by name: f(1) equals f(a=1), also after a deploy has moved `a`.
            self._custom["arg_names"] = self.signature.positional_names
        # Whether even a call with plain arguments must go through `_encode`.
        self._varies = job_options.varies or job_options.codec is not None or job_options.strict
        # In the Faktory protocol, both 0 and -1 disable retries, but 0 deletes a failed job, whereas -1 keeps it for
        # inspection. Send -1 so that the job is kept.
        self._retry = -1 if job_options.retry == 0 else job_options.retry

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Any:
        return self.function(*args, **kwargs)

    def __repr__(self) -> str:
        return f"<task {self.name}>"

    def __reduce__(self) -> str:
        """Pickle the task by name, like the function that it replaces in its module."""
        name: str = vars(self).get("__qualname__", "")
        if getattr(sys.modules.get(self.__module__), name, None) is not self:
            raise TypeError(f"cannot pickle 'Task' object: {self!r} must be defined at the top level of a module")
        return name

    def options(self, **options: Unpack[OptionArgs]) -> "Task[P, R]":
        """Return a copy of the task with some options replaced, as in `send.options(priority=200).enqueue(...)`."""
        copy = object.__new__(type(self))
        copy.__dict__.update(self.__dict__)
        copy._set_options(msgspec.structs.replace(self.job_options, **options))
        return copy

    # --- enqueue ---

    def enqueue(self, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """Enqueue a call, and return once the broker has stored it durably.

        Raises:
            TypeError: The arguments do not fit the parameters.
            SerializationError: An argument cannot be serialized, or the task is `strict` and an annotation is violated.
            RejectedError: The broker rejected the job, for example as NotUniqueError or TooLargeError.
            UnavailableError: No broker responded in time.
        """
        return self._send(args, kwargs)

    def enqueue_in(self, delay: Duration, /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """Enqueue a call that runs after `delay`, in seconds or as a timedelta. Raises the same errors as `enqueue`."""
        return self._send(args, kwargs, time_after(self.app.clock(), delay))

    def enqueue_at(self, moment: datetime, /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """Enqueue a call that runs at `moment`. A naive datetime is local time. Raises the same errors as `enqueue`."""
        return self._send(args, kwargs, to_timestamp(moment))

    def enqueue_many(self, calls: Iterable[Sequence[Any]], *, connection: Any = None) -> Handles[R]:
        """Enqueue calls in bulk and return their handles. This is much faster than calling `enqueue` in a loop.

        Args:
            calls: A tuple of positional arguments for each call.
            connection: Enqueue in this PostgreSQL connection's transaction, like `enqueue_with`.

        Raises:
            TypeError: The arguments of a call are invalid. No job was enqueued.
            BulkEnqueueError: The broker rejected some jobs. The others were enqueued.
            UnavailableError: No broker responded in time.
        """
        return run(self._send_many_op(calls, connection))

    def enqueue_with(self, connection: Any, /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """Enqueue a call in a PostgreSQL transaction. The job exists only if the transaction commits.

        Args:
            connection: A psycopg, psycopg2 or Django connection, or a SQLAlchemy Session or Connection, to the database
                in which the broker stores its jobs.

        Raises:
            TypeError: `connection` is not one of these, or the arguments do not fit the parameters.
        """
        return run(self._send_with_op(connection, args, kwargs))

    async def aenqueue(self, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """Enqueue a call like `enqueue`, without blocking the event loop."""
        return await self._asend(args, kwargs)

    async def aenqueue_in(self, delay: Duration, /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """Enqueue a call like `enqueue_in`, without blocking the event loop."""
        return await self._asend(args, kwargs, time_after(self.app.clock(), delay))

    async def aenqueue_at(self, moment: datetime, /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """Enqueue a call like `enqueue_at`, without blocking the event loop."""
        return await self._asend(args, kwargs, to_timestamp(moment))

    async def aenqueue_many(self, calls: Iterable[Sequence[Any]], *, connection: Any = None) -> Handles[R]:
        """Enqueue calls in bulk like `enqueue_many`, without blocking the event loop."""
        return await arun(self._send_many_op(calls, connection))

    async def aenqueue_with(self, connection: Any, /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """Enqueue a call like `enqueue_with`, without blocking the event loop.

        Args:
            connection: A psycopg AsyncConnection, an asyncpg connection, or a SQLAlchemy AsyncSession or
                AsyncConnection.
        """
        return await arun(self._send_with_op(connection, args, kwargs))

    def _send(self, args: Sequence[Any], kwargs: Mapping[str, Any], at: float | None = None) -> Handle[R]:
        job = self.build_job(args, kwargs, at)
        created = self.app.send(job)
        return Handle(self, job.jid, created)

    async def _asend(self, args: Sequence[Any], kwargs: Mapping[str, Any], at: float | None = None) -> Handle[R]:
        job = self.build_job(args, kwargs, at)
        created = await arun(self.app.send_op(job))
        return Handle(self, job.jid, created)

    def _send_with_op(self, connection: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Operation[Handle[R]]:
        if connection is None:
            raise TypeError("enqueue_with requires a database connection or session, not None")
        job = self.build_job(args, kwargs)
        created = yield from self.app.send_op(job, connection)
        return Handle(self, job.jid, created)

    def _send_many_op(self, calls: Iterable[Sequence[Any]], connection: Any) -> Operation[Handles[R]]:
        jobs = []
        for args in calls:
            if not isinstance(args, _SEQUENCES):
                raise TypeError(f"enqueue_many takes a tuple of arguments for each call, not {args!r}")
            jobs.append(self.build_job(args, {}))
        created = yield from self.app.send_many_op(jobs, connection)
        # `map` builds `Handle(self, jid, is_created)` for each job without a loop in Python.
        jids = map(attrgetter("jid"), jobs)
        return Handles(map(Handle, repeat(self), jids, created))

    # --- drafts and handles ---

    def job(self, *args: Any, **kwargs: Any) -> Draft[R]:
        """Prepare a call for `chain`, `group`, `chord` or `App.enqueue_many` without enqueuing it.

        A later step of a workflow normally receives the preceding result as its first argument.
        Leave that argument out of `args`.
        """
        return Draft(self, args, kwargs)

    def handle(self, id: str | UUID) -> Handle[R]:
        """Return a handle for the existing job with this id, which another process may have enqueued."""
        return Handle(self, id)

    # --- encoding ---

    def build_job(
        self, args: Sequence[Any], kwargs: Mapping[str, Any], at: float | None = None, injected: int = 0
    ) -> Job:
        """Build the job for a call without enqueuing it. Raises TypeError if the arguments are invalid.

        Args:
            at: Unix time at which the job runs.
            injected: The number of leading arguments that the broker will add, such as a previous job's result.
        """
        custom = self._custom
        # Most calls have only plain positional arguments, which need neither encoding nor metadata of their own.
        if kwargs or injected or self._varies or not self.signature.is_plain_call(args):
            args, custom = self._encode(args, kwargs, at, injected)
        job_options = self.job_options
        return Job(
            jid=job_options.id or new_jid(),
            jobtype=self.name,
            args=args,
            queue=job_options.queue,
            at=None if at is None else format_time(at),
            reserve_for=job_options.timeout,
            retry=self._retry,
            custom=custom,
        )

    def _encode(
        self, args: Sequence[Any], kwargs: Mapping[str, Any], at: float | None, injected: int
    ) -> tuple[Sequence[Any], dict[str, Any]]:
        """Serialize a call, and return the job's `args` and its `custom` metadata."""
        job_options = self.job_options
        key_args, key_kwargs = self.signature.bind(args, kwargs, injected)
        encoded, custom = self.signature.encode(args, kwargs, injected, job_options.codec, job_options.strict)
        custom = self._custom | custom
        if job_options.id is not None:
            custom |= new_enqueue_token(self.app.timeout)
        if isinstance(job_options.expires, datetime):
            custom["expires_at"] = format_time(job_options.expires)
        elif job_options.expires is not None:
            expires_at = time_after(at or self.app.clock(), job_options.expires, "expires")
            custom["expires_at"] = format_time(expires_at)

        def compute(option: str) -> Any:
            """Call the key function of `option` with the call's arguments. It must not use an injected result."""
            if not injected:
                return getattr(job_options, option)(*key_args, **key_kwargs)
            previous_result = _PreviousResult(f"{self.name}: {option}")
            key = getattr(job_options, option)(previous_result, *key_args, **key_kwargs)
            return previous_result.refuse() if key is previous_result else key

        if callable(job_options.fairness_key):
            custom |= fairness_custom(compute("fairness_key"))
        if callable(job_options.limit_key):
            custom["limit"] = {**custom["limit"], "key": check_key(compute("limit_key"), "limit_key")}
        if callable(job_options.unique_key):
            custom["unique_key"] = check_key(compute("unique_key"), "unique_key")
        return encoded, custom


class _PreviousResult:
    """Stands in for a workflow step's first argument when a key function is called. Using it raises TypeError."""

    def __init__(self, subject: str):
        self._subject = subject

    def refuse(self, *_: object) -> NoReturn:
        raise TypeError(
            f"{self._subject} must not use the first argument in this workflow, because that is the previous step's "
            "result, which is unknown at enqueue; give this step a fixed key with options()"
        )

    __getattr__ = refuse
    __getitem__ = refuse
    __repr__ = refuse
    __format__ = refuse
    __bool__ = refuse
    __eq__ = refuse
    __hash__ = refuse
    __len__ = refuse
    __int__ = refuse
