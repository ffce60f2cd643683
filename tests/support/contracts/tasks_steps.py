"""The state of workflow steps that are not enqueued yet, in every store."""

import json
from typing import Any

import pytest
from msgspec import Raw

from fastcore_services.tasks.core.groups import Group
from fastcore_services.tasks.core.reports import Done
from tests.support.contracts.tasks_bench import Bench, Contract


def step(jid: str, *then: dict[str, Any], **custom: Any) -> dict[str, Any]:
    custom = {"track": 60, **custom, **({"then": then} if then else {})}
    return {"jid": jid, "jobtype": "t", "args": [], "retry": -1, "custom": custom}


def states(bench: Bench, jids: str) -> list[str]:
    return [bench.store.track(jid, bench.now).state for jid in jids]


class Steps(Contract):
    def test_later_steps_of_a_chain_are_pending(self, bench: Bench) -> None:
        bench.push_all(step("a", step("b"), {"jobtype": "t", "args": []}, step("c", step("d"))))
        bench.restart()
        assert states(bench, "abcd") == ["enqueued", "pending", "pending", "pending"]
        assert bench.store.track("d", bench.now).waits_for == "a"
        for _ in range(2):
            bench.ack(bench.taken())
        assert states(bench, "abcd") == ["success", "success", "pending", "pending"]
        for _ in range(3):
            bench.ack(bench.taken())
        assert states(bench, "cd") == ["success", "success"]

    def test_later_steps_are_dead_until_the_dead_step_is_retried(self, bench: Bench) -> None:
        bench.push_all(step("a", step("b")))
        bench.fail(bench.taken())
        track = bench.store.track("b", bench.now)
        assert (track.state, track.waits_for, track.failure and track.failure["message"]) == ("dead", "a", "broke")
        assert "b" in bench.store.ended
        bench.store.requeue("a", bench.now)
        assert states(bench, "b") == ["pending"]
        bench.fail(bench.taken())
        bench.store.discard("a", bench.now)
        assert states(bench, "b") == ["unknown"]

    def test_later_steps_are_cancelled_with_their_predecessor(self, bench: Bench) -> None:
        bench.push_all(step("a", step("b"), step("c")))
        bench.store.cancel(["a"], bench.now)
        assert states(bench, "abc") == ["cancelled"] * 3 and "c" in bench.store.ended

    def test_steps_of_a_refused_job_are_unknown(self, bench: Bench) -> None:
        bench.push_all(step("a", step("b"), unique_for=60))
        bench.push_all(step("x", step("b"), step("y"), unique_for=60))
        assert states(bench, "by") == ["pending", "unknown"]

    def test_batch_callbacks_are_pending(self, bench: Bench) -> None:
        complete, success = (json.dumps(job).encode() for job in (step("c"), step("s", step("t"))))
        bench.store.open_group(Group("g", bench.now, complete=complete, success=success), bench.now)
        bench.push_all(step("1", bid="g"), step("2", bid="g"))
        bench.store.commit_group("g", bench.now)
        assert states(bench, "cst") == ["pending"] * 3
        bench.fail(bench.taken())
        assert states(bench, "cst") == ["pending", "dead", "dead"] and "g" in bench.store.ended
        bench.now += 1
        bench.store.requeue("1", bench.now)
        assert states(bench, "cst") == ["pending"] * 3
        for jid in bench.all_taken():
            bench.ack(jid)
        assert states(bench, "cst") == ["enqueued", "enqueued", "pending"]

    @pytest.mark.parametrize(
        "result", [b"1e999", b"[" * 600 + b"]" * 600, b'"\\ud800"'], ids=["huge", "deep", "surrogate"]
    )
    def test_unreadable_result_kills_only_its_own_job(self, bench: Bench, result: bytes) -> None:
        bench.push_all(step("a", step("b", takes_result=True, unique_for=60)), step("c"))
        bench.all_taken()
        bench.report(done=[Done("a", result=Raw(result)), Done("c")])
        assert states(bench, "abc") == ["dead", "dead", "success"]
        assert [job.failure and job.failure.errtype for job in bench.jobs("dead")] == ["BadResult"]
