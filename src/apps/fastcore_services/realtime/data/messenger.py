"""Queries and commands that a worker sends to the workers of all nodes, itself included, and their replies."""

import logging
import os
import secrets
import socket
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import Any, NamedTuple

import gevent
import gevent.event
import msgspec

from fastcore._internal.fanout import Fanout
from fastcore_services.realtime.engine.base import SILENCE_SECONDS, Control, EngineError

QUERY_SECONDS = 2.0  # Maximum time to wait for the replies to a query.
CONFIRM_SECONDS = 3.0  # Maximum time to wait until all workers have applied a command.
ROLL_CALL_SECONDS = 0.25  # After this long without all replies, the sender checks which workers still exist.
EXCUSE_SECONDS = SILENCE_SECONDS + 1  # A worker that is silent for this long has dropped its connection, or will.
REVOCATIONS = ("disconnect", "unsubscribe", "collab_disconnect")  # The commands that only take access away.

log = logging.getLogger("fastcore.realtime")

Handler = Callable[[Any], object]
"""Receives the details of a query or command, and returns this worker's reply.

A handler must not block. If it has to wait, it returns a greenlet or an AsyncResult, whose value is the reply. The
handler of a command replies once the command has taken effect, or with False if it has failed.
"""
Command = tuple[str, Mapping[str, Any]]
"""The kind of a command, and its details."""


class UnconfirmedError(EngineError):
    """A command was sent, but some worker has not confirmed it in time. That worker may still apply it."""

    level = logging.WARNING


class _Outage(NamedTuple):
    """What is known after some workers have stopped replying. Redis may count a lost machine's workers for minutes."""

    workers: int
    """The number of workers at that time, including the silent ones."""
    responsive: frozenset[str]
    """The IDs of the others."""
    since: float
    """The monotonic time at which the first request without a reply was sent."""


class _Request:
    """A query or command that awaits the replies of all workers."""

    def __init__(self) -> None:
        self.id = secrets.token_hex(8)
        self.sent_at = time.monotonic()
        self.replies: dict[str, Any] = {}
        """The replies so far, by the ID of their worker."""
        self.present: set[str] = set()
        """The workers that have replied to a roll call on its behalf."""
        self.workers = 0
        """The number of workers to which it was sent."""
        self._local_replies = 0
        self._local_workers: int | None = None
        self._outage: _Outage | None = None
        self.is_complete = gevent.event.Event()

    def expect(self, workers: int, local_workers: int, outage: _Outage | None) -> None:
        """Set how many replies are due in all, and from the workers of this node. The latter are never excused."""
        self.workers = workers
        self._local_workers = local_workers
        if outage is not None and outage.workers == workers and self.sent_at - outage.since >= EXCUSE_SECONDS:
            self._outage = outage
        self._check_complete()

    def add_reply(self, worker: str, is_local: bool, reply: Any) -> None:
        self.replies[worker] = reply
        self._local_replies += is_local
        self._check_complete()

    def _check_complete(self) -> None:
        if self._local_workers is None or self._local_replies < self._local_workers:
            return
        if len(self.replies) >= self.workers or (self._outage and self._outage.responsive.issubset(self.replies)):
            self.is_complete.set()


class Messenger:
    """Sends this worker's queries and commands, and replies to those of all workers. `worker` is this one's ID."""

    def __init__(self, worker: str, control: Control, fanout: Fanout):
        self._worker = worker
        self._control = control
        self._channels = fanout.channels
        # A node's workers share its memory. They do not share a parent while USR2 replaces the master.
        self._node = f"{socket.gethostname()}-{os.fstat(fanout.channels.region.fd).st_ino}"
        self._started_at: float | None = None
        self._requests: dict[str, _Request] = {}
        self._outage: _Outage | None = None
        self._handlers: dict[str, Handler] = {"roll_call": self._report_uptime}

    def start(self) -> None:
        """Record that this worker receives all messages from now on. It must have no clients before that."""
        self._started_at = time.monotonic()

    def register(self, kind: str, handler: Handler) -> None:
        self._handlers[kind] = handler

    # --- sending ---

    def query(self, kind: str, seconds: float = QUERY_SECONDS, /, **details: Any) -> list[Any]:
        """Return the replies of all workers that arrive within `seconds`. Raises EngineError."""
        with self._send_query(kind, details, local_workers=0) as request:
            request.is_complete.wait(seconds)
            return list(request.replies.values())

    def query_all(self, kind: str, /, **details: Any) -> list[Any]:
        """Return the replies of all workers. Raises UnconfirmedError if one is missing, or another EngineError."""
        with self._send_query(kind, details, self._channels.reader_count) as request:
            self._await_replies(request, time.monotonic() + CONFIRM_SECONDS)
            return list(request.replies.values())

    def execute(self, commands: Sequence[Command], seconds: float = CONFIRM_SECONDS) -> None:
        """Send commands, and wait until all workers have applied them.

        A worker of another node that has lost its connection to Redis cannot be waited for. It delivers no publications
        until it has reconnected and executed the commands that it has missed. The same is true of one that has been
        silent for EXCUSE_SECONDS.

        Raises:
            UnconfirmedError: A worker has not replied within `seconds`.
            EngineError: A command could not be sent, or a worker has failed to apply it.
        """
        with ExitStack() as stack:
            requests = []
            for kind, details in commands:
                request = stack.enter_context(self._new_request())
                self._control.broadcast_command(self._encode(request, kind, details), kind in REVOCATIONS)
                requests.append(request)
            # The workers are counted afterwards, so that concurrent commands are sent in the order of their calls.
            workers = self._control.worker_count()
            deadline = time.monotonic() + seconds
            for request in requests:
                request.expect(workers, self._channels.reader_count, self._outage)
                self._await_replies(request, deadline)
                if any(reply is False for reply in request.replies.values()):
                    raise EngineError("a worker has failed to apply the request to a client; its log has the reason")

    def _await_replies(self, request: _Request, deadline: float) -> None:
        while not request.is_complete.wait(min(ROLL_CALL_SECONDS, deadline - time.monotonic())):
            if time.monotonic() >= deadline:
                self._note_silent_workers(request)
                raise UnconfirmedError(
                    "the request has not been confirmed by all workers in time, and some of them may not have "
                    f"applied it ({len(request.replies)} have confirmed it)"
                )
            if self._has_all_live_replies(request):
                return

    def _note_silent_workers(self, request: _Request) -> None:
        """Remember who has shown no sign of life while `request` was waiting, if that was long enough."""
        responsive = frozenset(request.present.union(request.replies))
        silent = request.workers - len(responsive)
        if silent <= 0 or self._worker not in responsive or time.monotonic() - request.sent_at < CONFIRM_SECONDS:
            return
        if self._outage is None or (self._outage.workers, self._outage.responsive) != (request.workers, responsive):
            log.warning("%d workers do not reply; requests will stop waiting for those of other nodes", silent)
            self._outage = _Outage(request.workers, responsive, request.sent_at)

    def _has_all_live_replies(self, request: _Request) -> bool:
        """Return whether the missing replies are those of workers that have exited, or were still starting.

        The numbers alone cannot tell: a worker may have replied and exited, while another one is frozen.
        """
        with self._send_query("roll_call", {}, self._channels.reader_count) as roll_call:
            is_complete = roll_call.is_complete.wait(ROLL_CALL_SECONDS)
        request.present.update(roll_call.replies)
        if not is_complete:
            return False
        # Each worker replies with its uptime. One that is younger than the request had no clients when that was sent.
        age = roll_call.sent_at - request.sent_at
        return all(
            worker in request.replies or (uptime is not None and uptime < age)
            for worker, uptime in roll_call.replies.items()
        )

    @contextmanager
    def _send_query(self, kind: str, details: Mapping[str, Any], local_workers: int) -> Iterator[_Request]:
        with self._new_request() as request:
            # Unlike a command, a query is not replayed to a worker that has missed it, so no worker is excused.
            request.expect(self._control.worker_count(), local_workers, outage=None)
            self._control.broadcast(self._encode(request, kind, details))
            yield request

    @contextmanager
    def _new_request(self) -> Iterator[_Request]:
        request = _Request()
        self._requests[request.id] = request
        try:
            yield request
        finally:
            del self._requests[request.id]

    def _encode(self, request: _Request, kind: str, details: Mapping[str, Any]) -> bytes:
        message = {"order": kind, "details": details, "answer_to": request.id, "address": self._control.address}
        return msgspec.json.encode(message)

    # --- receiving ---

    def receive(self, message: bytes) -> None:
        """Handle a query, a command or a reply."""
        decoded = msgspec.json.decode(message)
        if "answer" in decoded:
            # During an upgrade, the workers of version 0.1.0 reply without their names.
            worker = decoded.get("worker") or secrets.token_hex(8)
            if self._outage is not None and worker not in self._outage.responsive:
                self._outage = None
            if (request := self._requests.get(decoded["to"])) is not None:
                is_local = decoded.get("node", self._node) == self._node
                request.add_reply(worker, is_local, decoded["answer"])
            return
        # There is no handler if the command belongs to a feature that is disabled here, such as `collab`. Reply with
        # None in that case, so that the sender does not wait until its timeout.
        handler = self._handlers.get(decoded["order"])
        if "age" in decoded:  # The engine has replayed a command that this worker had missed.
            decoded["details"]["sent_at"] = time.time() - decoded["age"]
        result = handler(decoded["details"]) if handler else None
        if "answer_to" not in decoded:
            return
        if isinstance(result, gevent.Greenlet | gevent.event.AsyncResult):
            result.rawlink(lambda finished: self._reply(decoded, finished.value))
        else:
            self._reply(decoded, result)

    def _report_uptime(self, details: object) -> float:
        return 0.0 if self._started_at is None else time.monotonic() - self._started_at

    def _reply(self, request: Mapping[str, Any], result: object) -> None:
        reply = {"answer": result, "to": request["answer_to"], "worker": self._worker, "node": self._node}
        with suppress(EngineError):  # The sender notices that this reply is missing.
            self._control.reply(request.get("address", ""), msgspec.json.encode(reply))
