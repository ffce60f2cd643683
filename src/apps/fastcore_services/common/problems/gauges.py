"""Exports an instance's problems as metrics."""

import contextlib
from collections.abc import Iterable

from fastcore.metrics import Gauge, Metrics
from fastcore_services.common.problems.listing import Problem


class ProblemGauges:
    """Keeps one series of `fastcore_problem` at 1 for each open problem of this instance."""

    def __init__(self, metrics: Metrics, service: str):
        self._metrics = metrics
        self._service = service
        self._gauges: dict[str, Gauge] = {}
        self._has_unused_series = False
        self.checks = metrics.counter(
            "fastcore_problem_checks", "Times that the instance has checked for problems", service=service
        )

    def publish(self, problems: Iterable[Problem]) -> None:
        """Export `problems`, and free the series of all others."""
        current = {problem.key: problem for problem in problems}
        for key in self._gauges.keys() - current.keys():
            self._gauges.pop(key).set(0)
            self._has_unused_series = True
        for key in current.keys() - self._gauges.keys():
            self._gauges[key] = self._create(current[key])
        for gauge in self._gauges.values():
            gauge.set(1)
        if self._has_unused_series:
            with contextlib.suppress(TimeoutError):
                # The registry keeps the series whose gauges are still in use.
                self._metrics.remove(lambda labels: "problem" in labels)
                self._has_unused_series = False

    def _create(self, problem: Problem) -> Gauge:
        return self._metrics.gauge(
            "fastcore_problem",
            "1 while a problem is open",
            service=self._service,
            problem=problem.name,
            severity=problem.severity,
            subject=problem.subject[:100],
            runbook=problem.runbook,
        )
