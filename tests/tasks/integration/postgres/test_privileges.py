"""A database role without grants can neither enqueue jobs nor observe or disturb the brokers."""

from collections.abc import Iterator
from typing import Any

import psycopg
import pytest

from fastcore_services.tasks.store.postgres import PostgresStore
from tests.support.contracts.task_store.harness import StoreHarness
from tests.support.postgres_server import PostgresServer
from tests.support.waiting import eventually

JOB = '{"jid": "a", "jobtype": "t", "args": []}'


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    server = PostgresServer()
    server.run("CREATE ROLE analyst LOGIN")
    yield server
    server.close()


@pytest.fixture
def analyst(server: PostgresServer) -> "Iterator[psycopg.Connection[Any]]":
    with psycopg.connect(f"{server.dsn} user=analyst", autocommit=True) as connection:
        yield connection


def open_broker(server: PostgresServer) -> StoreHarness:
    return StoreHarness(lambda rules, clock: PostgresStore(server.dsn, rules, clock=clock))


@pytest.fixture
def broker(server: PostgresServer) -> Iterator[StoreHarness]:
    harness = open_broker(server)
    yield harness
    harness.store.close()


def test_unprivileged_database_role_cannot_push_jobs(broker: StoreHarness, analyst: "psycopg.Connection[Any]") -> None:
    with pytest.raises(psycopg.errors.InsufficientPrivilege, match="function push"):
        analyst.execute("SELECT fastcore.push(%s)", [[JOB]])


def test_security_definer_functions_are_not_public(broker: StoreHarness, server: PostgresServer) -> None:
    functions = server.run(
        "SELECT proname FROM pg_proc WHERE pronamespace = 'fastcore'::regnamespace AND prosecdef"
        " AND has_function_privilege('analyst', oid, 'EXECUTE')"
    )
    assert functions == []


def test_unprivileged_database_role_cannot_discover_the_notify_channel_name(
    broker: StoreHarness, server: PostgresServer, analyst: "psycopg.Connection[Any]"
) -> None:
    eventually(lambda: broker.store.health()["is_notified"], "the broker listens")
    statements = "SELECT query FROM pg_stat_activity WHERE starts_with(query, 'LISTEN')"
    [(listen,)] = server.run(statements)
    assert len(listen.split()[1]) >= 32, "the channel's name can be guessed"
    assert analyst.execute(statements).fetchall() == []
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        analyst.execute("SELECT * FROM fastcore.notification_channel")
