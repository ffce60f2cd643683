"""A function that workers run: its name on the wire, its options, and the ways to enqueue a call of it."""

import asyncio
import functools
import hashlib
import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime
from itertools import repeat
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Generic, ParamSpec, TypeVar, Unpack

import msgspec

from fastcore._internal.plainjson import have_plain_shapes
from fastcore.tasks._internal.signature import Signature
from fastcore.tasks._internal.tracing import traceparent
from fastcore.tasks.handle import Handle, Handles
from fastcore.tasks.job import Job, new_enqueue_token, new_jid, time_text
from fastcore.tasks.options import Options, Said
from fastcore.tasks.workflow import Draft

if TYPE_CHECKING:
    from fastcore.tasks.app import App

P = ParamSpec("P")
R = TypeVar("R")

_SEQUENCES = (tuple, list)
_sorted_json = msgspec.json.Encoder(order="deterministic").encode


class Task(Generic[P, R]):
    """Made by `App.task`. Called, it is the function: at once, here, and no job."""

    def __init__(self, app: "App", function: Callable[P, Any], name: str, terms: Options):
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(f"task {name} must not be a generator, because calling one does not run its body")
        functools.update_wrapper(self, function)
        self.app, self.function, self.name = app, function, name
        self.signature = Signature(app, function, name)
        self._settle(terms)

    def _settle(self, terms: Options) -> None:
        self.terms = terms
        if terms.codec is not None:
            self.app.codec(terms.codec)
        self._custom = terms.wire(self.name)
        self._varies = terms.varies or terms.codec is not None
        self._retry = -1 if terms.retry == 0 else terms.retry  # On the wire, 0 deletes a failed job.

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Any:
        return self.function(*args, **kwargs)

    def __repr__(self) -> str:
        return f"<task {self.name}>"

    def options(self, **said: Unpack[Said]) -> "Task[P, R]":
        """The same task with other options, as for one call: `send.options(priority=200).enqueue(...)`."""
        made = object.__new__(type(self))
        made.__dict__.update(self.__dict__)
        made._settle(msgspec.structs.replace(self.terms, **said))
        return made

    # --- enqueue ---

    def enqueue(self, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """Enqueue a call, and return once the broker has stored it durably.

        Raises:
            TypeError: The arguments do not fit the parameters.
            Unsendable: An argument does not match its annotation, or would not arrive unchanged.
            Refused: The broker rejected the job, for example as NotUnique.
            Unavailable: No broker responded in time.
        """
        return self._send(args, kwargs)

    def enqueue_in(self, seconds: float, /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        return self._send(args, kwargs, self.app.clock() + seconds)

    def enqueue_at(self, moment: datetime, /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """moment: without a zone it is local time, as everywhere in Python."""
        return self._send(args, kwargs, moment.timestamp())

    def enqueue_many(self, calls: Iterable[Sequence[Any]]) -> Handles[R]:
        """calls: the arguments of each, as a tuple. Much quicker than one by one. Raises as `enqueue`, but ManyRefused
        in place of Refused: the others are enqueued."""
        jobs, parent = [], traceparent()
        for args in calls:
            if not isinstance(args, _SEQUENCES):
                raise TypeError(f"enqueue_many takes a tuple of arguments for each call, not {args!r}")
            jobs.append(self._build_job(args, {}, None, 0, parent))
        created = self.app.send_many(jobs)
        return Handles(map(Handle, repeat(self), map(attrgetter("jid"), jobs), repeat(()), created))

    def enqueue_with(self, connection: Any, /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """By the database that the broker has its jobs in: the job is there when the transaction of `connection` (of
        psycopg, or of Django) commits, and never if it does not."""
        job = self.job_of(args, kwargs)
        [created] = self.app.send_with(connection, [job])
        return Handle(self, job.jid, (), created)

    async def aenqueue_with(self, connection: Any, /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """`enqueue_with` for psycopg's AsyncConnection."""
        job = self.job_of(args, kwargs)
        [created] = await self.app.asend_with(connection, [job])
        return Handle(self, job.jid, (), created)

    async def aenqueue(self, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """`enqueue` for event loops."""
        return await asyncio.to_thread(self.enqueue, *args, **kwargs)

    def _send(self, args: Sequence[Any], kwargs: Mapping[str, Any], at: float | None = None) -> Handle[R]:
        job = self.job_of(args, kwargs, at)
        created = self.app.send(job)
        return Handle(self, job.jid, (), created)

    # --- for later ---

    def job(self, *args: Any, **kwargs: Any) -> Draft[R]:
        """A call that is not sent yet, for `chain`, `group`, `chord` and `App.enqueue_many`. Where it gets the result
        of what comes before, that is its first argument, and is not given here."""
        return Draft(self, args, kwargs)

    def handle(self, id: str) -> Handle[R]:
        """Of a job that was enqueued elsewhere."""
        return Handle(self, id)

    # --- to the wire, and back ---

    def job_of(self, args: Sequence[Any], kwargs: Mapping[str, Any], at: float | None = None, given: int = 0) -> Job:
        """at: seconds since 1970. given: how many arguments come before these when it is pushed. Raises TypeError."""
        return self._build_job(args, kwargs, at, given, traceparent())

    def _build_job(
        self, args: Sequence[Any], kwargs: Mapping[str, Any], at: float | None, given: int, parent: str | None
    ) -> Job:
        custom, signature = self._custom, self.signature
        if kwargs or given or self._varies or not have_plain_shapes(args, signature.shapes, signature.least):
            args, custom = self._encode(args, kwargs, at, given)
        if parent is not None:
            custom = {**custom, "traceparent": parent}
        terms = self.terms
        return Job(
            jid=terms.id or new_jid(),
            jobtype=self.name,
            args=args,
            queue=terms.queue,
            at=None if at is None else time_text(at),
            reserve_for=terms.timeout,
            retry=self._retry,
            custom=custom,
        )

    def _encode(
        self, args: Sequence[Any], kwargs: Mapping[str, Any], at: float | None, given: int
    ) -> tuple[Sequence[Any], dict[str, Any]]:
        """Return the job's `args` and `custom`."""
        terms = self.terms
        args, kwargs = self.signature.bind(args, kwargs, given)
        encoded, custom = self.signature.encode(args, kwargs, given, terms.codec)
        custom = self._custom | custom
        if terms.id is not None:
            custom |= new_enqueue_token(self.app.timeout)
        if isinstance(terms.expires, datetime):
            custom["expires_at"] = time_text(terms.expires)
        elif terms.expires is not None:
            custom["expires_at"] = time_text((at or self.app.clock()) + terms.expires)
        if callable(terms.limit_key):
            custom["limit"] = {**custom["limit"], "key": terms.limit_key(*args, **kwargs)}
        if terms.unique_for is not None:
            if callable(terms.unique_key):
                custom["unique_key"] = terms.unique_key(*args, **kwargs)
            elif terms.unique_key is None and kwargs:  # a broker compares `args` alone
                custom["unique_key"] = hashlib.sha256(_sorted_json([encoded, custom["kwargs"]])).hexdigest()
        return encoded, custom
