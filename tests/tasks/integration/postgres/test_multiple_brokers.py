"""Several brokers on one database."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from itertools import count
from typing import Any

import msgspec
import pytest

from fastcore_client._shared.job_options import Limit
from fastcore_services.tasks.core.cron import Schedule
from fastcore_services.tasks.store.interface import Filter, JobStore, RejectedError, StoreRules
from fastcore_services.tasks.store.postgres import PostgresStore
from fastcore_services.tasks.store.postgres.membership import Membership
from tests.support.contracts.task_store.declared_schedules import declared, worker
from tests.support.contracts.task_store.harness import S, StoreHarness
from tests.support.postgres_server import PostgresServer
from tests.support.waiting import SECONDS, eventually

numbers = count()

LEASE = 10  # Seconds without a renewal after which a broker is considered dead.


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    server = PostgresServer()
    yield server
    server.close()


class Brokers:
    """Creates harnesses that share one schema. Each has its own store, worker and clock."""

    def __init__(self, server: PostgresServer):
        self._server = server
        self.schema = f"brokers{next(numbers)}"
        self.opened: list[PostgresStore] = []

    def _open(self, rules: StoreRules, clock: Callable[[], int]) -> JobStore:
        store = PostgresStore(
            self._server.dsn,
            rules,
            schema=self.schema,
            clock=clock,
            timer=lambda: 0.0,
            rng=lambda: 0.0,
            lease=LEASE * S,
        )
        self.opened.append(store)
        return store

    def new(self, wid: str, **rules: Any) -> StoreHarness:
        return StoreHarness(self._open, wid, **rules)


@pytest.fixture
def brokers(server: PostgresServer, monkeypatch: pytest.MonkeyPatch) -> Iterator[Brokers]:
    # Leases follow the database's clock, so the real time between two brokers' starts would skew the simulated clocks.
    monkeypatch.setattr(Membership, "at", lambda self, now: now)
    brokers = Brokers(server)
    yield brokers
    for store in brokers.opened:
        store.close()


def wait_for_job(harness: StoreHarness, *queues: str) -> dict[str, Any]:
    """Poll until this broker can fetch a job, and return the job."""

    def poll() -> dict[str, Any] | None:
        harness.store.next_due(queues or ["default"], harness.now)  # Simulate a blocked fetch.
        harness.advance(0.1)
        return harness.fetch(*queues)

    return dict(eventually(poll, "a job"))


def wait_for_jid(harness: StoreHarness, *queues: str) -> str:
    return str(wait_for_job(harness, *queues)["jid"])


def test_job_pushed_to_one_broker_is_fetched_from_another(brokers: Brokers) -> None:
    one = brokers.new("one")
    other = brokers.new("other")
    assert other.fetch("new") is None
    one.push("a", queue="new")
    assert wait_for_jid(other, "new") == "a" and one.fetch("new") is None
    with pytest.raises(RejectedError, match="another worker holds the lease"):
        one.ack("a")
    other.ack("a")
    assert one.counts() == {}


def test_push_and_ack_notify_other_brokers(brokers: Brokers) -> None:
    one = brokers.new("one")
    other = brokers.new("other")
    for harness in (one, other):
        harness.advance(LEASE / 2)  # The brokers discover each other.
    eventually(lambda: other.store.health()["is_notified"], "the notification listener")
    woken = threading.Event()
    other.store.on_change = woken.set
    one.push("a", custom={"track": 60})
    assert woken.wait(SECONDS)
    assert wait_for_jid(other) == "a"
    other.ack("a")
    eventually(lambda: "a" in one.store.ended, "the completion notification")


@pytest.mark.parametrize("skew", [-5 * S, 0, 5 * S])
def test_flush_discards_the_buffered_history_of_other_brokers(brokers: Brokers, skew: int) -> None:
    one = brokers.new("w1")
    other = brokers.new("w2")
    other.now += skew

    def finish(prefix: str) -> None:
        other.push(f"{prefix}-done")
        other.ack(other.fetch_jid())
        other.push(f"{prefix}-discarded")
        other.store.discard(f"{prefix}-discarded", other.now)

    finish("old")
    one.store.flush()
    finish("new")
    assert [job.jid for job in other.store.history(Filter(), None, other.now).jobs] == ["new-discarded", "new-done"]


def test_queue_pause_and_limit_apply_to_all_brokers(brokers: Brokers) -> None:
    one = brokers.new("one")
    other = brokers.new("other")
    for jid in "abcd":
        one.push(jid)
    one.store.pause(["default"], True)
    assert other.fetch() is None
    one.store.limit_queue("default", Limit("default", concurrency=2))
    one.store.pause(["default"], False)
    assert wait_for_jid(other) == "a" and one.fetch_jid() == "b"
    assert one.fetch() is None and other.fetch() is None
    other.ack("a")
    assert wait_for_jid(one) == "c"


def test_cancellation_reaches_worker_on_another_broker(brokers: Brokers) -> None:
    one = brokers.new("one")
    other = brokers.new("other")
    one.push("a")
    assert wait_for_jid(other) == "a"
    assert one.store.cancel(["a"], one.now) == {"a": "told"}
    other.advance(LEASE / 2)
    assert other.store.beat(other.worker, other.now) == ["a"]
    other.fail("a")
    assert one.counts() == {}


def pass_time(seconds: int, *harnesses: StoreHarness, beating: StoreHarness | None = None) -> None:
    """Advance the clocks of `harnesses`. The worker of `beating` sends a heartbeat every 10 seconds."""
    for _ in range(seconds // 5):
        for harness in harnesses:
            harness.advance(5)
        if beating is not None and beating.now // S % 10 == 0:
            beating.store.beat(beating.worker, beating.now)


def test_worker_can_use_different_brokers_for_fetching_heartbeats_and_acknowledging(brokers: Brokers) -> None:
    harnesses = [brokers.new("w") for _ in range(3)]
    fetches, beats, acks = harnesses
    fetches.push("a", custom={"limit": {"key": "k", "concurrency": 1}})
    fetches.push("b", custom={"limit": {"key": "k", "concurrency": 1}})
    assert fetches.fetch_jids() == ["a"]
    pass_time(150, *harnesses, beating=beats)
    assert fetches.fetch(worker=fetches.connect("other")) is None
    assert acks.store.track("a", acks.now).wid == "w"
    acks.ack("a")
    assert wait_for_jid(beats) == "b"


@pytest.mark.parametrize("event", ["stopped", "killed", "connection-closed"])
def test_live_worker_keeps_its_job_without_the_connection_that_fetched_it(brokers: Brokers, event: str) -> None:
    first = brokers.new("w")
    second = brokers.new("w")
    first.push("a")
    assert first.fetch_jid() == "a"
    if event == "stopped":
        first.store.close()
    elif event == "connection-closed":
        first.store.disconnect(first.worker, first.now)
    pass_time(150, second, *[first] * (event == "connection-closed"), beating=second)
    assert second.counts() == {"leased": 1}
    second.ack("a")
    assert second.counts() == {}


def test_disconnected_worker_keeps_its_jobs_if_it_reconnects_within_the_grace_period(brokers: Brokers) -> None:
    first = brokers.new("first")
    second = brokers.new("second")
    first.push_all({"jid": "kept"}, {"jid": "lost"})
    for wid in ("returns", "dead"):
        worker = first.connect(wid)
        first.fetch_jid(worker=worker)
        first.store.disconnect(worker, first.now)
    pass_time(15, first, second)
    second.connect("returns")
    assert second.counts() == {"leased": 2}
    pass_time(5, first, second)
    assert second.jids("ready") == ["lost"] and second.jids("leased") == ["kept"]


def test_jobs_are_requeued_when_worker_and_broker_die_together(brokers: Brokers) -> None:
    killed = brokers.new("killed")
    other = brokers.new("other")
    killed.push("a")
    killed.fetch_jid()
    pass_time(55, other)
    assert other.counts() == {"leased": 1}
    pass_time(5, other)
    [job] = other.jobs("ready")
    assert job.crashes == 1
    with pytest.raises(RejectedError, match="the job was requeued"):
        killed.ack("a")


def test_workers_get_a_full_heartbeat_timeout_after_all_brokers_were_down(brokers: Brokers) -> None:
    harness = brokers.new("first")
    harness.push("a")
    harness.fetch_jid()
    harness.store.close()
    harness.now += 600 * S
    harness.wid = "second"
    harness.start()
    pass_time(55, harness)
    assert harness.counts() == {"leased": 1}
    pass_time(5, harness)
    assert harness.counts() == {"ready": 1}


def test_job_lease_can_be_extended_and_expired_by_other_brokers(brokers: Brokers) -> None:
    leader, fetches, extends = (brokers.new("w") for _ in range(3))
    fetches.push("a", reserve_for=60)
    fetches.fetch_jid()
    fetches.store.close()
    extends.store.progress("a", None, None, extends.now, reserve_until=extends.now + 100 * S)
    pass_time(95, leader, extends, beating=extends)
    assert leader.counts() == {"leased": 1}
    pass_time(5, leader)
    assert leader.counts() == {"retries": 1}


def test_worker_signals_and_worker_list_are_shared_between_brokers(brokers: Brokers) -> None:
    fetches = brokers.new("w")
    beats = brokers.new("w")
    operator = brokers.new("other")
    fetches.push_all({"jid": "a"}, {"jid": "b"})
    fetches.fetch_jid()
    fetches.advance(1)
    operator.store.signal_worker("w", "quiet")
    assert fetches.fetch() is None
    beats.store.beat(beats.worker, beats.now)
    assert beats.worker.state == "quiet"
    _, worker = operator.store.list_workers(operator.now, with_jobs=True)
    assert (worker.state, worker.connections, worker.queues, worker.jobs) == ("quiet", 2, {"default"}, {"a"})


def test_terminate_request_does_not_apply_to_a_new_process_that_reuses_the_worker_id(brokers: Brokers) -> None:
    harness = brokers.new("other")
    harness.store.hello("w", {"pid": 1}, harness.now)
    harness.store.signal_worker("w", "terminate")
    assert harness.store.hello("w", {"pid": 1}, harness.now).state == "terminate"
    assert harness.store.hello("w", {"pid": 2}, harness.now).state == ""


def test_reconnecting_worker_releases_only_the_jobs_it_never_received(brokers: Brokers) -> None:
    killed = brokers.new("w")
    other = brokers.new("w")
    killed.push_all({"jid": "received"}, {"jid": "lost"})
    killed.fetch_jids()
    assert other.store.release_unheld(other.worker, {"received"}, 2, other.now)
    assert [(job.jid, job.crashes) for job in other.jobs("ready")] == [("lost", 0)]


def test_broker_cannot_lease_or_release_jobs_for_a_worker_that_moved_to_another_broker(brokers: Brokers) -> None:
    stalled = brokers.new("w")
    other = brokers.new("w")
    stalled.worker.epoch = 1
    other.worker.epoch = 2
    stalled.push_all({"jid": "a"}, {"jid": "b"})
    assert other.store.release_unheld(other.worker, (), 2, other.now)
    assert wait_for_jid(other) == "a"
    assert not stalled.store.release_unheld(stalled.worker, (), 1, stalled.now)
    assert stalled.fetch() is None
    assert other.counts() == {"leased": 1, "ready": 1}


def test_job_that_finishes_during_a_state_lookup_is_never_reported_as_unknown(brokers: Brokers) -> None:
    reader = brokers.new("reader")
    worker = brokers.new("worker")
    worker.push("a", custom={"track": 60})
    worker.fetch_jid()
    connections = reader.store._db  # type: ignore[attr-defined]
    run = connections.run

    def run_and_acknowledge(statement: str, *parameters: Any) -> Any:
        rows = run(statement, *parameters)
        if "fastcore.job_status" in statement:
            worker.ack("a")
        return rows

    connections.run = run_and_acknowledge
    assert [reader.store.track("a", reader.now).state for _ in range(2)] == ["working", "success"]


def test_newly_joined_broker_is_notified_when_a_job_fails_permanently(brokers: Brokers) -> None:
    first = brokers.new("first")
    second = brokers.new("second")
    eventually(lambda: first.store.health()["brokers"] == 2, "the first broker to learn of the second")
    first.push("a", retry=-1, custom={"track": 60})
    first.fail(first.fetch_jid())
    eventually(lambda: "a" in second.store.ended, "the notification")


def test_leader_failover_enqueues_each_schedule_tick_once(brokers: Brokers) -> None:
    first = brokers.new("first")
    second = brokers.new("second")
    first.store.set_schedule(Schedule("s", msgspec.Raw(b'{"jobtype":"t","args":[]}'), every=1, missed=100), first.now)
    assert (first.store.health()["leads"], second.store.health()["leads"]) == (True, False)
    for _ in range(3):
        first.advance(1)
        second.advance(1)
    assert second.counts() == {"ready": 3}
    # Suspend the first broker by not advancing its clock.
    for _ in range(20):
        second.advance(1)
    assert second.store.health()["leads"] and second.counts() == {"ready": 23}
    for _ in range(20):  # The first broker resumes with a stale clock and stale leadership.
        first.advance(1)
    assert not first.store.health()["leads"] and second.counts() == {"ready": 23}
    second.advance(1)
    assert len({job.jid for job in second.jobs("ready")}) == 24


@pytest.mark.parametrize("change", ["pause", "replace"])
def test_schedule_change_on_another_broker_applies_to_the_next_run(brokers: Brokers, change: str) -> None:
    leader = brokers.new("leader")
    other = brokers.new("other")
    other.store.set_schedule(Schedule("s", msgspec.Raw(b'{"jobtype":"old","args":[]}'), every=2), other.now)
    leader.advance(1.5)  # The leader next polls the schedules after the run is due.
    if change == "pause":
        other.store.pause_schedule("s", True, leader.now)
    else:
        other.store.set_schedule(Schedule("s", msgspec.Raw(b'{"jobtype":"new","args":[]}'), every=2), leader.now)
    leader.advance(0.5)
    assert [job.jobtype for job in leader.jobs("ready")] == ([] if change == "pause" else ["new"])


def test_announcement_does_not_read_schedules_that_were_created_at_run_time(
    brokers: Brokers, server: PostgresServer
) -> None:
    harness = brokers.new("w")
    row = "('customer', 0, 'unreadable')"
    server.run(f"INSERT INTO {brokers.schema}.schedules (name, last, schedule) VALUES {row}")  # noqa: S608
    harness.store.declare_schedules(worker(declared("s")), harness.now)
    assert harness.store.pause_schedule("s", True, harness.now)


def test_concurrency_limits_hold_across_brokers(brokers: Brokers) -> None:
    harnesses = [brokers.new(f"w{number}") for number in range(3)]
    lock = threading.Lock()
    running: set[str] = set()
    peak = 0
    done = 0
    finished = threading.Event()
    custom = {"limit": {"key": "k", "concurrency": 5}}
    harnesses[0].store.limit_queue("narrow", Limit("narrow", concurrency=2))
    jobs = [
        {"jid": f"{queue}{number}", "queue": queue, "custom": custom}
        for number in range(60)
        for queue in ("wide", "narrow")
    ]
    assert harnesses[0].push_all(*jobs) == [None] * 120

    def work(number: int) -> None:
        nonlocal peak, done
        harness = harnesses[number % 3]
        worker = harness.connect(f"worker {number}")
        while not finished.is_set():
            harness.store.next_due(["narrow", "wide"], harness.now)
            jids = [job["jid"] for job in harness.fetch_many(2, "narrow", "wide", worker=worker)]
            with lock:
                running.update(jids)
                peak = max(peak, len(running))
                assert len(running) <= 5 and sum(jid.startswith("narrow") for jid in running) <= 2, running
            for jid in jids:
                with lock:
                    running.remove(jid)
                    done += 1
                harness.ack(jid, worker)
            if done == 120:
                finished.set()

    def run_ticks(harness: StoreHarness) -> None:
        while not finished.wait(0.01):
            harness.store.tick(harness.now)

    with ThreadPoolExecutor() as pool:
        futures: list[Any] = [pool.submit(work, number) for number in range(9)]
        futures += [pool.submit(run_ticks, harness) for harness in harnesses]
        wait(futures, SECONDS * 3, FIRST_EXCEPTION)
        finished.set()
        for one in futures:
            one.result()
    assert done == 120 and peak > 1
    assert harnesses[0].counts() == {}


@pytest.mark.full
def test_uniqueness_holds_for_concurrent_pushes_to_different_brokers(brokers: Brokers) -> None:
    harnesses = [brokers.new(f"w{number}") for number in range(3)]

    def offer(number: int) -> int:
        harness = harnesses[number % 3]
        accepted = 0
        for attempt in range(40):
            jid = f"{number}-{attempt}"
            custom = {"unique_for": 3600, "unique_key": "k"}
            [refused] = harness.push_all({"jid": jid, "args": [jid], "custom": custom})
            accepted += refused is None
            assert refused is None or refused.code == "NOTUNIQUE"
            assert sum(harness.counts().values()) <= 1
            for job in harness.fetch_many(5):
                harness.ack(job["jid"])
        return accepted

    with ThreadPoolExecutor() as pool:
        accepted = [one.result(SECONDS * 3) for one in [pool.submit(offer, number) for number in range(6)]]
    assert sum(accepted) > 10
