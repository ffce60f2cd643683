"""Assembles the control plane's WSGI application."""

from typing import Any

import falcon

from fastcore_services.common.config.credentials import accepted_values
from fastcore_services.common.control.app import create_control_app
from fastcore_services.common.control.audit import AuditTrail
from fastcore_services.common.control.guard import DataPlaneAuth, data_plane_auth
from fastcore_services.common.control.statistics import statistics
from fastcore_services.common.problems.monitor import Monitor
from fastcore_services.common.ui import pages
from fastcore_services.kv.config import load_settings
from fastcore_services.kv.control.cluster import ClusterViews
from fastcore_services.kv.control.data_api.endpoints import READ_PATHS, DataViews
from fastcore_services.kv.control.node import NodeViews
from fastcore_services.kv.control.state import ServiceState
from fastcore_services.kv.metrics import CHARTED
from fastcore_services.kv.storage_errors import has_failed

STATISTICS = (
    "Time series of equal length: clients, keys, memory, rates per second, and fsync latency in seconds (null if "
    "there was no fsync)."
)
NO_LEADER = "there is no leader: an election is in progress, or a majority of the nodes is unreachable"
NO_GROUP_LEADER = "some groups have no leader: a majority of their replicas is unreachable"
STARTUP_PATHS = frozenset({"/cluster", "/cluster/bootstrap"})
"""Endpoints that are needed before there is a leader. They expose no client data and change no existing cluster."""


def create_app(service: ServiceState) -> falcon.App[Any, Any]:
    """Create the control plane's Falcon application for `service`."""
    return create_control_app(
        "kv",
        Plane(service),
        [
            *(ClusterViews(service).endpoints if service.settings.is_clustered else []),
            *NodeViews(service).endpoints,
            *DataViews(service).endpoints,
            statistics(CHARTED, STATISTICS, lambda: service.history),
            *pages.endpoints("kv"),
        ],
        loaded=lambda: load_settings(service.file, flags=service.flags),
        outer=[AuditTrail(service.settings.audit_log, exclude=READ_PATHS)],
        data_plane=_data_plane_auth(service),
    )


def _data_plane_auth(service: ServiceState) -> DataPlaneAuth:
    settings = service.settings
    if settings.acl_file or data_plane_auth(accepted_values(settings, "password"), settings.tls):
        return DataPlaneAuth(accepted_values(settings, "password"))
    return DataPlaneAuth((), lambda path: _requires_login(service, path))


def _requires_login(service: ServiceState, path: str) -> bool:
    """Return whether a command has restricted the default user. Raises HTTP 503 if the node cannot know that yet."""
    if service.node is None:
        return False
    stats = service.node.stats()
    if stats["users_unconfirmed"] and path not in STARTUP_PATHS:
        raise falcon.HTTPServiceUnavailable(
            description="this node has not caught up with a leader since it started, so it cannot tell whether clients "
            "must authenticate; try again later, or set a control_token in the config"
        )
    return bool(stats["requires_login"])


class Plane:
    """Provides the node's readiness, status and metrics to the shared control endpoints."""

    def __init__(self, service: ServiceState):
        self._service = service
        self.settings = service.settings
        self.started = service.started

    @property
    def monitor(self) -> Monitor | None:
        return self._service.monitor

    def not_ready(self) -> list[str]:
        """Return the reasons why this node should get no traffic. The list is empty if it is ready."""
        node = self._service.node
        if node is None:
            return ["the service has not started"]
        stats = node.stats()
        cluster = self._service.cluster
        error = cluster.agent.membership_error() if cluster else ""
        reasons = []
        if self._service.draining:
            reasons.append("stopping")
        if error:
            reasons.append(error)
        if has_failed(stats):
            reasons.append("the node is read-only because the log cannot be written")
        if not stats["ready"] and not error:
            reasons.append(NO_LEADER if self.settings.is_replicated else NO_GROUP_LEADER)
            if stats["full"]:
                reasons.append("the disk is full")
        return reasons

    def status(self) -> dict[str, Any]:
        """Return the node's ID and mode, and those of its statistics that apply to its configuration."""
        node = self._service.node
        if node is None:
            return {}
        stats = node.stats()
        shown = ["clients", "blocked", "subscribers", "keys", "expires", "bytes", "log_bytes", "commands"]
        shown += ["leaderless_keys"] if self.settings.leaderless else []
        if self._service.settings.is_clustered:
            shown += ["groups", "led_groups", "groups_without_leader", "connected"]
        mode = self.settings.mode if self.settings.is_clustered else "standalone"
        return {"node": node.id, "mode": mode} | {name: stats[name] for name in shown}

    def exposition(self, accept: str | None) -> tuple[str, bytes]:
        self._service.node_metrics.publish()
        return self._service.metrics.exposition(accept)
