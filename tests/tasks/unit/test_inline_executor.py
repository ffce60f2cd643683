"""Wakeup timing of the inline executor's loop."""

from collections import deque
from contextlib import AbstractContextManager, nullcontext
from typing import Any

import gevent
import gevent.event

from fastcore_services.tasks.data.inline_executor import InlineExecutor
from fastcore_services.tasks.data.replies import DeferredReply
from fastcore_services.tasks.data.watches import Watches

HOUR = 3600.0


class FakeConnection:
    """A connection with one request."""

    def __init__(self) -> None:
        self.requests = deque([b"FETCHB"])
        self.busy = self.ended = False
        self.authenticated, self.worker = True, None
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
    store, peer = FakeStore(), FakeConnection()
    executor = InlineExecutor(store, FakeDispatcher(), lambda: store.now)
    executor.start()
    try:
        executor.on_requests(peer)
        assert peer.replies.get(timeout=10) == [b"the job"]
    finally:
        executor.stop()
