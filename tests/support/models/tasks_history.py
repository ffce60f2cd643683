"""Records the requests and replies of task queue clients, and checks the history against the queue's guarantees.

Each step is written before its request and again after its reply, so a client may be killed in between. The checker
reports only violations that no ordering of concurrent events can explain.

`python tests/support/models/tasks_history.py FILE...` checks the history files of a failed run.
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
"""Tolerance for the end of a uniqueness window, in nanoseconds. The broker reads its clock once per loop iteration."""

Kind = Literal["push", "start", "done", "failed", "released", "cancel", "track"]


class Step(Struct, omit_defaults=True, kw_only=True):
    """One request and its reply. Times are distinct nanoseconds of a clock that all clients share."""

    kind: Kind
    jid: str
    sent: int
    """When the request was sent. For a start, the request is the FETCH."""
    replied_at: int = NEVER
    reply: str = ""
    """Either "OK", an error code, or the result of CANCEL or TRACK. Empty if no reply arrived."""
    wid: str = ""
    token: int = 0
    """The lease's fencing token, for starts and reports."""
    result: Any = None
    unique: str = ""
    """The uniqueness key of a push, held for `unique_for` seconds or until the job ends. The mode "start" cannot be
    checked, because clients do not see a start whose fetch reply was lost.
    """
    unique_for: int = 0
    unique_at_end: bool = False
    """Whether the uniqueness key stays held after the job ends."""
    after: tuple[str, ...] = ()
    """For a chain step, the jobs that must complete first."""
    may_fail: bool = False
    """Whether the pushed job may run out of retries."""
    tracked: bool = False


class Recorder:
    """Writes one client's history."""

    def __init__(self, write: Callable[[bytes], object], clock: Callable[[], int], name: str):
        """`write` must write each line immediately, without buffering."""
        self._write = write
        self._clock = clock
        self._name = name
        self._number = 0

    def sent(self, kind: Kind, jid: str, at: int | None = None, **fields: Any) -> str:
        """Record a request before it is sent, and return the step's name. `at` overrides the send time."""
        self._number += 1
        name = f"{self._name}-{self._number}"
        self._line({"step": name, "kind": kind, "jid": jid, "sent": at or self.now(), **fields})
        return name

    def replied(self, step: str, reply: str = "OK", **fields: Any) -> None:
        self._line({"step": step, "replied_at": self.now(), "reply": reply, **fields})

    def now(self) -> int:
        return self._clock()

    def _line(self, fields: dict[str, Any]) -> None:
        self._write(msgspec.json.encode(fields) + b"\n")


def read(lines: Iterable[bytes]) -> list[Step]:
    """Merge the history lines of any number of clients into steps. Truncated lines are ignored."""
    steps: dict[str, dict[str, Any]] = defaultdict(dict)
    for line in lines:
        if line.endswith(b"\n"):
            fields = msgspec.json.decode(line)
            steps[fields.pop("step")].update(fields)
    return sorted((msgspec.convert(fields, Step) for fields in steps.values()), key=lambda step: step.sent)


class CheckResult(Struct):
    """The violations and statistics of a history. All counts except `runs` and `refused` are numbers of jobs."""

    problems: list[str]
    """Descriptions of the violated guarantees."""
    acknowledged: int = 0
    lost: int = 0
    runs: int = 0
    recovered: int = 0
    """Jobs that completed after a worker had failed to report them in time."""
    duplicated: int = 0
    """Jobs that completed more than once, because of an expired lease or a resent push."""
    refused: int = 0
    """Reports that were rejected as stale."""


class JobHistory:
    """The recorded steps of one job."""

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
    def accepted(self) -> list[Step]:
        """The pushes that the broker acknowledged."""
        return [push for push in self.pushes if push.reply == "OK"]

    def earliest_end(self) -> int:
        """Return the earliest time at which the job may have ended, or NEVER."""
        ends = [*self.done, *(cancel for cancel in self.cancels if cancel.reply != "unknown")]
        if any(push.may_fail for push in self.pushes):
            ends += [report for report in self.reports if report.kind == "failed"]
        return min((step.sent for step in ends), default=NEVER)

    @property
    def was_redelivered(self) -> bool:
        """Whether the job was leased again before the previous worker had reported it."""
        return any(
            later.token > start.token
            and not any(report.token == start.token and report.sent < later.replied_at for report in self.reports)
            for start, later in itertools.permutations(self.starts, 2)
        )

    def may_be_recreated_after(self, moment: int) -> bool:
        """Return whether a resent push may have recreated the job after `moment`, once the broker had deleted it."""
        return len(self.pushes) > 1 and any(push.replied_at > moment for push in self.pushes)


class Checker:
    def __init__(self, steps: Iterable[Step]):
        self.jobs: dict[str, JobHistory] = {}
        for step in steps:
            self.jobs.setdefault(step.jid, JobHistory(step.jid)).add(step)

    def evaluate(self) -> CheckResult:
        summary = CheckResult([])
        for job in self.jobs.values():
            summary.acknowledged += self._must_run(job)
            summary.lost += any(self._check_lost(job))
            summary.runs += len(job.starts)
            summary.duplicated += len({step.token for step in job.done}) > 1
            summary.recovered += bool(job.done) and job.was_redelivered
            summary.refused += sum(report.reply == "STALE" for report in job.reports)
            for check in (
                self._check_lost,
                self._check_unexpected,
                self._check_tokens,
                self._check_runs_after_end,
                self._check_stale_reports,
                self._check_results,
            ):
                summary.problems += check(job)
        summary.problems += self._check_uniqueness()
        return summary

    def _must_run(self, job: JobHistory) -> bool:
        """Return whether the job's push was acknowledged and all of its predecessors completed."""
        return any(
            all(any(step.reply == "OK" for step in self.jobs[other].done) for other in push.after)
            for push in job.accepted
        )

    def _check_lost(self, job: JobHistory) -> Iterable[str]:
        if self._must_run(job) and job.earliest_end() == NEVER:
            yield f"{job.jid} is lost: its push was acknowledged, but it never completed"

    def _check_unexpected(self, job: JobHistory) -> Iterable[str]:
        """Report runs that precede the job's push or the completion of its predecessors."""
        for start in job.starts:
            if not any(
                push.sent < start.replied_at and self._may_follow(push, start.replied_at) for push in job.pushes
            ):
                yield f"{job.jid} ran before it was pushed or before its predecessors completed"

    def _may_follow(self, push: Step, moment: int) -> bool:
        return all(any(step.sent < moment for step in self.jobs[other].done) for other in push.after)

    def _check_tokens(self, job: JobHistory) -> Iterable[str]:
        """Report tokens that repeat or decrease. Overlapping fetches are not ordered, since replies can be delayed."""
        tokens = [start.token for start in job.starts]
        if len(set(tokens)) < len(tokens):
            yield f"{job.jid} was leased twice with the same token: {tokens}"
        for start in job.starts:
            if any(earlier.replied_at < start.sent and earlier.token > start.token for earlier in job.starts):
                yield f"{job.jid}: fencing tokens are not increasing: {tokens}"

    def _check_runs_after_end(self, job: JobHistory) -> Iterable[str]:
        for done in job.done:
            later = [start.token for start in job.starts if start.token > done.token]
            if later and self._took_effect(job, done) and not self._may_be_recreated_after(job, done.sent):
                yield f"{job.jid} completed with token {done.token}, but was leased again with {later}"
        for cancel in job.cancels:
            later = [start.token for start in job.starts if start.sent > cancel.replied_at]
            if later and cancel.reply == "cancelled" and not self._may_be_recreated_after(job, cancel.sent):
                yield f"{job.jid} ran after it was cancelled"

    def _took_effect(self, job: JobHistory, report: Step) -> bool:
        """Return whether `report` certainly ended the lease. The broker also replies OK for jobs that no longer
        exist.
        """
        ends = [*job.cancels, *(done for done in job.done if done.token > report.token)]
        may_fail = any(push.may_fail for push in job.pushes)
        return report.reply == "OK" and not may_fail and all(end.sent > report.replied_at for end in ends)

    def _may_be_recreated_after(self, job: JobHistory, moment: int) -> bool:
        return job.may_be_recreated_after(moment) or any(
            self.jobs[other].may_be_recreated_after(moment) for push in job.pushes for other in push.after
        )

    def _check_stale_reports(self, job: JobHistory) -> Iterable[str]:
        for report in job.reports:
            is_late = any(start.replied_at < report.sent and start.token > report.token for start in job.starts)
            if is_late and self._took_effect(job, report):
                yield f"{job.jid}: a report with token {report.token} was accepted after a newer lease"

    def _check_results(self, job: JobHistory) -> Iterable[str]:
        for track in job.tracks:
            if track.reply == "success" and track.result not in [step.result for step in job.done]:
                yield f"{job.jid} has a result that no worker reported: {track.result!r}"
            was_done = not job.cancels and any(done.replied_at < track.sent and done.reply == "OK" for done in job.done)
            if was_done and track.reply != "success" and not self._may_be_recreated_after(job, job.earliest_end()):
                yield f"{job.jid} completed, but TRACK returned {track.reply}"

    def _check_uniqueness(self) -> Iterable[str]:
        """Report pairs of accepted jobs that must have held the same uniqueness key at the same time."""
        by_key: dict[str, list[tuple[Step, int]]] = defaultdict(list)
        for job in self.jobs.values():
            for push in job.accepted[:1]:
                if push.unique:
                    by_key[push.unique].append((push, self._free_at(job, push)))
        for key, pushes in by_key.items():
            for (one, one_free), (other, other_free) in itertools.combinations(pushes, 2):
                if one_free > other.replied_at and other_free > one.replied_at:
                    yield f"{one.jid} and {other.jid} were both accepted with the unique key {key!r}"

    def _free_at(self, job: JobHistory, push: Step) -> int:
        """Return the earliest time at which the job may have released its uniqueness key."""
        window_end = job.pushes[0].sent + push.unique_for * 1_000_000_000 - SLACK
        return window_end if push.unique_at_end else min(window_end, job.earliest_end())


def check(steps: Iterable[Step]) -> CheckResult:
    return Checker(steps).evaluate()


if __name__ == "__main__":
    summary = check(read(line for name in sys.argv[1:] for line in Path(name).read_bytes().splitlines(True)))
    print(*summary.problems, msgspec.structs.asdict(summary) | {"problems": len(summary.problems)}, sep="\n")
    sys.exit(bool(summary.problems))
