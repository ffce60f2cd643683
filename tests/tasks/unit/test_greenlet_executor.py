"""Races between blocking requests and disconnects in the greenlet executor."""

from collections import deque
from collections.abc import Callable, Iterator
from itertools import count

import gevent
import gevent.event
import pytest

from fastcore_services.tasks.core.reports import Released, Report
from fastcore_services.tasks.core.workers import Worker
from fastcore_services.tasks.data import protocol
from fastcore_services.tasks.data.greenlet_executor import GreenletExecutor
from fastcore_services.tasks.data.replies import DeferredReply
from fastcore_services.tasks.data.watches import Watches

JOB_JSON = b'{"jid":"a","jobtype":"t","args":[],"custom":{"fencing_token":7}}'
JOB = protocol.bulk(JOB_JSON)


class FakeConnection:
    """A connection with one request."""

    def __init__(self) -> None:
        self.requests = deque([b"FETCHB"])
        self.busy = False
        self.ended = False
        self.disconnect_recorded = False
        self.authenticated = True
        self.worker = Worker("its worker", timeout=0, seen=0)
        self.epoch = 0
        self.replies: list[bytes] = []

    def send_replies(self, replies: list[bytes]) -> None:
        self.replies += replies


class FakeStore:
    """A fake store that always has a due job."""

    def __init__(self) -> None:
        self.ended: set[str] = set()
        self.before_wakeup: Callable[[], None] | None = None
        self.released: list[Released] = []

    def disconnect(self, worker: Worker, now: int) -> None:
        """Do nothing, as if the worker had another connection."""

    def report(self, worker: Worker, report: Report, now: int) -> None:
        self.released += report.released

    def is_blocked(self) -> bool:
        return False

    def next_at(self) -> None:
        return None

    def next_due(self, queues: list[str], now: int) -> int:
        if self.before_wakeup is not None:
            gevent.spawn(self.before_wakeup)
        return now


class FakeDispatcher:
    """A fake dispatcher that blocks each request until `proceed` is set."""

    watches = Watches()

    def __init__(self) -> None:
        self.proceed = gevent.event.Event()
        self.claimed = 0
        self.on_claim: Callable[[], None] = lambda: None

    def execute(self, peer: FakeConnection, request: bytes, now: int) -> DeferredReply:
        self.proceed.wait()
        return DeferredReply(3600, self.claim, b"nothing", ("q",), encode_job=protocol.bulk)

    def claim(self, now: int) -> bytes:
        self.claimed += 1
        self.on_claim()
        return JOB


class Broker:
    def __init__(self) -> None:
        self.store = FakeStore()
        self.commands = FakeDispatcher()
        self.peer = FakeConnection()
        self.executor = GreenletExecutor(self.store, self.commands, lambda: 1000)

    def disconnect_client(self) -> None:
        self.peer.ended = True
        self.executor.on_disconnect(self.peer)

    def run_pending(self) -> None:
        for _ in range(10):
            self.executor.wake()
            gevent.sleep(0)


@pytest.fixture
def broker() -> Iterator[Broker]:
    instance = Broker()
    instance.executor.start()
    instance.executor.on_requests(instance.peer)
    instance.run_pending()
    yield instance
    instance.executor.stop()


def test_blocked_fetch_receives_job(broker: Broker) -> None:
    broker.commands.proceed.set()
    broker.run_pending()
    assert broker.peer.replies == [JOB]


def test_no_job_is_claimed_if_client_disconnects_before_fetch_blocks(broker: Broker) -> None:
    broker.disconnect_client()
    broker.commands.proceed.set()
    broker.run_pending()
    assert broker.commands.claimed == 0


def test_no_job_is_leased_if_the_client_disconnects_just_before_its_blocked_fetch_resumes(broker: Broker) -> None:
    broker.store.before_wakeup = broker.disconnect_client
    broker.commands.proceed.set()
    broker.run_pending()
    assert broker.commands.claimed == 0


def test_job_is_requeued_if_the_client_disconnects_while_the_job_is_being_leased(broker: Broker) -> None:
    broker.commands.on_claim = broker.disconnect_client
    broker.commands.proceed.set()
    broker.run_pending()
    assert broker.store.released == [Released("a", 7)]


def test_fetch_is_not_undone_if_the_client_disconnects_after_the_job_was_sent(broker: Broker) -> None:
    broker.commands.proceed.set()
    broker.run_pending()
    broker.disconnect_client()
    broker.run_pending()
    assert broker.peer.replies == [JOB] and not broker.store.released


@pytest.mark.parametrize("reads_before_the_end", [0, 1])
def test_result_waiter_wakes_up_if_the_job_ends_while_the_store_is_read(
    broker: Broker, reads_before_the_end: int
) -> None:
    reads = count()

    def read(now: int) -> bytes | None:
        number = next(reads)
        if number == reads_before_the_end:
            broker.store.ended.add("a")
            broker.run_pending()
        return b"success" if number > reads_before_the_end else None

    broker.commands.execute = lambda *_: read(0) or DeferredReply(3600, read, b"working", ids=("a",))
    broker.commands.proceed.set()
    broker.peer = FakeConnection()
    broker.executor.on_requests(broker.peer)
    for _ in range(3):
        broker.run_pending()
    assert broker.peer.replies == [b"success"]


def test_connection_is_closed_when_its_request_raises(broker: Broker) -> None:
    closed = gevent.event.Event()
    broker.peer.close = closed.set
    broker.commands.on_claim = lambda: int("not a number")
    broker.commands.proceed.set()
    broker.run_pending()
    assert closed.is_set()


@pytest.fixture
def blocked(broker: Broker) -> Broker:
    """Return a broker whose client's fetch is blocked, because no job is due."""
    broker.store.next_due = lambda queues, now: None
    broker.commands.proceed.set()
    broker.run_pending()
    return broker


def test_reserved_fetch_receives_only_the_job_that_the_store_hands_over(blocked: Broker) -> None:
    assert blocked.store.reserve_fetch("other") is None
    fetch = blocked.store.reserve_fetch("q")
    assert blocked.store.reserve_fetch("q") is None
    del blocked.store.next_due  # Another job is due.
    blocked.run_pending()
    fetch.finish(JOB_JSON)
    blocked.run_pending()
    assert blocked.peer.replies == [JOB]
    assert blocked.commands.claimed == 0


def test_reserved_fetch_is_polled_if_the_store_hands_nothing_over(blocked: Broker) -> None:
    blocked.store.reserve_fetch("q").finish(None)
    blocked.run_pending()
    assert blocked.commands.claimed == 1


def test_job_is_requeued_if_the_client_disconnects_during_the_handover(blocked: Broker) -> None:
    fetch = blocked.store.reserve_fetch("q")
    blocked.disconnect_client()
    fetch.finish(JOB_JSON)
    blocked.run_pending()
    assert blocked.store.released == [Released("a", 7)]


def test_fetch_of_a_superseded_connection_is_not_reserved(blocked: Broker) -> None:
    blocked.peer.epoch = 1
    blocked.peer.worker.epoch = 2
    assert blocked.store.reserve_fetch("q") is None
