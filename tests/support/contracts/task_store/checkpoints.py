"""Store contract: what a finished step changes for its job."""

from collections.abc import Callable
from typing import Any

import pytest

from fastcore_services.tasks.core import checkpoints
from fastcore_services.tasks.core.job import Checkpoint
from fastcore_services.tasks.core.reports import Failed
from fastcore_services.tasks.store.interface import RejectedError
from tests.support.contracts.task_store.harness import Contract, StoreHarness
from tests.support.contracts.task_store.redelivery import lose_worker, outlast_lease

End = Callable[[StoreHarness], None]


def begin(harness: StoreHarness) -> int:
    """Fetch the job, which must be due, and return its fencing token."""
    job = harness.fetch()
    assert job is not None
    harness.advance(1)
    return int(job["custom"]["fencing_token"])


def finish_step(harness: StoreHarness, token: int, name: str, result: bytes = b"1") -> bool:
    is_leased = harness.store.checkpoint("a", token, Checkpoint(name, harness.now, result))
    harness.store.sync()
    return is_leased


def fail_with(errtype: str, **fields: Any) -> End:
    return lambda harness: harness.report(failed=[Failed("a", errtype=errtype, **fields)])


def lose_own_worker(harness: StoreHarness) -> None:
    harness.disconnect(harness.worker)
    harness.worker = harness.connect(f"worker at {harness.now}")


CRASHES = {"lost worker": lose_own_worker, "crashed process": fail_with("SIGSEGV", crash=True)}
TIMEOUTS = {"soft": fail_with("SoftTimeLimitError"), "hard": fail_with("HardTimeLimit"), "lease": outlast_lease}


class Checkpoints(Contract):
    @pytest.mark.parametrize("end", [*CRASHES.values(), *TIMEOUTS.values()], ids=[*CRASHES, *TIMEOUTS])
    def test_job_that_finishes_a_step_in_each_attempt_always_resumes_at_once(
        self, harness: StoreHarness, end: End
    ) -> None:
        harness.push("a", reserve_for=60, retry=2)
        harness.rng = lambda: 0.99
        for number in range(7):
            finish_step(harness, begin(harness), f"step {number}")
            end(harness)
        [job] = harness.jobs("ready")
        assert len(job.checkpoints) == 7
        assert job.failures == 0

    def test_step_resets_the_crashes_durably(self, harness: StoreHarness) -> None:
        harness.push("a")
        for _ in range(4):
            begin(harness)
            harness.fail("a", crash=True)
        finish_step(harness, begin(harness), "step")
        harness.restart()
        assert [job.crashes for job in harness.jobs("leased")] == [0]

    @pytest.mark.parametrize(
        ("end", "attempts"), [(CRASHES["crashed process"], 5), (TIMEOUTS["soft"], 4)], ids=["crash", "timeout"]
    )
    def test_job_that_only_repeats_a_step_dies(self, harness: StoreHarness, end: End, attempts: int) -> None:
        harness.push("a", retry=2, custom={"backoff": {"kind": "fixed", "delay": 0}})
        for _ in range(attempts):
            finish_step(harness, begin(harness), "always the same")
            end(harness)
        assert harness.counts() == {"dead": 1}

    def test_job_that_invents_new_steps_without_end_dies(
        self, harness: StoreHarness, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(checkpoints, "STEPS_MAX", 2)
        harness.push("a")
        for number in range(6):
            finish_step(harness, begin(harness), f"random name {number}")
            harness.fail("a", crash=True)
        assert harness.counts() == {"dead": 1}

    @pytest.mark.parametrize(
        ("end", "retry"),
        [
            (fail_with("ValueError"), 1),
            (fail_with("SoftTimeLimitError", retry_in=0), 1),
            (fail_with("SoftTimeLimitError", final=True), 1),
            (fail_with("SoftTimeLimitError"), -1),
        ],
        ids=["error", "requested retry", "final", "no retries"],
    )
    def test_step_excuses_no_other_failure(self, harness: StoreHarness, end: End, retry: int) -> None:
        harness.push("a", retry=retry)
        finish_step(harness, begin(harness), "step")
        end(harness)
        job = harness.store.job("a")
        assert job is not None
        assert job.failures == 1

    @pytest.mark.parametrize("end", [lose_worker, outlast_lease], ids=["lost worker", "expired lease"])
    def test_step_that_arrives_after_its_lease_is_kept_for_the_next_attempt(
        self, harness: StoreHarness, end: End
    ) -> None:
        harness.push("a", reserve_for=60, custom={"backoff": {"kind": "fixed", "delay": 0}})
        token = begin(harness)
        end(harness)
        harness.restart()
        assert not finish_step(harness, token, "late")
        job = harness.fetch()
        assert job is not None
        assert [step["name"] for step in job["checkpoints"]] == ["late"]

    def test_step_is_refused_once_another_attempt_or_another_job_has_the_id(self, harness: StoreHarness) -> None:
        def assert_refused(token: int) -> None:
            with pytest.raises(RejectedError, match="not stored"):
                finish_step(harness, token, "late")

        harness.push("a")
        assert_refused(0)
        first = begin(harness)
        harness.release("a")
        second = begin(harness)
        assert_refused(first)
        harness.release("a")
        assert_refused(first)
        assert_refused(0)
        last = begin(harness)
        assert_refused(second)
        harness.ack("a")
        assert_refused(last)
        harness.push("a")
        assert_refused(last)
