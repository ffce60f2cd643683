"""Runs the store contract against PostgreSQL, directly and through a connection pooler."""

from collections.abc import Callable, Iterator

import pytest

from fastcore_services.tasks.store.interface import JobStore, StoreRules
from fastcore_services.tasks.store.postgres import PostgresStore
from fastcore_services.tasks.store.postgres.membership import Membership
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
