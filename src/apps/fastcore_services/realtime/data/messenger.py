"""Queries and commands that a worker sends to the workers of all nodes, itself included, and their replies."""

import logging
import secrets
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

import gevent
import gevent.event
import msgspec

from fastcore_services.realtime.engine.base import LEASE_SECONDS, Control, EngineError, Recipients

QUERY_SECONDS = 3.0  # Maximum time to wait for the replies to a query.
CONFIRM_SECONDS = LEASE_SECONDS + 1  # Maximum time to wait until all workers have applied a command.
ROLL_CALL_SECONDS = 0.25  # After this long without all replies, the sender checks which workers still exist.
REVOCATIONS = ("disconnect", "dismiss", "unsubscribe", "collab_disconnect")  # The commands that only take access away.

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


class IncompleteError(EngineError):
    """Some worker has not replied to a query in time. `replies` are those of the others."""

    level = logging.WARNING

    def __init__(self, kind: str, replies: list[Any]):
        super().__init__(f"not all workers have replied to the query {kind!r} in time ({len(replies)} have replied)")
        self.replies = replies


class _Request:
    """A query or command that awaits the replies of all workers."""

    def __init__(self) -> None:
        self.id = secrets.token_hex(8)
        self.sent_at = time.monotonic()
        self.replies: dict[str, Any] = {}
        """The replies so far, by the ID of their worker."""
        self._recipients: Recipients | None = None
        self.is_complete = gevent.event.Event()

    def expect(self, recipients: Recipients) -> None:
        self._recipients = recipients
        self._check_complete()

    def add_reply(self, worker: str, reply: Any) -> None:
        self.replies[worker] = reply
        self._check_complete()

    def _check_complete(self) -> None:
        if self._recipients is not None and self._recipients.are_among(self.replies):
            self.is_complete.set()


class Messenger:
    """Sends this worker's queries and commands, and replies to those of all workers."""

    def __init__(self, control: Control):
        self._control = control
        self._started_at: float | None = None
        self._requests: dict[str, _Request] = {}
        self._handlers: dict[str, Handler] = {"roll_call": self._report_uptime}

    def start(self) -> None:
        """Record that this worker receives all messages from now on. It must have no clients before that."""
        self._started_at = time.monotonic()

    def register(self, kind: str, handler: Handler) -> None:
        self._handlers[kind] = handler

    # --- sending ---

    def query(self, kind: str, seconds: float = QUERY_SECONDS, /, **details: Any) -> list[Any]:
        """Return the replies of all workers. One that is dead is no longer awaited after LEASE_SECONDS.

        Raises:
            IncompleteError: A worker has not replied within `seconds`.
            EngineError: The query could not be sent.
        """
        self._control.await_workers()
        with self._send_query(kind, details) as request:
            is_complete = self._await_replies(request, time.monotonic() + seconds)
            replies = list(request.replies.values())
        if not is_complete:
            raise IncompleteError(kind, replies)
        return replies

    def execute(self, commands: Sequence[Command], seconds: float = CONFIRM_SECONDS) -> list[Any]:
        """Send commands, and return the replies once all workers that may deliver publications have applied them.

        Raises:
            UnconfirmedError: A worker has not replied within `seconds`.
            EngineError: A command could not be sent, or a worker has failed to apply it.
        """
        with ExitStack() as stack:
            requests = []
            for kind, details in commands:
                request = stack.enter_context(self._new_request())
                message = self._encode(request, kind, details)
                self._control.broadcast_command(message, revokes=kind in REVOCATIONS)
                requests.append(request)
            # The recipients are listed only after sending. Any worker that starts to deliver later reads the commands
            # first, so it need not confirm them.
            recipients = self._control.delivering_workers()
            deadline = time.monotonic() + seconds
            replies: list[Any] = []
            for request in requests:
                request.expect(recipients)
                if not self._await_replies(request, deadline):
                    raise UnconfirmedError(
                        "the request has not been confirmed by all workers in time, and some of them may not have "
                        f"applied it ({len(request.replies)} have confirmed it)"
                    )
                replies += request.replies.values()
            if any(reply is False for reply in replies):
                raise EngineError("a worker has failed to apply the request to a client; its log has the reason")
            return replies

    def _await_replies(self, request: _Request, deadline: float) -> bool:
        """Wait until every worker that still exists has replied, and return whether that was before `deadline`."""
        while not request.is_complete.wait(min(ROLL_CALL_SECONDS, deadline - time.monotonic())):
            if time.monotonic() >= deadline:
                return False
            # A worker that has exited will never reply, so check whether only such workers are missing.
            if self._has_all_live_replies(request):
                break
        return True

    def _has_all_live_replies(self, request: _Request) -> bool:
        """Return whether the missing replies are those of workers that can no longer deliver, or were still starting.

        The numbers alone cannot tell: a worker may have replied and exited, while another one is frozen.
        """
        with self._send_query("roll_call", {}) as roll_call:
            if not roll_call.is_complete.wait(ROLL_CALL_SECONDS):
                return False
        # Each worker replies with its uptime. One that is younger than the request had no clients when that was sent.
        request_age = roll_call.sent_at - request.sent_at
        for worker, uptime in roll_call.replies.items():
            is_younger = uptime is not None and uptime < request_age
            if worker not in request.replies and not is_younger:
                return False
        return True

    @contextmanager
    def _send_query(self, kind: str, details: Mapping[str, Any]) -> Iterator[_Request]:
        with self._new_request() as request:
            self._control.broadcast(self._encode(request, kind, details))
            request.expect(self._control.delivering_workers())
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
        is_reply = "answer" in decoded
        if is_reply:
            # During an upgrade, the workers of version 0.1.0 reply without their names.
            worker = decoded.get("worker") or secrets.token_hex(8)
            request = self._requests.get(decoded["to"])
            if request is not None:
                request.add_reply(worker, decoded["answer"])
            return
        # There is no handler if the command belongs to a feature that is disabled here, such as `collab`. Reply with
        # None in that case, so that the sender does not wait until its timeout.
        handler = self._handlers.get(decoded["order"])
        if "age" in decoded:  # The engine has replayed a command that this worker had missed.
            decoded["details"]["sent_at"] = time.time() - decoded["age"]
        result = handler(decoded["details"]) if handler else None
        expects_reply = "answer_to" in decoded
        if not expects_reply:
            return
        # A handler that needs more time returns a future, and the reply is sent when that has finished.
        if isinstance(result, gevent.Greenlet | gevent.event.AsyncResult):
            result.rawlink(lambda finished: self._reply(decoded, finished.value))
        else:
            self._reply(decoded, result)

    def _report_uptime(self, details: object) -> float:
        return 0.0 if self._started_at is None else time.monotonic() - self._started_at

    def _reply(self, request: Mapping[str, Any], result: object) -> None:
        reply = {"answer": result, "to": request["answer_to"], "worker": self._control.worker}
        with suppress(EngineError):  # The sender notices that this reply is missing.
            self._control.reply(request.get("address", ""), msgspec.json.encode(reply))
