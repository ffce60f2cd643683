"""Opening the stores that release 0.1.0 has written. `support/first_release/generate.py` shows their contents."""

import json
import lzma
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psycopg
import pytest

from fastcore_services.tasks.store.embedded import EmbeddedStore
from fastcore_services.tasks.store.embedded.database import Database
from fastcore_services.tasks.store.postgres import PostgresStore
from fastcore_services.tasks.store.postgres.membership import Membership
from fastcore_services.tasks.store.postgres.pool import ConnectionPool
from fastcore_services.tasks.store.transfer.mover import Mover
from tests.support.contracts.task_store.harness import NOW, StoreHarness
from tests.support.postgres_server import PostgresServer

DATA = Path(__file__).parents[2] / "support" / "first_release"
SEGMENT_BYTES = 1 << 20
JOBS = {"retrying", "held back", "waiting", "enqueued callback", "step 1", "step 2"}
CALLBACKS = {"b-running-complete": ["report"], "b-running-success": [None, "sum"], "b-open-success": ["no id"]}


@pytest.fixture(scope="module")
def shared_server() -> Iterator[PostgresServer]:
    with closing(PostgresServer()) as server:
        yield server


@pytest.fixture
def server(shared_server: PostgresServer, monkeypatch: pytest.MonkeyPatch) -> PostgresServer:
    # Workers expire by the database's clock, which does not follow the simulated one.
    monkeypatch.setattr(Membership, "at", lambda self, now: now)
    shared_server.run("DROP SCHEMA IF EXISTS fastcore CASCADE")
    return shared_server


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    shutil.unpack_archive(DATA / "directory.tar.xz", tmp_path)
    return tmp_path


def restore_schema(server: PostgresServer) -> None:
    with psycopg.connect(server.dsn) as connection:
        connection.execute(lzma.decompress((DATA / "schema.sql.xz").read_bytes()))


def open_postgres(server: PostgresServer) -> StoreHarness:
    return StoreHarness(lambda rules, clock: PostgresStore(server.dsn, rules, clock=clock, timer=lambda: 0.0))


def run_all(harness: StoreHarness) -> dict[str, list[object]]:
    """Run jobs until none is due, and return the arguments of each."""
    calls = {}
    while job := harness.fetch("default", "started", "callbacks"):
        assert job["jid"] not in calls
        calls[job["jid"]] = job["args"]
        harness.ack(job["jid"])
    return calls


def check_no_job_is_lost(harness: StoreHarness, waiting: set[str]) -> None:
    harness.restart()  # A second start must not store the callbacks again.
    errors = {job.jid: job.failure and job.failure.errtype for job in harness.jobs("dead")}
    assert errors.keys() == {"dead", *CALLBACKS}
    assert {errors[jid] for jid in CALLBACKS} == {"BatchRemoved"}
    harness.ack("running")
    harness.advance(5)
    assert run_all(harness).keys() == waiting
    for jid in errors:
        assert harness.store.requeue(jid, harness.now)
    assert run_all(harness) == {"dead": ["dead"], **CALLBACKS}
    harness.restart()
    assert harness.counts() == {}
    harness.store.close()


def test_directory_with_batches_loses_no_job(directory: Path) -> None:
    harness = StoreHarness(lambda rules, clock: EmbeddedStore(directory, rules, clock(), segment_bytes=SEGMENT_BYTES))
    check_no_job_is_lost(harness, JOBS)


def test_directory_with_batches_can_be_moved_to_postgresql(directory: Path, server: PostgresServer) -> None:
    db = Database(directory, lambda: NOW / 1000, SEGMENT_BYTES)
    with db.store, closing(ConnectionPool(server.dsn)) as pool:
        Mover(db, pool, NOW, 60_000, lambda done, total: None).run()
    check_no_job_is_lost(open_postgres(server), JOBS)


def test_schema_with_batches_is_migrated_in_place_and_loses_no_job(server: PostgresServer) -> None:
    restore_schema(server)
    file_query = "SELECT pg_relation_filenode('fastcore.jobs')"
    file = server.run(file_query)
    harness = open_postgres(server)
    assert server.run(file_query) == file  # The table has not been rewritten.
    with pytest.raises(psycopg.DataError, match="arg_names must be an array"):
        server.run("SELECT fastcore.push(%s)", ['{"jid":"b","jobtype":"t","args":[],"custom":{"arg_names":"x"}}'])
    check_no_job_is_lost(harness, {*JOBS, "in the inbox"})


def test_statements_of_a_broker_that_still_runs_the_first_release_work_but_create_no_batch(
    server: PostgresServer,
) -> None:
    restore_schema(server)
    harness = open_postgres(server)
    [(lane, token)] = server.run("SELECT lane, token FROM fastcore.jobs WHERE jid = 'running'")
    arguments = (
        [{"jid": "running", "expected": "l", "token": token}],
        [{"bid": "b-running", "ended": 1, "done": 1}],
        [{"bid": "b-running", "member": 1, "result": "1"}],
        [{"jid": "new", "token": "t", "now": NOW}],
        [{"jid": "new", "lane": lane, "run_at": NOW, "state": "w", "job": ""}],
        [],
        [],
        ["new"],
        ["workflow 2"],
        [{"jid": "new", "key": "k"}],
    )
    outcome = server.run(
        "SELECT c.* FROM fastcore.change(ends => %s, counts => %s, results => %s, guards => %s, pushes => %s) c,"
        " fastcore.change_workflows(%s, %s, c.refused), fastcore.check_unguarded(%s, c.refused),"
        " fastcore.reserve_ids(%s, c.refused), fastcore.index_shares(%s, c.refused)",
        *map(json.dumps, arguments),
    )
    assert outcome == [(None, None)]
    status = "SELECT (job_row).state, (parent_group).bid FROM fastcore.track(%s, %s)"
    assert [server.run(status, jid, NOW) for jid in ("running", "new")] == [[(None, None)], [("w", None)]]
    with pytest.raises(psycopg.DataError, match="batches are no longer supported; use a workflow"):
        server.run("INSERT INTO fastcore.groups (bid, until, record, collects_results) VALUES ('b', 0, '', false)")
    harness.store.close()


def test_broker_of_the_first_release_claims_a_job_that_is_validated_without_its_triggers(
    server: PostgresServer,
) -> None:
    restore_schema(server)
    harness = open_postgres(server)
    assert server.run("SELECT tgname FROM pg_trigger WHERE tgrelid = 'fastcore.inbox'::regclass") == []
    server.run("SELECT fastcore.push(%s)", ['{"jid":"new","jobtype":"t","args":[],"queue":"new"}'])
    harness.advance(1)
    [(lane,)] = server.run("SELECT lane FROM fastcore.jobs WHERE jid = 'new'")
    parts = json.dumps([{"slot": 0, "size": 1, "lanes": [lane], "max_rows": 1}])
    claim = "SELECT jid FROM fastcore.claim(ARRAY(SELECT json_array_elements_text(%s)), %s, %s, %s, %s, %s, %s)"
    assert server.run(claim, '["old"]', parts, harness.now, 1, 1000, '{"old":0}', 1) == [("new",)]
    harness.store.close()
