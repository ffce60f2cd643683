"""What the PostgreSQL store does, and how many statements it needs, when calls do not overlap."""

import json
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any
from unittest import mock

import pytest

from fastcore_client._shared.job_options import Limit
from fastcore_services.tasks.core.timestamps import format_time
from fastcore_services.tasks.core.workers import Worker
from fastcore_services.tasks.store.interface import BlockedFetch, RejectedError, StoreUnavailableError
from fastcore_services.tasks.store.postgres import PostgresStore, claims, inbox
from fastcore_services.tasks.store.postgres.membership import Membership
from tests.support.contracts.task_store.harness import NOW, S, StoreHarness
from tests.support.postgres_server import PostgresServer


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    with closing(PostgresServer()) as server:
        yield server


@pytest.fixture
def harness(server: PostgresServer, monkeypatch: pytest.MonkeyPatch) -> Iterator[StoreHarness]:
    # Workers expire by the database's clock, which does not follow the simulated one.
    monkeypatch.setattr(Membership, "at", lambda self, now: now)
    server.reset_schema("fastcore")
    harness = StoreHarness(lambda rules, clock: PostgresStore(server.dsn, rules, clock=clock, timer=lambda: 0.0))
    with closing(harness.store):
        harness.push("first")  # This creates the lane.
        harness.ack(harness.fetch_jids()[0])
        yield harness


@contextmanager
def recorded_calls(harness: StoreHarness) -> Iterator[list[tuple[str, Any]]]:
    """Yield a list that holds the store's statements and their parameters once the block has ended."""
    db = harness.store._db  # type: ignore[attr-defined]
    calls: list[tuple[str, Any]] = []
    with mock.patch.object(db, "_run", wraps=db._run) as run:
        yield calls
    calls += [call.args[1:] for call in run.call_args_list]


def block_fetch(harness: StoreHarness, *queues: str, worker: Worker | None = None) -> list[dict[str, Any]]:
    """Let a fetch wait for every push from now on, and return the list that receives the jobs handed to it."""
    received = []

    def finish(job_json: bytes | None) -> None:
        if job_json is not None:
            received.append(json.loads(job_json))

    fetch = BlockedFetch(worker or harness.worker, queues or ("default",), finish)
    harness.store.reserve_fetch = lambda queue: fetch if queue in fetch.queues else None
    return received


def test_job_for_a_blocked_fetch_is_stored_and_leased_by_one_statement(harness: StoreHarness) -> None:
    received = block_fetch(harness)
    with recorded_calls(harness) as calls:
        harness.push("a")
        assert harness.fetch_jids() == []
    assert len(calls) == 1
    [job] = received
    assert harness.counts() == {"leased": 1}
    with pytest.raises(RejectedError, match="another worker holds the lease"):
        harness.ack("a", harness.connect("other"))
    harness.ack("a", token=job["custom"]["fencing_token"])
    assert harness.counts() == {}


def test_handed_over_job_is_requeued_with_a_higher_token_if_its_worker_is_lost(harness: StoreHarness) -> None:
    lost = harness.connect("lost")
    received = block_fetch(harness, worker=lost)
    harness.push("a")
    harness.disconnect(lost)
    [again] = harness.fetch_many(1)
    assert again["custom"]["fencing_token"] > received[0]["custom"]["fencing_token"]


UNKNOWN_TO_THE_BROKER = {
    "paused": "INSERT INTO fastcore.queues VALUES ('default', true)",
    "limited": """INSERT INTO fastcore.limits (name, rule) VALUES ('queue:default', '{"key":"q","concurrency":1}')""",
    "quiet": "INSERT INTO fastcore.workers (wid, state) VALUES ('w', 'quiet')",
    "reconnected": "INSERT INTO fastcore.workers (wid, epoch) VALUES ('w', 2)",
    "older job": f"SELECT fastcore.insert_job('older', id, {NOW - S}, '') FROM fastcore.lanes",  # noqa: S608
}


@pytest.mark.parametrize("change", UNKNOWN_TO_THE_BROKER)
def test_job_waits_in_its_queue_after_a_change_through_another_broker(
    harness: StoreHarness, server: PostgresServer, change: str
) -> None:
    harness.worker.epoch = 1
    received = block_fetch(harness)
    server.run(UNKNOWN_TO_THE_BROKER[change])
    harness.push("a")
    assert received == []
    assert server.run("SELECT state FROM fastcore.jobs WHERE jid = 'a'") == [("w",)]


@pytest.mark.parametrize("earlier", [{"priority": 9}, {"queue": "urgent"}])
def test_job_does_not_overtake_a_higher_priority_or_an_earlier_queue(
    harness: StoreHarness, earlier: dict[str, Any]
) -> None:
    harness.push("earlier", **earlier)
    received = block_fetch(harness, "urgent", "default")
    harness.push("a")
    assert received == []
    assert harness.fetch_jids("urgent", "default") == ["earlier", "a"]


@pytest.mark.parametrize(
    "members",
    [
        {"at": format_time(NOW + S)},
        {"custom": {"expires_at": format_time(NOW - S)}},
        {"custom": {"limit": {"key": "k", "concurrency": 1}}},
        {"custom": {"fairness_key": "k"}},
    ],
    ids=["delayed", "expired", "limited", "fair"],
)
def test_job_that_needs_more_than_a_lease_is_not_handed_over(harness: StoreHarness, members: dict[str, Any]) -> None:
    received = block_fetch(harness)
    harness.push("a", **members)
    assert received == []


def test_job_is_not_handed_to_a_worker_whose_stored_heartbeat_is_old(harness: StoreHarness) -> None:
    received = block_fetch(harness)
    harness.now += harness.worker.timeout
    harness.push("a")
    assert received == []


def test_job_whose_id_is_in_use_is_not_handed_over(harness: StoreHarness) -> None:
    steps = [{"job": {"jid": "step", "jobtype": "t", "args": [], "queue": "other"}}]
    harness.push("workflow", jobtype="fastcore.workflow", args=steps)
    received = block_fetch(harness)
    harness.push("a")
    harness.push("a")
    with pytest.raises(RejectedError, match="workflow"):
        harness.push("workflow")
    assert [job["jid"] for job in received] == ["a"]
    assert harness.counts() == {"leased": 1, "ready": 1}


@pytest.mark.parametrize("is_resent", [False, True])
def test_job_is_requeued_if_the_result_of_its_handover_is_lost(harness: StoreHarness, is_resent: bool) -> None:
    db = harness.store._db  # type: ignore[attr-defined]

    def lose_result(statement: str, values: Any) -> Any:
        del db.run_binary
        db.run_binary(statement, values)
        db.lost_results += 1
        if is_resent:
            return db.run_binary(statement, values)
        raise StoreUnavailableError("the connection broke")

    received = block_fetch(harness)
    db.run_binary = lose_result
    if is_resent:
        harness.push("a")
    else:
        with pytest.raises(StoreUnavailableError):
            harness.push("a")
    assert received == []
    harness.advance(3)  # The broker looks for such leases when it next renews its membership.
    assert harness.fetch_jids() == ["a"]


def test_handovers_raise_the_floor_of_the_tokens(
    harness: StoreHarness, server: PostgresServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(claims, "FLOOR_UPDATE_JOBS", 2)
    received = block_fetch(harness)
    harness.push("a")
    assert server.run("SELECT leased FROM fastcore.token_floors") == [(received[0]["custom"]["fencing_token"],)]


def test_only_jobs_for_whose_end_nothing_waits_may_be_reported_later(harness: StoreHarness) -> None:
    harness.store.limit_queue("limited", Limit("limited", 5))
    harness.push("plain")
    harness.push("in a limited queue", queue="limited")
    harness.push("limited", custom={"limit": {"key": "k", "concurrency": 1}})
    harness.push("tracked", custom={"track": 60, "report_later": True})
    harness.push("unique", custom={"unique_for": 60})
    harness.push("w", jobtype="fastcore.workflow", args=[{"job": {"jid": "step", "jobtype": "t", "args": []}}])
    jobs = harness.fetch_many(10, "default", "limited")
    assert len(jobs) == 6
    assert [job["jid"] for job in jobs if "report_later" in job["custom"]] == ["plain"]


def test_claim_names_a_worker_once_however_many_slots_it_has(harness: StoreHarness) -> None:
    worker = harness.connect("the worker")
    harness.fetch(worker=worker)
    harness.push("a")
    with recorded_calls(harness) as calls:
        assert len(harness.fetch_many(1000, worker=worker)) == 1
    assert str(calls).count("the worker") == 1


def test_concurrent_fetches_of_many_workers_lease_each_job_to_its_receiver(
    harness: StoreHarness, server: PostgresServer
) -> None:
    wids = [f"w{number}" for number in range(300)]  # Their positions need more than one byte.
    harness.push_all(*({"jid": str(number)} for number in range(400)))
    fetches = [[claims.ClaimRequest(wid, 0, ("default",), 2, harness.now)] for wid in wids]
    results = harness.store._claims._claim_all(fetches)  # type: ignore[attr-defined]
    receivers = {row.job.jid: wid for wid, [rows] in zip(wids, results, strict=True) for row in rows}
    assert len(receivers) == 400
    assert dict(server.run("SELECT jid, worker FROM fastcore.jobs")) == receivers  # type: ignore[arg-type]


def commit_job(server: PostgresServer, jid: str) -> None:
    server.run("SELECT fastcore.push(%s)", [json.dumps({"jid": jid, "jobtype": "t", "args": []})])


def run_maintenance(harness: StoreHarness, milliseconds: int) -> None:
    """Tick whenever the store asks for it during the next `milliseconds`."""
    until = harness.now + milliseconds
    while (due := harness.store.next_at() or until) < until:
        harness.now = max(due, harness.now)
        harness.store.tick(harness.now)
    harness.now = until


def test_jobs_that_are_committed_after_an_import_share_the_next_one(
    harness: StoreHarness, server: PostgresServer
) -> None:
    commit_job(server, "a")
    harness.advance(0)
    for jid in "bc":
        commit_job(server, jid)
        run_maintenance(harness, inbox.POLL_MS // 3)
    run_maintenance(harness, inbox.POLL_MS)
    assert server.run("SELECT count(*), count(DISTINCT xmin::text) FROM fastcore.jobs") == [(3, 2)]


def test_inbox_is_polled_less_often_once_it_is_idle(harness: StoreHarness, server: PostgresServer) -> None:
    def polls_per_second() -> int:
        with recorded_calls(harness) as calls:
            run_maintenance(harness, S)
        return sum("count(*) FROM fastcore.new_inbox_rows" in statement for statement, _ in calls)

    commit_job(server, "a")
    assert polls_per_second() == 20
    harness.advance(inbox.IDLE_MS / S)
    run_maintenance(harness, S)
    assert polls_per_second() == 4


def test_sweep_that_finds_no_work_takes_three_statements(harness: StoreHarness) -> None:
    harness.advance(2)
    with recorded_calls(harness) as calls:
        harness.advance(1)
    # They look for dead workers, for schedules, and for everything else.
    assert len([statement for statement, _ in calls if "inbox" not in statement]) == 3
