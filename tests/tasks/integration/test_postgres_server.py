"""The PostgreSQL store and its server: schemas that come, grow and are too new, a server that is away for a while."""

import signal
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from fastcore_services.tasks.postgres import PostgresStore
from fastcore_services.tasks.postgres.migrations import known_migrations
from fastcore_services.tasks.store import StoreFailed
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
    bench = Bench(lambda rules, clock: PostgresStore(server.dsn, rules, clock=clock))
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
    with pytest.raises(StoreFailed, match=r"schema 'newer' has version 1000.*Install that version or a later one"):
        PostgresStore(server.dsn, schema="newer")


def test_what_cannot_be_used_says_why(server: PostgresServer) -> None:
    with pytest.raises(ValueError, match=r"schema: 'a\.b' must be a letter"):
        PostgresStore(server.dsn, schema="a.b")
    with pytest.raises(StoreFailed, match="nobody"):
        PostgresStore(f"{server.dsn} user=nobody")
    server.run("CREATE ROLE strict LOGIN SUPERUSER")
    server.run("ALTER ROLE strict SET default_transaction_isolation = 'serializable'")
    with pytest.raises(StoreFailed, match="ALTER ROLE"):
        PostgresStore(f"{server.dsn} user=strict")


def fails(change: Callable[[], Any]) -> None:
    with pytest.raises(StoreFailed, match="the database cannot be used: "):
        change()


@pytest.mark.parametrize("how", [signal.SIGINT, signal.SIGQUIT])
def test_a_server_that_is_away_and_comes_back(bench: Bench, server: PostgresServer, how: int) -> None:
    for jid in "abc":
        bench.push(jid)
    assert [bench.taken(), bench.taken()] == ["a", "b"]
    server.stop(how)
    for change in (lambda: bench.push("d"), bench.fetch, lambda: bench.ack("a"), lambda: bench.leave(bench.worker)):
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
        raise StoreFailed("the connection broke")

    for number in range(3):
        bench.push(str(number))
    before_the_answer(bench, "claim", breaks)
    with pytest.raises(StoreFailed):
        bench.fetch_many(2)
    assert bench.all_taken() == ["2"]
    bench.later(0)  # it looks at once
    assert bench.all_taken() == ["0", "1"]
    assert bench.counts() == {"leased": 3}


def test_a_worker_that_goes_while_it_is_given_a_job(bench: Bench) -> None:
    bench.push("a")
    going = bench.join("going")
    before_the_answer(bench, "claim", lambda: bench.leave(going))
    assert bench.fetch(worker=going) is None
    assert bench.taken() == "a"


def test_worker_and_server_go_while_a_job_is_given(bench: Bench, server: PostgresServer) -> None:
    bench.push("a")
    going = bench.join("going")
    before_the_answer(bench, "claim", lambda: (bench.leave(going), server.stop()))
    fails(lambda: bench.fetch(worker=going))
    server.start()
    bench.later(1)
    assert bench.taken() == "a"


def test_a_worker_that_is_given_a_job_while_it_goes(bench: Bench) -> None:
    bench.push_all({"jid": "a"}, {"jid": "b"})
    going = bench.join("going")
    bench.taken(worker=going)
    before_the_answer(bench, "change", lambda: bench.fetch_many(2, worker=going))
    bench.leave(going)
    assert sorted(bench.all_taken()) == ["a", "b"]


def test_a_job_that_is_leased_anew_before_its_release_is_answered(bench: Bench) -> None:
    bench.push("a")
    bench.taken()
    bench.push("b")  # so the broker looks for jobs
    other = bench.join("other")
    before_the_answer(bench, "change", lambda: bench.fetch_many(2, worker=other))
    bench.release("a")
    assert (bench.worker.jobs, other.jobs) == (set(), {"a", "b"})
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
