"""`enqueue_with` reaches the right installation and reports duplicates; brokers on one database agree on them."""

import asyncio
import json
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from typing import Any

import gevent
import psycopg
import pytest
from psycopg.rows import dict_row

from fastcore_client import App, TasksError, UnavailableError
from fastcore_client.client import Client
from fastcore_client.commands import TransportAdapter
from fastcore_client.testing import work
from fastcore_services.tasks.store.postgres import PostgresStore, migrations
from fastcore_services.tasks.store.postgres.pool import ConnectionPool
from fastcore_services.tasks.testing import Broker
from tests.support.contracts.task_store.harness import StoreHarness
from tests.support.postgres_server import PostgresServer
from tests.support.waiting import eventually
from tests.tasks.support.broker_process import BrokerProcess


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    server = PostgresServer()
    yield server
    server.close()


@pytest.fixture
def harness(server: PostgresServer) -> Iterator[StoreHarness]:
    """The installation in the default schema."""
    server.reset_schema("fastcore")
    harness = StoreHarness(lambda rules, clock: PostgresStore(server.dsn, rules, clock=clock))
    yield harness
    harness.store.close()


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
    def call(self, command: str, argument: bytes = b"") -> bytes | None:
        raise UnavailableError("down")


def test_job_is_inserted_into_the_postgres_schema_that_the_apps_broker_uses(
    server: PostgresServer, harness: StoreHarness, staging: BrokerProcess, connection: Any
) -> None:
    url = f"tcp://127.0.0.1:{staging.port}"
    ran = []
    app = App(url)
    async_app = App(url)
    offline = App()
    configured = App(schema="Staging")
    value = (Decimal("9.50"), "\0", "\ud800", {1: float("inf")})
    make_task(app, ran).enqueue_with(connection, value)

    async def enqueue() -> None:
        async with await psycopg.AsyncConnection.connect(server.dsn, row_factory=dict_row) as other:
            assert (await make_task(async_app).aenqueue_with(other, value)).created

    asyncio.run(enqueue())
    with offline.using(Unreachable()), pytest.raises(UnavailableError, match=r"2 task queue schemas; set App\(schema="):
        make_task(offline).enqueue_with(connection)
    with configured.using(Unreachable()):
        make_task(configured).enqueue_with(connection, value)
    connection.commit()
    eventually(lambda: staging.counts() == {"ready": 3})
    with Client(url, wid="w") as client:
        work(app, client)
    app.close()
    async_app.close()
    harness.advance(1)
    assert ran == [value] * 3 and harness.counts() == {}


def test_enqueue_works_without_the_broker_if_the_database_has_exactly_one_fastcore_schema(
    harness: StoreHarness, connection: Any
) -> None:
    app = App()
    with app.using(Unreachable()):
        jid = make_task(app).enqueue_with(connection).id
    connection.commit()
    harness.advance(1)
    assert harness.fetch_jids() == [jid]


def test_transactional_enqueue_fails_if_broker_does_not_use_postgresql(harness: StoreHarness, connection: Any) -> None:
    app = App()
    # The adapter hides that this is a test broker, which would accept the job.
    with (
        Broker(app) as broker,
        app.using(TransportAdapter(broker)),
        pytest.raises(TasksError, match=r"does not store its jobs in PostgreSQL.*'on_commit'"),
    ):
        make_task(app).enqueue_with(connection)


def test_duplicates_are_reported_inside_the_transaction(harness: StoreHarness, connection: Any) -> None:
    task = make_task(App(schema="fastcore"))

    def created(*jids: str) -> list[bool]:
        return [task.options(id=jid).enqueue_with(connection).created for jid in jids]

    harness.now = max(harness.now, round(time.time() * 1000))  # PostgreSQL checks `dedupe_for` by the real clock.
    for jid in ("dead", "done", "waiting"):
        harness.push(jid, custom={"dedupe_for": 10**7})
    harness.fail(harness.fetch_jid(), final=True)
    harness.ack(harness.fetch_jid())
    assert created("new", "new", "waiting", "done") == [True, False, False, False]
    connection.commit()
    assert created("new") == [False]
    with pytest.raises(psycopg.errors.UniqueViolation, match="job dead is dead"):
        created("dead")
    connection.rollback()
    harness.advance(1)
    assert harness.fetch_jids() == ["waiting", "new"]


def test_only_one_concurrent_transaction_with_the_same_job_id_creates_the_job(
    server: PostgresServer, harness: StoreHarness
) -> None:
    task = make_task(App(schema="fastcore")).options(id="a")
    barrier = threading.Barrier(4)

    def enqueue(_: int) -> bool:
        with psycopg.connect(server.dsn) as connection:
            barrier.wait()
            return task.enqueue_with(connection).created

    with ThreadPoolExecutor(4) as pool:
        assert sorted(pool.map(enqueue, range(4))) == [False, False, False, True]


def test_job_enqueued_in_a_transaction_is_dead_lettered_if_a_dead_job_has_its_id_at_commit(
    harness: StoreHarness, connection: Any
) -> None:
    make_task(App(schema="fastcore")).options(id="a").enqueue_with(connection)
    harness.push("a")
    harness.fail(harness.fetch_jid(), final=True)
    connection.commit()
    harness.advance(1)
    assert sorted(job.failure.errtype for job in harness.jobs("dead")) == ["E", "IdInUse"]


def test_only_one_concurrent_push_with_the_same_job_id_creates_the_job(harness: StoreHarness) -> None:
    pushes = [gevent.spawn(harness.push_all, {"jid": "a"}) for _ in range(5)]
    assert [push.get() for push in pushes].count([None]) == 1


def test_expired_deduplication_records_and_idempotency_keys_are_deleted(
    server: PostgresServer, harness: StoreHarness, connection: Any
) -> None:
    def rows() -> Any:
        query = "SELECT (SELECT count(*) FROM fastcore.receipts), (SELECT count(*) FROM fastcore.idempotency_keys)"
        return connection.execute(query).fetchone()

    harness.push("a", custom={"dedupe_for": 5})
    harness.ack(harness.fetch_jid())
    harness.store.swap_idempotency_record("k", None, b"", harness.now + 5000, harness.now)
    assert rows() == (1, 1)
    harness.advance(61)
    assert rows() == (0, 0)


def test_schema_upgrade_keeps_grants_on_the_push_function(
    server: PostgresServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    db = ConnectionPool(server.dsn, "granted")
    known = migrations.known_migrations()
    migrations.migrate(db)
    monkeypatch.setattr(migrations, "known_migrations", lambda: [*known, "-- A function has changed."])
    server.run('CREATE ROLE "Shop" LOGIN; GRANT EXECUTE ON FUNCTION granted.push(text[]) TO "Shop"')
    migrations.migrate(db)
    with psycopg.connect(f"{server.dsn} user=Shop") as shop:
        job = json.dumps({"jid": "a", "jobtype": "t", "args": []})
        assert shop.execute("SELECT granted.push(%s)", [[job, job]]).fetchone() == (["created", "duplicate"],)
    server.reset_schema("granted")


def test_schema_upgrade_that_waits_for_a_transaction_does_not_block_other_pushes(
    server: PostgresServer, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    db = ConnectionPool(server.dsn, "busy")
    known = migrations.known_migrations()
    migrations.migrate(db)
    monkeypatch.setattr(migrations, "known_migrations", lambda: [*known, "ALTER TABLE fastcore.inbox ADD note text"])
    monkeypatch.setattr("fastcore_services.common.clients.postgres.migrations.LOCK_WAIT_MS", 100)
    push = "SELECT busy.push(ARRAY[json_build_object('jid', %s::text, 'jobtype', 't', 'args', '[]'::json)::text])"
    with ThreadPoolExecutor() as pool, psycopg.connect(server.dsn) as long:
        long.execute(push, ["a"])
        upgrade = pool.submit(migrations.migrate, db)
        eventually(lambda: "waiting to migrate schema 'busy'" in caplog.text, "the upgrade to give way")
        assert server.run(push, "b") == [(["created"],)]
    assert upgrade.result() == len(known) + 1
    server.reset_schema("busy")
