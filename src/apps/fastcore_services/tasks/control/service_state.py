"""The interface through which the control plane reads the running service."""

from typing import Protocol

from fastcore.metrics import Metrics
from fastcore_services.tasks.config import Flags, Tasks
from fastcore_services.tasks.control.history import History
from fastcore_services.tasks.data.server import TaskServer
from fastcore_services.tasks.metrics import MetricsPublisher


class ServiceState(Protocol):
    """The service's settings and components. Until it starts, `server` and `history` are None and metrics are unset."""

    settings: Tasks
    file: str | None
    flags: Flags | None
    started: float
    draining: bool
    server: TaskServer | None
    history: History | None
    metrics: Metrics
    publisher: MetricsPublisher
