"""Waits for any number of jobs on one connection, with the broker's WATCH command."""

import asyncio
import contextvars
import copy
from collections.abc import Awaitable, Callable
from itertools import islice

import msgspec
from msgspec import Raw

from fastcore_client._internal.async_connection import AsyncConnection
from fastcore_client._shared.requests import to_json
from fastcore_client.commands import WAIT_SECONDS, JobStatus

REQUEST_JOBS = 200  # Maximum number of job ids that one request adds.

Call = Callable[[str, Callable[[AsyncConnection], bytes]], Awaitable[bytes | None]]
"""Executes a command with retries. Its second argument builds the command's argument for each attempt."""

_REPLY = msgspec.json.Decoder(dict[str, Raw])
_STATUS = msgspec.json.Decoder(JobStatus)


class Watcher:
    """The waiters of one event loop. While there are any, one task keeps a WATCH request pending."""

    def __init__(self, call: Call):
        self._call = call
        self._waiters: dict[str, set[asyncio.Future[Raw | Exception | None]]] = {}
        self._unsent: dict[str, None] = {}
        """The ids that the broker has not been asked to watch yet, in order."""
        self._connection: AsyncConnection | None = None
        self._is_blocked = False
        """Whether the broker may be holding the pending request, so that new ids must interrupt it."""
        self._task: asyncio.Task[None] | None = None

    async def wait(self, jid: str, timeout: float) -> JobStatus | None:
        """Return the job's status once it is final, or None after `timeout` seconds. Raises the errors of `call`."""
        loop = asyncio.get_running_loop()
        future: asyncio.Future[Raw | Exception | None] = loop.create_future()
        self._waiters.setdefault(jid, set()).add(future)
        self._unsent[jid] = None
        if self._task is None:
            # The task serves all waiters, so it must not inherit this caller's context variables.
            self._task = loop.create_task(self._run(), name="fastcore_client watcher", context=contextvars.Context())
        elif self._is_blocked:
            # This ends the pending WATCH, so that the next one includes the new id.
            self._unwatch()
        timer = loop.call_later(min(timeout, 86_400), _resolve, future, None)
        try:
            outcome = await future
        finally:
            timer.cancel()
            if not loop.is_closed():
                await self._leave(jid, future)
        if isinstance(outcome, Exception):
            raise copy.copy(outcome)  # A shared exception would collect the tracebacks of all waiters.
        return None if outcome is None else _STATUS.decode(outcome)

    async def _leave(self, jid: str, future: "asyncio.Future[Raw | Exception | None]") -> None:
        """Remove a waiter, and stop watching its job if no other waiter needs it."""
        futures = self._waiters.get(jid, set())
        if future in futures:
            futures.remove(future)
            if not futures:
                del self._waiters[jid]
                self._unsent.pop(jid, None)
                self._unwatch(jid)
        task = self._task
        if not self._waiters and task is not None:
            # The last waiter ends the task, because the application may close the loop as soon as it returns.
            self._task = None
            task.cancel()
            await asyncio.wait([task])

    def _unwatch(self, *jids: str) -> None:
        """Stop watching `jids`. Like any request, this also makes the broker reply to the pending WATCH."""
        connection = self._connection
        if connection is not None and connection.was_opened and connection.error is None:
            self._is_blocked = False
            connection.send(b"UNWATCH %b\r\n" % to_json(jids))

    async def _run(self) -> None:
        """Repeat WATCH while there are waiters, and give each its job's final status. An error goes to all of them."""
        try:
            while self._waiters:
                reply = await self._call("WATCH", self._next_request)
                for jid, status in _REPLY.decode(reply or b"{}").items():
                    # If the id was added again, this status may be that of an earlier job with the same id.
                    if jid not in self._unsent:
                        for future in self._waiters.pop(jid, ()):
                            _resolve(future, status)
        except Exception as error:
            for futures in self._waiters.values():
                for future in futures:
                    _resolve(future, error)
        finally:
            if self._task is asyncio.current_task():  # If this task was cancelled, a new one may have replaced it.
                self._task = None

    def _next_request(self, connection: AsyncConnection) -> bytes:
        """Return the argument of the next WATCH. It adds a batch of unsent ids, and blocks only if no more remain."""
        if connection is not self._connection:  # The broker forgets the watched jobs when a connection closes.
            self._connection = connection
            self._unsent = dict.fromkeys(self._waiters)
        jids = list(islice(self._unsent, REQUEST_JOBS))
        for jid in jids:
            del self._unsent[jid]
        # A request that waits for the handshake cannot be interrupted, so it must not block.
        self._is_blocked = connection.was_opened and not self._unsent
        return to_json({"jids": jids, "wait": WAIT_SECONDS if self._is_blocked else 0})


def _resolve(future: "asyncio.Future[Raw | Exception | None]", outcome: Raw | Exception | None) -> None:
    if not future.done():
        future.set_result(outcome)
