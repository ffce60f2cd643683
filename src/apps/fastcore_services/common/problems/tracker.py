"""Turns observations that last into problems, and closes the problems that have ended. Does no I/O."""

from collections import Counter
from collections.abc import Iterable
from datetime import datetime
from typing import NamedTuple

from msgspec import Struct

from fastcore_services.common.problems.conditions import Observation
from fastcore_services.common.problems.listing import Problem
from fastcore_services.common.problems.wording import sanitize

CLOSE_SECONDS = 15.0
"""How long a condition must have been absent for its problem to close, so that a short pause does not close it."""
JITTER_SECONDS = 1.0  # Checks are a little early or late, which must not cost a whole interval.
SUBJECTS_MAX = 10
MORE = "(more)"


class Entry(Struct):
    """A condition that holds, or has held until recently. The times are seconds on the monotonic clock."""

    problem: Problem
    first_seen: float
    last_seen: float
    is_open: bool = False


class Changes(NamedTuple):
    opened: list[Problem]
    closed: list[Problem]


class Tracker(Struct):
    """The state of one instance's conditions. It is serializable, so that another worker can continue with it."""

    entries: dict[str, Entry] = {}

    def update(
        self, observations: Iterable[Observation], now: float, date: datetime, *, may_close: bool = True
    ) -> Changes:
        """Record what holds at the monotonic time `now`, which is `date`, and return the problems that have changed."""
        changes = Changes([], [])
        seen = set()
        for observation in self._limit(observations):
            problem = describe(observation, date)
            if problem.key in seen:
                continue
            seen.add(problem.key)
            entry = self.entries.setdefault(problem.key, Entry(problem, now, now))
            problem.since = entry.problem.since
            entry.problem = problem
            entry.last_seen = now
            if not entry.is_open and now - entry.first_seen + JITTER_SECONDS >= observation.condition.after:
                entry.is_open = True
                changes.opened.append(problem)
        for key in self.entries.keys() - seen:
            entry = self.entries[key]
            if not entry.is_open:
                del self.entries[key]
            elif may_close and now - entry.last_seen + JITTER_SECONDS >= CLOSE_SECONDS:
                del self.entries[key]
                changes.closed.append(entry.problem)
            else:
                entry.problem.is_recovering = True
        return changes

    def problems(self) -> list[Problem]:
        """Return the open problems."""
        return [entry.problem for entry in self.entries.values() if entry.is_open]

    def holding(self) -> list[Problem]:
        """Return what held at the last update, whether or not it has become a problem."""
        return [entry.problem for entry in self.entries.values() if not entry.problem.is_recovering]

    def _limit(self, observations: Iterable[Observation]) -> list[Observation]:
        """Keep SUBJECTS_MAX subjects of each condition, and replace the others with one observation that counts them.

        Known subjects go first, because one that gave way to another would be reported as closed.
        """
        ordered = sorted(observations, key=lambda each: f"{each.condition.name} {each.subject}" not in self.entries)
        kept = []
        totals = Counter(each.condition for each in ordered)
        taken = Counter[str]()
        for observation in ordered:
            condition = observation.condition
            taken[condition.name] += 1
            if taken[condition.name] <= SUBJECTS_MAX:
                kept.append(observation)
            elif taken[condition.name] == SUBJECTS_MAX + 1:
                summary = f"There are {totals[condition] - SUBJECTS_MAX:,} more like this: {observation.summary}"
                kept.append(condition.observed(summary, MORE))
        return kept


def describe(observation: Observation, since: datetime) -> Problem:
    """Return the problem that `observation` would be if it had held since `since`."""
    condition = observation.condition
    return Problem(
        name=condition.name,
        subject=sanitize(observation.subject),
        severity=condition.severity,
        summary=sanitize(f"{observation.summary} {observation.detail}"),
        brief=sanitize(observation.summary),
        advice=observation.advice,
        since=since,
        runbook=condition.runbook,
        layer=condition.layer,
        is_local=condition.is_local,
    )
