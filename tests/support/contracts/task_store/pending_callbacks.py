"""The state of batch callbacks that are not enqueued yet, in every store."""

import json
from typing import Any

import pytest
from msgspec import Raw

from fastcore_services.tasks.core.groups import Group
from fastcore_services.tasks.core.reports import Done
from tests.support.contracts.task_store.harness import Contract, StoreHarness
from tests.support.contracts.task_store.workflow_graphs import job, submit


def step(jid: str, **custom: Any) -> dict[str, Any]:
    custom = {"track": 60, **custom}
    return {"jid": jid, "jobtype": "t", "args": [], "retry": -1, "custom": custom}


def states(harness: StoreHarness, jids: str) -> list[str]:
    return [harness.store.track(jid, harness.now).state for jid in jids]


class PendingCallbacks(Contract):
    def test_batch_callbacks_are_reported_as_pending_before_they_are_enqueued(self, harness: StoreHarness) -> None:
        complete, success = (json.dumps(one).encode() for one in (step("c"), step("s")))
        harness.store.open_group(Group("g", harness.now, complete=complete, success=success), harness.now)
        harness.push_all(step("1", bid="g"), step("2", bid="g"))
        harness.store.commit_group("g", harness.now)
        assert states(harness, "cs") == ["pending"] * 2
        harness.fail(harness.fetch_jid())
        assert states(harness, "cs") == ["pending", "dead"] and "g" in harness.store.ended
        harness.now += 1
        harness.store.requeue("1", harness.now)
        assert states(harness, "cs") == ["pending"] * 2
        for jid in harness.fetch_jids():
            harness.ack(jid)
        assert states(harness, "cs") == ["enqueued", "enqueued"]

    @pytest.mark.parametrize(
        "result", [b"1e999", b"[" * 600 + b"]" * 600, b'"\\ud800"'], ids=["huge", "deep", "surrogate"]
    )
    def test_malformed_result_in_a_bulk_acknowledgement_does_not_affect_unrelated_jobs(
        self, harness: StoreHarness, result: bytes
    ) -> None:
        submit(harness, job("a"), job("b", 0, unique_for=60))
        harness.push_all(step("c"))
        harness.fetch_jids()
        harness.report(done=[Done("a", result=Raw(result)), Done("c")])
        assert states(harness, "abc") == ["dead", "dead", "success"]
        assert [dead.failure and dead.failure.errtype for dead in harness.jobs("dead")] == ["BadResult"]
