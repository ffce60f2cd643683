"""The App class: an application's task registry and broker connection."""

import contextlib
import ssl
import sys
import time
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from datetime import timedelta
from pathlib import Path
from typing import Any, NoReturn, ParamSpec, Protocol, TypeVar, Unpack, overload
from uuid import UUID

from fastcore_client._internal import django_project, transactional
from fastcore_client._internal.hooks import Hooks
from fastcore_client._internal.loading import find_application, is_celery_application, names_celery_module
from fastcore_client._internal.middleware import (
    AsyncMiddleware,
    ContextFactory,
    Middleware,
    RunMiddleware,
    apply_middleware,
)
from fastcore_client._internal.operation import Operation, arun, run
from fastcore_client._internal.schedules import Schedule, build_manifest
from fastcore_client._internal.task_registry import TaskRegistry, default_name
from fastcore_client._internal.tracing import is_tracing, send_span
from fastcore_client._internal.type_registry import TypeRegistry
from fastcore_client._internal.web_requests import current_id, mark_jobs, watch_flask
from fastcore_client._shared.requests import to_json
from fastcore_client._shared.schedule_timing import NAME_MAX
from fastcore_client.client import Client
from fastcore_client.codecs import MSGPACK, Codec
from fastcore_client.commands import Commands, Transport, TransportAdapter, from_json
from fastcore_client.context import Context, running
from fastcore_client.errors import BulkEnqueueError, IdInUseError, RejectedError, SerializationError
from fastcore_client.handle import Handle, Handles
from fastcore_client.job import Job, new_enqueue_token, task_jobs
from fastcore_client.options import OptionArgs, Options, check_defaults
from fastcore_client.received_job import ReceivedJob
from fastcore_client.shared import add_shared_tasks
from fastcore_client.task import ExceptionTypes, Task
from fastcore_client.testing import EagerMode
from fastcore_client.workflow import Part
from fastcore_client.workflow_handle import WorkflowHandle

P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")
AroundRun = TypeVar("AroundRun", bound=Middleware[Context] | AsyncMiddleware[Context])
FailureHook = TypeVar("FailureHook", bound=Callable[[ReceivedJob, BaseException], object])
DeadLetterHook = TypeVar("DeadLetterHook", bound=Callable[[ReceivedJob], object])
WorkerHook = TypeVar("WorkerHook", bound=Callable[[], object])


class _Decorator(Protocol):
    @overload
    def __call__(self, function: Callable[P, Coroutine[Any, Any, R]], /) -> Task[P, R]: ...
    @overload
    def __call__(self, function: Callable[P, R], /) -> Task[P, R]: ...


class App:
    """An application's tasks and its connection to the broker.

    The connection is opened on first use. Threads, greenlets and forked processes may share one App.

    Args:
        url: `tcp://:password@host:7419`, `tls://...` or `unix:///path`. Defaults to FASTCORE_TASKS_URL, then to
            tcp://127.0.0.1:7419. To fail over between brokers that share a database, pass a list or comma-separated
            URLs.
        name: Identifies the application to a broker that several share, so that each manages only its own declared
            schedules. Defaults to the name of the module that creates the App.
        timeout: Seconds that a request is retried before it raises UnavailableError.
        tls: Context that verifies the broker's certificate. By default, the system's CAs are trusted.
        codecs: Additional codecs by name, for the task option `codec`.
        schema: The PostgreSQL schema that holds the broker's tables, for `Task.enqueue_with`. Defaults to
            FASTCORE_TASKS_STORE_SCHEMA. If neither is set, the App requests it from the broker once.
        defaults: Options for all of the App's tasks, such as `{"retry": 0}`. A task's decorator overrides them.
    """

    _owns_shared_tasks = False
    """Whether shared tasks are enqueued through this App even if another is created later."""

    def __init__(
        self,
        url: str | Sequence[str] | None = None,
        *,
        name: str | None = None,
        timeout: float = 10.0,
        tls: ssl.SSLContext | None = None,
        codecs: Mapping[str, Codec] | None = None,
        schema: str | None = None,
        defaults: OptionArgs | None = None,
    ):
        # The default name is that of the calling module.
        self.name: str = sys._getframe(1).f_globals.get("__name__", "app") if name is None else name
        if not (0 < len(self.name) <= NAME_MAX and self.name.isprintable()):
            raise ValueError(f"the App's name must be printable text of 1 to {NAME_MAX} characters, not {name!r}")
        self.tasks = TaskRegistry()
        """The registered tasks, by name."""
        self.broker: Commands = Client(url, timeout=timeout, tls=tls)
        self.timeout = timeout
        self._schema = transactional.configured_schema(schema)
        self.clock: Callable[[], float] = time.time
        self.timer: Callable[[], float] = time.monotonic
        """Monotonic clock for durations and timeouts, in seconds."""
        self.run_middleware: list[RunMiddleware[Context]] = []
        self.hooks = Hooks()
        self._enqueue_middleware: list[ContextFactory[Job]] = []
        self._codecs = {"msgpack": MSGPACK, **(codecs or {})}
        self._defaults = dict(defaults or {})
        check_defaults(self._defaults)
        self.types = TypeRegistry()
        """The classes that `register_type` has allowed in the arguments and results of all tasks."""
        self.declared_schedules: dict[str, Schedule] = {}
        """The schedules that the code declares, by name."""
        self._adopt_shared_tasks()
        watch_flask()

    def _adopt_shared_tasks(self) -> None:
        add_shared_tasks(self, self._owns_shared_tasks)

    def __reduce__(self) -> NoReturn:
        raise TypeError("cannot pickle 'App' object: it holds connections to the broker")

    @staticmethod
    def load(target: str, urls: str | None = None) -> "App":
        """Import an App, with the working directory on `sys.path`. Errors during the import propagate.

        In a Django project, also set up Django and import the `tasks` module of each installed application.

        Args:
            target: `module:attribute`. The attribute defaults to `app`. It may also be a Celery application,
                which is found as `celery -A` would find it.
            urls: Broker URLs, separated by commas, that replace those of the application.

        Raises:
            ValueError: The attribute is missing or is not an App, or a URL is invalid.
        """
        if (cwd := str(Path.cwd())) not in sys.path:
            # Let the module be imported from the working directory. `python -m` adds that directory to sys.path, but an
            # installed command such as `fastcore` does not.
            sys.path.insert(0, cwd)
        if not names_celery_module(target):  # That module may prepare what Django's settings need.
            django_project.set_up_django()
        found = find_application(target, App)
        if is_celery_application(found):
            from fastcore_client.celery.worker_app import CeleryApp

            return CeleryApp(found, urls)
        django_project.discover_tasks()  # The module itself may have chosen the settings.
        if not isinstance(found, App):
            module, _, name = target.partition(":")
            raise ValueError(
                f"cannot load the task application: module {module} has no fastcore_client.App called {name or 'app'!r}"
            )
        if urls and isinstance(found.broker, Client):
            found.close()
            found.broker = Client(urls, timeout=found.broker.timeout, tls=found.broker.tls)
        return found

    # --- tasks ---

    @overload
    def task(self, function: Callable[P, Coroutine[Any, Any, R]], /) -> Task[P, R]: ...
    @overload
    def task(self, function: Callable[P, R], /) -> Task[P, R]: ...
    @overload
    def task(
        self,
        /,
        *,
        name: str | None = None,
        cron: str | None = None,
        every: int | timedelta | None = None,
        tz: str = "UTC",
        retry_for: ExceptionTypes = BaseException,
        **options: Unpack[OptionArgs],
    ) -> _Decorator: ...
    def task(
        self,
        function: Callable[..., Any] | None = None,
        /,
        *,
        name: str | None = None,
        cron: str | None = None,
        every: int | timedelta | None = None,
        tz: str = "UTC",
        retry_for: ExceptionTypes = BaseException,
        **options: Any,
    ) -> Any:
        """Register a function as a task. Use it as `@app.task` or `@app.task(...)`.

        Args:
            name: The job type that is sent to the broker. Defaults to `module.function`.
            cron: Also run the task on this cron schedule; see `declare_schedule`.
            every: Also run the task at this interval, in seconds.
            tz: Time zone of `cron`.
            retry_for: The exceptions after which a job is retried, besides `Retry`. Any other fails it permanently.
            **options: Defaults for the task's jobs; see `Options`.

        Raises:
            ValueError: An option is invalid, or another task has the same name.
        """

        def register(function: Callable[..., Any]) -> Task[..., Any]:
            task_name = name or default_name(function)
            task: Task[..., Any] = Task(self, function, task_name, self._task_options(task_name, options), retry_for)
            if tz != "UTC" and cron is None:
                raise ValueError("tz requires cron: a time zone applies only to a task with a cron schedule")
            self.tasks.add(task)
            if cron is not None or every is not None:
                self.declared_schedules[task.name] = Schedule(task.name, task, cron, every, tz, missed=1)
            return task

        return register if function is None else register(function)

    def _task_options(self, name: str, declared: Mapping[str, Any]) -> Options:
        """Return the options of the task called `name`, given those in its decorator."""
        return Options(**{**self._defaults, **declared})

    @property
    def queues(self) -> tuple[str, ...]:
        """The queues of all registered tasks. Workers fetch from these by default."""
        names = {task.job_options.queue for task in self.tasks.values()}
        return tuple(sorted(names)) or ("default",)

    def external_task(self, name: str, **options: Unpack[OptionArgs]) -> Task[..., Any]:
        """Declare a task that another program implements, in any language. It can be enqueued but not called."""

        def function(*args: Any, **kwargs: Any) -> NoReturn:
            raise NotImplementedError(
                f"{name} is an external task and can only be enqueued, not called, because another program "
                "implements it"
            )

        return Task(self, function, name, Options()).options(**options)

    def handle(self, id: str | UUID) -> Handle[Any]:
        """Return a handle for the job with this id, whatever its task.

        Unlike that of `Task.handle`, its result may contain only built-in
        types and those passed to `register_type`.
        """
        return self.external_task("an unspecified task", track=True).handle(id)

    def register_type(
        self,
        cls: type[T],
        *,
        encode: Callable[[T], Any] | None = None,
        decode: Callable[[Any], T] | None = None,
        name: str | None = None,
    ) -> type[T]:
        """Allow instances of `cls` in the arguments and results of every task. Also works as a class decorator.

        Producers and workers must both register the class. Each subclass needs its own registration.

        Args:
            encode: Converts an instance to supported values. Not needed for enums, dataclasses, named tuples,
                Structs and pydantic models.
            decode: Reverses `encode`.
            name: The class's name in jobs, as "module:Class". Pass the old name after renaming or moving a class.
        """
        self.types.register(cls, encode, decode, name)
        return cls

    def codec(self, name: str) -> Codec:
        """Return the codec called `name`. Raises ValueError if it is not registered."""
        try:
            return self._codecs[name]
        except KeyError:
            raise ValueError(f"unknown codec {name!r}; it must be registered with App(codecs=...)") from None

    # --- middleware ---

    def around_enqueue(self, function: Middleware[Job]) -> Middleware[Job]:
        """Register enqueue middleware. Use it as a decorator on a generator function that yields once.

        The function receives each job and may modify it before the `yield`, during which the job is sent.
        """
        self._enqueue_middleware.append(contextlib.contextmanager(function))
        return function

    def around_run(self, function: AroundRun, *, for_async: AsyncMiddleware[Context] | None = None) -> AroundRun:
        """Register execution middleware. Use it as a decorator on a generator function that yields once.

        The function receives the job's Context. The task runs during the `yield`, which raises the task's exceptions.
        It may be an async generator function. All middleware of an `async def` task runs in the task's coroutine.
        Synchronous middleware of a synchronous task runs in the task's thread.

        Args:
            for_async: An async generator function that is used instead of `function` for `async def` tasks.

        Raises:
            TypeError: A function is of the wrong kind.
        """
        self.run_middleware.append(RunMiddleware(function, for_async))
        return function

    # --- hooks ---

    def on_worker_start(self, function: WorkerHook) -> WorkerHook:
        """Register a function, sync or async, that each worker process calls before it fetches jobs.

        If it raises an exception, the process exits without running a job, and is started again after a delay.
        """
        self.hooks.start.append(function)
        return function

    def on_worker_stop(self, function: WorkerHook) -> WorkerHook:
        """Register a function, sync or async, that each worker process calls after its last job, unless it is killed.

        Stop hooks are called in the reverse order of registration. Their exceptions are logged.
        """
        self.hooks.stop.append(function)
        return function

    def on_failure(self, function: FailureHook) -> FailureHook:
        """Register a function, sync or async, that is called with the job and the exception after each failed attempt.

        It runs in the job's process, before the failure is reported. It is not called if that process has died; see
        `on_dead_letter`. Its exceptions are logged.
        """
        self.hooks.failure.append(function)
        return function

    def on_dead_letter(self, function: DeadLetterHook) -> DeadLetterHook:
        """Register a function, sync or async, that is called with each job whose last attempt has failed.

        `job.failure` describes the cause, which may also be a crash, a hard time limit or a lost worker. The function
        is called at least once, by any worker of the job's queue. Its exceptions are logged.
        """
        self.hooks.dead_letter.append(function)
        return function

    # --- enqueuing ---

    def enqueue_many(self, drafts: Iterable[Part[R]], *, connection: Any = None) -> Handles[R]:
        """Enqueue jobs of different tasks in bulk, and return their handles in order.

        Args:
            drafts: Results of `Task.job`, or workflows, each of which is accepted whole or not at all.
            connection: Enqueue in this PostgreSQL connection's transaction, like `Task.enqueue_with`.

        Raises:
            BulkEnqueueError: The broker rejected some jobs. The others were enqueued.
            UnavailableError: No broker responded in time.
        """
        return run(self._enqueue_many_op(drafts, connection))

    async def aenqueue_many(self, drafts: Iterable[Part[R]], *, connection: Any = None) -> Handles[R]:
        """Enqueue jobs in bulk like `enqueue_many`, without blocking the event loop."""
        return await arun(self._enqueue_many_op(drafts, connection))

    def _enqueue_many_op(self, drafts: Iterable[Part[R]], connection: Any) -> Operation[Handles[R]]:
        built = [draft.build(app=self) for draft in drafts]
        created = yield from self.send_many_op([job for job, _ in built], connection)
        for (_, handle), is_new in zip(built, created, strict=True):
            handle.created = is_new
        return Handles(handle for _, handle in built)

    def workflow(self, id: str | UUID) -> WorkflowHandle[Any]:
        """Return a handle for the existing workflow with this id, which another process may have enqueued."""
        return WorkflowHandle(self, str(id))

    def submit_op(
        self, jobs: Sequence[Job], delivery: Operation[list[bool]], connection: Any = None
    ) -> Operation[list[bool]]:
        """Run `delivery` inside the span and enqueue middleware of `jobs`. Every enqueued job passes through here.

        Args:
            delivery: Sends the jobs, and returns whether each was created. It must not encode them before it starts.
            connection: The database connection in whose transaction `delivery` inserts the jobs, if any.
        """
        if request_id := current_id():
            mark_jobs((*jobs, *task_jobs(jobs)), request_id)
        with (
            send_span(jobs) if jobs and is_tracing() else _NULL_CONTEXT,
            self._run_middleware(jobs) if self._enqueue_middleware else _NULL_CONTEXT,
        ):
            return (yield from delivery)

    def send(self, job: Job) -> bool:
        """Enqueue a job. Return True if it was created, or False if a job with its id was already enqueued.

        Raises RejectedError if the broker rejects the job.
        """
        if self._enqueue_middleware or is_tracing() or current_id():
            return run(self.send_op(job))
        # The fast path, which is valid only while `submit_op` has nothing to do.
        try:
            return self.broker.push(job) or _check_duplicate(job)
        except IdInUseError:
            if _has_random_id(job):  # The broker has this very job, from an attempt whose reply was lost.
                return True
            raise

    def send_op(self, job: Job, connection: Any = None) -> Operation[bool]:
        """Enqueue a job like `send`, in the transaction of `connection` if one is given."""
        delivery = self._push_op(job) if connection is None else self._push_with_op(connection, [job])
        created = yield from self.submit_op([job], delivery, connection)
        return created[0]

    def send_many(self, jobs: Sequence[Job]) -> list[bool]:
        """Enqueue jobs in bulk. Raises BulkEnqueueError if the broker rejects any of them.

        Returns one bool per job: True if it was created, or False if a job with its id was already enqueued.
        """
        return run(self.send_many_op(jobs))

    def send_many_op(self, jobs: Sequence[Job], connection: Any = None) -> Operation[list[bool]]:
        """Enqueue jobs like `send_many`, in the transaction of `connection` if one is given."""
        delivery = self._push_many_op(jobs) if connection is None else self._push_with_op(connection, jobs)
        return self.submit_op(jobs, delivery, connection)

    def uncommitted_job(self, jid: str) -> Job | None:
        """Return the job with this id if it is known to wait for the commit of the caller's transaction."""
        return None

    def _push_op(self, job: Job) -> Operation[list[bool]]:
        """Send one job, and return whether it was created, as the one-item list that `submit_op` expects."""
        try:
            is_new = yield from self.broker.push_op(job)
            return [is_new or _check_duplicate(job)]
        except IdInUseError:
            if _has_random_id(job):  # The broker has this very job, from an attempt whose reply was lost.
                return [True]
            raise

    def _push_many_op(self, jobs: Sequence[Job]) -> Operation[list[bool]]:
        """Send jobs in bulk, and return whether each was created. Raises BulkEnqueueError if any is rejected."""
        # If several jobs have the same job id, send only the first. The broker reports errors by job id, so its reply
        # would not show which of those jobs an error belongs to.
        repeated = _find_repeated(jobs)
        distinct = jobs
        if repeated:
            distinct = [job for job in jobs if id(job) not in repeated]
        rejections = yield from self.broker.push_many_op(distinct)
        if not rejections and not repeated:
            return [True] * len(jobs)
        created = []
        errors = {}
        for job in jobs:
            rejection = rejections.get(job.jid)
            try:
                # A random id can be in use only by this very job, from an attempt whose reply was lost.
                if rejection is None or (isinstance(rejection, IdInUseError) and _has_random_id(job)):
                    created.append(id(job) not in repeated)
                elif rejection.code == "DUPLICATE":
                    created.append(_check_duplicate(job))
                else:
                    raise rejection
            except RejectedError as error:
                errors[job.jid] = error
        if errors:
            raise BulkEnqueueError(errors, len(jobs))
        return created

    def _push_with_op(self, connection: Any, jobs: Sequence[Job]) -> Operation[list[bool]]:
        created = yield from self.broker.push_with_op(connection, jobs, self._schema)
        return [is_new or _check_duplicate(job) for job, is_new in zip(jobs, created, strict=True)]

    @contextlib.contextmanager
    def _run_middleware(self, jobs: Sequence[Job]) -> Iterator[None]:
        """Enclose the block in the enqueue middleware, and check the changes that it has made to the jobs."""
        jobs = task_jobs(jobs)
        for job in jobs:
            job.custom = dict(job.custom)  # A task's jobs may share one dict, which middleware must not change.
        jids = [job.jid for job in jobs]
        with apply_middleware(self._enqueue_middleware, jobs):
            for job, jid in zip(jobs, jids, strict=True):
                # If middleware has chosen the id, a token lets the broker tell a resent request from a duplicate.
                if job.jid != jid:
                    job.custom |= new_enqueue_token(self.timeout)
                values = [*job.args, *job.custom.get("kwargs", {}).values()]
                if from_json(to_json(values)) != values:
                    raise SerializationError(
                        f"{job.jobtype}: middleware must add only plain JSON values to the arguments"
                    )
            yield

    # --- schedules ---

    def declare_schedule(
        self,
        name: str,
        job: Task[..., Any] | Part[Any],
        *,
        cron: str | None = None,
        every: int | timedelta | None = None,
        tz: str = "UTC",
        missed: int = 1,
    ) -> None:
        """Declare a schedule as part of the application's code. Call it at import time; it sends no request.

        Workers announce their declarations to the broker, which creates, updates and removes schedules to match.

        Args:
            name: Unique name of the schedule.
            job: A task without arguments, or a result of `Task.job`, or a workflow.
            cron: A five-field cron expression or a nickname such as "@hourly", with the semantics of Debian's cron.
            every: Interval in whole seconds, aligned to the Unix epoch. An alternative to `cron`.
            tz: Time zone of `cron`.
            missed: Maximum number of missed runs to enqueue after broker downtime.

        Raises:
            ValueError: An argument is invalid, the name is already declared, or the job has the option `id`, or
                `expires` as a datetime.
        """
        if name in self.declared_schedules:
            raise ValueError(f"a schedule named {name!r} is already declared; give each schedule its own name")
        self.declared_schedules[name] = Schedule(name, job, cron, every, tz, missed)

    def schedule(
        self,
        name: str,
        job: Task[..., Any] | Part[Any],
        *,
        cron: str | None = None,
        every: int | timedelta | None = None,
        tz: str = "UTC",
        missed: int = 1,
        paused: bool | None = None,
    ) -> None:
        """Create or replace a schedule at run time. The broker enqueues `job` until `unschedule` is called.

        The other arguments are those of `declare_schedule`.

        Args:
            paused: Whether the schedule is paused. By default, an existing schedule keeps its state.

        Raises:
            ValueError: An argument is invalid, or the job has the option `id`, or `expires` as a datetime.
            RejectedError: The job is invalid, or a schedule with this name is declared in code.
            UnavailableError: No broker responded in time.
        """
        run(self._schedule_op(Schedule(name, job, cron, every, tz, missed), paused))

    async def aschedule(
        self,
        name: str,
        job: Task[..., Any] | Part[Any],
        *,
        cron: str | None = None,
        every: int | timedelta | None = None,
        tz: str = "UTC",
        missed: int = 1,
        paused: bool | None = None,
    ) -> None:
        """Create or replace a schedule like `schedule`, without blocking the event loop."""
        await arun(self._schedule_op(Schedule(name, job, cron, every, tz, missed), paused))

    def _schedule_op(self, schedule: Schedule, paused: bool | None) -> Operation[bytes | None]:
        fields = schedule.to_wire()
        return self.broker.set_schedule_op(fields if paused is None else fields | {"paused": paused})

    def unschedule(self, name: str) -> None:
        """Remove the schedule called `name` from the broker."""
        self.broker.remove_schedule(name)

    async def aunschedule(self, name: str) -> None:
        """Remove a schedule like `unschedule`, without blocking the event loop."""
        await arun(self.broker.remove_schedule_op(name))

    def set_schedules(self) -> None:
        """Announce the declared schedules to the broker once. A worker does this every few seconds."""
        self.broker.declare_schedules(build_manifest(self))

    # --- broker selection and shutdown ---

    @contextlib.contextmanager
    def using(self, transport: Transport, clock: Callable[[], float] | None = None) -> Iterator[Commands]:
        """Send jobs to another broker for the duration of a `with` block.

        Args:
            transport: Any object with a method like `Client.call`, such as an in-process broker.
            clock: Replaces the App's clock. Returns Unix time in seconds.
        """
        before = self.broker, self.clock, self.timer
        self.broker = transport if isinstance(transport, Commands) else TransportAdapter(transport)
        if clock is not None:
            self.clock = clock
            self.timer = clock
        try:
            yield self.broker
        finally:
            self.broker, self.clock, self.timer = before

    @contextlib.contextmanager
    def eager(self, *, run: bool = True, raises: bool = True) -> Iterator[EagerMode]:
        """Run jobs as soon as they are enqueued, for the duration of a `with` block. For tests and development.

        Serialization, duplicate ids, uniqueness, retries and workflows apply. Delays and limits on rate and concurrency
        are skipped, and schedules do not fire. A job that another job enqueues runs when that job ends or waits
        for it. The yielded object records the enqueued jobs in `jobs`. See docs/tasks/testing.md.

        Args:
            run: If false, record the jobs without running them.
            raises: If true, `enqueue` raises the exception with which a job fails permanently, and a job is retried
                only if it raises Retry or has the option `retry` or `backoff`. If false, failures are only reported
                through the job's handle.
        """
        with contextlib.closing(EagerMode(self, run, raises)) as broker, self.using(broker):
            yield broker

    def close(self) -> None:
        """Close the connections to the broker. A later request reconnects."""
        if isinstance(self.broker, Client):
            self.broker.close()

    async def aclose(self) -> None:
        """Close the connections like `close`. This lets `contextlib.aclosing` manage an App."""
        self.close()


_NULL_CONTEXT: contextlib.AbstractContextManager[None] = contextlib.nullcontext()


def _has_random_id(job: Job) -> bool:
    """Return whether the job's id was generated randomly, as opposed to chosen by the application.

    If the broker already has a job with a random id, it must be this same job, sent again after a lost reply.
    """
    return "enqueue_token" not in job.custom


def _find_repeated(jobs: Sequence[Job]) -> set[int]:
    """Find the jobs whose job id already occurs earlier in `jobs`, and return their Python object identities."""
    first: dict[str, Job] = {}
    repeated = set()
    for job in jobs:
        if _has_random_id(job):
            continue
        first_with_id = first.setdefault(job.jid, job)
        if first_with_id is not job:
            repeated.add(id(job))
    return repeated


def _check_duplicate(job: Job) -> bool:
    """Handle a "duplicate" reply from the broker, and return whether this call nevertheless created the job.

    A randomly generated job ID can only collide with the client's own retry, so such a job counts as created. Raises
    IdInUseError if a running job tries to enqueue a job with its own ID.
    """
    context = running()
    if context is not None and context.id == job.jid:
        raise IdInUseError(
            f"the running job {job.jid} must not enqueue a job with its own id; to run it again, raise Snooze(seconds)"
        )
    return _has_random_id(job)
