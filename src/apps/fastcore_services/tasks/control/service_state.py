"""The interface through which the control plane reads the running service."""

from typing import Protocol

from fastcore.metrics import Metrics
from fastcore_services.tasks.config import Flags, Tasks
from fastcore_services.tasks.control.history import History
from fastcore_services.tasks.data.server import TaskServer


class ServiceState(Protocol):
    """The parts of the task service that the control plane uses.

    Until the service has started, `server` and `history` are None and the metrics are not set.
    """

    settings: Tasks
    file: str | None
    flags: Flags | None
    started: float
    draining: bool
    server: TaskServer | None
    history: History | None
    metrics: Metrics

    def publish_metrics(self) -> None: ...
