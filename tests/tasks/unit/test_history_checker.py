"""The history checker detects each kind of violation and reports no false positives."""

import json
from typing import Any

import pytest

from tests.support.models.tasks_history import NEVER, CheckResult, Kind, Step, check, read

S = 1_000_000_000


class HistoryBuilder:
    """Builds a history of sequential steps that take one second each."""

    def __init__(self) -> None:
        self.steps: list[Step] = []
        self.now = 0

    def add(self, kind: Kind, jid: str = "a", reply: str = "OK", **fields: Any) -> Step:
        """Append a step. An empty `reply` means that none arrived."""
        self.now += 2 * S
        replied_at = self.now + S if reply else NEVER
        self.steps.append(
            Step(**{"kind": kind, "jid": jid, "reply": reply, "sent": self.now, "replied_at": replied_at, **fields})
        )
        return self.steps[-1]

    def run(self, jid: str = "a", token: int = 1, reply: str = "OK") -> None:
        self.add("start", jid, token=token)
        self.add("done", jid, reply, token=token)

    def evaluate(self) -> CheckResult:
        return check(self.steps)


@pytest.fixture
def history() -> HistoryBuilder:
    return HistoryBuilder()


def test_checker_accepts_completed_job(history: HistoryBuilder) -> None:
    history.add("push")
    history.run()
    assert history.evaluate() == CheckResult([], acknowledged=1, runs=1)


def test_checker_reports_acknowledged_job_that_never_completed(history: HistoryBuilder) -> None:
    history.add("push", "refused", "FULL")
    history.add("push", "no-reply", "")
    history.add("push", "cancelled")
    history.add("cancel", "cancelled", "cancelled")
    history.add("push", "may_fail", may_fail=True)
    history.add("start", "may_fail")
    history.add("failed", "may_fail")
    assert history.evaluate().problems == []
    history.add("push")
    history.add("start")
    history.add("failed")
    assert history.evaluate().problems == ["a is lost: its push was acknowledged, but it never completed"]


def test_checker_reports_a_chained_job_as_lost_only_after_the_previous_job_completed(history: HistoryBuilder) -> None:
    history.add("push")
    history.add("push", "next", after=("a",))
    history.add("start", token=1)
    history.add("done", reply="", token=1)
    assert history.evaluate().problems == []
    history.add("done", token=1)
    assert history.evaluate().problems == ["next is lost: its push was acknowledged, but it never completed"]


def test_checker_reports_job_that_was_never_pushed(history: HistoryBuilder) -> None:
    history.run("ghost")
    assert history.evaluate().problems == ["ghost ran before it was pushed or before its predecessors completed"]


def test_checker_reports_chain_step_that_ran_before_predecessor(history: HistoryBuilder) -> None:
    history.add("push")
    history.add("push", "next", after=("a",))
    history.run("next", token=1)
    history.run("a", token=2)
    assert history.evaluate().problems == ["next ran before it was pushed or before its predecessors completed"]


def test_checker_reports_redelivery_after_completion(history: HistoryBuilder) -> None:
    history.add("push")
    history.run(token=1)
    history.run(token=2)
    assert history.evaluate().problems == ["a completed with token 1, but was leased again with [2]"]


def test_checker_allows_a_job_to_run_twice_if_its_push_was_resent(history: HistoryBuilder) -> None:
    history.add("push", reply="")
    history.run(token=1)
    history.add("push")
    history.run(token=2)
    assert history.evaluate() == CheckResult([], acknowledged=1, runs=2, duplicated=1)


def test_checker_passes_if_the_broker_rejected_a_job_outcome_with_a_stale_lease(history: HistoryBuilder) -> None:
    history.add("push")
    history.add("start", token=1)
    history.add("start", token=2)
    history.add("done", reply="STALE", token=1)
    history.add("done", token=2)
    history.add("done", token=1)  # The broker accepts any report for a completed job.
    assert history.evaluate() == CheckResult([], acknowledged=1, runs=2, recovered=1, duplicated=1, refused=1)


@pytest.mark.parametrize("kind", ["done", "failed", "released"])
def test_checker_fails_if_the_broker_accepted_a_job_outcome_with_a_stale_lease(
    history: HistoryBuilder, kind: Kind
) -> None:
    history.add("push")
    history.add("start", token=1)
    history.add("start", token=2)
    history.add(kind, token=1)
    history.add("done", token=2)
    assert "a: a report with token 1 was accepted after a newer lease" in history.evaluate().problems


def test_checker_reports_decreasing_or_repeated_fencing_tokens(history: HistoryBuilder) -> None:
    history.add("push")
    history.add("start", token=5)
    late = history.add("start", token=4)
    history.add("start", token=6)
    history.add("done", token=6)
    assert history.evaluate().problems == ["a: fencing tokens are not increasing: [5, 4, 6]"]
    late.sent = 0  # The worker fetched earlier and was suspended before it read the reply.
    assert history.evaluate().problems == []
    late.token = 6
    assert "a was leased twice with the same token: [5, 6, 6]" in history.evaluate().problems


def test_checker_reports_run_after_cancellation(history: HistoryBuilder) -> None:
    history.add("push")
    history.add("cancel", reply="cancelled")
    history.run()
    assert history.evaluate().problems == ["a ran after it was cancelled"]


def test_checker_reports_wrong_or_missing_result(history: HistoryBuilder) -> None:
    history.add("push")
    history.add("start", token=1)
    history.add("done", token=1, result=[1])
    history.add("track", reply="success", result=[1])
    assert history.evaluate().problems == []
    history.add("track", reply="success", result=[2])
    history.add("track", reply="unknown")
    assert history.evaluate().problems == [
        "a has a result that no worker reported: [2]",
        "a completed, but TRACK returned unknown",
    ]


@pytest.mark.parametrize(
    ("at_end", "between", "allowed"),
    [
        (False, [], False),
        (False, ["start"], False),
        (False, ["start", "done"], True),
        (False, ["start", "failed"], False),
        (True, ["start", "done"], False),
    ],
)
def test_checker_reports_a_job_accepted_while_another_job_still_holds_the_same_unique_key(
    history: HistoryBuilder, at_end: bool, between: list[Kind], allowed: bool
) -> None:
    unique = {"unique": "k", "unique_for": 60, "unique_at_end": at_end}
    history.add("push", **unique)
    for kind in between:
        history.add(kind, token=1)
    history.add("push", "b", **unique)
    for jid in "a", "b":
        if not (jid == "a" and "done" in between):
            history.run(jid, token=9)
    assert history.evaluate().problems == ([] if allowed else ["a and b were both accepted with the unique key 'k'"])


def test_checker_allows_reuse_of_a_unique_key_after_its_uniqueness_period(history: HistoryBuilder) -> None:
    for jid in "a", "b":
        history.add("push", jid, unique="k", unique_for=60)
        history.now += 60 * S
    for jid in "a", "b":
        history.run(jid)
    assert history.evaluate().problems == []


def test_history_reader_ignores_truncated_line() -> None:
    first = {"step": "w-1", "kind": "push", "jid": "a", "sent": 5}
    replied_at = {"step": "w-1", "replied_at": 9, "reply": "OK"}
    lines = [json.dumps(line).encode() + b"\n" for line in (first, replied_at)]
    assert read(lines) == [Step(kind="push", jid="a", sent=5, replied_at=9, reply="OK")]
    assert read([lines[0], lines[1][:10]]) == [Step(kind="push", jid="a", sent=5)]
