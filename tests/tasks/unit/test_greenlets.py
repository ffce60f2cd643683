"""Requests to a store that waits for others: nobody is given a job who was lost while it was looked for."""

from collections import deque
from collections.abc import Callable, Iterator
from itertools import count

import gevent
import gevent.event
import pytest

from fastcore_services.tasks.core.reports import Released, Report
from fastcore_services.tasks.data import protocol
from fastcore_services.tasks.data.greenlet_executor import GreenletExecutor
from fastcore_services.tasks.data.replies import DeferredReply

JOB = protocol.bulk(b'{"jid":"a","jobtype":"t","args":[],"custom":{"fencing_token":7}}')


class Asking:
    """A connection with one request."""

    def __init__(self) -> None:
        self.requests = deque([b"FETCHB"])
        self.busy = self.ended = self.disconnect_recorded = False
        self.authenticated, self.worker = True, "its worker"
        self.heard: list[bytes] = []

    def send_replies(self, answers: list[bytes]) -> None:
        self.heard += answers


class Store:
    """There is always a job."""

    def __init__(self) -> None:
        self.ended: set[str] = set()
        self.before_the_next_turn: Callable[[], None] | None = None
        self.released: list[Released] = []

    def disconnect(self, worker: str, now: int) -> None:
        """It has another connection."""

    def report(self, worker: str, report: Report, now: int) -> None:
        self.released += report.released

    def next_at(self) -> None:
        return None

    def next_due(self, queues: list[str], now: int) -> int:
        if self.before_the_next_turn is not None:
            gevent.spawn(self.before_the_next_turn)
        return now


class Commands:
    """An answer comes when `goes_on` is set."""

    def __init__(self) -> None:
        self.goes_on = gevent.event.Event()
        self.claimed = 0
        self.while_it_claims: Callable[[], None] = lambda: None

    def execute(self, peer: Asking, request: bytes, now: int) -> DeferredReply:
        self.goes_on.wait()
        return DeferredReply(3600, self.claim, b"nothing", ("q",))

    def claim(self, now: int) -> bytes:
        self.claimed += 1
        self.while_it_claims()
        return JOB


class Broker:
    def __init__(self) -> None:
        self.store, self.commands, self.peer = Store(), Commands(), Asking()
        self.executor = GreenletExecutor(self.store, self.commands, lambda: 1000)

    def lose_peer(self) -> None:
        self.peer.ended = True
        self.executor.on_disconnect(self.peer)

    def go_on(self) -> None:
        for _ in range(10):
            self.executor.wake()
            gevent.sleep(0)


@pytest.fixture
def broker() -> Iterator[Broker]:
    made = Broker()
    made.executor.start()
    made.executor.on_requests(made.peer)
    made.go_on()
    yield made
    made.executor.stop()


def test_who_waits_gets_a_job(broker: Broker) -> None:
    broker.commands.goes_on.set()
    broker.go_on()
    assert broker.peer.heard == [JOB]


def test_lost_before_it_waits(broker: Broker) -> None:
    broker.lose_peer()
    broker.commands.goes_on.set()
    broker.go_on()
    assert broker.commands.claimed == 0


def test_lost_when_its_turn_has_come(broker: Broker) -> None:
    broker.store.before_the_next_turn = broker.lose_peer
    broker.commands.goes_on.set()
    broker.go_on()
    assert broker.commands.claimed == 0


def test_lost_while_its_job_is_claimed(broker: Broker) -> None:
    broker.commands.while_it_claims = broker.lose_peer
    broker.commands.goes_on.set()
    broker.go_on()
    assert broker.store.released == [Released("a", 7)]


def test_job_is_not_released_when_the_connection_closes_after_the_reply(broker: Broker) -> None:
    broker.commands.goes_on.set()
    broker.go_on()
    broker.lose_peer()
    broker.go_on()
    assert broker.peer.heard == [JOB] and not broker.store.released


@pytest.mark.parametrize("reads_before_the_end", [0, 1])
def test_waiter_wakes_up_if_the_job_ends_while_the_store_is_read(broker: Broker, reads_before_the_end: int) -> None:
    reads = count()

    def read(now: int) -> bytes | None:
        number = next(reads)
        if number == reads_before_the_end:
            broker.store.ended.add("a")
            broker.go_on()
        return b"success" if number > reads_before_the_end else None

    broker.commands.execute = lambda *_: read(0) or DeferredReply(3600, read, b"working", ids=("a",))
    broker.commands.goes_on.set()
    broker.peer = Asking()
    broker.executor.on_requests(broker.peer)
    for _ in range(3):
        broker.go_on()
    assert broker.peer.heard == [b"success"]


def test_connection_is_closed_when_its_request_raises(broker: Broker) -> None:
    closed = gevent.event.Event()
    broker.peer.close = closed.set
    broker.commands.while_it_claims = lambda: int("not a number")
    broker.commands.goes_on.set()
    broker.go_on()
    assert closed.is_set()
