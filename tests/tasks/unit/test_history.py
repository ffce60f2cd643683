"""The checker finds what it is for, and blames the queue for nothing that it did not do."""

import json
from typing import Any

import pytest

from tests.support.models.tasks_history import NEVER, Kind, Step, Verdict, check, read

S = 1_000_000_000


class Story:
    """Steps one after the other, of a second each."""

    def __init__(self) -> None:
        self.steps: list[Step] = []
        self.now = 0

    def add(self, kind: Kind, jid: str = "a", answer: str = "OK", **told: Any) -> Step:
        """answer: empty, none came."""
        self.now += 2 * S
        heard = self.now + S if answer else NEVER
        self.steps.append(
            Step(**{"kind": kind, "jid": jid, "answer": answer, "sent": self.now, "heard": heard, **told})
        )
        return self.steps[-1]

    def run(self, jid: str = "a", token: int = 1, answer: str = "OK") -> None:
        self.add("start", jid, token=token)
        self.add("done", jid, answer, token=token)

    def verdict(self) -> Verdict:
        return check(self.steps)


@pytest.fixture
def story() -> Story:
    return Story()


def test_a_job_that_is_done(story: Story) -> None:
    story.add("push")
    story.run()
    assert story.verdict() == Verdict([], acknowledged=1, runs=1)


def test_lost(story: Story) -> None:
    story.add("push", "refused", "FULL")
    story.add("push", "unheard", "")
    story.add("push", "cancelled")
    story.add("cancel", "cancelled", "cancelled")
    story.add("push", "mortal", mortal=True)
    story.add("start", "mortal")
    story.add("failed", "mortal")
    assert story.verdict().problems == []
    story.add("push")
    story.add("start")
    story.add("failed")
    assert story.verdict().problems == ["a is lost: it was acknowledged, and never done"]


def test_one_that_follows_is_lost_only_when_its_turn_had_come(story: Story) -> None:
    story.add("push")
    story.add("push", "next", after=("a",))
    story.add("start", token=1)
    story.add("done", answer="", token=1)
    assert story.verdict().problems == []
    story.add("done", token=1)
    assert story.verdict().problems == ["next is lost: it was acknowledged, and never done"]


def test_unexpected(story: Story) -> None:
    story.run("ghost")
    assert story.verdict().problems == ["ghost ran and was never sent, or comes later"]


def test_one_that_follows_came_too_early(story: Story) -> None:
    story.add("push")
    story.add("push", "next", after=("a",))
    story.run("next", token=1)
    story.run("a", token=2)
    assert story.verdict().problems == ["next ran and was never sent, or comes later"]


def test_given_out_again_after_its_end(story: Story) -> None:
    story.add("push")
    story.run(token=1)
    story.run(token=2)
    assert story.verdict().problems == ["a was done with token 1, and given out again with [2]"]


def test_one_that_was_pushed_again_is_a_new_one(story: Story) -> None:
    story.add("push", answer="")
    story.run(token=1)
    story.add("push")
    story.run(token=2)
    assert story.verdict() == Verdict([], acknowledged=1, runs=2, duplicated=1)


def test_a_worker_that_lost_it_and_is_too_late(story: Story) -> None:
    story.add("push")
    story.add("start", token=1)
    story.add("start", token=2)
    story.add("done", answer="STALE", token=1)
    story.add("done", token=2)
    story.add("done", token=1)  # of a job that is gone: it was done
    assert story.verdict() == Verdict([], acknowledged=1, runs=2, recovered=1, duplicated=1, refused=1)


@pytest.mark.parametrize("kind", ["done", "failed", "released"])
def test_two_have_it_and_the_wrong_one_is_believed(story: Story, kind: Kind) -> None:
    story.add("push")
    story.add("start", token=1)
    story.add("start", token=2)
    story.add(kind, token=1)
    story.add("done", token=2)
    assert "a: a report with token 1 was taken when another worker had it" in story.verdict().problems


def test_tokens(story: Story) -> None:
    story.add("push")
    story.add("start", token=5)
    late = story.add("start", token=4)
    story.add("start", token=6)
    story.add("done", token=6)
    assert story.verdict().problems == ["a: tokens do not grow: [5, 4, 6]"]
    late.sent = 0  # asked for before, and heard after it was stopped for a while
    assert story.verdict().problems == []
    late.token = 6
    assert "a was given out twice with one token: [5, 6, 6]" in story.verdict().problems


def test_cancelled_and_run(story: Story) -> None:
    story.add("push")
    story.add("cancel", answer="cancelled")
    story.run()
    assert story.verdict().problems == ["a ran after it was cancelled"]


def test_results(story: Story) -> None:
    story.add("push")
    story.add("start", token=1)
    story.add("done", token=1, result=[1])
    story.add("track", answer="success", result=[1])
    assert story.verdict().problems == []
    story.add("track", answer="success", result=[2])
    story.add("track", answer="unknown")
    assert story.verdict().problems == ["a has a result that nobody sent: [2]", "a was done, and is said to be unknown"]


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
def test_two_that_are_alike(story: Story, at_end: bool, between: list[Kind], allowed: bool) -> None:
    like = {"unique": "k", "unique_for": 60, "unique_at_end": at_end}
    story.add("push", **like)
    for kind in between:
        story.add(kind, token=1)
    story.add("push", "b", **like)
    for jid in "a", "b":
        if not (jid == "a" and "done" in between):
            story.run(jid, token=9)
    assert story.verdict().problems == ([] if allowed else ["a and b were both taken, and both are 'k'"])


def test_two_that_are_alike_one_after_the_window_of_the_other(story: Story) -> None:
    for jid in "a", "b":
        story.add("push", jid, unique="k", unique_for=60)
        story.now += 60 * S
    for jid in "a", "b":
        story.run(jid)
    assert story.verdict().problems == []


def test_what_a_killed_client_has_left() -> None:
    first = {"step": "w-1", "kind": "push", "jid": "a", "sent": 5}
    heard = {"step": "w-1", "heard": 9, "answer": "OK"}
    lines = [json.dumps(line).encode() + b"\n" for line in (first, heard)]
    assert read(lines) == [Step(kind="push", jid="a", sent=5, heard=9, answer="OK")]
    assert read([lines[0], lines[1][:10]]) == [Step(kind="push", jid="a", sent=5)]
