"""Runs the store contract against PostgreSQL, directly and through a connection pooler."""

import contextlib
import json
from collections import deque
from collections.abc import Callable, Iterator
from types import NoneType
from unittest import mock

import pytest
from gevent.event import AsyncResult
from psycopg.conninfo import make_conninfo

from fastcore_services.tasks.core.lifecycle import WAITING
from fastcore_services.tasks.data.dispatch import Dispatcher
from fastcore_services.tasks.data.greenlet_executor import GreenletExecutor
from fastcore_services.tasks.store.interface import JobStore, RejectedError, StoreRules
from fastcore_services.tasks.store.postgres import PostgresStore
from fastcore_services.tasks.store.postgres.changes import Change, ChangeWriter, Outcome, Push
from fastcore_services.tasks.store.postgres.membership import Membership
from fastcore_services.tasks.store.postgres.pool import ConnectionPool
from tests.support.contracts.task_store.contract import StoreContract
from tests.support.contracts.task_store.harness import OpenStore, StoreHarness
from tests.support.postgres_server import Pooler, PostgresServer


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    server = PostgresServer()
    yield server
    server.close()


@pytest.fixture(scope="module")
def pooler(server: PostgresServer) -> Iterator[Pooler]:
    pooler = Pooler(server)
    yield pooler
    pooler.close()


class TestPostgresStore(StoreContract):
    @pytest.fixture
    def dsn(self, server: PostgresServer) -> str:
        return server.dsn

    @pytest.fixture
    def open_store(self, server: PostgresServer, dsn: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[OpenStore]:
        # Workers expire by the database's clock, which does not follow the simulated one across a restart.
        monkeypatch.setattr(Membership, "at", lambda self, now: now)
        server.reset_schema("fastcore")
        opened: list[PostgresStore] = []

        def open_store(rules: StoreRules, clock: Callable[[], int]) -> JobStore:
            # The frozen timer makes counting appear instant, so job counts are never cached.
            opened.append(PostgresStore(dsn, rules, clock=clock, timer=lambda: 0.0, rng=lambda: 0.0))
            return opened[-1]

        yield open_store
        opened[-1].close()

    @pytest.mark.parametrize("command", ["TRACK", "WATCH"])
    def test_statuses_of_many_jobs_are_read_with_one_query(self, harness: StoreHarness, command: str) -> None:
        jids = list("abcde")
        for jid in jids:
            harness.push(jid)
        lines = [f"TRACK GET {jid}" for jid in jids] if command == "TRACK" else [f"WATCH {json.dumps({'jids': jids})}"]
        client = mock.Mock(requests=deque(line.encode() for line in lines), statuses=deque())
        dispatcher = Dispatcher(harness.store, mock.Mock())
        with mock.patch.object(ConnectionPool, "run", autospec=True, side_effect=ConnectionPool.run) as run:
            while client.requests:
                dispatcher.execute(client, client.requests.popleft(), harness.now)
        assert sum("fastcore.job_status(" in call.args[1] for call in run.call_args_list) == 1

    def test_pipelined_pushes_share_one_transaction(self, harness: StoreHarness, server: PostgresServer) -> None:
        requests = deque(b'PUSH {"jid":"%d","jobtype":"t","args":[]}' % number for number in range(5))
        client = mock.Mock(requests=requests, busy=False, ended=False)
        replies = AsyncResult()
        client.send_replies = replies.set
        GreenletExecutor(harness.store, Dispatcher(harness.store, mock.Mock()), lambda: harness.now).on_requests(client)
        assert replies.get(timeout=10) == [b"+OK\r\n"] * 5
        assert server.run("SELECT count(*), count(DISTINCT xmin::text) FROM fastcore.jobs") == [(5, 1)]


@pytest.mark.full
def test_job_that_the_database_cannot_store_does_not_fail_the_others_in_its_transaction(server: PostgresServer) -> None:
    server.run("CREATE DATABASE latin ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0")
    dsn = make_conninfo(server.dsn, dbname="latin")
    with contextlib.closing(PostgresStore(dsn)) as store, contextlib.closing(ConnectionPool(dsn, "fastcore")) as db:
        texts = [f'{{"jid":"{jid}","jobtype":"t","args":[]}}'.encode() for jid in "a€é"]
        assert [type(reply) for reply in store.push_texts(texts, 1)] == [NoneType, RejectedError, NoneType]
        concurrent = [Change(pushes=[Push(jid, 1, 1, WAITING, b"")]) for jid in "b€c"]
        assert list(map(type, ChangeWriter(db)._apply_batch(concurrent))) == [Outcome, RejectedError, Outcome]
        assert db.run("SELECT string_agg(jid, '' ORDER BY id) FROM fastcore.jobs") == [("aébc",)]


@pytest.mark.full
class TestBehindAPooler(TestPostgresStore):
    @pytest.fixture
    def dsn(self, pooler: Pooler) -> str:
        return pooler.dsn

    def test_awaited_job_is_reported_only_once_it_has_ended(
        self, harness: StoreHarness, server: PostgresServer
    ) -> None:
        for jid in "ab":
            harness.push(jid, custom={"track": 60})
            harness.store.track(jid, harness.now)
        harness.advance(0.2)
        assert harness.store.ended == set()
        server.run("DELETE FROM fastcore.jobs WHERE jid = 'a'")  # Another broker has ended the job.
        harness.advance(0.2)
        assert harness.store.ended == {"a"}
