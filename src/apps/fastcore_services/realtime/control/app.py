"""The control plane's Falcon app: the endpoints common to all services, plus connections, channels and streams."""

from typing import Any

import falcon
import gevent

from fastcore_services.common.config.credentials import accepted_values
from fastcore_services.common.control import openapi
from fastcore_services.common.control.app import create_control_app
from fastcore_services.common.control.audit import AuditTrail
from fastcore_services.common.control.guard import DataPlaneAuth, data_plane_auth
from fastcore_services.common.control.statistics import statistics
from fastcore_services.common.problems.monitor import Monitor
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

STATUS_SECONDS = 0.9  # How long /status waits for a query, which a frozen Redis would hold up.
QUERY_SECONDS = 0.7  # How long that query waits for a frozen worker.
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

    @property
    def monitor(self) -> Monitor | None:
        return self._service.monitor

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

    def status(self) -> dict[str, Any]:
        node = self._service.node
        if node is None:
            return {"workers": [], "partial": True}
        workers: list[Any] = []
        is_partial = True
        # Queries travel through the backbone. The status must be available without it, to show what is wrong.
        health = node.engine.health()
        if health.is_ready:
            query = gevent.spawn(self._query_workers)
            query.join(STATUS_SECONDS)
            workers, is_partial = query.value or (workers, is_partial)
        workers.sort(key=lambda worker: str(worker["name"]))
        return {"backbone": health.state, "workers": workers, "partial": is_partial}

    def _query_workers(self) -> tuple[list[Any], bool]:
        """Return the workers' descriptions, and whether some are missing."""
        try:
            return self._workers.query("info", QUERY_SECONDS), False
        except IncompleteError as error:
            return error.replies, True
        except EngineError:
            return [], True

    def exposition(self, accept: str | None) -> tuple[str, bytes]:
        self._workers.node.metrics.flush(self._service.fanout)
        return self._service.metrics.exposition(accept)
