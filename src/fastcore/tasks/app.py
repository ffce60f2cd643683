"""An App: the tasks of a program, and the broker they go to."""

import asyncio
import contextlib
import importlib
import ssl
import sys
import time
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NoReturn, ParamSpec, Protocol, TypeVar, Unpack, overload

from fastcore.tasks._internal import transactional
from fastcore.tasks._internal.middleware import Entered, Middleware, around
from fastcore.tasks._internal.type_registry import TypeRegistry
from fastcore.tasks._internal.values import Unsendable, to_json
from fastcore.tasks.client import Client
from fastcore.tasks.codecs import MSGPACK, Codec
from fastcore.tasks.commands import Over, Transport, Verbs, from_json
from fastcore.tasks.context import Context, running
from fastcore.tasks.errors import IdInUse, ManyRefused, Refused
from fastcore.tasks.handle import Handles
from fastcore.tasks.job import Job, new_enqueue_token
from fastcore.tasks.options import Options, Said
from fastcore.tasks.task import Task
from fastcore.tasks.testing import Eager
from fastcore.tasks.workflow import Draft

P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")


class _Decorator(Protocol):
    @overload
    def __call__(self, function: Callable[P, Coroutine[Any, Any, R]], /) -> Task[P, R]: ...
    @overload
    def __call__(self, function: Callable[P, R], /) -> Task[P, R]: ...


class App:
    """url: `tcp://:password@host:7419`, `tls://...` or `unix:///path`; by default FASTCORE_TASKS_URL, else the broker
    of this machine. To fail over between brokers that share a database, pass a list, or separate the URLs with commas.
    timeout: seconds in which a call finds a broker that answers, or raises Unavailable. tls: what its
    certificate is judged by, if not by what the system trusts. codecs: by name, for tasks with `codec=`.
    schema: the broker's `store_schema`, for `enqueue_with`; by default FASTCORE_TASKS_STORE_SCHEMA, or else the broker
    is asked once.

    Nothing connects before the first job is enqueued. Threads, greenlets and forked children may use the same one."""

    def __init__(
        self,
        url: str | Sequence[str] | None = None,
        *,
        timeout: float = 10.0,
        tls: ssl.SSLContext | None = None,
        codecs: Mapping[str, Codec] | None = None,
        schema: str | None = None,
    ):
        self.tasks: dict[str, Task[..., Any]] = {}
        """By name."""
        self.broker: Verbs = Client(url, timeout=timeout, tls=tls)
        self.timeout = timeout
        self._schema = transactional.configured_schema(schema)
        self._learned_schema: tuple[Verbs | None, str | None] = None, None
        self.clock: Callable[[], float] = time.time
        self.timer: Callable[[], float] = time.monotonic
        """For how long something takes."""
        self.around_runs: list[Entered[Context]] = []
        self._around_enqueues: list[Entered[Job]] = []
        self._codecs = {"msgpack": MSGPACK, **(codecs or {})}
        self.types = TypeRegistry()
        """The explicitly registered types."""
        self._declared: dict[str, dict[str, Any]] = {}

    @staticmethod
    def load(place: str) -> "App":
        """place: `module:app`; without a colon the App is called `app`. Raises ValueError, and what the module
        raises."""
        module, _, name = place.partition(":")
        if (here := str(Path.cwd())) not in sys.path:
            sys.path.insert(0, here)  # as `python -m` does; an installed command has only its own folder there
        found = getattr(importlib.import_module(module), name or "app", None)
        if not isinstance(found, App):
            raise ValueError(f"{module} has no fastcore.tasks.App called {name or 'app'!r}")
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
        every: int | None = None,
        tz: str = "UTC",
        **said: Unpack[Said],
    ) -> _Decorator: ...
    def task(
        self,
        function: Callable[..., Any] | None = None,
        /,
        *,
        name: str | None = None,
        cron: str | None = None,
        every: int | None = None,
        tz: str = "UTC",
        **said: Any,
    ) -> Any:
        """Decorates a function that workers run. name: on the wire, by default the function's. cron, every, tz: it
        comes by the clock as well, as for `schedule`, from when a worker of this App has started. The other options
        are those of `fastcore.tasks.Options`."""

        def made(function: Callable[..., Any]) -> Task[..., Any]:
            task: Task[..., Any] = Task(self, function, name or function.__name__, Options(**said))
            there = self.tasks.get(task.name)
            if there is not None and _place(there.function) != _place(function):
                raise ValueError(f"two tasks are called {task.name!r}: give one of them a name=")
            is_periodic = cron is not None or every is not None
            if tz != "UTC" and not is_periodic:
                raise ValueError("tz requires cron")
            self.tasks[task.name] = task
            if is_periodic:
                self._declared[task.name] = {"cron": cron, "every": every, "tz": tz}
            return task

        return made if function is None else made(function)

    @property
    def queues(self) -> tuple[str, ...]:
        """Of its tasks: where workers look for jobs if nobody says more."""
        return tuple(sorted({task.terms.queue for task in self.tasks.values()})) or ("default",)

    def elsewhere(self, name: str, **said: Unpack[Said]) -> Task[..., Any]:
        """A task of another program, maybe in another language: it can be enqueued here, and runs there."""

        def function(*args: Any, **kwargs: Any) -> NoReturn:
            raise NotImplementedError(f"{name} runs elsewhere")

        return Task(self, function, name, Options(**said))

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
        try:
            return self._codecs[name]
        except KeyError:
            raise ValueError(f"there is no codec {name!r}: give it to App(codecs=...)") from None

    # --- around jobs ---

    def around_enqueue(self, function: Middleware[Job]) -> Middleware[Job]:
        """Decorates a function that gets each job before it is sent, may change it, and yields once, while it is
        sent."""
        self._around_enqueues.append(contextlib.contextmanager(function))
        return function

    def around_run(self, function: Middleware[Context]) -> Middleware[Context]:
        """Decorates a function that gets the context of each job before it runs, and yields once, while it does. What
        the task raises is raised there."""
        self.around_runs.append(contextlib.contextmanager(function))
        return function

    # --- to the broker ---

    def enqueue_many(self, drafts: Iterable[Draft[R]], *, connection: Any = None) -> Handles[R]:
        """Jobs of any tasks (`Task.job`), and chains. connection: as for `Task.enqueue_with`. Raises as
        `Task.enqueue_many`."""
        made = [draft.made() for draft in drafts]
        jobs = [job for job, _ in made]
        created = self.send_many(jobs) if connection is None else self.send_with(connection, jobs)
        for (_, handle), is_new in zip(made, created, strict=True):
            handle.created = is_new
        return Handles(handle for _, handle in made)

    def send(self, job: Job) -> bool:
        """Enqueue a job, and return whether it was created. Raises Refused."""
        if not self._around_enqueues:
            return self._push(job)
        with self._run_middleware([job]):
            return self._push(job)

    def _push(self, job: Job) -> bool:
        try:
            return self.broker.push(job) or _judge_duplicate(job)
        except IdInUse:
            if _has_random_id(job):
                return True
            raise

    def send_many(self, jobs: Sequence[Job]) -> list[bool]:
        """Enqueue jobs, and return whether each was created. Raises ManyRefused."""
        with self._around(jobs):
            # Replies are keyed by id, so only the first job with each id is sent.
            repeated = _find_repeated(jobs)
            replies = self.broker.push_many([job for job in jobs if id(job) not in repeated] if repeated else jobs)
        if not replies and not repeated:
            return [True] * len(jobs)
        created, errors = [], {}
        for job in jobs:
            reply = replies.get(job.jid)
            try:
                if reply is None or (isinstance(reply, IdInUse) and _has_random_id(job)):
                    created.append(id(job) not in repeated)
                elif reply.code == "DUPLICATE":
                    created.append(_judge_duplicate(job))
                else:
                    raise reply
            except Refused as error:
                errors[job.jid] = error
        if errors:
            raise ManyRefused(errors, len(jobs))
        return created

    def send_with(self, connection: Any, jobs: Sequence[Job]) -> list[bool]:
        """Enqueue jobs in the transaction of a PostgreSQL connection, and return whether each is new."""
        with self._around(jobs), connection.cursor() as cursor:
            if (schema := self._known_schema() or transactional.ask_for_schema(self.broker)) is None:
                cursor.execute(transactional.FIND_SCHEMAS)
                schema = transactional.only_schema(cursor.fetchone())
            self._learned_schema = self.broker, schema
            cursor.execute(transactional.push_statement(schema), (_texts(jobs),))
            return _judge_pushed(jobs, cursor.fetchone())

    async def asend_with(self, connection: Any, jobs: Sequence[Job]) -> list[bool]:
        """Do what `send_with` does, with psycopg's AsyncConnection."""
        with self._around(jobs):
            async with connection.cursor() as cursor:
                schema = self._known_schema() or await asyncio.to_thread(transactional.ask_for_schema, self.broker)
                if schema is None:
                    await cursor.execute(transactional.FIND_SCHEMAS)
                    schema = transactional.only_schema(await cursor.fetchone())
                self._learned_schema = self.broker, schema
                await cursor.execute(transactional.push_statement(schema), (_texts(jobs),))
                return _judge_pushed(jobs, await cursor.fetchone())

    def _known_schema(self) -> str | None:
        broker, schema = self._learned_schema
        return self._schema or (schema if broker is self.broker else None)

    def _around(self, jobs: Sequence[Job]) -> contextlib.AbstractContextManager[None]:
        return self._run_middleware(jobs) if self._around_enqueues else _NOTHING

    @contextlib.contextmanager
    def _run_middleware(self, jobs: Sequence[Job]) -> Iterator[None]:
        for job in jobs:
            job.custom = dict(job.custom)
        jids = [job.jid for job in jobs]
        with around(self._around_enqueues, jobs):
            for job, jid in zip(jobs, jids, strict=True):
                if job.jid != jid:
                    job.custom |= new_enqueue_token(self.timeout)
                values = [*job.args, *job.custom.get("kwargs", {}).values()]
                if from_json(to_json(values)) != values:
                    raise Unsendable(f"{job.jobtype}: middleware must add only plain JSON values to the arguments")
            yield

    # --- schedules ---

    def schedule(
        self,
        name: str,
        job: Task[..., Any] | Draft[Any],
        *,
        cron: str | None = None,
        every: int | None = None,
        tz: str = "UTC",
        missed: int = 1,
        paused: bool = False,
    ) -> None:
        """The broker enqueues the job by the clock, once each time, whoever else runs. It does so until `unschedule`;
        the same name again changes it.

        cron: five fields, as Debian's cron reads them, in the time zone tz. every: so many seconds, counted from 1970
        on. missed: of the times at which no broker was there so many are made up for. Raises Refused, which says what
        of it is wrong, and Unavailable."""
        draft = job if isinstance(job, Draft) else job.job()
        if any(step.task.terms.expires is not None for step in draft.steps):
            raise ValueError(f"{name}: expires= counts from now, and would be over for all later times")
        if any(step.task.terms.id is not None for step in draft.steps):
            raise ValueError(f"{name}: a scheduled job must not have an id, because each tick gets its own")
        said = {"name": name, "cron": cron, "every": every, "tz": tz, "missed": missed, "paused": paused}
        sent = from_json(to_json(draft.made()[0]), type=dict[str, Any])
        for each in (sent, *sent.get("custom", {}).get("then", ())):
            del each["jid"]  # each time has its own
            for member in ("traceparent", "enqueue_token", "enqueue_token_ttl"):
                each.get("custom", {}).pop(member, None)
        self.broker.set_schedule({"job": sent, **{key: value for key, value in said.items() if value is not None}})

    def unschedule(self, name: str) -> None:
        self.broker.remove_schedule(name)

    def set_schedules(self) -> None:
        """Those that tasks were declared with. Workers do it when they start."""
        for name, when in self._declared.items():
            self.schedule(name, self.tasks[name], **when)

    # --- life ---

    @contextlib.contextmanager
    def using(self, transport: Transport, clock: Callable[[], float] | None = None) -> Iterator[Verbs]:
        """Meanwhile jobs go to another broker, as one in this process: anything with `Client.call`. clock: what it
        takes for the time, in seconds since 1970."""
        before = self.broker, self.clock, self.timer
        self.broker = transport if isinstance(transport, Verbs) else Over(transport)
        if clock is not None:
            self.clock = self.timer = clock
        try:
            yield self.broker
        finally:
            self.broker, self.clock, self.timer = before

    @contextlib.contextmanager
    def eager(self, *, run: bool = True, raises: bool = True) -> Iterator[Eager]:
        """Meanwhile each job runs when it is enqueued, in the same thread, whatever its time and limits: for tests, and
        without a broker. What comes has `jobs`, a list of them.

        A task that raises Retry or Snooze is called again at once. What else it raises is raised by `enqueue` as well;
        raises=False: it makes the job dead, and is not tried again. run=False: jobs are only kept in `jobs`."""
        eager = Eager(self, run, raises)
        with self.using(eager):
            yield eager

    def close(self) -> None:
        """Ends connections. A later call connects again."""
        if isinstance(self.broker, Client):
            self.broker.close()


_NOTHING: contextlib.AbstractContextManager[None] = contextlib.nullcontext()


def _texts(jobs: Sequence[Job]) -> list[str]:
    return [to_json(job).decode() for job in jobs]


def _has_random_id(job: Job) -> bool:
    """Return whether only a resent request can have found this job's id in use. Every chosen id has a token."""
    return "enqueue_token" not in job.custom


def _find_repeated(jobs: Sequence[Job]) -> set[int]:
    """Return the identities of the jobs whose chosen id an earlier one in `jobs` has too."""
    first: dict[str, Job] = {}
    return {id(job) for job in jobs if "enqueue_token" in job.custom and first.setdefault(job.jid, job) is not job}


def _judge_duplicate(job: Job) -> bool:
    """Return whether a job that the broker calls a duplicate was created by this call. Raises IdInUse."""
    if (context := running()) is not None and context.id == job.jid:
        raise IdInUse(f"job {job.jid} must not enqueue its own id; to run it again, raise Snooze(seconds)")
    return _has_random_id(job)


def _judge_pushed(jobs: Sequence[Job], row: Any) -> list[bool]:
    created = transactional.read_created(row)
    return [is_new or _judge_duplicate(job) for job, is_new in zip(jobs, created, strict=True)]


def _place(function: Callable[..., Any]) -> tuple[str, str]:
    """The same for a function whose module is loaded again."""
    return function.__module__, function.__qualname__
