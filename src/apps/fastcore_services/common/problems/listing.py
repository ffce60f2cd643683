"""The problems as the API presents them, and their order."""

from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import replace

from fastcore_services.common.problems.conditions import CRITICAL, Severity


class Problem(Struct, kw_only=True):
    """A condition that has lasted long enough to need attention."""

    name: str
    subject: str
    """The queue, route, instance or other thing concerned. With `name`, it identifies the problem."""
    severity: Severity
    summary: str
    brief: str
    """The summary without the details that may contain a secret, such as a request's path. The webhook gets this."""
    advice: str
    since: Annotated[datetime, Meta(tz=True)]
    """When the condition began to hold."""
    runbook: str
    """A path in fastcore's repository."""
    layer: int
    """From 0 for a dependency to 3 for a symptom."""
    is_local: bool = False
    """Whether it concerns only the instance that has observed it."""
    is_recovering: bool = False
    """Whether the condition has just ceased to hold. The problem is closed unless it returns."""
    instances: list[str] = []
    """The instances that observe it, by their names in the console."""

    @property
    def key(self) -> str:
        return f"{self.name} {self.subject}"


class Report(Struct, kw_only=True):
    """The open problems, with the critical ones first, and causes above their symptoms."""

    service: str
    problems: list[Problem] = []
    has_webhook: bool = False
    """Whether this instance posts problems to a webhook."""


def merge(problems_by_instance: Mapping[str, Iterable[Problem]]) -> list[Problem]:
    """Return one sorted list, in which a problem that several instances observe appears once."""
    merged: dict[str, Problem] = {}
    for instance, problems in problems_by_instance.items():
        for problem in problems:
            known = merged.get(problem.key)
            if known is None:
                merged[problem.key] = replace(problem, instances=[instance])
                continue
            # The sentence of an instance that still observes the condition has the current numbers.
            current = problem if known.is_recovering else known
            since = min(known.since, problem.since)
            merged[problem.key] = replace(current, since=since, instances=[*known.instances, instance])
    return sorted(merged.values(), key=_position)


def _position(problem: Problem) -> tuple[bool, bool, int, datetime, str]:
    # Severity precedes the layer, so that an old warning about a disk does not stand above today's outage.
    return problem.is_recovering, problem.severity != CRITICAL, problem.layer, problem.since, problem.key
