"""`enqueue_with` follows the application's transaction under the in-process brokers, without the broker's schema."""

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from typing import Any

import asyncpg
import psycopg
import pytest
import sqlalchemy
from sqlalchemy import orm
from sqlalchemy.ext import asyncio as sqlalchemy_asyncio

from fastcore_client import App, RejectedError
from fastcore_services.tasks.testing import Broker
from tests.support.postgres_server import PostgresServer

COMMITTED = ["before", "released", "after"]


class RollbackError(Exception):
    pass


class Jobs:
    """A task that records its argument. `ran()` first lets the test broker run the committed jobs."""

    def __init__(self, app: App, run_due: Callable[[], object]):
        self._values: list[str] = []
        self._run_due = run_due
        self.task = app.task(name="record")(lambda value: self._values.append(value))

    def ran(self) -> list[str]:
        self._run_due()
        return self._values


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    server = PostgresServer()
    yield server
    server.close()


@pytest.fixture(params=["eager", "simulated"])
def jobs(request: pytest.FixtureRequest) -> Iterator[Jobs]:
    app = App()
    with app.eager() if request.param == "eager" else Broker(app) as broker:
        yield Jobs(app, list if request.param == "eager" else broker.run_until_idle)


def url(server: PostgresServer, scheme: str) -> str:
    return f"{scheme}://tester@127.0.0.1:{server.port}/postgres"


def check_transactions(jobs: Jobs, connection: Any, begin: Any, savepoint: Any) -> None:
    with contextlib.suppress(RollbackError), begin():
        with savepoint():
            jobs.task.enqueue_with(connection, "rolled back")
        raise RollbackError
    with begin():
        jobs.task.enqueue_with(connection, "before")
        with savepoint():
            jobs.task.enqueue_with(connection, "released")
        with contextlib.suppress(RollbackError), savepoint():
            with savepoint():
                jobs.task.enqueue_with(connection, "in a savepoint that is rolled back")
            raise RollbackError
        once = jobs.task.options(id="once")
        assert [once.enqueue_with(connection, "after").created for _ in range(2)] == [True, False]
        assert jobs.ran() == []
    assert jobs.ran() == COMMITTED


async def check_async_transactions(jobs: Jobs, connection: Any, begin: Any, savepoint: Any) -> None:
    with contextlib.suppress(RollbackError):
        async with begin():
            await jobs.task.aenqueue_with(connection, "rolled back")
            raise RollbackError
    async with begin():
        await jobs.task.aenqueue_with(connection, "before")
        async with savepoint():
            await jobs.task.aenqueue_with(connection, "released")
        with contextlib.suppress(RollbackError):
            async with savepoint():
                await jobs.task.aenqueue_with(connection, "in a savepoint that is rolled back")
                raise RollbackError
        await jobs.task.app.aenqueue_many([jobs.task.job("after")], connection=connection)
        assert jobs.ran() == []
    assert jobs.ran() == COMMITTED


def test_job_is_enqueued_at_once_with_a_driver_that_does_not_report_commits(server: PostgresServer, jobs: Jobs) -> None:
    async def program() -> None:
        async with asyncpg.create_pool(url(server, "postgresql"), min_size=1) as pool, pool.acquire() as connection:
            await jobs.task.aenqueue_with(connection, "asyncpg")

    with psycopg.connect(server.dsn) as connection, connection.transaction():
        jobs.task.enqueue_with(connection, "psycopg")
        assert jobs.ran() == ["psycopg"]
    asyncio.run(program())
    assert jobs.ran() == ["psycopg", "asyncpg"]


def test_job_sees_the_commit_and_may_use_the_same_connection(server: PostgresServer, jobs: Jobs) -> None:
    engine = sqlalchemy.create_engine(url(server, "postgresql+psycopg"), poolclass=sqlalchemy.NullPool)
    with orm.Session(engine) as connection:

        @jobs.task.app.task(track=True)
        def count() -> Any:
            return server.run("SELECT count(*) FROM orders"), connection.scalar(sqlalchemy.text("TABLE orders"))

        connection.execute(sqlalchemy.text("CREATE TABLE orders AS SELECT 1"))
        handle = count.enqueue_with(connection)
        connection.commit()
        assert handle.get() == ([(1,)], 1)
    server.run("DROP TABLE orders")


@pytest.mark.parametrize("database", ["postgresql", "sqlite"])
@pytest.mark.parametrize("kind", ["connection", "session", "session in a test's transaction"])
def test_sqlalchemy_runs_only_committed_jobs(server: PostgresServer, jobs: Jobs, kind: str, database: str) -> None:
    address = "sqlite://" if database == "sqlite" else url(server, "postgresql+psycopg")
    with sqlalchemy.create_engine(address, poolclass=sqlalchemy.NullPool).connect() as connection:
        if kind == "session in a test's transaction":
            connection.begin()
        with orm.Session(connection, join_transaction_mode="create_savepoint") as session:
            target = connection if kind == "connection" else session
            check_transactions(jobs, target, target.begin, target.begin_nested)
            jobs.task.enqueue_with(target, "implicit transaction")
            target.commit()
            jobs.task.enqueue_with(target, "never committed")
    assert jobs.ran() == [*COMMITTED, "implicit transaction"]


@pytest.mark.parametrize("kind", ["connection", "session"])
def test_async_sqlalchemy_runs_only_committed_jobs(server: PostgresServer, jobs: Jobs, kind: str) -> None:
    async def program() -> None:
        connection: Any
        async with contextlib.AsyncExitStack() as stack:
            engine = sqlalchemy_asyncio.create_async_engine(url(server, "postgresql+asyncpg"))
            stack.push_async_callback(engine.dispose)
            opened = engine.connect() if kind == "connection" else sqlalchemy_asyncio.AsyncSession(engine)
            connection = await stack.enter_async_context(opened)
            await check_async_transactions(jobs, connection, connection.begin, connection.begin_nested)

    asyncio.run(program())


def test_bad_connection_or_job_is_rejected_before_the_commit(server: PostgresServer, jobs: Jobs) -> None:
    with pytest.raises(TypeError, match="not an engine"):
        jobs.task.enqueue_with(sqlalchemy.create_engine("sqlite://"), 1)
    with psycopg.connect(server.dsn) as connection:
        with pytest.raises(TypeError, match="synchronous"):
            asyncio.run(jobs.task.aenqueue_with(connection, 1))
        if isinstance(jobs.task.app.broker, Broker):  # Eager mode does not validate `custom`.
            with pytest.raises(RejectedError, match="priority"):
                jobs.task.options(custom={"priority": 999}).enqueue_with(connection, 1)
        with pytest.raises(RejectedError, match="line_bytes"):
            jobs.task.enqueue_with(connection, "x" * 17_000_000)
    assert jobs.ran() == []
