"""The interface through which the control plane reads the running service."""

from typing import Protocol

from fastcore.metrics import Metrics
from fastcore_services.common.problems.monitor import Monitor
from fastcore_services.tasks.config import Flags, Tasks
from fastcore_services.tasks.control.history import History
from fastcore_services.tasks.data.server import TaskServer
from fastcore_services.tasks.summary import CachedQuery, Summary


class ServiceState(Protocol):
    """The parts of the task service that the control plane uses.

    Until the service has started, `server`, `history` and `monitor` are None, and `metrics` and `summary` are not set.
    """

    settings: Tasks
    file: str | None
    flags: Flags | None
    started: float
    draining: bool
    server: TaskServer | None
    history: History | None
    monitor: Monitor | None
    metrics: Metrics
    summary: CachedQuery[Summary]

    def publish_metrics(self) -> None: ...
