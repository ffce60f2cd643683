"""The PostgreSQL inbox, through which applications enqueue jobs in their own transactions."""

import json
from collections.abc import Iterator
from itertools import count
from typing import Any
from uuid import UUID

import msgspec
import psycopg
import pytest

from fastcore_services.tasks.core.cron import Schedule
from fastcore_services.tasks.store.interface import StoreUnavailableError, Track
from fastcore_services.tasks.store.jobs import PURGE_CHUNK
from fastcore_services.tasks.store.postgres import PostgresStore, inbox, lanes
from fastcore_services.tasks.store.postgres.committer import Committer
from fastcore_services.tasks.store.postgres.transaction import Transaction
from tests.support.contracts.task_store.harness import StoreHarness
from tests.support.contracts.task_store.purge import clean_up, push_backlog
from tests.support.postgres_server import PostgresServer
from tests.tasks.support.control_plane import ControlPlane

numbers = count()


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    server = PostgresServer()
    yield server
    server.close()


class Application:
    """Connections of a role whose only privilege is the documented grant on `push`."""

    def __init__(self, server: PostgresServer, schema: str):
        self._dsn = f"{server.dsn} user=app_{schema}"
        self.schema = schema
        self._server = server
        server.run(f"CREATE ROLE app_{schema} LOGIN")
        server.run(f"GRANT EXECUTE ON FUNCTION {schema}.push(text[]) TO app_{schema}")
        self.connections: list[psycopg.Connection[Any]] = []

    def skip_validation(self) -> None:
        """Let invalid jobs be committed, as they could be with an earlier schema version."""
        for function in ("job_fault(job jsonb) RETURNS text", "check_size(job jsonb, bytes integer) RETURNS void"):
            self._server.run(f"CREATE OR REPLACE FUNCTION {self.schema}.{function} LANGUAGE sql AS 'SELECT NULL'")

    def connect(self) -> "psycopg.Connection[Any]":
        self.connections.append(psycopg.connect(self._dsn))
        return self.connections[-1]

    def push(self, connection: "psycopg.Connection[Any]", *jids: str, **members: Any) -> None:
        jobs = [json.dumps({"jid": jid, "jobtype": "t", "args": [], **members}) for jid in jids]
        self.push_texts(connection, *jobs)

    def push_texts(self, connection: "psycopg.Connection[Any]", *texts: str) -> None:
        connection.execute(f"SELECT {self.schema}.push(%s)".encode(), [list(texts)])


@pytest.fixture
def schema() -> str:
    return f"inbox{next(numbers)}"


@pytest.fixture
def harness(server: PostgresServer, schema: str) -> Iterator[StoreHarness]:
    harness = StoreHarness(lambda rules, clock: PostgresStore(server.dsn, rules, schema=schema, clock=clock))
    yield harness
    harness.store.close()


@pytest.fixture
def application(server: PostgresServer, schema: str, harness: StoreHarness) -> Iterator[Application]:
    application = Application(server, schema)
    yield application
    for connection in application.connections:
        connection.close()


def test_jobs_are_enqueued_only_when_transaction_commits(harness: StoreHarness, application: Application) -> None:
    early, late, aborted = (application.connect() for _ in range(3))
    application.push(early, "early", args=["\0"])
    application.push(late, "late1", "late2")
    application.push(aborted, "gone")
    harness.advance(1)
    assert harness.counts() == {}
    aborted.rollback()
    late.commit()
    harness.advance(1)
    assert harness.fetch_jids() == ["late1", "late2"]
    early.commit()  # This row's sequence number is lower than those already processed.
    harness.advance(1)
    got = harness.fetch()
    assert got is not None and (got["jid"], got["args"]) == ("early", ["\0"])
    harness.advance(1)
    assert harness.counts() == {"leased": 3}


@pytest.mark.full
def test_thousands_of_jobs_enqueued_in_one_transaction_reach_their_queue_in_order(
    harness: StoreHarness, application: Application, server: PostgresServer
) -> None:
    connection = application.connect()
    jids = [f"{number:05}" for number in range(2500)]
    application.push(connection, *jids)
    connection.commit()
    at = harness.store.next_at()
    while at is not None and at <= harness.now + 50 and harness.counts() != {"ready": 2500}:
        harness.now = max(at, harness.now)
        harness.store.tick(harness.now)
        at = harness.store.next_at()
    assert harness.fetch_jids(n=3000) == jids
    assert server.run(f"SELECT count(*) FROM {application.schema}.inbox") == [(0,)]  # noqa: S608


@pytest.mark.parametrize(
    "other", [{"custom": {"fairness_key": "small"}}, {}, {"queue": "urgent"}, {"priority": 9}], ids=str
)
def test_backlog_does_not_delay_the_import_of_another_key_queue_or_priority(
    harness: StoreHarness, application: Application, monkeypatch: pytest.MonkeyPatch, other: dict[str, Any]
) -> None:
    monkeypatch.setattr(inbox, "BATCH_JOBS", 4)
    connection = application.connect()
    backlog = [f"large{number}" for number in range(20)]
    application.push(connection, *backlog, custom={"fairness_key": "large"})
    connection.commit()
    harness.advance(1)
    application.push(connection, "small", **other)
    connection.commit()
    harness.advance(1)
    jids = harness.fetch_jids("urgent", "default", n=2)
    assert "small" in jids
    for _ in range(8):
        harness.advance(1)
    assert [jid for jid in jids + harness.fetch_jids() if jid != "small"] == backlog


def test_every_key_is_imported_in_turn_when_a_batch_cannot_hold_them_all(
    harness: StoreHarness, application: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inbox, "BATCH_JOBS", 3)
    connection = application.connect()
    for key in "abcdef":
        application.push(connection, f"{key}0", f"{key}1", custom={"fairness_key": key})
    connection.commit()
    for number in range(2):
        harness.advance(1)
        harness.advance(1)
        assert sorted(harness.fetch_jids()) == [f"{key}{number}" for key in "abcdef"]


def test_backlog_is_read_without_the_imported_rows_that_a_long_transaction_retains(
    server: PostgresServer, schema: str, harness: StoreHarness, application: Application
) -> None:
    long = application.connect()
    connection = application.connect()
    application.push(long, "late")
    application.push(connection, *map(str, range(400)), args=["x" * 1500])  # They fill 100 pages.
    connection.commit()
    server.run(f"DELETE FROM {schema}.inbox")  # noqa: S608
    application.push(connection, "imported")
    connection.commit()
    harness.advance(1)
    application.push(connection, "new")
    connection.commit()
    query = f"SELECT jid FROM {schema}.inbox_turns(-4294967296, 200) ORDER BY turn"  # noqa: S608
    with psycopg.connect(server.dsn) as broker:
        assert broker.execute(query.encode()).fetchall() == [("new",)]
        [(pages,)] = broker.execute("SELECT pg_stat_get_xact_blocks_fetched(%s::regclass)", [f"{schema}.inbox"])
    assert pages < 20
    long.commit()
    assert server.run(query) == [("late",), ("new",)]


def test_sql_push_rejects_malformed_job(harness: StoreHarness, application: Application) -> None:
    connection = application.connect()
    for text in ("{", "[]", '{"jid":"a","jobtype":"t"}', '{"jid":"","jobtype":"t","args":[]}', '{"jid":"a","args":[]}'):
        with pytest.raises(psycopg.DataError), connection.transaction():
            application.push_texts(connection, text)


def test_invalid_job_enqueued_by_sql_is_dead_lettered_with_the_reason(
    harness: StoreHarness, application: Application
) -> None:
    application.skip_validation()
    connection = application.connect()
    application.push(connection, "priority", custom={"priority": 1000})
    application.push(connection, "\x07")
    application.push(connection, "good", custom={"unique_for": 60})
    application.push(connection, "like it", custom={"unique_for": 60})
    connection.commit()
    harness.advance(1)
    assert harness.counts() == {"ready": 1, "dead": 2} and harness.fetch_jid() == "good"
    reasons = {job.jid: job.failure and job.failure.message for job in harness.jobs("dead")}
    assert "priority" in str(reasons["priority"])
    [unnamed] = reasons.keys() - {"priority"}
    assert str(UUID(unnamed)) == unnamed and "printable" in str(reasons[unnamed])


def test_only_the_current_leader_moves_jobs_enqueued_by_sql_to_their_queues(
    harness: StoreHarness, application: Application
) -> None:
    other = StoreHarness(harness.open_store, "other")
    connection = application.connect()
    application.push(connection, "a")
    connection.commit()
    other.advance(1)
    assert harness.counts() == {}  # The other broker is not the leader.
    for _ in range(15):  # The first broker's lease expires.
        other.advance(1)
    assert other.counts() == {"ready": 1}
    application.push(connection, "b")
    connection.commit()
    harness.advance(1)  # The first broker has not noticed that it lost the leadership.
    assert other.counts() == {"ready": 1}
    other.advance(1)
    assert other.counts() == {"ready": 2}
    other.store.close()


BAD_MEMBERS = {
    "deep": '"args":' + "[" * 1100 + "]" * 1100,
    "almost-too-deep-to-parse": '"args":' + "[" * 950 + "]" * 950,
    "deep-unknown-member": '"args":[],"other":' + '{"a":' * 1100 + "1" + "}" * 1100,
    "huge-number": '"args":[1e999],"custom":{"unique_for":60}',
    "huge-retry": '"args":[],"retry":' + "9" * 5000,
    "nul-in-queue": r'"args":[],"queue":"a\u0000b"',
    "time-overflow": '"args":[],"at":"0001-01-01T00:00:00+23:59"',
    "oversized": '"args":["' + "x" * (17 << 20) + '"]',
}


@pytest.mark.parametrize("fault", [*list(BAD_MEMBERS)[:-1], pytest.param("oversized", marks=pytest.mark.full)])
def test_invalid_inbox_job_is_dead_lettered_under_its_id_and_does_not_block_others(
    harness: StoreHarness, application: Application, fault: str
) -> None:
    application.skip_validation()
    connection = application.connect()
    application.push_texts(connection, '{"jid":"bad","jobtype":"t",' + BAD_MEMBERS[fault] + "}")
    application.push(connection, "good")
    connection.commit()
    for _ in range(2):
        harness.advance(1)
    assert harness.jids("dead") == ["bad"] and harness.fetch_jids() == ["good"]


def test_transactional_and_scheduled_jobs_are_dead_lettered_if_too_many_queues_exist(
    harness: StoreHarness, application: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness.push("first", queue="q")
    monkeypatch.setattr(lanes, "LANES_MAX", 1)
    connection = application.connect()
    application.push(connection, "inbox", queue="new")
    connection.commit()
    harness.store.set_schedule(
        Schedule("s", msgspec.Raw(b'{"jobtype":"t","args":[],"queue":"new"}'), every=1), harness.now
    )
    harness.advance(1)
    assert harness.counts() == {"ready": 1, "dead": 2}


def test_job_is_reported_as_pending_right_after_the_transaction_commits(
    harness: StoreHarness, application: Application
) -> None:
    connection = application.connect()
    application.push(connection, "a")
    assert harness.store.track("a", harness.now).state == "unknown"
    connection.commit()
    assert harness.store.track("a", harness.now).state == "pending"
    harness.advance(1)
    assert harness.store.track("a", harness.now).state == "enqueued"


def test_job_committed_by_sql_can_be_cancelled_before_the_broker_moves_it_to_its_queue(
    harness: StoreHarness, application: Application
) -> None:
    connection = application.connect()
    application.push(connection, "a", "b")
    connection.commit()
    assert harness.store.cancel(["a"], harness.now) == {"a": "cancelled"}
    harness.advance(1)
    assert harness.fetch_jids() == ["b"]


@pytest.fixture
def api(harness: StoreHarness, application: Application) -> ControlPlane:
    """The HTTP API over `harness`, with the committed job "a" in the inbox."""
    connection = application.connect()
    application.push(connection, "a", args=[7])
    connection.commit()
    api = ControlPlane()
    api.server.store = harness.store
    return api


def test_job_enqueued_by_sql_can_be_cancelled_over_http_before_it_reaches_its_queue(
    harness: StoreHarness, api: ControlPlane
) -> None:
    assert api.request("POST", "/jobs/a/cancel", {}).json == {"jid": "a", "state": "cancelled"}
    harness.advance(1)
    assert harness.fetch_jids() == []


def test_http_api_reports_a_job_enqueued_by_sql_as_pending_before_it_reaches_its_queue(api: ControlPlane) -> None:
    assert api.get("/why?jid=a")["state"] == "pending"
    assert api.request("DELETE", "/jobs/a").status_code == 409


@pytest.mark.parametrize("event", ["is enqueued", "ends"])
def test_get_job_is_consistent_when_state_changes_during_request(
    harness: StoreHarness, api: ControlPlane, monkeypatch: pytest.MonkeyPatch, event: str
) -> None:
    if event == "ends":
        harness.advance(1)
    track = harness.store.track

    def move_and_track(jid: str, now: int) -> Track:
        if event == "ends":
            harness.ack(harness.fetch_jid())
        harness.advance(1)
        return track(jid, harness.now)

    monkeypatch.setattr(harness.store, "track", move_and_track)
    reply = api.request("GET", "/jobs/a")
    assert (reply.status_code, reply.json.get("args")) == ((404, None) if event == "ends" else (200, [7]))


def test_rejected_job_enqueued_by_sql_is_dead_lettered_once_despite_a_broker_crash(
    harness: StoreHarness, application: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    connection = application.connect()
    application.push(connection, "a", args=["mine"])
    application.push(connection, "good")
    harness.push("a")
    harness.fail(harness.fetch_jid(), final=True)
    connection.commit()
    commit = Committer.commit

    def commit_and_fail(committer: Committer, transaction: Transaction) -> None:
        commit(committer, transaction)
        raise StoreUnavailableError

    with monkeypatch.context() as patch, pytest.raises(StoreUnavailableError):
        patch.setattr(Committer, "commit", commit_and_fail)
        harness.advance(1)
    harness.restart()
    harness.advance(1)
    assert [b"mine" in job.members for job in harness.jobs("dead")].count(True) == 1
    assert harness.fetch_jids() == ["good"]


def test_job_enqueued_in_a_transaction_is_dropped_if_its_id_is_taken_before_the_commit(
    harness: StoreHarness, application: Application
) -> None:
    connection = application.connect()
    application.push(connection, "a", "b")
    harness.push("a")
    connection.commit()
    harness.advance(1)
    assert harness.counts() == {"ready": 2}


@pytest.mark.parametrize("fault", ["queue limit", "invalid option"])
def test_dead_lettered_job_is_retried_with_all_its_arguments(
    harness: StoreHarness, application: Application, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    application.skip_validation()
    harness.push("first", queue="q")
    monkeypatch.setattr(lanes, "LANES_MAX", 1)
    arguments = {"kwargs": {"dry_run": True}, "typed": True, "codec": "msgpack"}
    connection = application.connect()
    application.push(connection, "a", queue="new", custom={**arguments, "priority": 1 if "limit" in fault else 1000})
    connection.commit()
    harness.advance(1)
    harness.store.requeue("a", harness.now)
    job = harness.fetch()
    assert job is not None and {name: job["custom"].get(name) for name in arguments} == arguments


def test_id_generated_for_a_malformed_job_does_not_collide_with_a_user_supplied_id(
    harness: StoreHarness, application: Application
) -> None:
    application.skip_validation()
    connection = application.connect()
    application.push(connection, "\x07")
    application.push(connection, "inbox-1")
    connection.commit()
    harness.advance(1)
    assert harness.counts() == {"ready": 1, "dead": 1}


def test_job_with_an_invalid_option_is_dead_lettered_in_its_queue(
    harness: StoreHarness, application: Application
) -> None:
    application.skip_validation()
    connection = application.connect()
    application.push(connection, "a", queue="mail", custom={"priority": 1000})
    connection.commit()
    harness.advance(1)
    assert [job.queue for job in harness.jobs("dead")] == ["mail"]


def test_id_of_a_purged_job_is_free_at_once(harness: StoreHarness, application: Application) -> None:
    push_backlog(harness)
    harness.store.remove_queues(["default"])
    connection = application.connect()
    application.push(connection, f"j{PURGE_CHUNK}")
    connection.commit()
    clean_up(harness)
    assert harness.fetch_jids() == [f"j{PURGE_CHUNK}"]


def test_cleanup_of_a_purge_spares_a_job_that_takes_an_id_after_it_was_read(
    harness: StoreHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    push_backlog(harness)
    harness.store.remove_queues(["default"])

    def push_first(committer: Committer, transaction: Transaction) -> bool:
        if not transaction.change.ends:
            return True
        monkeypatch.undo()
        assert harness.push_all({"jid": "j0"}) == [None]
        return committer.try_commit(transaction)

    monkeypatch.setattr(Committer, "try_commit", push_first)
    clean_up(harness)
    assert harness.fetch_jids() == ["j0"]
