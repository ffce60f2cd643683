"""`enqueue_with` reaches the right installation and reports duplicates; brokers on one database agree on them."""

import asyncio
import json
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from typing import Any

import gevent
import psycopg
import pytest
from psycopg.rows import dict_row

from fastcore.tasks import App, TasksError, Unavailable
from fastcore.tasks.client import Client
from fastcore.tasks.testing import work
from fastcore_services.tasks.store.postgres import PostgresStore, migrations
from fastcore_services.tasks.store.postgres.pool import ConnectionPool
from fastcore_services.tasks.testing import Broker
from tests.support.contracts.tasks_bench import Bench
from tests.support.postgres_server import PostgresServer
from tests.support.tasks.broker_process import BrokerProcess
from tests.support.waiting import eventually


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    server = PostgresServer()
    yield server
    server.close()


@pytest.fixture
def bench(server: PostgresServer) -> Iterator[Bench]:
    """The installation in the default schema."""
    server.forget("fastcore")
    bench = Bench(lambda rules, clock: PostgresStore(server.dsn, rules, clock=clock))
    yield bench
    bench.store.close()


@pytest.fixture
def staging(server: PostgresServer, tmp_path: Any) -> Iterator[BrokerProcess]:
    settings = f"store: postgresql://tester@127.0.0.1:{server.port}/postgres\nstore_schema: Staging\n"
    broker = BrokerProcess(tmp_path / "unused", settings)
    yield broker
    broker.stop()
    server.run('DROP SCHEMA "Staging" CASCADE')


@pytest.fixture
def connection(server: PostgresServer) -> Iterator["psycopg.Connection[Any]"]:
    with psycopg.connect(server.dsn) as connection:
        yield connection


def make_task(app: App, ran: list[Any] | None = None) -> Any:
    return app.task(name="record")(lambda value=None: (ran if ran is not None else []).append(value))


class Unreachable:
    def call(self, verb: str, argument: bytes = b"") -> bytes | None:
        raise Unavailable("down")


def test_job_goes_to_the_schema_of_the_apps_broker(
    server: PostgresServer, bench: Bench, staging: BrokerProcess, connection: Any
) -> None:
    url, ran = f"tcp://127.0.0.1:{staging.port}", []
    app, async_app, offline, configured = App(url), App(url), App(), App(schema="Staging")
    value = (Decimal("9.50"), "\0", "\ud800", {1: float("inf")})
    make_task(app, ran).enqueue_with(connection, value)

    async def enqueue() -> None:
        async with await psycopg.AsyncConnection.connect(server.dsn, row_factory=dict_row) as other:
            assert (await make_task(async_app).aenqueue_with(other, value)).created

    asyncio.run(enqueue())
    with offline.using(Unreachable()), pytest.raises(Unavailable, match=r"2 task queue schemas; set App\(schema="):
        make_task(offline).enqueue_with(connection)
    with configured.using(Unreachable()):
        make_task(configured).enqueue_with(connection, value)
    connection.commit()
    eventually(lambda: staging.counts() == {"ready": 3})
    with Client(url, wid="w") as client:
        work(app, client)
    app.close()
    async_app.close()
    bench.later(1)
    assert ran == [value] * 3 and bench.counts() == {}


def test_only_installation_is_used_while_its_broker_is_down(bench: Bench, connection: Any) -> None:
    app = App()
    with app.using(Unreachable()):
        jid = make_task(app).enqueue_with(connection).id
    connection.commit()
    bench.later(1)
    assert bench.all_taken() == [jid]


def test_broker_without_postgresql_is_an_error(bench: Bench, connection: Any) -> None:
    app = App()
    with Broker(app), pytest.raises(TasksError, match="use enqueue instead"):
        make_task(app).enqueue_with(connection)


def test_duplicates_are_reported_inside_the_transaction(bench: Bench, connection: Any) -> None:
    task = make_task(App(schema="fastcore"))

    def created(*jids: str) -> list[bool]:
        return [task.options(id=jid).enqueue_with(connection).created for jid in jids]

    for jid in ("dead", "done", "waiting"):
        bench.push(jid, custom={"dedupe_for": 10**7})
    bench.fail(bench.taken(), final=True)
    bench.ack(bench.taken())
    assert created("new", "new", "waiting", "done") == [True, False, False, False]
    connection.commit()
    assert created("new") == [False]
    with pytest.raises(psycopg.errors.UniqueViolation, match="job dead is dead"):
        created("dead")
    connection.rollback()
    bench.later(1)
    assert bench.all_taken() == ["waiting", "new"]


def test_one_of_several_concurrent_transactions_creates_the_job(server: PostgresServer, bench: Bench) -> None:
    task, barrier = make_task(App(schema="fastcore")).options(id="a"), threading.Barrier(4)

    def enqueue(_: int) -> bool:
        with psycopg.connect(server.dsn) as connection:
            barrier.wait()
            return task.enqueue_with(connection).created

    with ThreadPoolExecutor(4) as pool:
        assert sorted(pool.map(enqueue, range(4))) == [False, False, False, True]


def test_job_is_dead_lettered_if_its_id_dies_before_the_commit(bench: Bench, connection: Any) -> None:
    make_task(App(schema="fastcore")).options(id="a").enqueue_with(connection)
    bench.push("a")
    bench.fail(bench.taken(), final=True)
    connection.commit()
    bench.later(1)
    assert sorted(job.failure.errtype for job in bench.jobs("dead")) == ["E", "IdInUse"]


def test_one_of_several_concurrent_pushes_creates_the_job(bench: Bench) -> None:
    pushes = [gevent.spawn(bench.push_all, {"jid": "a"}) for _ in range(5)]
    assert [push.get() for push in pushes].count([None]) == 1


def test_expired_receipts_and_idempotency_keys_are_deleted(
    server: PostgresServer, bench: Bench, connection: Any
) -> None:
    def rows() -> Any:
        query = "SELECT (SELECT count(*) FROM fastcore.receipts), (SELECT count(*) FROM fastcore.idempotency_keys)"
        return connection.execute(query).fetchone()

    bench.push("a", custom={"dedupe_for": 5})
    bench.ack(bench.taken())
    bench.store.swap_idempotency_record("k", None, b"", bench.now + 5000, bench.now)
    assert rows() == (1, 1)
    bench.later(61)
    assert rows() == (0, 0)


def test_upgrade_keeps_the_grant_on_push(server: PostgresServer, monkeypatch: pytest.MonkeyPatch) -> None:
    db, known = ConnectionPool(server.dsn, "granted"), migrations.known_migrations()
    with monkeypatch.context() as patched:
        patched.setattr(migrations, "known_migrations", lambda: known[:3])
        migrations.migrate(db)
    server.run('CREATE ROLE "Shop" LOGIN; GRANT EXECUTE ON FUNCTION granted.push(text[]) TO "Shop"')
    migrations.migrate(db)
    with psycopg.connect(f"{server.dsn} user=Shop") as shop:
        job = json.dumps({"jid": "a", "jobtype": "t", "args": []})
        assert shop.execute("SELECT granted.push(%s)", [[job, job]]).fetchone() == (["created", "duplicate"],)
    server.forget("granted")
