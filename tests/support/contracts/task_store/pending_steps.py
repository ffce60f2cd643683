"""The state of workflow steps that are not enqueued yet, in every store."""

import json
from typing import Any

import pytest
from msgspec import Raw

from fastcore_services.tasks.core.groups import Group
from fastcore_services.tasks.core.reports import Done
from tests.support.contracts.task_store.harness import Contract, StoreHarness


def step(jid: str, *then: dict[str, Any], **custom: Any) -> dict[str, Any]:
    custom = {"track": 60, **custom, **({"then": then} if then else {})}
    return {"jid": jid, "jobtype": "t", "args": [], "retry": -1, "custom": custom}


def states(harness: StoreHarness, jids: str) -> list[str]:
    return [harness.store.track(jid, harness.now).state for jid in jids]


class PendingSteps(Contract):
    def test_later_steps_of_a_chain_are_reported_as_pending(self, harness: StoreHarness) -> None:
        harness.push_all(step("a", step("b"), {"jobtype": "t", "args": []}, step("c", step("d"))))
        harness.restart()
        assert states(harness, "abcd") == ["enqueued", "pending", "pending", "pending"]
        assert harness.store.track("d", harness.now).waits_for == "a"
        for _ in range(2):
            harness.ack(harness.fetch_jid())
        assert states(harness, "abcd") == ["success", "success", "pending", "pending"]
        for _ in range(3):
            harness.ack(harness.fetch_jid())
        assert states(harness, "cd") == ["success", "success"]

    def test_jobs_chained_after_a_dead_job_are_reported_as_dead_until_that_job_is_retried(
        self, harness: StoreHarness
    ) -> None:
        harness.push_all(step("a", step("b")))
        harness.fail(harness.fetch_jid())
        track = harness.store.track("b", harness.now)
        assert (track.state, track.waits_for, track.failure and track.failure["message"]) == ("dead", "a", "broke")
        assert "b" in harness.store.ended
        harness.store.requeue("a", harness.now)
        assert states(harness, "b") == ["pending"]
        harness.fail(harness.fetch_jid())
        harness.store.discard("a", harness.now)
        assert states(harness, "b") == ["unknown"]

    def test_later_chain_steps_are_cancelled_with_their_predecessor(self, harness: StoreHarness) -> None:
        harness.push_all(step("a", step("b"), step("c")))
        harness.store.cancel(["a"], harness.now)
        assert states(harness, "abc") == ["cancelled"] * 3 and "c" in harness.store.ended

    def test_later_jobs_in_a_chain_have_unknown_status_if_the_first_job_was_rejected(
        self, harness: StoreHarness
    ) -> None:
        harness.push_all(step("a", step("b"), unique_for=60))
        harness.push_all(step("x", step("b"), step("y"), unique_for=60))
        assert states(harness, "by") == ["pending", "unknown"]

    def test_batch_callbacks_are_reported_as_pending_before_they_are_enqueued(self, harness: StoreHarness) -> None:
        complete, success = (json.dumps(job).encode() for job in (step("c"), step("s", step("t"))))
        harness.store.open_group(Group("g", harness.now, complete=complete, success=success), harness.now)
        harness.push_all(step("1", bid="g"), step("2", bid="g"))
        harness.store.commit_group("g", harness.now)
        assert states(harness, "cst") == ["pending"] * 3
        harness.fail(harness.fetch_jid())
        assert states(harness, "cst") == ["pending", "dead", "dead"] and "g" in harness.store.ended
        harness.now += 1
        harness.store.requeue("1", harness.now)
        assert states(harness, "cst") == ["pending"] * 3
        for jid in harness.fetch_jids():
            harness.ack(jid)
        assert states(harness, "cst") == ["enqueued", "enqueued", "pending"]

    @pytest.mark.parametrize(
        "result", [b"1e999", b"[" * 600 + b"]" * 600, b'"\\ud800"'], ids=["huge", "deep", "surrogate"]
    )
    def test_malformed_result_in_a_bulk_acknowledgement_does_not_affect_unrelated_jobs(
        self, harness: StoreHarness, result: bytes
    ) -> None:
        harness.push_all(step("a", step("b", takes_result=True, unique_for=60)), step("c"))
        harness.fetch_jids()
        harness.report(done=[Done("a", result=Raw(result)), Done("c")])
        assert states(harness, "abc") == ["dead", "dead", "success"]
        assert [job.failure and job.failure.errtype for job in harness.jobs("dead")] == ["BadResult"]
