"""Wakeup timing of the inline executor's loop, and its replies to a sole client."""

from collections import deque
from contextlib import AbstractContextManager, nullcontext
from typing import Any
from unittest import mock

import gevent
import gevent.event
import gevent.queue
import pytest

from fastcore_services.tasks.data.inline_executor import InlineExecutor
from fastcore_services.tasks.data.replies import DeferredReply
from fastcore_services.tasks.data.watches import Watches
from fastcore_services.tasks.store.interface import StoreUnavailableError

HOUR = 3600.0


class FakeConnection:
    """A connection with one request."""

    def __init__(self) -> None:
        self.requests = deque([b"FETCHB"])
        self.busy = False
        self.ended = False
        self.authenticated = True
        self.worker = None
        self.epoch = 0
        self.replies: Any = gevent.event.AsyncResult()

    def send_replies(self, replies: list[bytes]) -> None:
        self.replies.set(replies)


class FakeStore:
    """A fake store with one job that is due at time 1001."""

    def __init__(self) -> None:
        self.now = 1000
        self.ended: set[str] = set()

    def next_at(self) -> None:
        return None

    def excuse_workers(self, now: int) -> None:
        pass

    def group_commit(self) -> AbstractContextManager[None]:
        return nullcontext()

    def next_due(self, queues: list[str], now: int) -> int:
        self.now = 1001  # The job becomes due during this call.
        return 1001

    def sync(self) -> None:
        pass


class FakeDispatcher:
    watches = Watches()

    def execute(self, peer: FakeConnection, request: bytes, now: int) -> DeferredReply:
        return DeferredReply(HOUR, lambda now: b"the job", b"nothing", ("q",))


def test_job_that_becomes_due_while_the_executor_is_handling_requests_is_still_delivered() -> None:
    store = FakeStore()
    peer = FakeConnection()
    executor = InlineExecutor(store, FakeDispatcher(), lambda: store.now)
    executor.start()
    try:
        executor.on_requests(peer)
        assert peer.replies.get(timeout=10) == [b"the job"]
    finally:
        executor.stop()


class SlowStore(FakeStore):
    """A fake store whose syncs take too long for `try_sync`, and end with the next item of `outcomes`."""

    def __init__(self) -> None:
        super().__init__()
        self.outcomes: Any = gevent.queue.Channel()
        self.attempts = 0

    def try_sync(self, timeout: float) -> bool:
        self.attempts += 1
        return False

    def sync(self) -> None:
        if error := self.outcomes.get():
            raise error


@pytest.mark.parametrize(("error", "reply"), [(None, b"+OK"), (StoreUnavailableError("I/O error"), b"-READONLY")])
def test_sole_client_gets_its_reply_only_after_a_slow_sync_has_ended(error: Exception | None, reply: bytes) -> None:
    store = SlowStore()
    peer = FakeConnection()
    executor = InlineExecutor(store, mock.Mock(watches=Watches(), execute=lambda *_: b"+OK"), lambda: store.now)
    executor.start()
    try:
        for outcome in (None, error):
            peer.requests = deque([b"FETCHB"])
            peer.replies = gevent.event.AsyncResult()
            executor.on_requests(peer)
            gevent.idle()
            assert not peer.replies.ready()
            store.outcomes.put(outcome, timeout=10)
            [received] = peer.replies.get(timeout=10)
        assert received.startswith(reply) and store.attempts == 1
    finally:
        executor.stop()


def test_client_with_slow_requests_lets_the_others_go_first() -> None:
    store = FakeStore()
    executed = []

    def execute(peer: FakeConnection, request: bytes, now: int) -> bytes:
        executed.append(request)
        store.now += 1000 if request == b"SLOW" else 0
        return b"+OK"

    def send(request: bytes, peer: FakeConnection) -> FakeConnection:
        peer.requests = deque([request])
        peer.replies = gevent.event.AsyncResult()
        executor.on_requests(peer)
        return peer

    executor = InlineExecutor(store, mock.Mock(watches=Watches(), execute=execute), lambda: store.now)
    executor.start()
    try:
        slow = send(b"SLOW", FakeConnection())
        slow.replies.get(timeout=10)
        store.try_sync = lambda timeout: False  # type: ignore[attr-defined]
        send(b"SLOW", slow)
        send(b"FAST", FakeConnection()).replies.get(timeout=10)
        assert executed == [b"SLOW", b"FAST"]
        store.now += 1000
        assert slow.replies.get(timeout=10) == [b"+OK"]
    finally:
        executor.stop()
