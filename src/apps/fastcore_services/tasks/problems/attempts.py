"""Observes the tasks whose jobs keep failing, or keep losing their workers."""

from collections.abc import Iterator

from fastcore_services.common.problems.checks import Check
from fastcore_services.common.problems.conditions import Observation
from fastcore_services.common.problems.outcomes import LONG_MEMORY_SECONDS, Outcomes, Totals
from fastcore_services.common.problems.wording import count, duration, quote
from fastcore_services.tasks.problems.conditions import FAILING, WORKERS_LOST
from fastcore_services.tasks.store.counters import QueueCounters

FAILURE_SHARE = 0.2


class AttemptCheck(Check):
    """Observes the attempts that this broker has seen end."""

    def __init__(self, counters: QueueCounters):
        self._counters = counters
        self._failed = Outcomes(LONG_MEMORY_SECONDS)
        self._lost = Outcomes(LONG_MEMORY_SECONDS)

    def sample(self, now: float) -> None:
        failed = {}
        lost = {}
        for name, task in self._counters.tasks.items():
            attempts = sum(task.attempts.values())
            failed[name] = Totals(attempts, task.attempts["failed"])
            lost[name] = Totals(attempts, task.attempts["lost"])
        self._failed.record(now, failed)
        self._lost.record(now, lost)

    def observe(self) -> Iterator[Observation]:
        for task, attempts, failures, seconds in self._failed.failing(FAILURE_SHARE):
            numbers = f"{failures:,} of {count(attempts, 'attempt')} in {duration(seconds)}"
            error_type = self._counters.tasks[task].last_error_type
            cause = f", most recently with {quote(error_type)}" if error_type else ""
            yield FAILING.observed(f"The task {quote(task)} has failed in {numbers}{cause}.", task)
        for task, attempts, failures, seconds in self._lost.failing():
            numbers = f"{failures:,} of {count(attempts, 'attempt')} in {duration(seconds)}"
            yield WORKERS_LOST.observed(f"The task {quote(task)} has lost its worker in {numbers}.", task)
