"""The invariants of the PostgreSQL store hold while two brokers share a database."""

from collections.abc import Iterator
from contextlib import closing
from typing import Any

import psycopg
import pytest

from fastcore_services.tasks.store.postgres import PostgresStore, claims, purges
from fastcore_services.tasks.store.postgres.limits import Limits
from fastcore_services.tasks.store.postgres.membership import Membership
from tests.support.contracts.task_store.harness import StoreHarness
from tests.support.postgres_server import PostgresServer
from tests.support.seeds import SEED
from tests.tasks.support.postgres_invariants import Simulation, install_triggers

FAULTS = {
    "limit exceeded": ("record_starts", " AND version = item.expected", ""),
    "running job is not counted": ("record_starts", "since = item.since", "since = item.since + 1"),
    "purged job runs": ("claim", "AND id > a_lane.last_purged", ""),
    "jobs are lost": ("move_jobs", "AND EXISTS (", "AND false AND EXISTS ("),
    "job below its floor": ("move_jobs", "floor_of(j.lane)", "floor_of(NULL)"),
    "floors lock": ("change", "sections ? 'moves' OR ", ""),
    "lock order": ("change", "IF sections ? 'tracks'", "PERFORM fastcore.define_limits(sections -> 'rules'); IF true"),
}
"""For each violation, a function and a replacement in its text that causes it."""


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    with closing(PostgresServer()) as server:
        install_triggers(server.dsn)
        yield server


@pytest.fixture(autouse=True)
def small_thresholds(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make a few jobs enough to start a purge and to raise the floors."""
    monkeypatch.setattr(purges, "PURGE_CHUNK", 2)
    monkeypatch.setattr(claims, "FLOOR_UPDATE_JOBS", 2)
    # Workers expire by the database's clock, which does not follow the simulated one.
    monkeypatch.setattr(Membership, "at", lambda self, now: now)


def simulation(server: PostgresServer, number: int) -> "closing[Simulation]":
    server.reset_schema("fastcore")
    return closing(Simulation(server.dsn, seed=SEED * 1000 + number))


@pytest.mark.sampled
@pytest.mark.parametrize(("number", "operations"), list(enumerate([300, 2000, 2000, 2000])))
def test_invariants_hold_when_calls_overtake_each_other(server: PostgresServer, number: int, operations: int) -> None:
    with simulation(server, number) as brokers:
        brokers.run_interleaved(operations)


@pytest.mark.full
def test_invariants_hold_when_transactions_overlap(server: PostgresServer) -> None:
    with simulation(server, 0) as brokers:
        brokers.run_in_threads(3000)


@pytest.mark.full
@pytest.mark.parametrize("violation", FAULTS)
def test_broken_invariant_is_detected(server: PostgresServer, violation: str) -> None:
    function, correct, broken = FAULTS[violation]
    with psycopg.connect(server.dsn, autocommit=True) as connection:
        [(definition,)] = connection.execute("SELECT pg_get_functiondef(%s::regproc)", [f"fastcore.{function}"])
        assert correct in definition
        connection.execute(definition.replace(correct, broken))
        try:
            with pytest.raises(AssertionError, match=violation):
                for number in range(100):  # Most faults show in the first run, and the rarest in one of ten.
                    with simulation(server, number) as brokers:
                        brokers.run_interleaved(400)
        finally:
            connection.execute(definition)


def test_cleanup_during_an_admission_does_not_let_two_brokers_use_the_same_capacity(
    server: PostgresServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.reset_schema("fastcore")
    slow, fast = (StoreHarness(lambda rules, clock: PostgresStore(server.dsn, rules, clock=clock), wid) for wid in "ab")
    custom = {"limit": {"key": "k", "concurrency": 1}}
    slow.push("first", custom=custom)
    slow.ack(slow.fetch_jid())  # The limit now has the version that a new row has after one start.
    slow.push("slow", custom=custom)
    load = Limits.load_for_jobs

    def load_and_be_overtaken(limits: Limits, jobs: Any) -> Any:
        usage = load(limits, jobs)
        monkeypatch.setattr(Limits, "load_for_jobs", load)
        server.run("SELECT fastcore.delete_expired(%s)", fast.now)
        fast.push("fast", custom=custom)
        assert fast.fetch_jids() == ["fast"]
        return usage

    monkeypatch.setattr(Limits, "load_for_jobs", load_and_be_overtaken)
    with closing(slow.store), closing(fast.store):
        assert slow.fetch_jids() == []
