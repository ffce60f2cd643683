"""Building, polling, cancelling and resuming workflows with the SDK, on the in-process broker."""

import asyncio
import functools
import operator
from collections.abc import Iterator
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import pytest

from fastcore_client import (
    App,
    Context,
    IdInUseError,
    Job,
    JobFailedError,
    NotUniqueError,
    RejectedError,
    TooLargeError,
    chain,
    chord,
    current,
    group,
)
from fastcore_services.tasks.testing import Broker


@pytest.fixture
def app() -> App:
    return App()


@pytest.fixture
def ran() -> list[str]:
    return []


@pytest.fixture
def broken() -> set[str]:
    return set()


@pytest.fixture
def step(app: App, ran: list[str], broken: set[str]) -> Any:
    """Return a task that takes an optional previous result and a name, and returns them as a list."""

    @app.task(name="step", retry=0)
    def step(*args: Any) -> Any:
        if args[-1] in broken:
            raise OSError(f"{args[-1]} is broken")
        ran.append(args[-1])
        return list(args) if len(args) > 1 else args[0]

    return step


@pytest.fixture(autouse=True)
def broker(app: App, step: Any) -> Iterator[Broker]:
    with Broker(app) as broker:
        yield broker


def test_groups_and_chords_nest_in_chains_and_pass_results_as_in_celery(step: Any) -> None:
    a, b, c, d = (step.job(name) for name in "abcd")
    assert chain(a, group(b, c), d).enqueue().get() == [[["a", "b"], ["a", "c"]], "d"]
    assert chain(a, chord([b], c), d).enqueue().get() == [[[["a", "b"]], "c"], "d"]
    assert (group(a, b) | group(c, d)).enqueue().get() == [[["a", "b"], "c"], [["a", "b"], "d"]]
    assert group(a, group(b, c), a | d).enqueue().get() == ["a", "b", "c", ["a", "d"]]
    assert (a | step.options(takes_result=False).job("b")).enqueue().get() == "b"


def test_empty_group_waits_for_the_step_before_it(step: Any, ran: list[str], broken: set[str]) -> None:
    broken.add("a")
    workflow = (step.job("a") | group() | step.job("b")).enqueue()
    with pytest.raises(JobFailedError):
        workflow.get()
    broken.clear()
    workflow.resume()
    assert (workflow.get(), ran) == ([[], "b"], ["a", "b"])


def test_workflow_is_polled_by_its_id_without_tracked_tasks(app: App, step: Any) -> None:
    id = group(step.job(Decimal(1)), step.options(codec="msgpack").job((2,))).enqueue(in_=5).id
    workflow = app.workflow(id)
    assert (workflow.state, [each.state for each in workflow.steps()]) == ("running", ["scheduled"] * 2)
    assert step.handle(id).get() == [Decimal(1), (2,)]
    assert (workflow.state, workflow.get(), workflow.progress.percent) == ("success", [Decimal(1), (2,)], 100)
    assert [step.handle(each.id).get() for each in workflow.steps()] == [Decimal(1), (2,)]
    assert (app.workflow("missing").state, app.workflow("missing").steps()) == ("unknown", [])
    with pytest.raises(RejectedError, match="no such workflow: missing"):
        app.workflow("missing").resume()


@dataclass
class Point:
    x: int


def test_result_may_contain_the_classes_in_the_annotations_of_its_tasks(app: App) -> None:
    @app.task
    def locate(x: int) -> Point:
        return Point(x)

    assert app.workflow(group(locate.job(1), locate.job(2)).enqueue().id).get() == [Point(1), Point(2)]


def test_resume_does_not_rerun_successful_steps(app: App, step: Any, ran: list[str], broken: set[str]) -> None:
    async def scenario() -> None:
        workflow = await (step.job("a") | group(step.job("b"), step.job("c")) | step.job("d")).aenqueue()
        with pytest.raises(JobFailedError, match="OSError: c is broken"):
            await workflow.aget()
        assert await workflow.astate() == "failed"
        assert [(each.state, each.errtype) for each in await workflow.asteps()][2:] == [
            ("dead", "OSError"),
            ("blocked", None),
        ]
        broken.clear()
        assert await app.workflow(workflow.id).aresume() == 1
        await workflow.aget()
        assert (ran, await workflow.acancel()) == (["a", "b", "c", "d"], "unknown")

    broken.add("c")
    asyncio.run(scenario())


def test_cancelled_workflow_does_not_report_the_result_of_a_job_that_took_its_id(
    step: Any, broker: Broker, broken: set[str]
) -> None:
    broken.add("b")
    workflow = (step.job("a") | step.job("b")).options(id="w").enqueue()
    with pytest.raises(JobFailedError):
        workflow.get()
    with pytest.raises(IdInUseError, match="the id w belongs to a workflow"):
        step.options(id="w").enqueue("other")
    workflow.cancel()
    broker.clock.forward(seconds=1)
    assert step.options(id="w", track=True).enqueue("other").get() == "other"
    for read in (workflow.get, lambda: workflow.state):
        with pytest.raises(IdInUseError, match="a job was enqueued with the id of workflow w"):
            read()


def test_cancelling_a_workflow_spares_a_job_that_took_its_id(step: Any, broker: Broker, ran: list[str]) -> None:
    workflow = (step.job("a") | step.job("b")).options(id="w").enqueue(in_=1)
    workflow.cancel()
    step.options(id="w").enqueue_in(1, "other")
    assert workflow.cancel() == "cancelled"
    broker.clock.forward(seconds=10)
    assert ran == ["other"]


def test_id_of_a_job_is_unknown_as_a_workflow(app: App, step: Any) -> None:
    job = step.options(track=True).enqueue_in(1, "a")
    assert (app.workflow(job.id).state, app.workflow(job.id).cancel(), job.get()) == ("unknown", "unknown", "a")


def test_cancelled_delayed_chain_never_runs(step: Any, broker: Broker, ran: list[str]) -> None:
    workflow = chain(step.job("a"), step.job("b")).enqueue(in_=1)
    assert workflow.cancel() == "cancelled"
    broker.clock.forward(seconds=10)
    assert (workflow.state, ran) == ("cancelled", [])
    with pytest.raises(JobFailedError, match=f"workflow {workflow.id} was cancelled"):
        workflow.get()


def test_step_that_returns_after_cancellation_stops_its_chain(
    app: App, step: Any, broker: Broker, ran: list[str]
) -> None:
    @app.task
    def cancel_own_workflow() -> None:
        ran.append(app.workflow(current().workflow_id or "").cancel())
        assert current().cancelled

    workflow = (cancel_own_workflow.job() | step.job("b")).enqueue()
    broker.run_until_idle()
    assert (ran, [each.state for each in workflow.steps()]) == (["told"], ["cancelled"] * 2)


def test_chord_with_a_member_that_is_not_unique_runs_nothing(step: Any, broker: Broker, ran: list[str]) -> None:
    unique = step.options(unique_for=60)
    unique.enqueue_in(30, "b")
    with pytest.raises(NotUniqueError):
        chord([step.job("a"), unique.job("b")], step.job("c")).enqueue()
    assert broker.run_until_idle() == 0


def test_error_callback_runs_only_for_a_failure_of_its_own_part(
    step: Any, broker: Broker, ran: list[str], broken: set[str]
) -> None:
    broken.update("ab")
    workflow = (step.job("a") | step.job("b").on_error(step.job("alert") | step.job("log"))).enqueue()
    broker.run_until_idle()
    assert ran == []
    broken.remove("a")
    workflow.resume()
    broker.run_until_idle()
    assert ran == ["a", "alert", "log"]
    error, _ = step.handle(workflow.steps()[2].id).get()
    assert (error["workflow_id"], error["message"]) == (workflow.id, "b is broken")


def test_middleware_and_options_apply_to_every_step(app: App, step: Any, broker: Broker) -> None:
    seen = []

    @app.around_enqueue
    def add_tenant(job: Job) -> Iterator[None]:
        job.custom["tenant"] = job.args[-1]
        yield

    @app.around_run
    def record(context: Context) -> Iterator[None]:
        seen.append((context.job.custom["tenant"], context.job.queue, context.job.custom.get("priority")))
        yield

    urgent = step.options(priority=200)
    other = step.options(queue="other")
    chain(step.job("a"), chord([urgent.job("b")], other.job("c"), complete=step.job("d"))).enqueue()
    broker.run_until_idle()
    assert sorted(seen) == [("a", "default", None), ("b", "default", 200), ("c", "other", None), ("d", "default", None)]


@pytest.mark.parametrize("option", ["fairness_key", "limit_key", "unique_key"])
def test_key_function_of_a_later_step_gets_its_arguments_in_their_positions(app: App, step: Any, option: str) -> None:
    @app.task(concurrency=1, unique_for=60)
    def keys(previous: str, tenant: str, region: str = "eu") -> list[Any]:
        custom = current().job.custom
        return [custom.get("fairness_key"), custom["limit"]["key"], custom.get("unique_key")]

    def run(key: Any) -> Any:
        task: Any = keys
        return (step.job("a") | task.options(**{option: key}).job("acme", "us")).enqueue().get()

    assert "acme" in run(lambda previous, tenant, *_: tenant)
    for key in (lambda previous, *_: previous, lambda previous, *_: f"{previous}", lambda previous, *_: previous.id):
        with pytest.raises(TypeError, match=f"{option} must not use the first argument"):
            run(key)


def test_uniqueness_of_a_later_step_covers_the_result_and_keyword_arguments(
    app: App, step: Any, broker: Broker
) -> None:
    @app.task(unique_for=60, unique_until="end")
    def notify(user: str, *, channel: str) -> None: ...

    notify.enqueue("a", channel="mail")
    calls = [("a", "mail"), ("a", "sms"), ("b", "sms")]
    workflows = [(step.job(user) | notify.job(channel=channel)).enqueue() for user, channel in calls]
    broker.run_until_idle()
    assert [workflow.steps()[1].errtype for workflow in workflows] == ["NotUnique", None, None]


def test_workflows_are_accepted_in_bulk_and_by_schedules(app: App, step: Any, broker: Broker, ran: list[str]) -> None:
    workflow = step.job("a") | group(step.job("b"))
    assert app.enqueue_many([step.options(track=True).job("x"), workflow, group()]).get() == ["x", [["a", "b"]], []]
    ran.clear()
    app.schedule("every-minute", workflow, every=60)
    broker.clock.forward(seconds=120)
    assert ran == ["a", "b"] * 2
    with pytest.raises(ValueError, match="must not have an id"):
        app.schedule("with-id", workflow.options(id="w"), every=60)


def test_workflow_with_an_id_is_created_once(step: Any, broker: Broker, ran: list[str]) -> None:
    workflow = chain(step.job("a")).options(id="w").options(dedupe_for=60)
    assert [workflow.enqueue().created for _ in range(2)] == [True, False]
    broker.run_until_idle()
    assert (workflow.enqueue().created, ran) == (False, ["a"])
    with pytest.raises(ValueError, match="outermost workflow"):
        chain(workflow, step.job("b"))


def test_workflow_with_tasks_of_different_apps_is_rejected(app: App, step: Any, broker: Broker) -> None:
    foreign = App().task(name="foreign")(lambda *_: None)
    for workflow in (step.job() | group(step.job(), foreign.job()), step.job().on_error(foreign.job())):
        with pytest.raises(ValueError, match=f"same App, but {step.name} and foreign do not"):
            workflow.enqueue()
        with pytest.raises(ValueError, match="same App"):
            app.enqueue_many([step.job(), workflow])
    assert not broker.jobs()


def test_chain_of_a_thousand_steps_runs(app: App) -> None:
    add = app.task(name="add")(lambda a, b: a + b)
    assert functools.reduce(operator.or_, [add.job(1)] * 999, add.job(0, 1)).enqueue().get() == 1000


def test_workflow_beyond_a_limit_is_rejected_with_that_limit(step: Any) -> None:
    with pytest.raises(TooLargeError, match="at most 25000 jobs and groups, not 25001"):
        group([step.job()] * 25_000).enqueue()
    with pytest.raises(TooLargeError, match="at most 16777216 bytes"):
        group([step.job("x" * 900_000)] * 19).enqueue()
    with pytest.raises(ValueError, match="at most 200 levels"):
        functools.reduce(lambda inner, _: chord([inner], step.job()), range(200), step.job())
    with pytest.raises(TypeError, match=r"must consist of task.job\(...\)"):
        chain(step, step.job())


def test_faktory_batch_is_refused_with_the_alternative(broker: Broker) -> None:
    with pytest.raises(RejectedError, match=r"batches are not supported; .* push a workflow"):
        broker.call("BATCH", b'NEW {"success":{"jobtype":"t","args":[]}}')


def test_id_of_a_faktory_batch_is_ordinary_data(broker: Broker) -> None:
    broker.call("PUSH", b'{"jid":"a","jobtype":"t","args":[],"custom":{"bid":"b-1"}}')
    assert b'"bid":"b-1"' in (broker.call("TRACK", b"JOB a") or b"")
