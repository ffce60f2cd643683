"""The control plane: health, figures, settings."""

from typing import TYPE_CHECKING, Any

import falcon

from fastcore_services.common.control.app import create_control_app
from fastcore_services.common.control.guard import data_plane_auth
from fastcore_services.common.control.statistics import statistics
from fastcore_services.common.ui import pages
from fastcore_services.kv.config import load_settings
from fastcore_services.kv.control.cluster import ClusterViews
from fastcore_services.kv.control.diagnostics import has_failed
from fastcore_services.kv.control.node import NodeViews
from fastcore_services.kv.metrics import CHARTED

if TYPE_CHECKING:
    from fastcore_services.kv.service import KvService


STATISTICS = (
    "Lists of one length: clients, keys and their bytes, what there was a second, and how long the disk took to keep "
    "what was written (seconds; null: nothing was)."
)


def create_app(service: "KvService") -> "falcon.App[Any, Any]":
    return create_control_app(
        "fastcore kv: control plane",
        Plane(service),
        [
            *(ClusterViews(service).endpoints if service.settings.is_clustered else []),
            *NodeViews(service).endpoints,
            statistics(CHARTED, STATISTICS, lambda: service.history),
            *pages.endpoints("fastcore_services.kv.control"),
        ],
        loaded=lambda: load_settings(service.file, flags=service.flags),
        data_plane=data_plane_auth(service.settings.password, service.settings.tls),
    )


class Plane:
    """Implements the `Plane` protocol of the shared control plane."""

    def __init__(self, service: "KvService"):
        self._service = service
        self.settings, self.started = service.settings, service.started

    def not_ready(self) -> list[str]:
        node = self._service.node
        if node is None:
            return ["the service has not started"]
        figures, cluster = node.stats(), self._service.cluster
        trouble = cluster.agent.trouble() if cluster else ""
        is_leaderless = not figures["ready"] and not trouble
        return [
            *(["stopping"] if self._service.draining else []),
            *([trouble] if trouble else []),
            *(["the log cannot be written: reads are answered, writes refused"] if has_failed(figures) else []),
            *(["groups of keys have no leader: most of their nodes cannot be reached"] if is_leaderless else []),
        ]

    def status(self) -> dict[str, Any]:
        node = self._service.node
        if node is None:
            return {}
        figures = node.stats()
        shown = (
            "clients",
            "blocked",
            "subscribers",
            "keys",
            "expires",
            "bytes",
            "log_bytes",
            "commands",
            *(("groups", "leads", "leaderless", "connected") if self._service.settings.is_clustered else ()),
        )
        return {"node": node.id} | {name: figures[name] for name in shown}

    def exposition(self, accept: str | None) -> tuple[str, bytes]:
        self._service.figures.publish()
        return self._service.metrics.exposition(accept)
