"""The PostgreSQL store and its server: schemas that come, grow and are too new, a server that is away for a while."""

import signal
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from fastcore_services.tasks.core.job import read_job
from fastcore_services.tasks.store.interface import StoreUnavailableError
from fastcore_services.tasks.store.postgres import PostgresStore, migrations
from fastcore_services.tasks.store.postgres.migrations import known_migrations
from fastcore_services.tasks.store.postgres.pool import ConnectionPool
from fastcore_services.tasks.store.postgres.rows import encode_job
from tests.support.contracts.tasks_bench import Bench
from tests.support.postgres_server import PostgresServer
from tests.support.waiting import eventually


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    server = PostgresServer()
    yield server
    server.close()


@pytest.fixture
def bench(server: PostgresServer) -> Iterator[Bench]:
    server.forget("fastcore")
    bench = Bench(lambda rules, clock: PostgresStore(server.dsn, rules, clock=clock, timer=lambda: 0.0))
    yield bench
    bench.store.close()


def test_many_brokers_that_come_first(server: PostgresServer) -> None:
    with ThreadPoolExecutor() as pool:
        stores = list(pool.map(lambda _: PostgresStore(server.dsn, schema="together"), range(5)))
    assert {store.health()["schema_version"] for store in stores} == {len(known_migrations())}
    assert server.run("SELECT version FROM together.migrations ORDER BY version") == [
        (version + 1,) for version in range(len(known_migrations()))
    ]
    for store in stores:
        store.close()


def test_a_newer_schema_is_refused(server: PostgresServer) -> None:
    PostgresStore(server.dsn, schema="newer").close()
    server.run("INSERT INTO newer.migrations (version) VALUES (1000)")
    with pytest.raises(StoreUnavailableError, match=r"schema 'newer' has version 1000.*install a newer release"):
        PostgresStore(server.dsn, schema="newer")


def test_what_cannot_be_used_says_why(server: PostgresServer) -> None:
    with pytest.raises(ValueError, match=r"schema: 'a\.b' must be 1 to 63 letters"):
        PostgresStore(server.dsn, schema="a.b")
    with pytest.raises(StoreUnavailableError, match="nobody"):
        PostgresStore(f"{server.dsn} user=nobody")
    server.run("CREATE ROLE strict LOGIN SUPERUSER")
    server.run("ALTER ROLE strict SET default_transaction_isolation = 'serializable'")
    with pytest.raises(StoreUnavailableError, match="ALTER ROLE"):
        PostgresStore(f"{server.dsn} user=strict")


def fails(change: Callable[[], Any]) -> None:
    with pytest.raises(StoreUnavailableError, match="the database cannot be used: "):
        change()


@pytest.mark.parametrize("how", [signal.SIGINT, signal.SIGQUIT])
def test_a_server_that_is_away_and_comes_back(bench: Bench, server: PostgresServer, how: int) -> None:
    for jid in "abc":
        bench.push(jid)
    assert [bench.taken(), bench.taken()] == ["a", "b"]
    server.stop(how)
    for change in (lambda: bench.push("d"), bench.fetch, lambda: bench.ack("a")):
        fails(change)
    fails(lambda: bench.later(10))
    at = bench.store.next_at()
    assert at is not None and at > bench.now  # nobody asks all the time
    assert "connect" in bench.store.health()["failure"]  # type: ignore[attr-defined]
    server.start()
    bench.ack("a")
    bench.later(1)
    assert bench.store.health()["failure"] == ""  # type: ignore[attr-defined]
    assert bench.counts() == {"ready": 1, "leased": 1}
    bench.push("d")
    assert bench.all_taken() == ["c", "d"]
    eventually(lambda: bench.store.health()["is_notified"], "it listens again")  # type: ignore[attr-defined]


def test_connections_that_break_between_two_calls_are_not_noticed(bench: Bench, server: PostgresServer) -> None:
    bench.push("a")
    server.run("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'fastcore'")
    assert bench.taken() == "a"


def before_the_answer(bench: Bench, function: str, happen: Callable[[], Any]) -> None:
    """Once, when the database has carried out this function, and before the broker hears of it."""
    connections = bench.store._db  # type: ignore[attr-defined]
    run = connections.run

    def run_slowly(statement: str, *parameters: Any) -> Any:
        answer = run(statement, *parameters)
        if f"fastcore.{function}(" in statement:
            connections.run = run
            happen()
        return answer

    connections.run = run_slowly


def test_jobs_that_were_claimed_and_never_arrived(bench: Bench) -> None:
    def breaks() -> None:
        raise StoreUnavailableError("the connection broke")

    for number in range(3):
        bench.push(str(number))
    before_the_answer(bench, "claim", breaks)
    with pytest.raises(StoreUnavailableError):
        bench.fetch_many(2)
    assert bench.all_taken() == ["2"]
    bench.later(3)  # The broker looks for such leases when it next renews its membership.
    assert bench.all_taken() == ["0", "1"]
    assert bench.counts() == {"leased": 3}


def test_claim_that_is_resent_keeps_only_the_jobs_that_arrived(bench: Bench) -> None:
    connections = bench.store._db  # type: ignore[attr-defined]
    run = connections.run

    def run_twice(statement: str, *parameters: Any) -> Any:
        if "fastcore.claim(" in statement:
            connections.run = run
            connections.lost_results += 1
            run(statement, *parameters)
        return run(statement, *parameters)

    bench.push_all({"jid": "lost"}, {"jid": "arrived"})
    connections.run = run_twice
    assert bench.taken() == "arrived"
    bench.later(3)
    assert bench.all_taken() == ["lost"]


def test_worker_that_leaves_during_its_claim_loses_the_job(bench: Bench) -> None:
    bench.push("a")
    going = bench.join("going")
    before_the_answer(bench, "claim", lambda: bench.leave(going, graceful=True))
    bench.fetch(worker=going)
    assert bench.taken() == "a"


def test_worker_gets_no_job_while_it_leaves(bench: Bench) -> None:
    bench.push_all({"jid": "a"}, {"jid": "b"})
    going = bench.join("going")
    bench.taken(worker=going)
    before_the_answer(bench, "change", lambda: bench.fetch_many(2, worker=going))
    bench.leave(going, graceful=True)
    assert sorted(bench.all_taken()) == ["a", "b"]


def test_workers_get_a_full_timeout_after_a_database_outage(bench: Bench, server: PostgresServer) -> None:
    bench.push("a")
    bench.taken()
    server.stop()
    fails(lambda: bench.later(600))
    server.start()
    bench.later(1)
    bench.later(59)
    assert bench.counts() == {"leased": 1}
    bench.later(1)
    assert bench.counts() == {"ready": 1}


def test_upgrade_waits_for_earlier_brokers_and_keeps_their_leases(
    server: PostgresServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    earlier = known_migrations()[:3]
    with monkeypatch.context() as patch:
        patch.setattr(migrations, "known_migrations", lambda: earlier)
        migrations.migrate(ConnectionPool(server.dsn, "earlier"))
    server.run("SELECT earlier.join('running', 3600000)")
    server.run("INSERT INTO earlier.lanes (queue, priority) VALUES ('default', 128)")
    for wid in ("returns", "dead"):
        job = encode_job(read_job(b'{"jid":"%b","jobtype":"t","args":[]}' % wid.encode(), 0))
        server.run("INSERT INTO earlier.jobs VALUES (1, 0, 1, 1, 1, 'l', false, %s, NULL, %s, %s)", wid, wid, job)
    with pytest.raises(StoreUnavailableError, match="Stop all of them"):
        PostgresStore(server.dsn, schema="earlier")
    assert server.run("SELECT max(version) FROM earlier.migrations") == [(3,)]
    server.run("UPDATE earlier.brokers SET lost = 1")  # An earlier broker does this when it stops.
    bench = Bench(lambda rules, clock: PostgresStore(server.dsn, rules, schema="earlier", clock=clock, timer=lambda: 0))
    server.run("UPDATE earlier.jobs SET claimed = %s", bench.now)  # The migration used the real clock.
    bench.later(30)
    returns = bench.join("returns")
    bench.later(31)
    bench.ack("returns", returns)
    assert bench.jids("ready") == ["dead"] and bench.counts() == {"ready": 1}
    bench.store.close()


def test_a_job_that_is_leased_anew_before_its_release_is_answered(bench: Bench) -> None:
    bench.push("a")
    bench.taken()
    bench.push("b")  # so the broker looks for jobs
    other = bench.join("other")
    before_the_answer(bench, "change", lambda: bench.fetch_many(2, worker=other))
    bench.release("a")
    assert {one.wid: one.jobs for one in bench.store.list_workers(bench.now, True)} == {"w": set(), "other": {"a", "b"}}
    bench.leave(other)
    assert sorted(bench.all_taken()) == ["a", "b"]


def test_a_lease_that_is_over_while_the_server_is_away(bench: Bench, server: PostgresServer) -> None:
    bench.push("a", reserve_for=60)
    bench.taken()
    bench.later(59)
    bench.store.beat(bench.worker, bench.now)
    server.stop()
    bench.now += 1000
    fails(lambda: bench.store.tick(bench.now))
    server.start()
    bench.later(2)
    assert bench.counts() == {"retries": 1}
