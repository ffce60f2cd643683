"""Declares the conditions that a service watches for, and those that all services have in common."""

import enum
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Literal, NamedTuple

Severity = Literal["critical", "warning"]
CRITICAL: Severity = "critical"
"""Users get errors or work has stopped, so somebody must act now."""
WARNING: Severity = "warning"


class Layer(enum.IntEnum):
    """Where a problem lies. A problem can cause those of later layers, so it is listed above them."""

    DEPENDENCY = 0
    """A database, a disk or a limit of a store."""
    PROCESS = 1
    """A process that is missing or frozen, or its configuration."""
    SERVICE = 2
    """What one service sees of another."""
    SYMPTOM = 3
    """Requests and jobs that fail or wait."""


@dataclass(frozen=True, slots=True)
class Condition:
    """Something that can be wrong. `ConditionTable.add` describes the fields."""

    name: str
    severity: Severity
    layer: Layer
    advice: str
    runbook: str
    after: float
    is_local: bool

    def observed(self, summary: str, subject: str = "", advice: str = "", detail: str = "") -> Observation:
        """Return the observation that this condition holds.

        Args:
            summary: A sentence with the numbers of this moment.
            subject: The queue, route or other thing concerned. Each subject has a problem of its own.
            advice: Replaces the condition's general advice.
            detail: A further sentence that may contain a secret, such as a request's path or a line of a file. It is
                not posted to the webhook.
        """
        return Observation(self, summary, subject, advice or self.advice, detail)


class Observation(NamedTuple):
    """A condition that holds at this moment."""

    condition: Condition
    summary: str
    subject: str
    advice: str
    detail: str


class ConditionTable:
    """The conditions whose entries are on the runbook page `page`."""

    def __init__(self, page: str):
        self.runbook = f"docs/deployment/runbooks/{page}.md"
        self._conditions: list[Condition] = []

    def add(
        self, name: str, severity: Severity, layer: Layer, advice: str, *, after: float = 0, is_local: bool = False
    ) -> Condition:
        """Declare a condition, and return it.

        Args:
            advice: What to do first, in a sentence or two.
            after: The seconds for which it must hold to become a problem. They must cover an ordinary restart.
            is_local: Whether it concerns only the instance that observes it, and not the whole fleet.
        """
        condition = Condition(name, severity, layer, advice, f"{self.runbook}#{name.lower()}", after, is_local)
        self._conditions.append(condition)
        return condition

    def __iter__(self) -> Iterator[Condition]:
        return iter(self._conditions)


COMMON = ConditionTable("common")

POSTGRES_UNAVAILABLE = COMMON.add(
    "PostgresUnavailable",
    CRITICAL,
    Layer.DEPENDENCY,
    "Test the database with `pg_isready`, and look for locks in pg_stat_activity. Do not restart fastcore.",
    after=10,
)
DISK_FULL = COMMON.add(
    "DiskFull", CRITICAL, Layer.DEPENDENCY, "Free space or enlarge the volume. No restart is needed.", is_local=True
)
DISK_NEARLY_FULL = COMMON.add(
    "DiskNearlyFull", WARNING, Layer.DEPENDENCY, "Free space or enlarge the volume.", is_local=True
)
SERVICE_DOWN = COMMON.add(
    "ServiceDown", CRITICAL, Layer.PROCESS, "Read the end of its log, and start it again.", after=25
)
INSTANCE_DOWN = COMMON.add(
    "InstanceDown",
    WARNING,
    Layer.PROCESS,
    "Read the end of its log, and start it again. Until then, do not stop another instance of this service.",
    after=25,
)
RELOAD_REFUSED = COMMON.add(
    "ReloadRefused",
    WARNING,
    Layer.PROCESS,
    "Correct the error or restore the previous version, and reload. Until then, a restart may fail.",
    is_local=True,
)
BACKGROUND_TASK_FAILING = COMMON.add(
    "BackgroundTaskFailing",
    CRITICAL,
    Layer.PROCESS,
    "The log has the traceback. Restart the instance, and report the bug.",
    is_local=True,
)
CHECKS_STALLED = COMMON.add(
    "ChecksStalled",
    WARNING,
    Layer.PROCESS,
    "Read the instance's log, and check that it gets CPU time.",
    is_local=True,
)
WEBHOOK_FAILING = COMMON.add(
    "WebhookFailing", WARNING, Layer.SERVICE, "Check the URL in `problems.webhook`.", after=30, is_local=True
)
LOG_LINES_DROPPED = COMMON.add(
    "LogLinesDropped",
    WARNING,
    Layer.SYMPTOM,
    "Check the log collector, or the disk that holds the log.",
    is_local=True,
)
