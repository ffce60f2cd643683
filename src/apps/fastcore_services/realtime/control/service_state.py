"""The part of the running service that the control plane depends on."""

from typing import Protocol

from fastcore._internal.fanout import Fanout
from fastcore.metrics import Metrics
from fastcore_services.common.control.history import History
from fastcore_services.common.problems.monitor import Monitor
from fastcore_services.realtime.collab.room_manager import RoomManager
from fastcore_services.realtime.config.settings import Flags, Realtime
from fastcore_services.realtime.data.node import Node


class ServiceState(Protocol):
    """The attributes of `RealtimeService` that the admin endpoints read.

    Until the service has started, `node` is None, and `metrics` and `fanout` must not be accessed.
    """

    settings: Realtime
    file: str | None
    flags: Flags | None
    started: float
    draining: bool
    node: Node | None
    history: History | None
    monitor: Monitor | None
    rooms: RoomManager | None
    metrics: Metrics
    fanout: Fanout
