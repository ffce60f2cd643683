"""Assembles the control plane's Falcon app from its endpoint groups."""

from typing import Any

import falcon
import msgspec

from fastcore_client._shared.masking import mask_secrets
from fastcore_services.common.config.credentials import accepted_values
from fastcore_services.common.control import openapi
from fastcore_services.common.control.app import create_control_app
from fastcore_services.common.control.audit import AuditTrail
from fastcore_services.common.control.guard import data_plane_auth
from fastcore_services.common.problems.monitor import Monitor
from fastcore_services.common.ui import pages
from fastcore_services.tasks.config import load_settings
from fastcore_services.tasks.control.backup import BackupViews
from fastcore_services.tasks.control.idempotency import Idempotency
from fastcore_services.tasks.control.job_actions import JobActionViews
from fastcore_services.tasks.control.job_history import JobHistoryViews
from fastcore_services.tasks.control.jobs import JobViews
from fastcore_services.tasks.control.queues import QueueViews
from fastcore_services.tasks.control.schedules import ScheduleViews
from fastcore_services.tasks.control.service_state import ServiceState
from fastcore_services.tasks.control.statistics import StatisticsViews
from fastcore_services.tasks.control.store_access import StoreAccess, describe_failure
from fastcore_services.tasks.control.workers import WorkerViews
from fastcore_services.tasks.control.workflows import WorkflowViews
from fastcore_services.tasks.core.timestamps import format_time
from fastcore_services.tasks.store.interface import DATABASE_BLOCKED

PRODUCER_PATHS = ("/jobs", "/workflows")
"""The endpoints that applications use to enqueue jobs. Requests to them are not written to the audit log."""


def create_app(service: ServiceState) -> falcon.App[Any, Any]:
    """Return the WSGI app that serves the HTTP API and web console of `service`."""
    access = StoreAccess(service)
    idempotency = Idempotency(access)
    endpoints = [
        *QueueViews(access).endpoints,
        *JobViews(access).endpoints,
        *JobActionViews(access).endpoints,
        *JobHistoryViews(access).endpoints,
        *WorkflowViews(access).endpoints,
        *WorkerViews(access).endpoints,
        *ScheduleViews(access).endpoints,
        *StatisticsViews(service).endpoints,
        *pages.endpoints("tasks"),
    ]
    endpoints = [access.admit_in_turns(idempotency.protect(endpoint)) for endpoint in endpoints]
    app = create_control_app(
        "tasks",
        BrokerStatus(service, access),
        # A backup is a stream, which cannot be stored for replay, so it does not honour Idempotency-Key.
        [*endpoints, *BackupViews(access).endpoints],
        loaded=lambda: load_settings(service.file, flags=service.flags),
        data_plane=data_plane_auth(accepted_values(service.settings, "password"), service.settings.tls),
        outer=[openapi.EncodedPaths(), AuditTrail(service.settings.audit_log, exclude=PRODUCER_PATHS)],
    )
    app.resp_options.media_handlers[falcon.MEDIA_JSON] = falcon.media.JSONHandler(dumps=_serialize)
    return app


def _serialize(media: Any) -> str:
    """Encode a response as JSON with its secrets masked. Numbers in job payloads are copied verbatim, without
    rounding.
    """
    return mask_secrets(msgspec.json.encode(media).decode())


class BrokerStatus:
    """Supplies the broker's readiness, status and metrics to the shared control plane endpoints."""

    def __init__(self, service: ServiceState, access: StoreAccess):
        self._service = service
        self._access = access
        self.settings = service.settings
        self.started = service.started

    @property
    def monitor(self) -> Monitor | None:
        return self._service.monitor

    def not_ready(self) -> list[str]:
        server = self._service.server
        if server is None:
            return ["the service has not started"]
        reasons = []
        if self._service.draining:
            reasons.append("stopping")
        if server.executor.failed:
            reasons.append(describe_failure(server, server.executor.failed))
        if server.store.is_blocked():
            reasons.append(DATABASE_BLOCKED)
        return reasons

    def status(self) -> dict[str, Any]:
        """Return the numbers of connections and jobs. During an outage, the latter are the last known ones."""
        server = self._access.server
        summary = self._service.summary.refresh()
        return {
            "connections": len(server.clients),
            "jobs": summary.counts if summary else None,
            "jobs_counted_at": format_time(summary.now) if summary else None,
        }

    def exposition(self, accept: str | None) -> tuple[str, bytes]:
        _ = self._access.server  # This responds with 503 until the broker has started.
        self._service.publish_metrics()
        return self._service.metrics.exposition(accept)
