"""What a worker was given and never heard of does not wait for half an hour; and what is due on a full disk comes later."""

import json
import time
from collections.abc import Callable, Iterator
from typing import Any

import gevent
import pytest
from msgspec import Raw

from fastcore.disk import SimDisk
from fastcore_services.tasks.core.cron import Schedule
from fastcore_services.tasks.core.reports import Done, Report
from fastcore_services.tasks.core.workers import Worker
from fastcore_services.tasks.data.dispatch import Dispatcher
from fastcore_services.tasks.data.inline_executor import DISK_FULL_RETRY_MS, InlineExecutor
from fastcore_services.tasks.data.server import TaskServer
from fastcore_services.tasks.store.embedded import EmbeddedStore
from fastcore_services.tasks.store.interface import RejectedError
from tests.support.tasks.simulation import Line

NOW = 1_800_000_000_000
S = 1000
GRACE = 60 * S  # a worker that is silent for so long is dead


class Bench:
    """Two jobs, and two workers that live."""

    def __init__(self) -> None:
        self.disk, self.now = SimDisk(1), NOW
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

    def later(self, ms: int, *living: Worker) -> None:
        self.now += ms
        for worker in living:
            self.store.beat(worker, self.now)
        self.store.tick(self.now)

    def crash(self) -> None:
        self.disk.crash()
        self.open()


def full(*_: object, **__: object) -> None:
    raise RejectedError("FULL", "the disk is full")


@pytest.fixture
def bench() -> Iterator[Bench]:
    yield Bench()


def test_the_last_answers_before_a_crash_may_not_have_been_sent(bench: Bench) -> None:
    worker = bench.worker()
    assert bench.claim(worker) == ["a"]
    bench.later(S, worker)
    assert bench.claim(worker) == ["b"]  # its answer came long after that to "a", which it has
    bench.crash()
    worker = bench.worker()
    bench.later(GRACE - 1, worker)
    assert bench.store.counts(bench.now)["leased"] == 2
    bench.later(1, worker)
    assert bench.claim(worker) == ["b"]
    assert bench.store.job("b").crashes == 0  # type: ignore[union-attr]
    assert bench.store.report(worker, Report(done=[Done("a")]), bench.now) == {}


def test_a_doubt_outlives_the_next_crash(bench: Bench) -> None:
    worker = bench.worker()
    assert bench.claim(worker) == ["a"]
    bench.crash()
    worker = bench.worker()
    bench.later(2 * S, worker)
    assert bench.claim(worker) == ["b"]  # long after "a"
    bench.crash()
    worker = bench.worker()
    bench.later(GRACE, worker)
    assert bench.store.counts(bench.now)["leased"] == 0


def test_who_says_what_it_has_is_believed(bench: Bench) -> None:
    assert bench.claim(bench.worker()) == ["a"]
    bench.crash()
    worker = bench.worker(fastcore=1)
    bench.later(GRACE, worker)
    assert bench.store.counts(bench.now)["leased"] == 1


def test_who_speaks_of_a_job_has_it(bench: Bench) -> None:
    assert bench.claim(bench.worker()) == ["a"]
    bench.crash()
    worker = bench.worker()
    bench.store.progress("a", 10, None, bench.now)
    bench.later(GRACE, worker)
    assert bench.store.counts(bench.now)["leased"] == 1


def test_a_broker_that_ended_in_order_has_sent_every_answer(bench: Bench) -> None:
    assert bench.claim(bench.worker()) == ["a"]
    bench.store.close()
    bench.open()
    worker = bench.worker()
    bench.later(GRACE, worker)
    assert bench.store.counts(bench.now)["leased"] == 1
    assert bench.claim(worker) == ["b"]
    bench.crash()  # that one has not
    worker = bench.worker()
    bench.later(GRACE, worker)
    assert bench.claim(worker) == ["b"]


def test_a_connection_that_breaks_behind_an_answer(bench: Bench) -> None:
    worker = bench.worker()
    bench.worker()  # its other connection
    assert bench.claim(worker) == ["a"]
    bench.later(S, worker)
    assert bench.claim(worker) == ["b"]
    bench.store.disconnect(worker, bench.now)
    bench.store.mark_unconfirmed(worker, "a", bench.now)
    bench.later(GRACE, worker)
    assert bench.claim(worker) == ["a"]


@pytest.mark.parametrize("fetch", [b"FETCH", b"FETCHB {}"])
@pytest.mark.parametrize("sends_epoch", [False, True])
def test_the_job_in_the_last_answer_of_a_connection(bench: Bench, sends_epoch: bool, fetch: bytes) -> None:
    """Another connection of the same worker lives on. With an epoch, only the next HELLO can release the job."""
    server = TaskServer(bench.store, clock=lambda: bench.now)
    server.start(None, [])  # type: ignore[arg-type]

    def await_(what: Callable[[], object]) -> None:
        until = time.monotonic() + 20
        while not what():
            assert time.monotonic() < until
            server.executor.wake()
            gevent.sleep(0.001)

    def ask(line: Line, request: bytes) -> bytes:
        line.down.clear()
        line.peer.data_received(request + b"\r\n")
        await_(lambda: line.down)
        return line.down[0]

    broken, other = Line(server), Line(server)
    assert ask(broken, b'HELLO {"v":2,"wid":"w"%b}' % (b',"holds":[],"epoch":1' * sends_epoch)) == b"+OK\r\n"
    assert ask(other, b'HELLO {"v":2,"wid":"w"}') == b"+OK\r\n"
    assert b'"jid":"a"' in ask(broken, fetch)
    assert b'"jid":"b"' in ask(other, b"FETCH")
    assert ask(other, b'BEAT {"wid":"w"}') == b"+OK\r\n"  # it has heard of "b"
    broken.close()
    await_(lambda: len(server.clients) == 1 and bench.store.workers.by_wid["w"].connections == 1)
    for _ in range(2):
        bench.now += GRACE // 2
        ask(other, b'BEAT {"wid":"w"}')
    if sends_epoch:
        assert bench.store.counts(bench.now)["leased"] == 2
        ask(Line(server), b'HELLO {"v":2,"wid":"w","holds":["b"],"epoch":2}')
    await_(lambda: bench.store.counts(bench.now)["ready"])
    assert b'"jid":"a"' in ask(other, b"FETCH")
    server.stop()


def test_a_dead_worker_is_found_again_when_the_disk_was_full(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    bench.claim(bench.worker())
    with monkeypatch.context() as patched:
        patched.setattr(bench.store._db, "write", full)
        with pytest.raises(RejectedError):
            bench.later(GRACE)
    bench.later(1)
    assert bench.store.counts(bench.now)["leased"] == 0


def test_a_tick_without_room_for_its_job_comes_later(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    schedule = Schedule("s", Raw(b'{"jobtype":"t","args":[]}'), every=3600)
    bench.store.set_schedule(schedule, bench.now)
    due = (NOW // 3_600_000 + 1) * 3_600_000
    turns = InlineExecutor(bench.store, Dispatcher(bench.store, None), lambda: bench.now)  # type: ignore[arg-type]
    with monkeypatch.context() as patched:
        patched.setattr(bench.store._db, "write", full)
        bench.now = due
        turns._run_iteration(bench.now)
        assert turns._next_tick() == bench.now + DISK_FULL_RETRY_MS  # it goes on, and is not busy with that alone
    bench.now += DISK_FULL_RETRY_MS
    turns._run_iteration(bench.now)
    assert bench.store.job(f"cron-s-{due // 1000}") is not None
