"""Workflows that are submitted as graphs of steps, in every store."""

import json
from collections.abc import Callable
from typing import Any

import pytest
from msgspec import Raw

from fastcore_client.job import WORKFLOW_JOBTYPE, WORKFLOW_STEPS_MAX
from fastcore_services.tasks.core import workflow_run
from fastcore_services.tasks.core.cron import Schedule
from fastcore_services.tasks.core.job import InvalidJobError
from fastcore_services.tasks.core.reports import Done
from fastcore_services.tasks.core.timestamps import format_time
from fastcore_services.tasks.store import workflow_changes
from fastcore_services.tasks.store.interface import RejectedError, WorkflowInfo
from tests.support.contracts.task_store.harness import NOW, Contract, OpenStore, S, StoreHarness

DAY = 86_400
Wire = dict[str, Any]


def job(jid: str | None, after: int | None = None, *, queue: str = "default", retry: int = -1, **custom: Any) -> Wire:
    """Return a step whose job receives the result of the step `after`."""
    edges = {name: custom.pop(name) for name in ("on_end", "on_failure") if name in custom}
    custom["takes_result"] = after is not None or "on_failure" in edges
    members = {"jobtype": "t", "args": [], "queue": queue, "retry": retry, "custom": custom}
    return {"job": members | ({"jid": jid} if jid else {}), "after": after, **edges}


def join(*members: int) -> Wire:
    return {"join": members}


def envelope(*steps: Wire, id: str = "w", **custom: Any) -> Wire:
    return {"jid": id, "jobtype": WORKFLOW_JOBTYPE, "args": steps, "custom": custom}


def submit(harness: StoreHarness, *steps: Wire, id: str = "w", **custom: Any) -> str:
    """Push a workflow, and return "OK" or the error's code."""
    [refused] = harness.push_all(envelope(*steps, id=id, **custom))
    return "OK" if refused is None else refused.code


def diamond(**options: Any) -> list[Wire]:
    """Return a workflow that runs a, then b and c, then d. `options` apply to b."""
    return [job("a"), job("b", 0, **options), job("c", 0), join(1, 2), job("d", 3)]


def describe(harness: StoreHarness, id: str = "w") -> WorkflowInfo:
    info = harness.store.workflow(id, harness.now)
    assert info is not None
    return info


def states(harness: StoreHarness) -> str:
    info = describe(harness)
    return f"{info.state}: {' '.join(step.state for step in info.steps if step.jid)}"


def run_all(harness: StoreHarness, *queues: str) -> dict[str, list[Any]]:
    """Run jobs until none is left, each returning its id. Return the arguments of each."""
    calls: dict[str, list[Any]] = {}
    while jobs := harness.fetch_many(1000, *queues):
        assert calls.keys().isdisjoint(job["jid"] for job in jobs)
        calls |= {job["jid"]: job["args"] for job in jobs}
        harness.report(done=[Done(job["jid"], result=Raw(json.dumps(job["jid"]))) for job in reversed(jobs)])
    return calls


def result(harness: StoreHarness, id: str = "w") -> Any:
    track = harness.store.track(id, harness.now)
    assert track.state == "success"
    return json.loads(bytes(track.result))


def wait_for_maintenance(harness: StoreHarness, seconds: float) -> None:
    harness.advance(seconds)
    harness.worker = harness.connect(harness.wid)


def fail_b(harness: StoreHarness) -> None:
    harness.fail(harness.fetch_jid("b"))


def discard_dead_b(harness: StoreHarness) -> None:
    fail_b(harness)
    harness.store.discard("b", harness.now)


def expire_b(harness: StoreHarness) -> None:
    harness.now += 20 * S
    assert harness.fetch("b") is None


def cancel_running_b(harness: StoreHarness) -> None:
    harness.store.cancel([harness.fetch_jid("b")], harness.now)
    harness.ack("b")


class WorkflowGraphs(Contract):
    def test_workflow_passes_results_along_its_edges_across_a_restart(self, harness: StoreHarness) -> None:
        assert submit(harness, *diamond(), name="example") == "OK"
        assert states(harness) == "running: enqueued pending pending pending"
        assert [harness.store.track(id, harness.now).state for id in "wd"] == ["pending", "pending"]
        harness.restart()
        assert run_all(harness) == {"a": [], "b": ["a"], "c": ["a"], "d": [["b", "c"]]}
        assert (result(harness), result(harness, "b"), "w" in harness.store.ended) == ("d", "b", True)
        info = describe(harness)
        assert (info.name, info.state, info.jobs, info.succeeded, info.active) == ("example", "success", 4, 4, 0)
        assert [step.after for step in info.steps] == [[], [0], [0], [1, 2], [3]]

    def test_workflow_without_jobs_succeeds_at_once(self, harness: StoreHarness) -> None:
        submit(harness, join(), join(), join(0, 1))
        assert result(harness) == [[], []]

    def test_delayed_workflow_starts_no_step_early(self, harness: StoreHarness) -> None:
        harness.push_all(envelope(join(), job("a", 0), job("b"), join(1, 2)) | {"at": format_time(NOW + 5 * S)})
        assert states(harness) == "running: scheduled scheduled"
        harness.advance(5)
        assert run_all(harness) == {"a": [[]], "b": []}

    def test_delayed_chain_that_is_cancelled_runs_no_step(self, harness: StoreHarness) -> None:
        harness.push_all(envelope(job("a"), job("b", 0)) | {"at": format_time(NOW + S)})
        assert list(harness.store.cancel(["w"], harness.now).values()) == ["cancelled"]
        harness.advance(2)
        assert (run_all(harness), states(harness)) == ({}, "cancelled: cancelled cancelled")

    def test_long_chain_runs_to_its_end(self, harness: StoreHarness) -> None:
        assert submit(harness, job("s0"), *(job(f"s{number + 1}", number) for number in range(149))) == "OK"
        assert list(run_all(harness)) == [f"s{number}" for number in range(150)]
        assert result(harness) == "s149"

    @pytest.mark.parametrize(
        ("state", "interrupt"),
        [
            ("failed", fail_b),
            ("failed", discard_dead_b),
            ("failed", lambda harness: harness.store.kill("b", harness.now)),
            ("cancelled", lambda harness: harness.store.discard("b", harness.now)),
            ("cancelled", lambda harness: harness.store.remove_queues(["b"])),
            ("cancelled", expire_b),
            ("cancelled", cancel_running_b),
        ],
        ids=["dead", "dead-discarded", "killed", "discarded", "queue-removed", "expired", "cancelled"],
    )
    def test_resume_reruns_only_the_step_that_did_not_succeed(
        self, harness: StoreHarness, state: str, interrupt: Callable[[StoreHarness], object]
    ) -> None:
        submit(harness, *diamond(queue="b", expires_at=format_time(NOW + 10 * S)))
        assert list(run_all(harness)) == ["a", "c"]
        interrupt(harness)
        step_state = "dead" if state == "failed" else state
        assert states(harness) == f"{state}: success {step_state} success blocked"
        assert [harness.store.track(id, harness.now).state for id in "wd"] == [step_state] * 2
        assert submit(harness, job("x")) == "IDINUSE"
        harness.now += 20 * S
        assert [harness.store.resume_workflow("w", harness.now) for _ in range(2)] == [1, 0]
        assert states(harness) == "running: success enqueued success pending"
        assert run_all(harness, "b", "default") == {"b": ["a"], "d": [["b", "c"]]}
        assert (result(harness), harness.counts()) == ("d", {})

    def test_requeueing_a_dead_step_resumes_its_workflow(self, harness: StoreHarness) -> None:
        submit(harness, job("a"), job("b", 0))
        harness.fail(harness.fetch_jid())
        step = describe(harness).steps[0]
        assert (step.errtype, step.message) == ("E", "broke")
        assert (harness.store.track("b", harness.now).failure or {})["message"] == "broke"
        harness.store.requeue("a", harness.now)
        assert states(harness) == "running: enqueued pending"
        assert list(run_all(harness)) == ["a", "b"]

    def test_step_that_is_deleted_on_failure_fails_its_workflow(self, harness: StoreHarness) -> None:
        submit(harness, job("a", retry=0), job("b", 0))
        harness.fail(harness.fetch_jid())
        assert (states(harness), harness.counts()) == ("failed: dead blocked", {})

    def test_callbacks_run_once_all_members_have_ended(self, harness: StoreHarness) -> None:
        callbacks = [job("end", on_end=3), job("error", on_failure=3)]
        submit(harness, job("a"), job("b", 0), job("c"), join(1, 2), *callbacks, job("d", 3))
        assert harness.fetch_jids() == ["a", "c"]
        harness.fail("a")
        assert states(harness) == "failed: dead blocked working pending pending pending"
        harness.ack("c")
        error = {"workflow_id": "w", "jid": "a", "jobtype": "t", "errtype": "E", "message": "broke"}
        assert run_all(harness) == {"end": [], "error": [error]}
        harness.store.resume_workflow("w", harness.now)
        assert list(run_all(harness)) == ["a", "b", "d"]

    def test_failed_callback_does_not_fail_the_workflow(self, harness: StoreHarness) -> None:
        submit(harness, job("a"), job("end", on_end=0), job("error", on_failure=0), job("b", 0))
        harness.ack(harness.fetch_jid())
        harness.fail(harness.fetch_jid())
        run_all(harness)
        assert states(harness) == "success: success dead skipped success"

    def test_removing_a_queue_also_removes_the_callback_that_this_starts(self, harness: StoreHarness) -> None:
        submit(harness, job("a"), job("end", on_end=0), job("b", 0))
        harness.store.remove_queues(["default"])
        assert (states(harness), harness.counts()) == ("cancelled: cancelled cancelled blocked", {})

    def test_workflow_without_options_is_not_stored_as_a_plain_job(self, harness: StoreHarness) -> None:
        text = json.dumps([{"jid": "w", "jobtype": WORKFLOW_JOBTYPE, "args": [job("a")]}]).encode()
        assert harness.store.push_array(text, harness.now) == {}
        assert list(run_all(harness)) == ["a"]

    def test_job_does_not_overtake_a_workflow_of_the_same_push(self, harness: StoreHarness) -> None:
        assert harness.push_all({"jid": "a"}, envelope(job("b")), {"jid": "c"}) == [None] * 3
        assert harness.fetch_jids() == ["a", "b", "c"]

    def test_cancelled_workflow_runs_no_further_step(self, harness: StoreHarness) -> None:
        members = [job("running"), job("dead"), job("waiting"), join(0, 1, 2)]
        submit(harness, *members, job("end", on_end=3), job("last", 3))
        harness.fetch_jids(n=2)
        harness.fail("dead")
        assert harness.store.cancel(["w"], harness.now) == {"w": "told"}
        assert harness.store.beat(harness.worker, harness.now) == ["running"]
        harness.ack("running")
        assert states(harness) == "cancelled: cancelled dead cancelled cancelled cancelled"
        assert (harness.counts(), harness.store.track("w", harness.now).state) == ({}, "cancelled")
        assert harness.store.cancel(["w"], harness.now) == {"w": "cancelled"}
        with pytest.raises(RejectedError, match="was cancelled and cannot be resumed"):
            harness.store.resume_workflow("w", harness.now)

    def test_pending_step_can_be_cancelled_by_its_id(self, harness: StoreHarness) -> None:
        submit(harness, *diamond())
        assert harness.store.cancel(["b"], harness.now) == {"b": "cancelled"}
        assert list(run_all(harness)) == ["a", "c"]
        assert states(harness) == "cancelled: success cancelled success blocked"

    @pytest.mark.parametrize(
        ("code", "members"),
        [
            ("NOTUNIQUE", [job("b", unique_for=60, unique_key="held")]),
            ("NOTUNIQUE", [job("b", unique_for=60), job("c", unique_for=60)]),
            ("IDINUSE", [job("other")]),
            ("IDINUSE", [job("other", 0)]),
            ("IDINUSE", [job("pending", 0)]),
            ("FULL", [job(None)] * 5),
            ("ERR", [job("a")]),
            ("ERR", [job("b", 1)]),
            ("ERR", [job("b", priority=256)]),
            ("ERR", [job("b", on_end=0)]),
            ("ERR", [{"join": [0], "after": 0}]),
            ("ERR", [{"job": envelope(job("b"))}]),
            ("ERR", [{"job": {"jobtype": "t", "args": [], "priority": 10}, "after": 0}]),
            ("ERR", [join(0, 0)]),  # Each such join would double the stored results.
            ("ERR", [join(0), join(0)]),
            ("ERR", [join()] * WORKFLOW_STEPS_MAX),
        ],
    )
    def test_refused_workflow_leaves_nothing(self, open_store: OpenStore, code: str, members: list[Wire]) -> None:
        harness = StoreHarness(open_store, jobs_max=5)
        submit(harness, job("other", unique_for=60, unique_key="held"), job("pending", 0), id="first")
        assert submit(harness, job("a", unique_for=60, unique_key="free"), *members) == code
        assert (harness.store.workflow("w", harness.now), harness.counts()) == (None, {"ready": 1})
        assert submit(harness, job("a", unique_for=60, unique_key="free")) == "OK"

    def test_job_options_on_the_workflow_itself_are_rejected(self, harness: StoreHarness) -> None:
        [refused] = harness.push_all(envelope(job("a"), priority=1))
        assert "must not set custom.priority" in str(refused)
        for field in ("priority", "reserve_for"):
            [refused] = harness.push_all(envelope(job("a")) | {field: 9})
            assert "set it on the jobs of its steps" in str(refused)

    def test_step_receives_the_result_however_its_json_is_escaped(self, harness: StoreHarness) -> None:
        text = json.dumps(envelope(job("a"), job("b", 0))).replace("takes_result", r"takes\u005fresult")
        harness.store.push_text(text.encode(), harness.now)
        assert run_all(harness) == {"a": [], "b": ["a"]}

    def test_id_of_a_cancelled_workflow_is_refused_until_its_steps_have_stopped(self, harness: StoreHarness) -> None:
        submit(harness, job("a"))
        harness.fetch_jid()
        harness.store.cancel(["w"], harness.now)
        assert submit(harness, job("b")) == "IDINUSE"
        harness.ack("a")
        assert submit(harness, job("b")) == "OK"

    def test_retried_callback_of_an_earlier_workflow_does_not_affect_a_new_one_with_the_same_id(
        self, harness: StoreHarness
    ) -> None:
        submit(harness, job("a"), job("old", on_end=0), result=0)
        harness.ack(harness.fetch_jid())
        harness.fail(harness.fetch_jid())
        assert submit(harness, job("c", queue="other"), job("d", queue="other"), join(0, 1)) == "OK"
        assert harness.store.requeue("old", harness.now)
        assert list(run_all(harness)) == ["old"]
        assert list(run_all(harness, "other")) == ["c", "d"] and result(harness) == ["c", "d"]

    def test_later_step_whose_id_was_taken_is_dead_until_it_is_resumed(self, harness: StoreHarness) -> None:
        submit(harness, job("a"), job("b", 0))
        harness.push("b", queue="other")
        run_all(harness)
        step = describe(harness).steps[1]
        assert (step.state, step.errtype) == ("dead", "IdInUse")
        harness.store.resume_workflow("w", harness.now)
        assert run_all(harness) == {step.jid: ["a"]}
        assert result(harness, step.jid) == result(harness)

    def test_workflow_id_is_deduplicated_like_a_job_id(self, harness: StoreHarness) -> None:
        assert submit(harness, job("a"), job("b", 0), enqueue_token="1", dedupe_for=10) == "OK"
        assert [submit(harness, job("x"), enqueue_token=token) for token in "12"] == ["OK", "DUPLICATE"]
        assert list(run_all(harness)) == ["a", "b"]
        assert [submit(harness, job("x"), enqueue_token=token) for token in "12"] == ["OK", "DUPLICATE"]
        harness.advance(10)
        assert submit(harness, job("a"), enqueue_token="2") == "OK"
        assert (states(harness), harness.store.track("b", harness.now).state) == ("running: enqueued", "unknown")

    def test_only_finished_workflows_expire(self, open_store: OpenStore) -> None:
        harness = StoreHarness(open_store, dead_days=3)
        submit(harness, job("a"), id="succeeded")
        submit(harness, job("b", queue="b"), id="failed")
        submit(harness, job("c", queue="c"), id="running")
        run_all(harness)
        fail_b(harness)
        harness.restart()
        remaining = []
        for seconds in (DAY - 1, 2, 2 * DAY):
            wait_for_maintenance(harness, seconds)
            remaining.append([info.id for info in harness.store.workflows().workflows])
        assert remaining == [["succeeded", "running", "failed"], ["running", "failed"], ["running"]]
        assert harness.store.track("a", harness.now).state == "unknown"
        harness.store.flush()
        assert (harness.store.workflows().workflows, harness.store.track("c", harness.now).state) == ([], "unknown")

    def test_workflows_and_steps_are_listed_in_pages(self, harness: StoreHarness) -> None:
        for id in "xzy":
            harness.now += 1
            submit(harness, job(None), job(None, 0), job(None, 1), id=id)
        harness.store.cancel(["z"], harness.now)
        first = harness.store.workflows(limit=2)
        second = harness.store.workflows(after=first.after, limit=2)
        assert ([info.id for info in first.workflows + second.workflows], second.after) == (["y", "z", "x"], None)
        assert [info.id for info in harness.store.workflows("running").workflows] == ["y", "x"]
        info = harness.store.workflow("x", harness.now, start=1, limit=1)
        assert info is not None and [step.number for step in info.steps] == [1]

    def test_each_tick_of_a_schedule_starts_its_own_workflow(self, harness: StoreHarness) -> None:
        def schedule(*steps: Wire) -> Schedule:
            return Schedule("s", Raw(json.dumps({"jobtype": WORKFLOW_JOBTYPE, "args": steps}).encode()), every=10)

        with pytest.raises(InvalidJobError, match="must not have a `jid`"):
            schedule(job("a")).check(harness.now)
        harness.store.set_schedule(schedule(job(None), job(None, 0)), harness.now)
        harness.advance(20)
        assert len(run_all(harness)) == 4
        assert [info.state for info in harness.store.workflows().workflows] == ["success"] * 2

    def test_oversized_group_result_fails_only_its_workflow(
        self, harness: StoreHarness, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(workflow_run, "WORKFLOW_BYTES_MAX", 8000)
        submit(harness, *[job(None)] * 10, join(*range(10)), job("b", 10))
        submit(harness, job("c"), id="other")
        large = Raw(json.dumps("x" * 850).encode())
        harness.report(done=[Done(jid, result=large) for jid in harness.fetch_jids()])
        failure = harness.store.track("w", harness.now).failure or {}
        assert (failure["errtype"], "at most 8000 bytes" in failure["message"]) == ("ResultTooLarge", True)
        assert (states(harness), describe(harness, "other").state) == (f"failed: {'success ' * 10}blocked", "success")

    @pytest.mark.parametrize("limit", ["FAN_OUT_BYTES_MAX", "WORKFLOW_BYTES_MAX"])
    def test_result_that_is_too_large_to_pass_on_fails_the_next_steps(
        self, harness: StoreHarness, monkeypatch: pytest.MonkeyPatch, limit: str
    ) -> None:
        monkeypatch.setattr(workflow_run, limit, 1000)
        submit(harness, job("a"), job("b", 0), job("c", 0), join(1, 2))
        harness.ack(harness.fetch_jid(), result="x" * 900)
        assert [step.errtype for step in describe(harness).steps[1:3]] == ["ResultTooLarge"] * 2

    def test_step_that_was_deleted_runs_again_despite_its_enqueue_token(self, harness: StoreHarness) -> None:
        submit(harness, job("a", enqueue_token="1"))
        harness.store.discard("a", harness.now)
        harness.store.resume_workflow("w", harness.now)
        assert list(run_all(harness)) == ["a"]

    def test_workflow_cannot_take_the_id_of_a_job(self, harness: StoreHarness) -> None:
        harness.push("w")
        assert submit(harness, job("a")) == "IDINUSE"

    def test_job_cannot_take_the_id_of_a_workflow_that_can_still_run(self, harness: StoreHarness) -> None:
        submit(harness, job("b", queue="b"))
        plain = {"jid": "w", "jobtype": "t", "args": []}
        for end in (lambda: fail_b(harness), lambda: harness.store.cancel(["w"], harness.now)):
            for options in ({}, {"custom": {"enqueue_token": "1"}}, {"custom": {"unique_for": 60}}):
                jobs = [plain | options, plain | {"jid": "other"}]
                errors = harness.store.push_array(json.dumps(jobs).encode(), harness.now)
                assert errors == {
                    "w": "IDINUSE the id w belongs to a workflow that runs or can be resumed; use another id"
                }
                assert list(run_all(harness)) == ["other"]
            end()
        harness.push("w", custom={"unique_for": 60})
        assert list(run_all(harness)) == ["w"]

    @pytest.mark.parametrize(
        "result", [b"1e999", b"[" * 600 + b"]" * 600, b'"\\ud800"'], ids=["huge", "deep", "surrogate"]
    )
    def test_malformed_result_in_a_bulk_acknowledgement_does_not_affect_unrelated_jobs(
        self, harness: StoreHarness, result: bytes
    ) -> None:
        submit(harness, job("a"), job("b", 0, unique_for=60))
        harness.push("c", custom={"track": 60})
        harness.fetch_jids()
        harness.report(done=[Done("a", result=Raw(result)), Done("c")])
        assert [harness.store.track(jid, harness.now).state for jid in "abc"] == ["dead", "dead", "success"]
        assert [dead.failure and dead.failure.errtype for dead in harness.jobs("dead")] == ["BadResult"]

    def test_step_cannot_take_the_id_of_another_workflow(self, harness: StoreHarness) -> None:
        submit(harness, job("b", queue="b"))
        assert submit(harness, job("a"), job("w", 0), id="other") == "IDINUSE"
        assert harness.store.track("w", harness.now).workflow == "w"

    def test_fan_out_that_exceeds_one_transaction_survives_an_interruption(
        self, harness: StoreHarness, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(workflow_changes, "BUDGET_BYTES", 20_000)
        submit(harness, job("a"), *(job(f"m{number}", 0) for number in range(30)), join(*range(1, 31)))
        with monkeypatch.context() as interrupted, pytest.raises(ZeroDivisionError):
            interrupted.setattr(workflow_changes.WorkflowChanges, "maintain", lambda *args, **kwargs: 1 / 0)
            harness.ack(harness.fetch_jid())
        assert 0 < harness.counts()["ready"] < 30
        harness.restart()
        harness.advance(1)
        run_all(harness)
        assert result(harness) == [f"m{number}" for number in range(30)]

    def test_cancellation_that_exceeds_one_transaction_removes_every_job(
        self, harness: StoreHarness, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(workflow_changes, "BUDGET_BYTES", 50_000)
        submit(harness, *[job(None)] * 12, join(*range(12)))
        assert (harness.store.cancel(["w"], harness.now), harness.counts()) == ({"w": "cancelled"}, {})
