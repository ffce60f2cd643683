"""What clients of a task queue asked and heard, written down while they did it, and what it says of the queue.

Each step is written when it is sent and again when its answer has come, so that a client may be killed in between.
Nothing is assumed of what happened at the broker between the two: a fault is only what no order of events explains.

`python tests/support/models/tasks_history.py FILE...` judges a history that a failed run has left.
"""

import itertools
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Literal

import msgspec
from msgspec import Struct

NEVER = 1 << 62
SLACK = 100_000_000
"""Nanoseconds by which the end of a uniqueness window may be misjudged: the broker reads its clock once a turn."""

Kind = Literal["push", "start", "done", "failed", "released", "cancel", "track"]


class Step(Struct, omit_defaults=True, kw_only=True):
    """Times are nanoseconds of one clock, the same for all clients; no two steps have the same."""

    kind: Kind
    jid: str
    sent: int
    """Of a start: when its FETCH was sent."""
    heard: int = NEVER
    answer: str = ""
    """"OK", the code of a refusal, or what CANCEL and TRACK say; empty: none came, and it may have been carried out."""
    wid: str = ""
    token: int = 0
    """Of a start and of a report: the number of the lease."""
    result: Any = None
    unique: str = ""
    """Of a push: no other with the same may be taken for `unique_for` seconds, or until it ends. (Until it starts is nothing to
    be judged from outside: a lease whose answer was lost is a start nobody has seen.)"""
    unique_for: int = 0
    unique_at_end: bool = False
    """Also when it has ended."""
    after: tuple[str, ...] = ()
    """Of a push: it comes when these are done, for it is in the `then` of one or the callback of a batch of them."""
    mortal: bool = False
    """Of a push: it may be dead when it has failed, or gone."""
    tracked: bool = False


class Recorder:
    """One client's."""

    def __init__(self, write: Callable[[bytes], object], clock: Callable[[], int], name: str):
        """write: must take a line at once, as the `write` of a file without a buffer does."""
        self._write, self._clock, self._name, self._number = write, clock, name, 0

    def sent(self, kind: Kind, jid: str, at: int | None = None, **told: Any) -> str:
        """Before it is sent: the name of the step. at: of a start, when its FETCH was sent (`now`)."""
        self._number += 1
        name = f"{self._name}-{self._number}"
        self._line({"step": name, "kind": kind, "jid": jid, "sent": at or self.now(), **told})
        return name

    def heard(self, step: str, answer: str = "OK", **told: Any) -> None:
        self._line({"step": step, "heard": self.now(), "answer": answer, **told})

    def now(self) -> int:
        return self._clock()

    def _line(self, told: dict[str, Any]) -> None:
        self._write(msgspec.json.encode(told) + b"\n")


def read(lines: Iterable[bytes]) -> list[Step]:
    """Of any number of clients, one after the other or mixed. A line cut off by the end of its client is none."""
    steps: dict[str, dict[str, Any]] = defaultdict(dict)
    for line in lines:
        if line.endswith(b"\n"):
            told = msgspec.json.decode(line)
            steps[told.pop("step")].update(told)
    return sorted((msgspec.convert(told, Step) for told in steps.values()), key=lambda step: step.sent)


class Verdict(Struct):
    """Jobs, but for `runs`, `refused` and `problems`."""

    problems: list[str]
    """Empty, or the queue has broken its word."""
    acknowledged: int = 0
    runs: int = 0
    recovered: int = 0
    """Done after a worker had it that was never heard of again, or not in time."""
    duplicated: int = 0
    """Done more than once: a worker that had lost it went on, or its producer pushed it again."""
    refused: int = 0
    """Reports that came too late."""


class Job:
    """What was asked and heard of one."""

    def __init__(self, jid: str):
        self.jid = jid
        self.pushes: list[Step] = []
        self.starts: list[Step] = []
        self.reports: list[Step] = []
        self.cancels: list[Step] = []
        self.tracks: list[Step] = []

    def add(self, step: Step) -> None:
        lists = {"push": self.pushes, "start": self.starts, "cancel": self.cancels, "track": self.tracks}
        lists.get(step.kind, self.reports).append(step)

    @property
    def done(self) -> list[Step]:
        return [step for step in self.reports if step.kind == "done"]

    @property
    def taken(self) -> list[Step]:
        """Pushes that were answered OK."""
        return [push for push in self.pushes if push.answer == "OK"]

    def may_end(self) -> int:
        """It was there before then, if ever."""
        ends = [*self.done, *(cancel for cancel in self.cancels if cancel.answer != "unknown")]
        if any(push.mortal for push in self.pushes):
            ends += [report for report in self.reports if report.kind == "failed"]
        return min((step.sent for step in ends), default=NEVER)

    @property
    def was_left(self) -> bool:
        """It was given out anew, and who had it before had not said what became of it."""
        return any(
            later.token > start.token
            and not any(report.token == start.token and report.sent < later.heard for report in self.reports)
            for start, later in itertools.permutations(self.starts, 2)
        )

    def is_new_after(self, moment: int) -> bool:
        """Whether its producer, who heard no answer, may have pushed it once more: to a queue that is done with a job and has
        forgotten it, that is a new one."""
        return len(self.pushes) > 1 and any(push.heard > moment for push in self.pushes)


class Checker:
    def __init__(self, steps: Iterable[Step]):
        self.jobs: dict[str, Job] = {}
        for step in steps:
            self.jobs.setdefault(step.jid, Job(step.jid)).add(step)

    def verdict(self) -> Verdict:
        verdict = Verdict([])
        for job in self.jobs.values():
            verdict.acknowledged += self._must_run(job)
            verdict.runs += len(job.starts)
            verdict.duplicated += len({step.token for step in job.done}) > 1
            verdict.recovered += bool(job.done) and job.was_left
            verdict.refused += sum(report.answer == "STALE" for report in job.reports)
            for check in (self._lost, self._unknown, self._tokens, self._after_its_end, self._stale, self._result):
                verdict.problems += check(job)
        verdict.problems += self._alike()
        return verdict

    def _must_run(self, job: Job) -> bool:
        """Its producer was told that it is there. One that follows others is there when they are done."""
        return any(
            all(any(step.answer == "OK" for step in self.jobs[other].done) for other in push.after)
            for push in job.taken
        )

    def _lost(self, job: Job) -> Iterable[str]:
        if self._must_run(job) and job.may_end() == NEVER:
            yield f"{job.jid} is lost: it was acknowledged, and never done"

    def _unknown(self, job: Job) -> Iterable[str]:
        """It ran, and nobody had sent it, or it was not its turn."""
        for start in job.starts:
            if not any(push.sent < start.heard and self._may_follow(push, start.heard) for push in job.pushes):
                yield f"{job.jid} ran and was never sent, or comes later"

    def _may_follow(self, push: Step, moment: int) -> bool:
        return all(any(step.sent < moment for step in self.jobs[other].done) for other in push.after)

    def _tokens(self, job: Job) -> Iterable[str]:
        """Of leases that came one after the other. A worker that was stopped may hear late of one that is long over."""
        tokens = [start.token for start in job.starts]
        if len(set(tokens)) < len(tokens):
            yield f"{job.jid} was given out twice with one token: {tokens}"
        for start in job.starts:
            if any(earlier.heard < start.sent and earlier.token > start.token for earlier in job.starts):
                yield f"{job.jid}: tokens do not grow: {tokens}"

    def _after_its_end(self, job: Job) -> Iterable[str]:
        for done in job.done:
            later = [start.token for start in job.starts if start.token > done.token]
            if later and self._was_taken(job, done) and not self._is_new_after(job, done.sent):
                yield f"{job.jid} was done with token {done.token}, and given out again with {later}"
        for cancel in job.cancels:
            later = [start.token for start in job.starts if start.sent > cancel.heard]
            if later and cancel.answer == "cancelled" and not self._is_new_after(job, cancel.sent):
                yield f"{job.jid} ran after it was cancelled"

    def _was_taken(self, job: Job, report: Step) -> bool:
        """It is what ended the lease. (Of a job that is gone any report is answered OK, and changes nothing.)"""
        ends = [*job.cancels, *(done for done in job.done if done.token > report.token)]
        mortal = any(push.mortal for push in job.pushes)
        return report.answer == "OK" and not mortal and all(end.sent > report.heard for end in ends)

    def _is_new_after(self, job: Job, moment: int) -> bool:
        return job.is_new_after(moment) or any(
            self.jobs[other].is_new_after(moment) for push in job.pushes for other in push.after
        )

    def _stale(self, job: Job) -> Iterable[str]:
        for report in job.reports:
            is_late = any(start.heard < report.sent and start.token > report.token for start in job.starts)
            if is_late and self._was_taken(job, report):
                yield f"{job.jid}: a report with token {report.token} was taken when another worker had it"

    def _result(self, job: Job) -> Iterable[str]:
        for track in job.tracks:
            if track.answer == "success" and track.result not in [step.result for step in job.done]:
                yield f"{job.jid} has a result that nobody sent: {track.result!r}"
            was_done = not job.cancels and any(done.heard < track.sent and done.answer == "OK" for done in job.done)
            if was_done and track.answer != "success" and not self._is_new_after(job, job.may_end()):
                yield f"{job.jid} was done, and is said to be {track.answer}"

    def _alike(self) -> Iterable[str]:
        """Two that are alike were both taken, and whichever came first was still there when the other did."""
        alike: dict[str, list[tuple[Step, int]]] = defaultdict(list)
        for job in self.jobs.values():
            for push in job.taken[:1]:
                if push.unique:
                    alike[push.unique].append((push, self._free_at(job, push)))
        for key, pushes in alike.items():
            for (one, one_free), (other, other_free) in itertools.combinations(pushes, 2):
                if one_free > other.heard and other_free > one.heard:
                    yield f"{one.jid} and {other.jid} were both taken, and both are {key!r}"

    def _free_at(self, job: Job, push: Step) -> int:
        """Others like it were refused before then."""
        over = job.pushes[0].sent + push.unique_for * 1_000_000_000 - SLACK
        return over if push.unique_at_end else min(over, job.may_end())


def check(steps: Iterable[Step]) -> Verdict:
    return Checker(steps).verdict()


if __name__ == "__main__":
    verdict = check(read(line for name in sys.argv[1:] for line in Path(name).read_bytes().splitlines(True)))
    print(*verdict.problems, msgspec.structs.asdict(verdict) | {"problems": len(verdict.problems)}, sep="\n")
    sys.exit(bool(verdict.problems))
