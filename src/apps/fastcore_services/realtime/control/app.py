"""The control plane's Falcon app: the endpoints common to all services, plus connections, channels and streams."""

from contextlib import suppress
from typing import Any

import falcon

from fastcore_services.common.config.credentials import accepted_values
from fastcore_services.common.control import openapi
from fastcore_services.common.control.app import create_control_app
from fastcore_services.common.control.audit import AuditTrail
from fastcore_services.common.control.guard import DataPlaneAuth, data_plane_auth
from fastcore_services.common.control.statistics import statistics
from fastcore_services.common.ui import pages
from fastcore_services.realtime.config.settings import Realtime, load_settings
from fastcore_services.realtime.control.channels import ChannelViews
from fastcore_services.realtime.control.clients import ClientViews
from fastcore_services.realtime.control.queries import Workers
from fastcore_services.realtime.control.service_state import ServiceState
from fastcore_services.realtime.control.streams import StreamViews
from fastcore_services.realtime.data.messenger import IncompleteError
from fastcore_services.realtime.engine.base import EngineError
from fastcore_services.realtime.metrics import CHART_COLUMNS

STATISTICS = (
    "Time series of equal length: client and subscription counts, event rates per second, and delivery latency to "
    "the last subscriber (in seconds; null if there were no messages)."
)


def create_app(service: ServiceState) -> falcon.App[Any, Any]:
    """Create the WSGI app that serves health checks, metrics, the admin API and the web console for `service`."""
    workers = Workers(service)
    plane = Plane(service, workers)
    app = create_control_app(
        "realtime",
        plane,
        [
            *ClientViews(workers).endpoints,
            *ChannelViews(workers).endpoints,
            *StreamViews(workers).endpoints,
            statistics(CHART_COLUMNS, STATISTICS, lambda: service.history),
            *pages.endpoints("realtime"),
        ],
        loaded=lambda: load_settings(service.file, flags=service.flags),
        degraded=plane.degraded,
        data_plane=_data_plane_auth(service.settings),
        outer=[openapi.EncodedPaths(), AuditTrail(service.settings.audit_log)],
    )
    app.add_error_handler(EngineError, _handle_engine_error)
    return app


def _handle_engine_error(req: falcon.Request, resp: falcon.Response, error: Exception, params: dict[str, Any]) -> None:
    raise falcon.HTTPServiceUnavailable(description=str(error)) from None


def _data_plane_auth(settings: Realtime) -> DataPlaneAuth | None:
    webhooks = settings.webhooks
    if settings.tokens or settings.subscription_tokens or webhooks.connect or webhooks.subscribe or webhooks.collab:
        return DataPlaneAuth(accepted_values(settings, "api_key"))
    return data_plane_auth(accepted_values(settings, "api_key"), settings.tls)


class Plane:
    """Supplies readiness, status and metrics to the endpoints that all services share."""

    def __init__(self, service: ServiceState, workers: Workers):
        self._service = service
        self._workers = workers
        self.settings: Realtime = service.settings
        self.started = service.started

    def not_ready(self) -> list[str]:
        """Return the reasons why this worker should get no new clients, or an empty list if it is ready."""
        if self._service.node is None:
            return ["the service has not started"]
        rooms = self._service.rooms
        if rooms is not None and rooms.documents.store.failure:
            return [rooms.documents.store.failure]
        key_problems = [verifier.problem for verifier in self._service.node.verifiers if not verifier.has_keys]
        if key_problems:
            return key_problems
        health = self._service.node.engine.health()
        if not health.is_ready:
            return [f"the backbone is {health.state}"]
        return ["stopping"] if self._service.draining else []

    def degraded(self) -> list[str]:
        """Return the problems that affect only some clients, such as those whose tokens have a new key."""
        node = self._service.node
        if node is None:
            return []
        problems = [verifier.problem for verifier in node.verifiers if verifier.has_keys and verifier.problem]
        problems += node.engine.health().problems
        rooms = self._service.rooms
        if rooms is not None and not rooms.documents.store.is_available:
            problems.append("documents are unavailable, because collab.store cannot be used; see the log")
        return problems

    def status(self) -> dict[str, Any]:
        node = self._service.node
        if node is None:
            return {"workers": [], "partial": True}
        workers = []
        is_partial = True
        # Queries travel through the backbone. The status must be available without it, to show what is wrong.
        health = node.engine.health()
        if health.is_ready:
            with suppress(EngineError):
                try:
                    workers = self._workers.query("info")
                    is_partial = False
                except IncompleteError as error:
                    workers = error.replies
        workers.sort(key=lambda worker: str(worker["name"]))
        return {"backbone": health.state, "workers": workers, "partial": is_partial}

    def exposition(self, accept: str | None) -> tuple[str, bytes]:
        self._workers.node.metrics.flush(self._service.fanout)
        return self._service.metrics.exposition(accept)
