"""Transactional enqueue with each supported driver, and the examples in docs/tasks/asyncio.md."""

import asyncio
import contextlib
import json
import os
import re
import sqlite3
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import asyncpg
import psycopg
import pytest
import sqlalchemy
from psycopg.rows import class_row
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from fastcore_client import App, RejectedError, Task, TooLargeError, chain
from fastcore_services.tasks.core.job import read_job
from tests.support.ports import free_ports
from tests.support.postgres_server import PostgresServer
from tests.support.processes import ROOT
from tests.support.waiting import SECONDS
from tests.tasks.support.broker_process import BrokerProcess


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    with contextlib.closing(PostgresServer()) as server:
        yield f"postgresql://tester@127.0.0.1:{server.port}/postgres"


@pytest.fixture(scope="module")
def broker(url: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    process = BrokerProcess(
        tmp_path_factory.mktemp("drivers") / "data", f"store: {url}\nlimits: {{line_bytes: 64KB}}\n"
    )
    yield process
    process.stop()


@pytest.fixture
def task(broker: BrokerProcess) -> Iterator[Task[..., Any]]:
    app = App(f"tcp://127.0.0.1:{broker.port}", timeout=SECONDS)
    yield app.task(name="record", queue="drivers")(lambda value=None: None)
    app.close()


@contextlib.asynccontextmanager
async def connect(kind: str, url: str) -> AsyncIterator[tuple[Any, Callable[[str], Any]]]:
    """Open a connection or session that is in a transaction, and yield it with a function that executes SQL."""
    library, _, form = kind.partition("-")
    async with contextlib.AsyncExitStack() as stack:
        connection: Any
        if kind == "psycopg":
            connection = stack.enter_context(psycopg.connect(url, row_factory=class_row(object)))
        elif kind == "psycopg-raw":
            connection = stack.enter_context(psycopg.connect(url, cursor_factory=psycopg.RawCursor))
        elif kind == "psycopg-async-raw":
            opening = psycopg.AsyncConnection.connect(url, cursor_factory=psycopg.AsyncRawCursor)
            connection = await stack.enter_async_context(await opening)
        elif kind == "psycopg-async":
            connection = await stack.enter_async_context(await psycopg.AsyncConnection.connect(url))
        elif library == "asyncpg":
            if form == "pooled":
                pool = await stack.enter_async_context(asyncpg.create_pool(url, min_size=1))
                connection = await stack.enter_async_context(pool.acquire())
            else:
                stack.push_async_callback((connection := await asyncpg.connect(url)).close)
            await connection.execute("BEGIN")
        elif library == "sqlalchemy":
            engine = sqlalchemy.create_engine(url.replace("://", "+psycopg://"))
            stack.callback(engine.dispose)
            forms: Any = {"session": Session, "scoped": lambda engine: scoped_session(sessionmaker(engine))}
            stack.callback((connection := forms.get(form, sqlalchemy.Connection)(engine)).close)
        else:
            async_engine = create_async_engine(url.replace("://", f"+{library.removeprefix('sqlalchemy+')}://"))
            stack.push_async_callback(async_engine.dispose)
            if form == "connection":
                connection = await async_engine.connect()
            elif form == "session":
                connection = AsyncSession(async_engine)
            else:
                connection = async_scoped_session(async_sessionmaker(async_engine), lambda: None)
            stack.push_async_callback(connection.close)
        yield connection, lambda sql: connection.execute(sqlalchemy.text(sql) if "sqlalchemy" in kind else sql)


async def finish(result: Any) -> Any:
    return await result if isinstance(result, Awaitable) else result


BLOCKING = ["psycopg", "psycopg-raw", "sqlalchemy-session", "sqlalchemy-scoped", "sqlalchemy-connection"]
ASYNC = [
    "psycopg-async",
    "psycopg-async-raw",
    "asyncpg",
    "asyncpg-pooled",
    *(
        f"sqlalchemy+{driver}-{form}"
        for driver in ("psycopg", "asyncpg")
        for form in ("session", "scoped", "connection")
    ),
]


@pytest.mark.parametrize("kind", [*BLOCKING, *ASYNC])
def test_only_committed_jobs_exist_and_invalid_ones_fail_before_the_commit(
    kind: str, url: str, task: Task[..., Any]
) -> None:
    prefix, other = ("a", "") if kind in ASYNC else ("", "a")

    async def enqueue(connection: Any) -> list[Any]:
        drafts = [task.job(1), chain(task.job(), task.job())]
        return [
            await finish(getattr(task, f"{prefix}enqueue_with")(connection, "100% :colon $1 'quoted' \\ \0")),
            *await finish(getattr(task, f"{prefix}enqueue_many")([(1,), (2,)], connection=connection)),
            *await finish(getattr(task.app, f"{prefix}enqueue_many")(drafts, connection=connection)),
            *await finish(getattr(task, f"{prefix}enqueue_many")([], connection=connection)),
        ]

    async def main() -> None:
        async with connect(kind, url) as (connection, execute):
            with pytest.raises(TypeError, match=f"synchronous.*{prefix}enqueue_with"):
                await finish(getattr(task, f"{other}enqueue_with")(connection))
            kept = await enqueue(connection)
            await finish(execute("SAVEPOINT inner_block"))
            lost = await enqueue(connection)
            with pytest.raises(TooLargeError, match=r"at most 65536 \(limits.line_bytes\)"):
                await finish(getattr(task, f"{prefix}enqueue_with")(connection, "x" * 70_000))
            await finish(execute("ROLLBACK TO inner_block"))
            assert {handle.state for handle in kept} == {"unknown"}
            await finish(execute("COMMIT"))
        async with connect(kind, url) as (connection, execute):
            lost += await enqueue(connection)
            await finish(execute("ROLLBACK"))
        assert len(kept) == 5 and all(handle.created for handle in kept)
        assert {handle.state for handle in kept} <= {"pending", "enqueued", "running"}  # A chain is "running".
        assert {handle.state for handle in lost} == {"unknown"}

    asyncio.run(main())


def test_unsupported_connection_objects_are_rejected(url: str, task: Task[..., Any]) -> None:
    async def main() -> None:
        async with asyncpg.create_pool(url, min_size=0) as pool:
            for unsupported in (pool, create_async_engine(url.replace("://", "+asyncpg://"))):
                with pytest.raises(TypeError, match="not an engine, pool or cursor"):
                    await task.aenqueue_with(unsupported)

    asyncio.run(main())
    engine = sqlalchemy.create_engine("sqlite://")
    with contextlib.closing(sqlite3.connect(":memory:")) as sqlite, Session(engine) as session:
        for unsupported in (engine, sqlite, url):
            with pytest.raises(TypeError, match="pass the PostgreSQL connection or session"):
                task.enqueue_with(unsupported)
        with pytest.raises(TypeError, match="in a sqlite transaction"):
            task.enqueue_with(session)
    engine.dispose()


@pytest.mark.parametrize(
    ("members", "message"),
    [
        ({"queue": "q" * 256}, "queue must be printable text of 1 to 255 bytes"),
        ({"jid": "\a"}, "jid must be printable"),
        ({"retry": 1.5}, "retry must be an integer from -1 to 1000000"),
        ({"at": "tomorrow"}, "at must be an RFC 3339 time"),
        ({"custom": {"unique_key": ""}}, "unique_key must be text of 1 to 255 characters"),
        ({"jobtype": "fastcore.workflow", "args": [{"job": {"custom": {"priority": 256}}}]}, "priority must be"),
        ({"at": "2030-13-45T00:00:00Z"}, "at must be an RFC 3339 time"),
        ({"created_at": "1969-12-31T23:59:59Z"}, "created_at must be an RFC 3339 time not before 1970"),
        ({"priority": 50}, "priority must be an integer from 0 to 9"),
        ({"reserve_for": "5"}, "reserve_for must be a number of seconds"),
        ({"custom": []}, "custom must be a JSON object"),
        ({"custom": {"unique_until": "never"}}, "unique_until must be one of"),
        ({"custom": {"limit": {"rate": 5}}}, "limit.key must be text"),
        ({"custom": {"limit": {"key": "k", "rate": 1, "per": 0}}}, "limit.per must be a number above 0"),
        ({"custom": {"backoff": 5}}, "backoff must be a JSON object"),
        ({"custom": {"backoff": {"delay": 5}}}, "backoff.kind must be one of"),
        ({"custom": {"backoff": {"kind": "list", "delays": [1, 1e9]}}}, "backoff.delays must be .* from 0 to 31622400"),
        ({"jobtype": "fastcore.workflow"}, "number of steps must be an integer from 1 to 25000"),
        ({"args": json.loads("[" * 600 + "]" * 600)}, "at most 513 levels"),
    ],
)
def test_sql_push_rejects_an_invalid_job(url: str, broker: BrokerProcess, members: Any, message: str) -> None:
    with psycopg.connect(url) as connection, pytest.raises(psycopg.DataError, match=message):
        connection.execute(
            "SELECT fastcore.push(%s)", [[json.dumps({"jid": "a", "jobtype": "t", "args": []} | members)]]
        )


@pytest.mark.parametrize(
    "members",
    [
        {"queue": None, "custom": None, "priority": None, "at": None, "reserve_for": None},
        {"queue": "", "at": "", "priority": 0, "reserve_for": 0},
        {"at": "2030-01-01"},
        {"at": "2030-01-01T10:00Z", "custom": {"expires_at": "2031-01-01T00:00:00.123456789+05:30"}},
        {"custom": {"limit": None, "backoff": None}},
        {"custom": {"limit": {"key": "k", "rate": 1, "per": 0.5}, "backoff": {"kind": "fixed", "max_age": None}}},
    ],
)
def test_sql_push_accepts_what_the_broker_accepts(url: str, broker: BrokerProcess, members: Any) -> None:
    job = json.dumps({"jid": "a", "jobtype": "t", "args": []} | members)
    read_job(job.encode(), 0)
    with psycopg.connect(url) as connection, connection.transaction(force_rollback=True):
        assert connection.execute("SELECT fastcore.push(%s)", [[job]]).fetchone() == (["created"],)


def test_job_that_mentions_the_workflow_type_has_the_size_limit_of_a_job(url: str, task: Task[..., Any]) -> None:
    with psycopg.connect(url) as connection, pytest.raises(TooLargeError, match=r"limits\.line_bytes"):
        task.enqueue_with(connection, ["fastcore.workflow", "x" * 70_000])


def test_invalid_metadata_raises_rejected_error_in_a_transaction(url: str, task: Task[..., Any]) -> None:
    with psycopg.connect(url) as connection, pytest.raises(RejectedError, match=r"priority must be .* 0 to 255"):
        task.options(custom={"priority": 1000}).enqueue_with(connection)


CLIENT = """
import asyncio, json, sys, threading, urllib.request
import asyncpg, uvicorn
from fastcore_client.client import Client
from fastcore_client.testing import work
import jobs, signup, web

def request(method, path):
    with urllib.request.urlopen(urllib.request.Request(f"http://127.0.0.1:{sys.argv[1]}{path}", method=method)) as reply:
        return json.load(reply)

async def main():
    threading.Thread(target=work, args=[jobs.app, Client(wid="docs")], kwargs={"wait": 30}, daemon=True).start()
    server = uvicorn.Server(uvicorn.Config(web.api, port=int(sys.argv[1]), log_level="warning"))
    serving = asyncio.create_task(server.serve())
    while not server.started:
        await asyncio.sleep(0.01)
    started = await asyncio.to_thread(request, "POST", "/reports?month=3")
    print(await asyncio.to_thread(request, "GET", f"/reports/{started['id']}"))
    async with asyncpg.create_pool(signup.DATABASE_URL, min_size=1) as pool:
        await pool.execute("CREATE TABLE users (email text PRIMARY KEY)")
        print(await (await signup.sign_up("ann@example.com")).aget(30))
        print(await (await signup.sign_up_with_asyncpg(pool, "bob@example.com")).aget(30))
    await signup.engine.dispose()
    server.should_exit = True
    await serving

asyncio.run(main())
"""


@pytest.mark.full
def test_examples_in_the_asyncio_guide_run(url: str, broker: BrokerProcess, tmp_path: Path) -> None:
    page = (ROOT / "docs/tasks/asyncio.md").read_text()
    jobs, web, *signup = re.findall(r"^```python\n(.*?)^```", page, re.DOTALL | re.MULTILINE)
    for name, source in {"jobs": jobs, "web": web, "signup": "\n".join(signup)}.items():
        (tmp_path / f"{name}.py").write_text(source)
    environment = {**os.environ, "FASTCORE_TASKS_URL": f"tcp://127.0.0.1:{broker.port}", "DATABASE_URL": url}
    command = [sys.executable, "-c", CLIENT, str(free_ports(1)[0])]
    ran = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=120)
    expected = ["{'report': 'report for month 3'}", "welcomed ann@example.com", "welcomed bob@example.com"]
    assert ran.stdout.splitlines() == expected, ran.stderr
