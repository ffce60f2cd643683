"""Fairness keys with large backlogs, many keys and several brokers. The store contract covers the dispatch order."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from fastcore.disk import SimDisk
from fastcore_client import App
from fastcore_services.tasks.core.reports import Done
from fastcore_services.tasks.core.timestamps import format_time
from fastcore_services.tasks.store.embedded import EmbeddedStore
from fastcore_services.tasks.store.interface import JobStore, StoreRules
from fastcore_services.tasks.store.postgres import PostgresStore, maintenance, wakeups
from fastcore_services.tasks.store.postgres.membership import Membership
from fastcore_services.tasks.testing import Broker
from tests.support.contracts.task_store.fairness import push_keyed, run_jobs
from tests.support.contracts.task_store.harness import OpenStore, S, StoreHarness
from tests.support.postgres_server import PostgresServer
from tests.support.waiting import eventually

CHUNK = 2000
BOTH_STORES = pytest.mark.parametrize("open_store", ["embedded", "postgres"], indirect=True)


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    server = PostgresServer()
    yield server
    server.close()


@pytest.fixture
def open_store(
    request: pytest.FixtureRequest, server: PostgresServer, monkeypatch: pytest.MonkeyPatch
) -> Iterator[OpenStore]:
    monkeypatch.setattr(Membership, "at", lambda self, now: now)  # Workers must expire by the simulated clock.
    server.reset_schema("fastcore")
    opened: list[JobStore] = []

    def open_store(rules: StoreRules, clock: Callable[[], int]) -> JobStore:
        if getattr(request, "param", "postgres") == "embedded":
            opened.append(EmbeddedStore(SimDisk(), rules, clock()))
        else:
            opened.append(PostgresStore(server.dsn, rules, clock=clock, timer=lambda: 0.0))
        return opened[-1]

    yield open_store
    for store in opened:
        store.close()


def push_distinct_keys(harness: StoreHarness, n: int, **members: Any) -> None:
    for first in range(0, n, CHUNK):
        jids = [f"k{number}" for number in range(first, min(n, first + CHUNK))]
        assert not any(harness.push_all(*({"jid": jid, "custom": {"fairness_key": jid}, **members} for jid in jids)))


def stored_keys(harness: StoreHarness, server: PostgresServer) -> object:
    """Return the number of records that the store keeps for fairness keys."""
    if not isinstance(harness.store, EmbeddedStore):
        return server.run("SELECT count(*) FROM fastcore.turns")[0][0]
    index = harness.store._memory.waiting.ready
    return len(index._turns) + len(index._shares.queues())


@BOTH_STORES
@pytest.mark.parametrize("backlog", [CHUNK, pytest.param(100_000, marks=pytest.mark.full)])
def test_job_of_another_tenant_is_among_the_next_ten_after_a_large_backlog(open_store: OpenStore, backlog: int) -> None:
    harness = StoreHarness(open_store)
    for first in range(0, backlog, CHUNK):
        push_keyed(harness, "a", CHUNK, first)
    assert run_jobs(harness, 100, 50) == "a" * 100
    for key, batch in (("b", 1), ("c", 10), ("-", 1)):
        push_keyed(harness, key, 1)
        assert key in run_jobs(harness, 10, batch)


@BOTH_STORES
def test_tenant_is_not_delayed_by_a_backlog_that_a_shared_limit_has_blocked(open_store: OpenStore) -> None:
    harness = StoreHarness(open_store)
    custom = {"limit": {"key": "task", "concurrency": 2}}
    push_keyed(harness, "a", CHUNK, custom=custom)
    assert run_jobs(harness, 4, 3) == "aaaa"
    push_keyed(harness, "b", 1, custom=custom)
    assert "b" in run_jobs(harness, 10)


def test_jobs_are_delivered_and_keys_take_turns_while_a_backlog_is_being_parked(open_store: OpenStore) -> None:
    harness = StoreHarness(open_store)
    custom = {"limit": {"key": "task", "concurrency": 1}}
    for first in range(0, 3 * CHUNK, CHUNK):
        push_keyed(harness, "a", CHUNK, first, custom=custom)
    assert run_jobs(harness, 1) == "a"
    push_keyed(harness, "b", 1, custom=custom)
    order = ""
    for _ in range(4):
        [jid] = harness.fetch_jids(n=3)
        assert harness.store.queues(harness.now)[0].ready > 0
        harness.report(done=[Done(jid)])
        order += jid[0]
    assert "b" in order


@BOTH_STORES
def test_keys_use_no_space_once_their_jobs_have_run_or_were_removed(
    open_store: OpenStore, server: PostgresServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(maintenance, "PRUNED_TURNS", 120)
    harness = StoreHarness(open_store)
    push_distinct_keys(harness, 300)
    assert stored_keys(harness, server)
    assert len(run_jobs(harness, 300, 100)) == 300 and not stored_keys(harness, server)
    push_distinct_keys(harness, 300, at=format_time(harness.now + 3600 * S))
    harness.store.remove_queues(["default"])
    for seconds in (1, 1, 1, 1, 61, 1, 1):
        harness.advance(seconds)
    assert not stored_keys(harness, server)


def test_brokers_on_one_database_share_the_turns(open_store: OpenStore) -> None:
    one = StoreHarness(open_store, "one")
    two = StoreHarness(open_store, "two")
    for key in "abc":
        push_keyed(one, key, 5)
    eventually(lambda: two.store.next_due(["default"], two.now))
    assert "".join(run_jobs(harness, 1) for harness in [one, two] * 3) == "abcabc"


def test_busy_broker_without_notifications_finds_another_tenants_job(
    open_store: OpenStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(wakeups, "is_direct", lambda connection: False)  # As behind a connection pooler.
    busy = StoreHarness(open_store, "busy")
    other = StoreHarness(open_store, "other")
    push_keyed(busy, "-", 20)
    assert run_jobs(busy, 1) == "-"
    push_keyed(other, "b", 1)
    busy.advance(1)
    assert "b" in run_jobs(busy, 2)


@pytest.mark.full
def test_concurrent_pushes_and_fetches_leave_no_key_without_a_turn(
    open_store: OpenStore, server: PostgresServer
) -> None:
    producer, *consumers = (StoreHarness(open_store, str(number)) for number in range(3))
    push_keyed(producer, "a", 1)
    without_turn = (
        "SELECT jid FROM fastcore.jobs WHERE state = 'w' AND fairness_key NOT IN (SELECT key FROM fastcore.turns)"
    )

    def produce() -> None:
        for number in range(1, 150):
            push_keyed(producer, "abc"[number % 3], 1, number)
            assert not server.run(without_turn)

    def consume(harness: StoreHarness) -> list[str]:
        jids: list[str] = []
        while not producing.done():
            harness.store.next_due(["default"], harness.now)
            jids += (found := harness.fetch_jids(n=2))
            harness.report(done=[Done(jid) for jid in found])
            harness.advance(0.001)
        return jids

    with ThreadPoolExecutor() as pool:
        producing = pool.submit(produce)
        jids = [jid for found in pool.map(consume, consumers) for jid in found]
    producing.result()
    jids += producer.fetch_jids(n=200)
    assert len(jids) == len(set(jids)) == 150


def test_task_option_is_a_string_or_a_function_of_the_arguments() -> None:
    app = App()

    @app.task(fairness_key=lambda tenant: tenant)
    def report(tenant: int | str | None) -> None: ...

    with Broker(app) as broker:
        report.enqueue(7)
        report.enqueue_many([("x",), (None,)])
        report.options(fairness_key="fixed").enqueue(7)
        with pytest.raises(ValueError, match="fairness_key must have at most 255 characters"):
            report.enqueue("x" * 256)
        keys = [job.custom.get("fairness_key", "") for job in broker.jobs()]
    assert sorted(keys) == ["", "7", "fixed", "x"]
