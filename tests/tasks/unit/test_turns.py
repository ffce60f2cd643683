"""When the broker carries out what has come, and what has become due."""

from collections import deque
from contextlib import AbstractContextManager, nullcontext
from typing import Any

import gevent
import gevent.event

from fastcore_services.tasks.data.inline_executor import InlineExecutor
from fastcore_services.tasks.data.replies import DeferredReply

HOUR = 3600.0


class Asking:
    """A connection with one request."""

    def __init__(self) -> None:
        self.requests = deque([b"FETCHB"])
        self.busy = self.ended = False
        self.authenticated, self.worker = True, None
        self.heard: Any = gevent.event.AsyncResult()

    def send_replies(self, answers: list[bytes]) -> None:
        self.heard.set(answers)


class Store:
    """One job, due at 1001."""

    def __init__(self) -> None:
        self.now = 1000
        self.ended: set[str] = set()

    def next_at(self) -> None:
        return None

    def group_commit(self) -> AbstractContextManager[None]:
        return nullcontext()

    def next_due(self, queues: list[str], now: int) -> int:
        self.now = 1001  # looking takes its time
        return 1001

    def sync(self) -> None:
        pass


class Commands:
    def execute(self, peer: Asking, request: bytes, now: int) -> DeferredReply:
        return DeferredReply(HOUR, lambda now: b"the job", b"nothing", ("q",))


def test_a_job_that_becomes_due_during_a_turn_is_handed_out_by_the_next() -> None:
    store, peer = Store(), Asking()
    turns = InlineExecutor(store, Commands(), lambda: store.now)
    turns.start()
    try:
        turns.on_requests(peer)
        assert peer.heard.get(timeout=10) == [b"the job"]
    finally:
        turns.stop()
