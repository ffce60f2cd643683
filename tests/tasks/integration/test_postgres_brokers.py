"""Several brokers on one database."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from itertools import count
from typing import Any

import msgspec
import pytest

from fastcore_services.tasks.core.cron import Schedule
from fastcore_services.tasks.core.groups import Group
from fastcore_services.tasks.core.limits import Limit
from fastcore_services.tasks.postgres import PostgresStore
from fastcore_services.tasks.postgres.membership import Membership
from fastcore_services.tasks.store import JobStore, Refused, Rules
from tests.support.contracts.tasks_bench import Bench, S
from tests.support.postgres_server import PostgresServer
from tests.support.waiting import SECONDS, eventually

numbers = count()

LEASE = 10  # seconds after which a broker that is not heard of is dead


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    server = PostgresServer()
    yield server
    server.close()


class Brokers:
    """Benches over the same jobs, each with a store, a worker and a clock of its own."""

    def __init__(self, server: PostgresServer):
        self._server, self._schema = server, f"brokers{next(numbers)}"
        self.opened: list[PostgresStore] = []

    def _open(self, rules: Rules, clock: Callable[[], int]) -> JobStore:
        store = PostgresStore(
            self._server.dsn, rules, schema=self._schema, clock=clock, dice=lambda: 0.0, lease=LEASE * S
        )
        self.opened.append(store)
        return store

    def new(self, wid: str, **rules: Any) -> Bench:
        return Bench(self._open, wid, **rules)


@pytest.fixture
def brokers(server: PostgresServer, monkeypatch: pytest.MonkeyPatch) -> Iterator[Brokers]:
    # Leases follow the database's clock, so the real time between two brokers' starts would skew the simulated clocks.
    monkeypatch.setattr(Membership, "at", lambda self, now: now)
    brokers = Brokers(server)
    yield brokers
    for store in brokers.opened:
        store.close()


def job_for(bench: Bench, *queues: str) -> dict[str, Any]:
    """One that it gets when it has heard of it."""

    def look() -> dict[str, Any] | None:
        bench.store.next_due(queues or ["default"], bench.now)  # somebody waits
        bench.later(0.1)
        return bench.fetch(*queues)

    return dict(eventually(look, "a job"))


def sooner_or_later(bench: Bench, *queues: str) -> str:
    return str(job_for(bench, *queues)["jid"])


def test_what_one_takes_the_other_gives(brokers: Brokers) -> None:
    one, other = brokers.new("one"), brokers.new("other")
    assert other.fetch("new") is None
    one.push("a", queue="new")
    assert sooner_or_later(other, "new") == "a" and one.fetch("new") is None
    with pytest.raises(Refused, match="another worker has the lease"):
        one.ack("a")
    other.ack("a")
    assert one.counts() == {}


def test_who_waits_at_one_hears_what_another_does(brokers: Brokers) -> None:
    one, other = brokers.new("one"), brokers.new("other")
    for bench in (one, other):
        bench.later(LEASE / 2)  # it learns that it is not alone
    eventually(lambda: other.store.health()["is_notified"], "it listens")
    woken = threading.Event()
    other.store.woken = woken.set
    one.push("a", custom={"track": 60})
    assert woken.wait(SECONDS)
    assert sooner_or_later(other) == "a"
    other.ack("a")
    eventually(lambda: "a" in one.store.ended, "its end is known")


def test_settings_hold_for_all(brokers: Brokers) -> None:
    one, other = brokers.new("one"), brokers.new("other")
    for jid in "abcd":
        one.push(jid)
    one.store.pause(["default"], True)
    assert other.fetch() is None
    one.store.limit_queue("default", Limit("default", concurrency=2))
    one.store.pause(["default"], False)
    assert sooner_or_later(other) == "a" and one.taken() == "b"
    assert one.fetch() is None and other.fetch() is None
    other.ack("a")
    assert sooner_or_later(one) == "c"


def test_a_job_is_cancelled_wherever_it_runs(brokers: Brokers) -> None:
    one, other = brokers.new("one"), brokers.new("other")
    one.push("a")
    assert sooner_or_later(other) == "a"
    assert one.store.cancel(["a"], one.now) == {"a": "told"}
    other.later(LEASE / 2)
    assert other.store.beat(other.worker, other.now) == ["a"]
    other.fail("a")
    assert one.counts() == {}


def test_workers_of_a_broker_that_ends_go_on_with_another(brokers: Brokers) -> None:
    one, other = brokers.new("one"), brokers.new("other")
    there_already = other.join("there already")
    for jid in "abc":
        one.push(jid)
    assert one.taken(worker=one.join("there already")) == "a"
    assert one.all_taken() == ["b", "c"]
    one.store.close()
    other.later(LEASE / 2)
    other.store.left(there_already, other.now)
    assert sooner_or_later(other) == "a"  # it was known here, so what it had was its own here
    mover = other.join("one")
    other.ack("b", mover)
    other.leave(mover)
    assert other.taken() == "c"


def test_a_broker_that_is_killed_is_missed(brokers: Brokers) -> None:
    """Its leases are over when its own is, and its workers have had the time to come to another."""
    killed, other = brokers.new("killed"), brokers.new("other", crashes_max=2)
    killed.push("a")
    killed.push("b", custom={"limit": {"key": "k", "concurrency": 1}})
    killed.push("c", custom={"limit": {"key": "k", "concurrency": 1}})
    assert killed.all_taken() == ["a", "b"]
    for _ in range(LEASE * 2 - 1):
        other.store.next_due(["default"], other.now)  # A waiting worker makes the broker discover new queues.
        other.later(1)
        assert other.fetch() is None
    other.later(3)
    assert sorted(other.all_taken()) == ["a", "b"]
    # It was only stopped, and wakes up
    with pytest.raises(Refused, match="another worker has the lease"):
        killed.ack("a")
    killed.now = other.now
    killed.later(0)
    assert killed.store.beat(killed.worker, killed.now) == []
    other.fail("a", crash=True)  # the second time
    assert killed.counts() == {"leased": 1, "ready": 1, "dead": 1}


def test_what_a_killed_broker_gave_and_its_worker_never_heard_of(brokers: Brokers) -> None:
    killed, other = brokers.new("w"), brokers.new("w")
    for jid in "ab":
        killed.push(jid)
    assert killed.all_taken() == ["a", "b"]
    other.worker.holds = frozenset("a")  # as it said here, before the other broker was missed
    for _ in range(LEASE + 2 + 60):
        other.later(1)
        other.store.beat(other.worker, other.now)
    assert sooner_or_later(other) == "b"
    assert other.fetch() is None


def test_the_last_answers_of_a_killed_broker_to_a_worker_that_does_not_say_what_it_has(brokers: Brokers) -> None:
    killed, other = brokers.new("w"), brokers.new("w")
    for jid in "ab":
        killed.push(jid)
    assert killed.taken() == "a"
    killed.later(LEASE / 2)  # its last beat
    assert killed.taken() == "b"
    for _ in range(LEASE * 2 + 60):
        other.later(1)
        other.store.beat(other.worker, other.now)
    assert sooner_or_later(other) == "b"
    assert other.fetch() is None


def test_a_stopped_broker_takes_its_own_back(brokers: Brokers) -> None:
    """When nobody has given them to others yet."""
    stopped, other = brokers.new("stopped"), brokers.new("other")
    stopped.push("a")
    assert stopped.taken() == "a"
    other.later(LEASE + 1)  # says that it is dead
    stopped.now = other.now
    stopped.later(0)
    other.later(LEASE * 2)
    assert other.fetch() is None
    stopped.ack("a")
    assert other.counts() == {}


def test_one_leads_and_the_next_takes_over_once(brokers: Brokers) -> None:
    first, second = brokers.new("first"), brokers.new("second")
    first.store.set_schedule(Schedule("s", msgspec.Raw(b'{"jobtype":"t","args":[]}'), every=1, missed=100), first.now)
    assert (first.store.health()["leads"], second.store.health()["leads"]) == (True, False)
    for _ in range(3):
        first.later(1)
        second.later(1)
    assert second.counts() == {"ready": 3}
    # The first is stopped: its clock stands still
    for _ in range(20):
        second.later(1)
    assert second.store.health()["leads"] and second.counts() == {"ready": 23}
    for _ in range(20):  # it wakes up, thinks that it leads, and that it is early
        first.later(1)
    assert not first.store.health()["leads"] and second.counts() == {"ready": 23}
    second.later(1)
    assert len({job.jid for job in second.jobs("ready")}) == 24


def test_limits_are_exact_over_all(brokers: Brokers) -> None:
    """Five jobs of a key run at most, however many ask at how many brokers; and five do."""
    benches = [brokers.new(f"w{number}") for number in range(3)]
    lock = threading.Lock()
    running: set[str] = set()
    most, done = 0, 0
    over = threading.Event()
    custom = {"limit": {"key": "k", "concurrency": 5}}
    benches[0].store.limit_queue("narrow", Limit("narrow", concurrency=2))
    jobs = [
        {"jid": f"{queue}{number}", "queue": queue, "custom": custom}
        for number in range(60)
        for queue in ("wide", "narrow")
    ]
    assert benches[0].push_all(*jobs) == [None] * 120

    def work(number: int) -> None:
        nonlocal most, done
        bench = benches[number % 3]
        worker = bench.join(f"worker {number}")
        while not over.is_set():
            bench.store.next_due(["narrow", "wide"], bench.now)
            jids = [job["jid"] for job in bench.fetch_many(2, "narrow", "wide", worker=worker)]
            with lock:
                running.update(jids)
                most = max(most, len(running))
                assert len(running) <= 5 and sum(jid.startswith("narrow") for jid in running) <= 2, running
            for jid in jids:
                with lock:
                    running.remove(jid)
                    done += 1
                bench.ack(jid, worker)
            if done == 120:
                over.set()

    def keep_time(bench: Bench) -> None:
        while not over.wait(0.01):
            bench.store.tick(bench.now)

    with ThreadPoolExecutor() as pool:
        everyone: list[Any] = [pool.submit(work, number) for number in range(9)]
        everyone += [pool.submit(keep_time, bench) for bench in benches]
        wait(everyone, SECONDS * 3, FIRST_EXCEPTION)
        over.set()
        for one in everyone:
            one.result()
    assert done == 120 and most > 1
    assert benches[0].counts() == {}


def test_a_group_is_over_with_its_last_member(brokers: Brokers) -> None:
    """However many end at the same time, and though the broker that ends it does nothing more."""
    benches = [brokers.new(f"w{number}") for number in range(3)]
    callback = b'{"jid":"%s","jobtype":"t","args":[],"queue":"after","custom":{"takes_result":true}}'
    for number in range(10):
        group = Group(f"g{number}", benches[0].now, success=callback % f"after{number}".encode(), gathers=True)
        benches[0].store.open_group(group, benches[0].now)
        jobs = [{"jid": f"{number}-{member}", "custom": {"bid": group.bid}} for member in range(6)]
        assert benches[0].push_all(*jobs) == [None] * 6
        benches[0].store.commit_group(group.bid, benches[0].now)
        shares = [(bench, sooner_or_later(bench)) for bench in benches * 2]
        with ThreadPoolExecutor() as pool:
            for one in [pool.submit(bench.ack, jid, None, jid) for bench, jid in shares]:
                one.result(SECONDS)
        got = job_for(benches[0], "after")
        assert got["jid"] == f"after{number}" and got["args"] == [[f"{number}-{member}" for member in range(6)]]
    assert benches[0].fetch("after") is None


def test_no_two_that_are_alike(brokers: Brokers) -> None:
    """Of jobs that are unique until they are done one is there at a time, whoever offers how many where."""
    benches = [brokers.new(f"w{number}") for number in range(3)]

    def offer(number: int) -> int:
        bench, taken = benches[number % 3], 0
        for attempt in range(40):
            jid = f"{number}-{attempt}"
            custom = {"unique_for": 3600, "unique_key": "k"}
            [refused] = bench.push_all({"jid": jid, "args": [jid], "custom": custom})
            taken += refused is None
            assert refused is None or refused.code == "NOTUNIQUE"
            assert sum(bench.counts().values()) <= 1
            for job in bench.fetch_many(5):
                bench.ack(job["jid"])
        return taken

    with ThreadPoolExecutor() as pool:
        taken = [one.result(SECONDS * 3) for one in [pool.submit(offer, number) for number in range(6)]]
    assert sum(taken) > 10


def test_a_broker_that_is_dead_gets_nothing(brokers: Brokers) -> None:
    """It was stopped for so long that all it had was given back, and does not know that yet."""
    stopped, other = brokers.new("stopped"), brokers.new("other")
    for _ in range(LEASE * 3):
        other.later(1)
    stopped.push("a")
    assert stopped.fetch() is None
    stopped.now = other.now
    stopped.later(0)
    assert stopped.taken() == "a"
    stopped.ack("a")
