"""The interface through which the control plane reads the running service."""

from typing import Protocol

from fastcore._internal.kvserver import Node
from fastcore.metrics import Metrics
from fastcore_services.common.control.history import History
from fastcore_services.common.problems.monitor import Monitor
from fastcore_services.kv.cluster.runtime import ClusterRuntime
from fastcore_services.kv.config import Flags, Kv
from fastcore_services.kv.metrics import NodeMetrics


class ServiceState(Protocol):
    """The attributes of `KvService` that the endpoints use."""

    settings: Kv
    file: str | None
    flags: Flags | None
    started: float
    draining: bool
    node: Node | None
    """None until the service has loaded its data."""
    cluster: ClusterRuntime | None
    """None before startup, and on a standalone node."""
    history: History | None
    monitor: Monitor | None
    metrics: Metrics
    node_metrics: NodeMetrics
