"""Schema migrations, database outages and lost query results in the PostgreSQL store."""

import signal
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from fastcore_services.tasks.store.interface import Filter, StoreUnavailableError
from fastcore_services.tasks.store.postgres import PostgresStore, migrations
from fastcore_services.tasks.store.postgres.migrations import known_migrations
from fastcore_services.tasks.store.postgres.pool import ConnectionPool
from tests.support.contracts.task_store.harness import StoreHarness
from tests.support.postgres_server import PostgresServer
from tests.support.waiting import eventually


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    server = PostgresServer()
    yield server
    server.close()


@pytest.fixture
def harness(server: PostgresServer) -> Iterator[StoreHarness]:
    server.reset_schema("fastcore")
    harness = StoreHarness(lambda rules, clock: PostgresStore(server.dsn, rules, clock=clock, timer=lambda: 0.0))
    yield harness
    harness.store.close()


def test_concurrent_first_starts_apply_each_migration_once(server: PostgresServer) -> None:
    with ThreadPoolExecutor() as pool:
        stores = list(pool.map(lambda _: PostgresStore(server.dsn, schema="together"), range(5)))
    assert {store.health()["schema_version"] for store in stores} == {len(known_migrations())}
    assert server.run("SELECT version FROM together.task_migrations ORDER BY version") == [
        (version + 1,) for version in range(len(known_migrations()))
    ]
    for store in stores:
        store.close()


def test_database_schema_of_a_newer_version_is_refused(server: PostgresServer) -> None:
    PostgresStore(server.dsn, schema="newer").close()
    server.run("INSERT INTO newer.task_migrations (version) VALUES (1000)")
    with pytest.raises(StoreUnavailableError, match=r"schema 'newer' has version 1000.*install a newer release"):
        PostgresStore(server.dsn, schema="newer")


@pytest.mark.parametrize("version", [1, 15])
def test_schema_with_another_version_table_is_refused_untouched(server: PostgresServer, version: int) -> None:
    schema = f"foreign{version}"
    server.run(
        f"CREATE SCHEMA {schema}; CREATE TABLE {schema}.brokers (id integer);"
        f" CREATE TABLE {schema}.migrations AS SELECT generate_series(1, {version}) AS version"
    )
    with pytest.raises(StoreUnavailableError, match=r"unsupported version of fastcore.*use another schema"):
        PostgresStore(server.dsn, schema=schema)
    relations = server.run("SELECT relname FROM pg_class WHERE relnamespace = %s::regnamespace ORDER BY 1", schema)
    assert relations == [("brokers",), ("migrations",)]
    assert server.run("SELECT nspacl FROM pg_namespace WHERE nspname = %s", schema) == [(None,)]


def test_functions_are_replaced_only_together_with_a_migration(
    server: PostgresServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    db = ConnectionPool(server.dsn, "replaced")
    known = known_migrations()
    migrations.migrate(db)
    server.run("CREATE OR REPLACE FUNCTION replaced.lock_key() RETURNS integer LANGUAGE sql AS 'SELECT 0'")
    migrations.migrate(db)
    assert server.run("SELECT replaced.lock_key()") == [(0,)]
    monkeypatch.setattr(migrations, "known_migrations", lambda: [*known, "-- A function has changed."])
    migrations.migrate(db)
    assert server.run("SELECT replaced.lock_key()") != [(0,)]


def test_opening_the_store_fails_with_an_invalid_schema_name_database_user_or_isolation_level(
    server: PostgresServer,
) -> None:
    with pytest.raises(ValueError, match=r"schema: 'a\.b' must be 1 to 63 letters"):
        PostgresStore(server.dsn, schema="a.b")
    with pytest.raises(StoreUnavailableError, match="nobody"):
        PostgresStore(f"{server.dsn} user=nobody")
    server.run("CREATE ROLE strict LOGIN SUPERUSER")
    server.run("ALTER ROLE strict SET default_transaction_isolation = 'serializable'")
    with pytest.raises(StoreUnavailableError, match="ALTER ROLE"):
        PostgresStore(f"{server.dsn} user=strict")


def assert_unavailable(change: Callable[[], Any]) -> None:
    with pytest.raises(StoreUnavailableError, match="the database cannot be used: "):
        change()


@pytest.mark.parametrize("stop_signal", [signal.SIGINT, signal.SIGQUIT])
def test_store_recovers_after_database_restart(harness: StoreHarness, server: PostgresServer, stop_signal: int) -> None:
    for jid in ("finished", "a", "b", "c"):
        harness.push(jid)
    assert [harness.fetch_jid() for _ in range(3)] == ["finished", "a", "b"]
    harness.ack("finished")
    server.stop(stop_signal)
    assert_unavailable(lambda: harness.store.history(Filter(), None, harness.now))
    for change in (lambda: harness.push("d"), harness.fetch, lambda: harness.ack("a")):
        assert_unavailable(change)
    assert_unavailable(lambda: harness.advance(10))
    at = harness.store.next_at()
    assert at is not None and at > harness.now  # The store backs off instead of retrying in a busy loop.
    assert "connect" in harness.store.health()["failure"]  # type: ignore[attr-defined]
    server.start()
    harness.ack("a")
    harness.advance(1)
    assert harness.store.health()["failure"] == ""  # type: ignore[attr-defined]
    assert harness.counts() == {"ready": 1, "leased": 1}
    assert [job.jid for job in harness.store.history(Filter(), None, harness.now).jobs] == ["a", "finished"]
    harness.push("d")
    assert harness.fetch_jids() == ["c", "d"]
    eventually(lambda: harness.store.health()["is_notified"], "the listener to reconnect")  # type: ignore[attr-defined]


def test_broken_idle_connections_are_replaced_transparently(harness: StoreHarness, server: PostgresServer) -> None:
    harness.push("a")
    server.run("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'fastcore'")
    assert harness.fetch_jid() == "a"


def intercept_result(harness: StoreHarness, function: str, callback: Callable[[], Any]) -> None:
    """Call `callback` once, after the database has executed `function` but before the store sees the result."""
    connections = harness.store._db  # type: ignore[attr-defined]
    run = connections.run

    def run_slowly(statement: str, *parameters: Any) -> Any:
        rows = run(statement, *parameters)
        if f"fastcore.{function}(" in statement:
            connections.run = run
            callback()
        return rows

    connections.run = run_slowly


def test_jobs_are_requeued_if_the_database_leases_them_but_its_reply_is_lost(harness: StoreHarness) -> None:
    def breaks() -> None:
        raise StoreUnavailableError("the connection broke")

    for number in range(3):
        harness.push(str(number))
    intercept_result(harness, "claim", breaks)
    with pytest.raises(StoreUnavailableError):
        harness.fetch_many(2)
    assert harness.fetch_jids() == ["2"]
    harness.advance(3)  # The broker looks for such leases when it next renews its membership.
    assert harness.fetch_jids() == ["0", "1"]
    assert harness.counts() == {"leased": 3}


def test_retried_fetch_query_requeues_the_jobs_leased_by_its_lost_first_attempt(harness: StoreHarness) -> None:
    connections = harness.store._db  # type: ignore[attr-defined]
    run = connections.run

    def run_twice(statement: str, *parameters: Any) -> Any:
        if "fastcore.claim(" in statement:
            connections.run = run
            connections.lost_results += 1
            run(statement, *parameters)
        return run(statement, *parameters)

    harness.push_all({"jid": "lost"}, {"jid": "arrived"})
    connections.run = run_twice
    assert harness.fetch_jid() == "arrived"
    harness.advance(3)
    assert harness.fetch_jids() == ["lost"]


def test_job_is_requeued_when_worker_disconnects_during_claim(harness: StoreHarness) -> None:
    harness.push("a")
    departing = harness.connect("going")
    intercept_result(harness, "claim", lambda: harness.disconnect(departing, graceful=True))
    harness.fetch(worker=departing)
    assert harness.fetch_jid() == "a"


def test_disconnecting_worker_cannot_claim_jobs(harness: StoreHarness) -> None:
    harness.push_all({"jid": "a"}, {"jid": "b"})
    departing = harness.connect("going")
    harness.fetch_jid(worker=departing)
    intercept_result(harness, "change", lambda: harness.fetch_many(2, worker=departing))
    harness.disconnect(departing, graceful=True)
    assert sorted(harness.fetch_jids()) == ["a", "b"]


def test_workers_get_a_full_heartbeat_timeout_after_a_database_outage(
    harness: StoreHarness, server: PostgresServer
) -> None:
    harness.push("a")
    harness.fetch_jid()
    server.stop()
    assert_unavailable(lambda: harness.advance(600))
    server.start()
    harness.advance(1)
    harness.advance(59)
    assert harness.counts() == {"leased": 1}
    harness.advance(1)
    assert harness.counts() == {"ready": 1}


def test_job_fetched_by_a_second_worker_while_the_first_releases_it_belongs_to_the_second(
    harness: StoreHarness,
) -> None:
    harness.push("a")
    harness.fetch_jid()
    harness.push("b")  # The push makes the broker query for ready jobs.
    other = harness.connect("other")
    intercept_result(harness, "change", lambda: harness.fetch_many(2, worker=other))
    harness.release("a")
    assert {one.wid: one.jobs for one in harness.store.list_workers(harness.now, True)} == {
        "w": set(),
        "other": {"a", "b"},
    }
    harness.disconnect(other)
    assert sorted(harness.fetch_jids()) == ["a", "b"]


def test_job_whose_lease_expires_during_a_database_outage_is_scheduled_for_retry(
    harness: StoreHarness, server: PostgresServer
) -> None:
    harness.push("a", reserve_for=60)
    harness.fetch_jid()
    harness.advance(59)
    harness.store.beat(harness.worker, harness.now)
    server.stop()
    harness.now += 1000
    assert_unavailable(lambda: harness.store.tick(harness.now))
    server.start()
    harness.advance(2)
    assert harness.counts() == {"retries": 1}
