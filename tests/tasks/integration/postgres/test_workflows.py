"""Workflows on PostgreSQL: several brokers, and enqueuing in the application's transaction."""

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from typing import Any

import psycopg
import pytest
from msgspec import Raw

from fastcore_client import App, chord
from fastcore_client._shared.requests import to_json
from fastcore_services.tasks.core.reports import Done
from fastcore_services.tasks.store.postgres import PostgresStore
from fastcore_services.tasks.store.postgres.pool import ConnectionPool
from tests.support.contracts.task_store.harness import StoreHarness
from tests.support.contracts.task_store.nested_workflows import RandomWorkflow
from tests.support.contracts.task_store.workflow_graphs import describe, envelope, job, join, result, run_all, submit
from tests.support.postgres_server import PostgresServer
from tests.support.waiting import eventually

numbers = count()


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    server = PostgresServer()
    yield server
    server.close()


@pytest.fixture
def schema() -> str:
    return f"workflows{next(numbers)}"


@pytest.fixture
def brokers(server: PostgresServer, schema: str) -> Iterator[list[StoreHarness]]:
    harnesses = [
        StoreHarness(lambda rules, clock: PostgresStore(server.dsn, rules, schema=schema, clock=clock), wid)
        for wid in ("first", "second")
    ]
    yield harnesses
    for harness in harnesses:
        harness.store.close()


def push_in_transaction(server: PostgresServer, schema: str, workflow: dict[str, Any]) -> str:
    with psycopg.connect(server.dsn) as connection:
        [([outcome],)] = connection.execute(f"SELECT {schema}.push(%s)".encode(), [[json.dumps(workflow)]])
    return str(outcome)


def fetch_announced(harness: StoreHarness, n: int) -> list[dict[str, Any]]:
    """Fetch jobs, including those of which the other broker's notification has not arrived yet."""
    harness.store.next_due(["default"], harness.now)
    harness.store._poll(harness.now)  # type: ignore[attr-defined]
    return harness.fetch_many(n)


def test_two_brokers_that_finish_sibling_steps_concurrently_run_each_step_once(brokers: list[StoreHarness]) -> None:
    workflows = [RandomWorkflow(seed) for seed in range(3)]
    for workflow in workflows:
        brokers[0].store.push_text(to_json(workflow.job), brokers[0].now)
    ran: list[str] = []

    def finish(harness: StoreHarness, job: dict[str, Any]) -> None:
        ran.append(job["jid"])
        harness.report(done=[Done(job["jid"], result=Raw(json.dumps(RandomWorkflow.run(job["args"]))))])

    with ThreadPoolExecutor(8) as pool:
        while leased := [(harness, job) for harness in brokers for job in fetch_announced(harness, 4)]:
            list(pool.map(finish, *zip(*leased, strict=True)))
    assert [result(brokers[1], workflow.job.jid) for workflow in workflows] == [each.expected for each in workflows]
    assert len(ran) == len(set(ran))


def test_workflow_that_two_brokers_accept_concurrently_is_created_once(brokers: list[StoreHarness]) -> None:
    with ThreadPoolExecutor(4) as pool:
        replies = pool.map(lambda harness: submit(harness, job(None), job(None), join(0, 1)), brokers * 2)
        assert sorted(replies) == ["DUPLICATE"] * 3 + ["OK"]
    assert len(fetch_announced(brokers[0], 10)) == 2


def test_end_of_a_workflow_wakes_the_clients_of_another_broker(brokers: list[StoreHarness]) -> None:
    for harness in brokers:
        harness.advance(5)  # The heartbeat tells each broker that the other one exists.
    submit(brokers[0], job("a"))
    run_all(brokers[0])
    eventually(lambda: "w" in brokers[1].store.ended)


@pytest.mark.full
def test_workflow_from_a_transaction_can_be_polled_before_it_is_imported(
    brokers: list[StoreHarness], server: PostgresServer, schema: str
) -> None:
    harness = brokers[0]
    workflow = envelope(job("a"), job("b", 0, padding="x" * 2_000_000))
    assert push_in_transaction(server, schema, workflow) == "created"
    assert [harness.store.track(id, harness.now).state for id in "wab"] == ["pending"] * 3
    harness.advance(1)
    assert push_in_transaction(server, schema, workflow) == "duplicate"
    assert run_all(harness) == {"a": [], "b": ["a"]}


@pytest.mark.parametrize(("id", "ran"), [("w", []), ("b", ["a"])], ids=["workflow", "step"])
def test_workflow_from_a_transaction_can_be_cancelled_before_it_is_imported(
    brokers: list[StoreHarness], server: PostgresServer, schema: str, id: str, ran: list[str]
) -> None:
    push_in_transaction(server, schema, envelope(job("a"), job("b", 0)))
    assert brokers[1].store.cancel([id], brokers[1].now) == {id: "cancelled"}
    assert list(run_all(brokers[1])) == ran


def test_refused_workflow_from_a_transaction_is_stored_as_failed_and_can_be_resumed(
    brokers: list[StoreHarness], server: PostgresServer, schema: str
) -> None:
    harness = brokers[0]
    workflow = envelope(job("a"), job("b", unique_for=60), join(0, 1))
    harness.push("holder", custom={"unique_for": 60})
    push_in_transaction(server, schema, workflow)
    info = describe(harness)
    assert (info.state, [step.errtype for step in info.steps]) == ("failed", ["NotUnique", "NotUnique", None])
    with pytest.raises(psycopg.errors.UniqueViolation, match="workflow w has failed"):
        push_in_transaction(server, schema, workflow)
    assert list(run_all(harness)) == ["holder"]
    harness.store.resume_workflow("w", harness.now)
    run_all(harness)
    assert result(harness) == ["a", "b"]


def test_malformed_workflow_from_a_transaction_is_dead_lettered(
    brokers: list[StoreHarness], server: PostgresServer, schema: str
) -> None:
    push_in_transaction(server, schema, envelope(job("a", 5)))
    brokers[0].advance(1)
    track = brokers[0].store.track("w", brokers[0].now)
    assert track.state == "dead" and "only to earlier steps" in (track.failure or {})["message"]


def test_blocking_and_resuming_a_long_chain_does_not_query_each_step(
    brokers: list[StoreHarness], monkeypatch: pytest.MonkeyPatch
) -> None:
    harness = brokers[0]
    queries = count()
    run = ConnectionPool.run
    submit(harness, job("a"), *(job(None, number) for number in range(500)))
    monkeypatch.setattr(ConnectionPool, "run", lambda *args, **kwargs: (next(queries), run(*args, **kwargs))[1])
    harness.fail(harness.fetch_jid())
    assert describe(harness).steps[-1].state == "blocked"
    harness.store.requeue("a", harness.now)
    assert describe(harness).steps[-1].state == "pending"
    assert next(queries) < 150


@pytest.mark.full
def test_chord_of_ten_thousand_members_collects_every_result(brokers: list[StoreHarness]) -> None:
    task = App().external_task("step")
    workflow, _ = chord([task.options(id=str(n)).job() for n in range(10_000)], task.options(id="last").job()).build()
    brokers[0].store.push_text(to_json(workflow), brokers[0].now)
    assert run_all(brokers[0])["last"] == [[str(n) for n in range(10_000)]]


def test_job_in_a_transaction_cannot_take_the_id_of_a_workflow(
    server: PostgresServer, schema: str, brokers: list[StoreHarness]
) -> None:
    harness = brokers[0]
    plain = {"jid": "w", "jobtype": "t", "args": []}
    submit(harness, job("a"), dedupe_for=60)
    with pytest.raises(psycopg.errors.UniqueViolation, match="the id w belongs to a workflow"):
        push_in_transaction(server, schema, plain)
    run_all(harness)
    with psycopg.connect(server.dsn) as connection:
        pushed = connection.execute(f"SELECT {schema}.push(%s)".encode(), [[json.dumps(plain)]])
        assert pushed.fetchall() == [(["created"],)]
        assert submit(harness, job("b", queue="b"), enqueue_token="1") == "DUPLICATE"
        harness.now += 60_000
        assert submit(harness, job("b", queue="b")) == "OK"
    harness.store._inbox.import_jobs(["w"], harness.now)  # type: ignore[attr-defined]
    assert [dead.failure and dead.failure.errtype for dead in harness.jobs("dead")] == ["IdInUse"]
    assert harness.store.track("w", harness.now).workflow == "w"


@pytest.mark.parametrize("first", ["job", "workflow"])
def test_job_and_workflow_that_are_pushed_concurrently_do_not_share_an_id(
    server: PostgresServer, schema: str, brokers: list[StoreHarness], first: str
) -> None:
    pushes = [{"jid": "w"}, envelope(job("a"))][:: 1 if first == "job" else -1]
    brokers[0].push("creates-the-lane")
    # Each commit waits for a lock that this test holds.
    server.run(
        f"CREATE FUNCTION {schema}.pause() RETURNS trigger LANGUAGE plpgsql"
        " AS $$ BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN NULL; END $$"
    )
    server.run(
        f"CREATE CONSTRAINT TRIGGER pause AFTER INSERT ON {schema}.jobs INITIALLY DEFERRED"
        f" FOR EACH ROW EXECUTE FUNCTION {schema}.pause()"
    )
    replies = []
    with ThreadPoolExecutor() as pool, psycopg.connect(server.dsn) as connection:
        connection.execute("SELECT pg_advisory_xact_lock(1)")
        for harness, push in zip(brokers, pushes, strict=True):
            replies.append(pool.submit(harness.push_all, push))
            eventually(lambda: len(server.run("SELECT 1 FROM pg_locks WHERE NOT granted")) == len(replies), "a push")
    assert [error and error.code for reply in replies for error in reply.result()] == [None, "IDINUSE"]
