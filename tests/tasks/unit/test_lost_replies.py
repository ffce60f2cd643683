"""Early release of leases whose fetch reply may have been lost, and retries of maintenance on a full disk."""

import json
import time
from collections.abc import Callable, Iterator
from typing import Any

import gevent
import pytest
from msgspec import Raw

from fastcore.disk import SimDisk
from fastcore_services.tasks.core.cron import Schedule, run_id
from fastcore_services.tasks.core.reports import Done, Report
from fastcore_services.tasks.core.workers import Worker
from fastcore_services.tasks.data.dispatch import Dispatcher
from fastcore_services.tasks.data.inline_executor import DISK_FULL_RETRY_MS, InlineExecutor
from fastcore_services.tasks.data.server import TaskServer
from fastcore_services.tasks.store.embedded import EmbeddedStore
from fastcore_services.tasks.store.interface import RejectedError
from tests.tasks.support.simulation import SimulatedConnection

NOW = 1_800_000_000_000
S = 1000
GRACE = 60 * S  # The worker heartbeat timeout.


class Harness:
    """An embedded store with two jobs and a simulated clock."""

    def __init__(self) -> None:
        self.disk = SimDisk(1)
        self.now = NOW
        self.open()
        for jid in "ab":
            self.store.push_text(b'{"jid":"%b","jobtype":"t","args":[]}' % jid.encode(), self.now)

    def open(self) -> None:
        self.store = EmbeddedStore(self.disk, None, self.now, segment_bytes=1 << 20)

    def worker(self, wid: str = "w", **hello: Any) -> Worker:
        return self.store.hello(wid, hello, self.now)

    def claim(self, worker: Worker) -> list[str]:
        got = self.store.claim(worker, ["default"], 1, self.now)
        self.store.sync()
        return [json.loads(job)["jid"] for job in got]

    def advance(self, ms: int, *living: Worker) -> None:
        self.now += ms
        for worker in living:
            self.store.beat(worker, self.now)
        self.store.tick(self.now)

    def crash(self) -> None:
        self.disk.crash()
        self.open()


def raise_disk_full(*_: object, **__: object) -> None:
    raise RejectedError("FULL", "the disk is full")


@pytest.fixture
def harness() -> Iterator[Harness]:
    yield Harness()


def test_job_fetched_just_before_a_broker_crash_is_requeued_but_one_fetched_earlier_stays_leased(
    harness: Harness,
) -> None:
    worker = harness.worker()
    assert harness.claim(worker) == ["a"]
    harness.advance(S, worker)
    assert harness.claim(worker) == ["b"]  # The reply for "a" is now old enough to count as delivered.
    harness.crash()
    worker = harness.worker()
    harness.advance(GRACE - 1, worker)
    assert harness.store.counts(harness.now)["leased"] == 2
    harness.advance(1, worker)
    assert harness.claim(worker) == ["b"]
    assert harness.store.job("b").crashes == 0  # type: ignore[union-attr]
    assert harness.store.report(worker, Report(done=[Done("a")]), harness.now) == {}


def test_job_whose_fetch_reply_may_be_lost_is_requeued_even_if_the_broker_crashes_twice(harness: Harness) -> None:
    worker = harness.worker()
    assert harness.claim(worker) == ["a"]
    harness.crash()
    worker = harness.worker()
    harness.advance(2 * S, worker)
    assert harness.claim(worker) == ["b"]  # The lease on "a" is no longer among the most recent.
    harness.crash()
    worker = harness.worker()
    harness.advance(GRACE, worker)
    assert harness.store.counts(harness.now)["leased"] == 0


def test_fetched_job_stays_leased_after_a_broker_crash_if_its_fastcore_worker_reconnects(harness: Harness) -> None:
    assert harness.claim(harness.worker()) == ["a"]
    harness.crash()
    worker = harness.worker(fastcore=1)
    harness.advance(GRACE, worker)
    assert harness.store.counts(harness.now)["leased"] == 1


def test_worker_keeps_its_job_after_a_broker_crash_if_it_reports_progress(harness: Harness) -> None:
    assert harness.claim(harness.worker()) == ["a"]
    harness.crash()
    worker = harness.worker()
    harness.store.progress("a", 10, None, harness.now)
    harness.advance(GRACE, worker)
    assert harness.store.counts(harness.now)["leased"] == 1


def test_recently_fetched_job_stays_leased_after_a_clean_broker_restart(harness: Harness) -> None:
    assert harness.claim(harness.worker()) == ["a"]
    harness.store.close()
    harness.open()
    worker = harness.worker()
    harness.advance(GRACE, worker)
    assert harness.store.counts(harness.now)["leased"] == 1
    assert harness.claim(worker) == ["b"]
    harness.crash()  # Unlike the clean shutdown, this may lose a reply.
    worker = harness.worker()
    harness.advance(GRACE, worker)
    assert harness.claim(worker) == ["b"]


def test_job_whose_fetch_reply_may_be_lost_is_requeued_after_a_grace_period(harness: Harness) -> None:
    worker = harness.worker()
    harness.worker()  # A second connection of the same worker.
    assert harness.claim(worker) == ["a"]
    harness.advance(S, worker)
    assert harness.claim(worker) == ["b"]
    harness.store.disconnect(worker, harness.now)
    harness.store.mark_unconfirmed(worker, "a", harness.now)
    harness.advance(GRACE, worker)
    assert harness.claim(worker) == ["a"]


@pytest.mark.parametrize("fetch", [b"FETCH", b"FETCHB {}"])
@pytest.mark.parametrize("sends_epoch", [False, True])
def test_job_is_requeued_if_the_connection_breaks_right_after_the_fetch_reply(
    harness: Harness, sends_epoch: bool, fetch: bytes
) -> None:
    """The worker's other connection stays open. With an epoch, only the next HELLO can release the job."""
    server = TaskServer(harness.store, clock=lambda: harness.now)
    server.start(None, [])  # type: ignore[arg-type]

    def run_until(condition: Callable[[], object]) -> None:
        until = time.monotonic() + 20
        while not condition():
            assert time.monotonic() < until
            server.executor.wake()
            gevent.sleep(0.001)

    def call(connection: SimulatedConnection, request: bytes) -> bytes:
        connection.down.clear()
        connection.peer.data_received(request + b"\r\n")
        run_until(lambda: connection.down)
        return connection.down[0]

    broken = SimulatedConnection(server)
    other = SimulatedConnection(server)
    assert call(broken, b'HELLO {"v":2,"wid":"w"%b}' % (b',"holds":[],"epoch":1' * sends_epoch)) == b"+OK\r\n"
    assert call(other, b'HELLO {"v":2,"wid":"w"}') == b"+OK\r\n"
    assert b'"jid":"a"' in call(broken, fetch)
    assert b'"jid":"b"' in call(other, b"FETCH")
    assert call(other, b'BEAT {"wid":"w"}') == b"+OK\r\n"  # A further request confirms the receipt of "b".
    broken.close()
    run_until(lambda: len(server.clients) == 1 and harness.store.workers.by_wid["w"].connections == 1)
    for _ in range(2):
        harness.now += GRACE // 2
        call(other, b'BEAT {"wid":"w"}')
    if sends_epoch:
        assert harness.store.counts(harness.now)["leased"] == 2
        call(SimulatedConnection(server), b'HELLO {"v":2,"wid":"w","holds":["b"],"epoch":2}')
    run_until(lambda: harness.store.counts(harness.now)["ready"])
    assert b'"jid":"a"' in call(other, b"FETCH")
    server.stop()


def test_releasing_the_jobs_of_a_timed_out_worker_is_retried_after_a_disk_full_error(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness.claim(harness.worker())
    with monkeypatch.context() as patched:
        patched.setattr(harness.store._db, "write", raise_disk_full)
        with pytest.raises(RejectedError):
            harness.advance(GRACE)
    harness.advance(1)
    assert harness.store.counts(harness.now)["leased"] == 0


def test_enqueueing_a_periodic_job_is_retried_after_a_disk_full_error(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    schedule = Schedule("s", Raw(b'{"jobtype":"t","args":[]}'), every=3600)
    harness.store.set_schedule(schedule, harness.now)
    due = (NOW // 3_600_000 + 1) * 3_600_000
    executor = InlineExecutor(harness.store, Dispatcher(harness.store, None), lambda: harness.now)  # type: ignore[arg-type]
    with monkeypatch.context() as patched:
        patched.setattr(harness.store._db, "write", raise_disk_full)
        harness.now = due
        executor._run_iteration(harness.now)
        assert executor._next_tick() == harness.now + DISK_FULL_RETRY_MS  # The executor backs off instead of spinning.
    harness.now += DISK_FULL_RETRY_MS
    executor._run_iteration(harness.now)
    assert harness.store.job(run_id("s", due)) is not None
