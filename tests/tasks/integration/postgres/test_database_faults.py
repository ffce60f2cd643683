"""Read-only servers, values that the database cannot store, blocked statements and lost results."""

import json
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec
import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from fastcore_client.job import WORKFLOW_JOBTYPE
from fastcore_services.common.clients.postgres.pool import ConnectionPool
from fastcore_services.tasks.core.reports import Done
from fastcore_services.tasks.store.interface import RejectedError, StoreRules, StoreUnavailableError
from fastcore_services.tasks.store.postgres import PostgresStore
from fastcore_services.tasks.store.postgres.pool import ConnectionPool as StorePool
from tests.support.contracts.task_store import workflow_graphs
from tests.support.contracts.task_store.declared_schedules import undeclared
from tests.support.contracts.task_store.harness import StoreHarness
from tests.support.postgres_server import Pooler, PostgresServer
from tests.support.relay import Relay
from tests.support.waiting import eventually
from tests.tasks.support.broker_process import BrokerProcess

WRITE = "CREATE TEMPORARY TABLE IF NOT EXISTS written ()"

UNSTORABLE_LIMIT = {"limit": {"key": "日本", "concurrency": 1}}


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    """Start a server whose `dsn` names a LATIN1 database."""
    with closing(PostgresServer()) as server:
        server.run("CREATE DATABASE latin ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0")
        server.dsn = make_conninfo(server.dsn, dbname="latin")
        yield server


def open_harness(dsn: str) -> StoreHarness:
    return StoreHarness(lambda rules, clock: PostgresStore(dsn, rules, clock=clock, timer=lambda: 0.0))


@pytest.fixture
def harness(server: PostgresServer) -> Iterator[StoreHarness]:
    server.reset_schema("fastcore")
    harness = open_harness(server.dsn)
    yield harness
    harness.store.close()


def set_read_only(server: PostgresServer, value: str) -> None:
    """Make all sessions read-only ("on") or writable ("off"), including the existing ones."""
    server.run(f"ALTER SYSTEM SET default_transaction_read_only = {value}")
    server.run("SELECT pg_reload_conf()")
    eventually(lambda: server.run("SHOW transaction_read_only") == [(value,)], "the reload")


@pytest.mark.parametrize(
    "write",
    [lambda db: db.run("SELECT nextval('numbers')"), lambda db: db.run_binary("SELECT nextval('numbers')", [])],
)
def test_read_only_connections_are_replaced(server: PostgresServer, write: Callable[[ConnectionPool], Any]) -> None:
    server.run("CREATE SEQUENCE IF NOT EXISTS numbers")
    with closing(ConnectionPool(server.dsn)) as db:
        db.run("SET default_transaction_read_only = on")
        assert write(db)


def test_write_in_a_read_only_transaction_discards_the_idle_connections(server: PostgresServer) -> None:
    opening = "SET default_transaction_read_only = on; COMMIT"
    with closing(ConnectionPool(server.dsn)) as db:
        with db.transaction(opening), db.transaction(opening):
            pass
        with pytest.raises(StoreUnavailableError, match="read-only"), db.transaction("") as connection:
            db.run_on(connection, WRITE, {})
        assert db.run("SHOW transaction_read_only") == [("off",)]


def test_read_only_server_is_refused_unless_the_url_allows_it(server: PostgresServer) -> None:
    dsn = make_conninfo(server.dsn, options="-cdefault_transaction_read_only=on")
    with pytest.raises(StoreUnavailableError, match="read-only"):
        ConnectionPool(dsn).connect()
    ConnectionPool(f"{dsn} target_session_attrs=any").connect().close()


def test_pooler_that_first_saw_a_read_only_server_is_used_once_the_server_is_writable(server: PostgresServer) -> None:
    set_read_only(server, "on")
    try:
        with closing(Pooler(server)) as pooler, closing(ConnectionPool(pooler.dsn)) as db:
            with pytest.raises(StoreUnavailableError, match="read-only"):
                db.run(WRITE)
            set_read_only(server, "off")
            db.run(WRITE)
    finally:
        set_read_only(server, "off")


@pytest.mark.full
def test_store_and_listener_follow_a_switchover_that_leaves_the_old_server_running(server: PostgresServer) -> None:
    server.reset_schema("fastcore")
    with closing(PostgresServer()) as old, closing(Relay(old.port)) as relay:
        old.run("CREATE DATABASE latin")
        PostgresStore(server.dsn).close()
        harness = open_harness(make_conninfo(server.dsn, port=relay.port))
        with closing(harness.store):
            set_read_only(old, "on")
            with pytest.raises(StoreUnavailableError, match="read-only"):
                harness.push("a")
            relay.target = server.port
            harness.push("a")
            assert server.run("SELECT jid FROM fastcore.jobs") == [("a",)]
            eventually(
                lambda: server.run("SELECT 1 FROM pg_stat_activity WHERE starts_with(query, 'LISTEN')"), "LISTEN"
            )


def test_worker_with_an_unstorable_id_is_refused_alone(harness: StoreHarness) -> None:
    harness.push("a")
    with pytest.raises(RejectedError, match="cannot store the worker"):
        harness.connect("日本")
    harness.store.beat(harness.worker, harness.now)
    assert harness.fetch_jid(worker=harness.connect("new")) == "a"
    assert [worker.wid for worker in harness.store.list_workers(harness.now, False)] == ["new", "w"]


def test_worker_may_have_any_queue_and_host_name(harness: StoreHarness) -> None:
    harness.push("a")
    worker = harness.store.hello("other", {"hostname": "日本\0😀", "pid": 1}, harness.now)
    assert harness.fetch_jid("日本", "default", worker=worker) == "a"
    listed, _ = harness.store.list_workers(harness.now, False)
    assert (listed.queues, listed.hello["hostname"]) == ({"日本", "default"}, "日本\0😀")


def test_unstorable_id_does_not_fail_the_lookup_of_other_jobs(harness: StoreHarness) -> None:
    harness.push("a")
    assert list(harness.store._lookup(["日本", "a"])) == ["a"]  # type: ignore[attr-defined]


def test_tracked_job_may_have_any_arguments_and_result(harness: StoreHarness) -> None:
    harness.push("a", args=["日本"], custom={"track": 60})
    harness.report(done=[Done(harness.fetch_jid(), None, msgspec.Raw(msgspec.json.encode("日本")))])
    assert json.loads(msgspec.json.encode(harness.store.track("a", harness.now).result)) == "日本"


def test_unstorable_job_in_the_inbox_is_dead_lettered_alone(harness: StoreHarness, server: PostgresServer) -> None:
    jobs = [{"jid": jid, "jobtype": "t", "args": [], "custom": {}} for jid in "abc"]
    server.run("SELECT fastcore.push(%s)", [json.dumps(job) for job in jobs])
    server.run("UPDATE fastcore.inbox SET job = replace(job, '{}', %s) WHERE jid = 'b'", json.dumps(UNSTORABLE_LIMIT))
    harness.advance(1)
    assert (sorted(harness.jids("ready")), harness.jids("dead")) == (["a", "c"], ["b"])


def test_schedule_with_an_unstorable_job_does_not_stop_the_others(harness: StoreHarness) -> None:
    for name, custom in (("limit", UNSTORABLE_LIMIT), ("fair", {"fairness_key": "日本"}), ("good", {})):
        schedule = undeclared(name, 60)
        schedule.job = msgspec.Raw(json.dumps({"jobtype": name, "args": [], "custom": custom}).encode())
        harness.store.set_schedule(schedule, harness.now)
    harness.advance(60)
    assert [job.jobtype for job in harness.jobs("ready")] == ["good"]
    assert sorted(job.jobtype for job in harness.jobs("dead")) == ["fair", "limit"]


@pytest.mark.parametrize("custom", [{"fairness_key": "日本"}, UNSTORABLE_LIMIT])
def test_unstorable_step_is_dead_lettered_and_can_be_retried(harness: StoreHarness, custom: Any) -> None:
    assert workflow_graphs.submit(harness, workflow_graphs.job("a"), workflow_graphs.job("b", 0, **custom)) == "OK"
    harness.ack(harness.fetch_jid())
    assert harness.jids("dead") == ["b"] and harness.store.requeue("b", harness.now)
    harness.ack(harness.fetch_jid())
    assert harness.counts() == {}


def lose_next_change(monkeypatch: pytest.MonkeyPatch, *, commits: bool = True, reconnects: bool = True) -> None:
    """Break the connection that sends the next change, after or before it commits."""
    execute = psycopg.Connection.execute

    def refuse(*_: Any, **__: Any) -> None:
        monkeypatch.undo()
        raise psycopg.OperationalError("connection refused")

    def lose_result(connection: psycopg.Connection[Any], query: Any, *parameters: Any, **options: Any) -> Any:
        if not (isinstance(query, bytes) and (b"delete_jobs" in query or b"fastcore.change(" in query)):
            return execute(connection, query, *parameters, **options)
        monkeypatch.undo()
        if commits:
            execute(connection, query, *parameters, **options)
        if not reconnects:
            monkeypatch.setattr(ConnectionPool, "_open", refuse)
        return connection.execute("SELECT pg_terminate_backend(pg_backend_pid())")

    monkeypatch.setattr(psycopg.Connection, "execute", lose_result)


def test_discard_whose_result_is_lost_does_not_report_an_unknown_job(
    harness: StoreHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness.push("a")
    lose_next_change(monkeypatch)
    with pytest.raises(StoreUnavailableError, match="outcome of a change is unknown"):
        harness.store.discard("a", harness.now)
    assert harness.counts() == {}


def test_workflow_whose_result_is_lost_is_not_a_duplicate_of_itself(
    harness: StoreHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    flow = {"jid": "flow", "jobtype": WORKFLOW_JOBTYPE, "args": [{"job": {"jobtype": "t", "args": []}}]}
    lose_next_change(monkeypatch)
    harness.store.push_text(json.dumps(flow).encode(), harness.now)
    with pytest.raises(RejectedError, match="a workflow with this id exists"):
        harness.store.push_text(json.dumps(flow).encode(), harness.now)
    assert harness.counts() == {"ready": 1}


@pytest.mark.parametrize(("id", "remaining"), [("first", {}), ("second", {"ready": 1}), ("flow", {})])
def test_cancel_whose_result_is_lost_reports_the_cancellation(
    harness: StoreHarness, monkeypatch: pytest.MonkeyPatch, id: str, remaining: dict[str, int]
) -> None:
    first, second = ({"jid": jid, "jobtype": "t", "args": []} for jid in ("first", "second"))
    harness.push("flow", jobtype=WORKFLOW_JOBTYPE, args=[{"job": first}, {"job": second, "after": 0}])
    lose_next_change(monkeypatch)
    assert harness.store.cancel([id], harness.now) == {id: "cancelled"}
    assert harness.counts() == remaining


@pytest.mark.parametrize(("commits", "outcome"), [(True, "cancelled"), (False, "unknown")])
def test_cancel_that_is_repeated_after_an_outage_reports_whether_it_removed_the_job(
    harness: StoreHarness, monkeypatch: pytest.MonkeyPatch, commits: bool, outcome: str
) -> None:
    harness.push("a")
    lose_next_change(monkeypatch, commits=commits, reconnects=False)
    with pytest.raises(StoreUnavailableError):
        harness.store.cancel(["a"], harness.now)
    if not commits:
        harness.ack(harness.fetch_jid())
    assert harness.store.cancel(["a", "b"], harness.now) == {"a": outcome, "b": "unknown"}
    assert harness.store.cancel(["a"], harness.now) == {"a": "unknown"}


def test_receipts_of_cancellations_do_not_count_towards_the_limit_and_are_deleted(
    harness: StoreHarness, server: PostgresServer
) -> None:
    harness.rules = StoreRules(receipts_max=1)
    harness.restart()
    harness.push("a")
    harness.store.cancel(["a"], harness.now)
    harness.advance(30)
    harness.push("b", custom={"dedupe_for": 60})
    harness.advance(3600)
    assert server.run("SELECT jid FROM fastcore.receipts") == []


@pytest.mark.parametrize(("outcome", "counts"), [("fail", {"retries": 1}), ("release", {"ready": 1}), ("ack", {})])
def test_report_whose_result_is_lost_is_accepted_and_counted(
    harness: StoreHarness, monkeypatch: pytest.MonkeyPatch, outcome: str, counts: dict[str, int]
) -> None:
    harness.push("a")
    jid = harness.fetch_jid()
    lose_next_change(monkeypatch)
    getattr(harness, outcome)(jid)
    [queue] = harness.store.queues(harness.now)
    assert (harness.counts(), queue.done, queue.failed) == (counts, outcome == "ack", outcome == "fail")


@pytest.mark.full
def test_blocked_statement_fails_readiness_and_is_logged(server: PostgresServer, tmp_path: Path) -> None:
    broker = BrokerProcess(tmp_path / "unused", f"store: postgresql://tester@127.0.0.1:{server.port}/latin\n")
    try:
        with broker.connect() as producer:
            with psycopg.connect(server.dsn) as locker:
                locker.execute("LOCK TABLE fastcore.jobs")
                producer.send("PUSH", {"jid": "blocked", "jobtype": "t", "args": []})
                eventually(lambda: "has been blocked" in "".join(broker.log), "the warning")
                assert not broker.ready()
            assert producer.read_reply() == "OK"
        eventually(broker.ready, "readiness")
    finally:
        broker.stop()


@pytest.mark.full
def test_broker_that_freezes_while_it_receives_a_large_result_loses_its_locks(server: PostgresServer) -> None:
    """The database commits a statement only after it has sent the rows, and these do not fit in the socket buffers."""
    dsn = make_conninfo(server.dsn, host="127.0.0.1", port=server.port)
    with closing(StorePool(dsn)) as db, closing(db.connect()) as frozen:
        frozen.pgconn.send_query_params(b"SELECT pg_advisory_xact_lock(7), repeat('x', 16 << 20)", None)
        locks = "SELECT 1 FROM pg_locks WHERE locktype = 'advisory' AND objid = 7"
        eventually(lambda: server.run(locks), "the statement to take its lock")
        eventually(lambda: not server.run(locks), "the database to end the session")
