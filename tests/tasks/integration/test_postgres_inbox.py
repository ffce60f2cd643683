"""Jobs that an application pushes in a transaction of its own."""

import json
from collections.abc import Iterator
from itertools import count
from typing import Any

import msgspec
import psycopg
import pytest

from fastcore_services.tasks.core.cron import Schedule
from fastcore_services.tasks.core.groups import Group
from fastcore_services.tasks.store.interface import StoreUnavailableError, Track
from fastcore_services.tasks.store.postgres import PostgresStore, lanes
from fastcore_services.tasks.store.postgres.committer import Committer
from fastcore_services.tasks.store.postgres.transaction import Transaction
from tests.support.contracts.tasks_bench import Bench
from tests.support.postgres_server import PostgresServer
from tests.support.tasks.control_plane import ControlPlane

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
        server.run(f"CREATE ROLE app_{schema} LOGIN")
        server.run(f"GRANT EXECUTE ON FUNCTION {schema}.push(text[]) TO app_{schema}")
        self.connections: list[psycopg.Connection[Any]] = []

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
def bench(server: PostgresServer, schema: str) -> Iterator[Bench]:
    bench = Bench(lambda rules, clock: PostgresStore(server.dsn, rules, schema=schema, clock=clock))
    yield bench
    bench.store.close()


@pytest.fixture
def application(server: PostgresServer, schema: str, bench: Bench) -> Iterator[Application]:
    application = Application(server, schema)
    yield application
    for connection in application.connections:
        connection.close()


def test_jobs_come_when_the_transaction_commits(bench: Bench, application: Application) -> None:
    early, late, gone = (application.connect() for _ in range(3))
    application.push(early, "early", args=["\0"])
    application.push(late, "late1", "late2")
    application.push(gone, "gone")
    bench.later(1)
    assert bench.counts() == {}
    gone.rollback()
    late.commit()
    bench.later(1)
    assert bench.all_taken() == ["late1", "late2"]
    early.commit()  # it has smaller numbers than what was taken in before
    bench.later(1)
    got = bench.fetch()
    assert got is not None and (got["jid"], got["args"]) == ("early", ["\0"])
    bench.later(1)
    assert bench.counts() == {"leased": 3}


def test_more_than_is_taken_in_at_once(bench: Bench, application: Application, server: PostgresServer) -> None:
    connection = application.connect()
    jids = [f"{number:05}" for number in range(2500)]
    application.push(connection, *jids)
    connection.commit()
    at = bench.store.next_at()
    while at is not None and at <= bench.now + 50 and bench.counts() != {"ready": 2500}:
        bench.now = max(at, bench.now)
        bench.store.tick(bench.now)
        at = bench.store.next_at()
    assert bench.all_taken(n=3000) == jids
    assert server.run(f"SELECT count(*) FROM {application.schema}.inbox") == [(0,)]  # noqa: S608


def test_what_is_no_job_fails_where_it_is_pushed(bench: Bench, application: Application) -> None:
    connection = application.connect()
    for text in ("{", "[]", '{"jid":"a","jobtype":"t"}', '{"jid":"","jobtype":"t","args":[]}', '{"jid":"a","args":[]}'):
        with pytest.raises(psycopg.DataError), connection.transaction():
            application.push_texts(connection, text)


def test_what_cannot_be_taken_is_dead_and_says_why(bench: Bench, application: Application) -> None:
    connection = application.connect()
    bench.store.open_group(Group("over", bench.now), bench.now)
    bench.store.commit_group("over", bench.now)
    application.push(connection, "priority", custom={"priority": 1000})
    application.push(connection, "\x07")
    application.push(connection, "group", custom={"bid": "over"})
    application.push(connection, "good", custom={"unique_for": 60})
    application.push(connection, "like it", custom={"unique_for": 60})
    connection.commit()
    bench.later(1)
    assert bench.counts() == {"ready": 1, "dead": 3} and bench.taken() == "good"
    why = {job.jid: job.failure and job.failure.message for job in bench.jobs("dead")}
    assert "priority" in str(why["priority"]) and "no open batch" in str(why["group"])
    [unnamed] = why.keys() - {"priority", "group"}
    assert unnamed.startswith("inbox-") and "printable" in str(why[unnamed])


def test_it_does_not_matter_who_leads(bench: Bench, application: Application) -> None:
    other = Bench(bench.open_store, "other")
    connection = application.connect()
    application.push(connection, "a")
    connection.commit()
    other.later(1)
    assert bench.counts() == {}  # the other does not lead
    for _ in range(15):  # nothing is heard of the first
        other.later(1)
    assert other.counts() == {"ready": 1}
    application.push(connection, "b")
    connection.commit()
    bench.later(1)  # it thinks that it leads still
    assert other.counts() == {"ready": 1}
    other.later(1)
    assert other.counts() == {"ready": 2}
    other.store.close()


BAD_MEMBERS = {
    "deep": '"args":' + "[" * 1100 + "]" * 1100,
    "almost-too-deep-to-parse": '"args":' + "[" * 950 + "]" * 950,
    "deep-unknown-member": '"args":[],"other":' + '{"a":' * 1100 + "1" + "}" * 1100,
    "deep-steps": '"args":[]' + ',"custom":{"then":[{"jobtype":"t","args":[]' * 400 + "}]}" * 400,
    "huge-number": '"args":[1e999],"custom":{"unique_for":60}',
    "huge-retry": '"args":[],"retry":' + "9" * 5000,
    "nul-in-queue": r'"args":[],"queue":"a\u0000b"',
    "time-overflow": '"args":[],"at":"0001-01-01T00:00:00+23:59"',
    "steps-of-wrong-type": '"args":[],"custom":{"then":[5,null,{"jid":{}}]}',
    "repeated-member": '"args":[],"custom":{"then":[{"jid":5,"jid":"b","jobtype":"t","args":[]}]}',
    "oversized": '"args":["' + "x" * (17 << 20) + '"]',
}


@pytest.mark.parametrize("fault", [*list(BAD_MEMBERS)[:-1], pytest.param("oversized", marks=pytest.mark.full)])
def test_bad_job_is_dead_lettered_under_its_id_and_stops_nothing(
    bench: Bench, application: Application, fault: str
) -> None:
    connection = application.connect()
    application.push_texts(connection, '{"jid":"bad","jobtype":"t",' + BAD_MEMBERS[fault] + "}")
    application.push(connection, "good")
    connection.commit()
    for _ in range(2):
        bench.later(1)
    assert bench.jids("dead") == ["bad"] and bench.all_taken() == ["good"]


def test_jobs_without_a_producer_are_dead_lettered_at_the_queue_limit(
    bench: Bench, application: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    bench.push("first", queue="q", custom={"then": [{"jid": "step", "jobtype": "t", "args": [], "queue": "new"}]})
    monkeypatch.setattr(lanes, "LANES_MAX", 1)
    connection = application.connect()
    application.push(connection, "inbox", queue="new")
    connection.commit()
    bench.store.set_schedule(Schedule("s", msgspec.Raw(b'{"jobtype":"t","args":[],"queue":"new"}'), every=1), bench.now)
    bench.later(1)
    bench.ack(bench.taken("q"))
    assert bench.counts() == {"dead": 3}


def test_committed_job_and_its_steps_are_pending_in_the_inbox(bench: Bench, application: Application) -> None:
    connection = application.connect()
    last = {"jid": "c", "jobtype": "t", "args": []}
    application.push(connection, "a", custom={"then": [{**last, "jid": "b", "custom": {"then": [last]}}]})
    assert bench.store.track("a", bench.now).state == "unknown"
    connection.commit()
    assert [bench.store.track(jid, bench.now).state for jid in "abc"] == ["pending"] * 3
    bench.later(1)
    assert [bench.store.track(jid, bench.now).state for jid in "abc"] == ["enqueued", "pending", "pending"]


def test_committed_job_can_be_cancelled_in_the_inbox(bench: Bench, application: Application) -> None:
    connection = application.connect()
    application.push(connection, "a", "b")
    connection.commit()
    assert bench.store.cancel(["a"], bench.now) == {"a": "cancelled"}
    bench.later(1)
    assert bench.all_taken() == ["b"]


@pytest.fixture
def plane(bench: Bench, application: Application) -> ControlPlane:
    """The HTTP API over `bench`, with the committed job "a" in the inbox."""
    connection = application.connect()
    application.push(connection, "a", args=[7])
    connection.commit()
    plane = ControlPlane()
    plane.server.store = bench.store
    return plane


def test_committed_job_can_be_cancelled_over_http(bench: Bench, plane: ControlPlane) -> None:
    assert plane.ask("POST", "/jobs/a/cancel", {}).json == {"jid": "a", "state": "cancelled"}
    bench.later(1)
    assert bench.all_taken() == []


def test_http_api_does_not_report_a_committed_job_as_missing(plane: ControlPlane) -> None:
    assert plane.get("/why?jid=a")["state"] == "pending"
    assert plane.ask("DELETE", "/jobs/a").status_code == 409


@pytest.mark.parametrize("event", ["is enqueued", "ends"])
def test_job_that_moves_while_it_is_shown(
    bench: Bench, plane: ControlPlane, monkeypatch: pytest.MonkeyPatch, event: str
) -> None:
    if event == "ends":
        bench.later(1)
    track = bench.store.track

    def move_and_track(jid: str, now: int) -> Track:
        if event == "ends":
            bench.ack(bench.taken())
        bench.later(1)
        return track(jid, bench.now)

    monkeypatch.setattr(bench.store, "track", move_and_track)
    reply = plane.ask("GET", "/jobs/a")
    assert (reply.status_code, reply.json.get("args")) == ((404, None) if event == "ends" else (200, [7]))


@pytest.mark.parametrize("obstacle", ["closed batch", "dead job"])
def test_refused_job_survives_a_broker_failure_after_any_commit(
    bench: Bench, application: Application, monkeypatch: pytest.MonkeyPatch, obstacle: str
) -> None:
    connection = application.connect()
    application.push(connection, "a", args=["mine"], custom={"bid": "over"} if obstacle == "closed batch" else {})
    application.push(connection, "good")
    if obstacle == "dead job":
        bench.push("a")
        bench.fail(bench.taken(), final=True)
    connection.commit()
    commit = Committer.commit

    def commit_and_fail(turns: Committer, turn: Transaction) -> None:
        commit(turns, turn)
        raise StoreUnavailableError

    with monkeypatch.context() as patch, pytest.raises(StoreUnavailableError):
        patch.setattr(Committer, "commit", commit_and_fail)
        bench.later(1)
    bench.restart()
    bench.later(1)
    assert [b"mine" in job.members for job in bench.jobs("dead")].count(True) == 1
    assert bench.all_taken() == ["good"]


def test_job_whose_id_is_taken_before_the_commit_is_a_duplicate(bench: Bench, application: Application) -> None:
    connection = application.connect()
    application.push(connection, "a", "b")
    bench.push("a")
    connection.commit()
    bench.later(1)
    assert bench.counts() == {"ready": 2}


@pytest.mark.parametrize("fault", ["queue limit", "invalid option"])
def test_dead_lettered_job_is_retried_with_all_its_arguments(
    bench: Bench, application: Application, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    bench.push("first", queue="q")
    monkeypatch.setattr(lanes, "LANES_MAX", 1)
    arguments = {"kwargs": {"dry_run": True}, "typed": True, "codec": "msgpack"}
    connection = application.connect()
    application.push(connection, "a", queue="new", custom={**arguments, "priority": 1 if "limit" in fault else 1000})
    connection.commit()
    bench.later(1)
    bench.store.requeue("a", bench.now)
    job = bench.fetch()
    assert job is not None and {name: job["custom"].get(name) for name in arguments} == arguments


def test_committed_member_joins_a_batch_that_is_closed_at_once(bench: Bench, application: Application) -> None:
    bench.store.open_group(Group("g", bench.now, success=b'{"jid":"end","jobtype":"t","args":[]}'), bench.now)
    connection = application.connect()
    application.push(connection, "a", custom={"bid": "g"})
    connection.commit()
    bench.store.commit_group("g", bench.now)
    bench.later(1)
    assert bench.all_taken() == ["a"]
    bench.ack("a")
    assert bench.all_taken() == ["end"]


def test_retried_late_member_does_not_hide_a_failed_member(bench: Bench, application: Application) -> None:
    bench.store.open_group(Group("g", bench.now, success=b'{"jid":"end","jobtype":"t","args":[]}'), bench.now)
    bench.push("a", custom={"bid": "g"})
    bench.store.commit_group("g", bench.now)
    connection = application.connect()
    application.push(connection, "late", custom={"bid": "g"})
    connection.commit()
    bench.later(1)
    bench.store.requeue("late", bench.now)
    assert bench.all_taken() == ["a", "late"]
    bench.ack("late")
    bench.fail("a", final=True)
    assert bench.all_taken() == []
    bench.store.requeue("a", bench.now)
    bench.ack(bench.taken())
    assert bench.all_taken() == ["end"]


def test_generated_id_of_an_unreadable_job_displaces_no_other_job(bench: Bench, application: Application) -> None:
    connection = application.connect()
    application.push(connection, "\x07")
    application.push(connection, "inbox-1")
    connection.commit()
    bench.later(1)
    assert bench.counts() == {"ready": 1, "dead": 1}


def test_job_with_an_invalid_option_is_dead_lettered_in_its_queue(bench: Bench, application: Application) -> None:
    connection = application.connect()
    application.push(connection, "a", queue="mail", custom={"priority": 1000})
    connection.commit()
    bench.later(1)
    assert [job.queue for job in bench.jobs("dead")] == ["mail"]
