"""Builds a control plane application with the standard endpoints: probes, metrics, status, config and OpenAPI."""

import time
from collections.abc import Callable, Sequence
from typing import Any, Protocol

import falcon

from fastcore import __version__
from fastcore.metrics import OPENMETRICS
from fastcore_services.common.config.credentials import accepted_values
from fastcore_services.common.config.loader import Loaded, describe_settings
from fastcore_services.common.config.service_settings import ProcessSettings
from fastcore_services.common.control import openapi, problem_details
from fastcore_services.common.control.guard import DataPlaneAuth, Guard, ScopedToken, is_scrape
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.common.control.problems import ProblemViews
from fastcore_services.common.problems.monitor import Monitor
from fastcore_services.common.runtime import background
from fastcore_services.common.ui.console import Console


class Plane(Protocol):
    """The interface through which the control plane queries a service.

    Each method must return quickly and report on all workers, not only the current one.
    """

    @property
    def settings(self) -> ProcessSettings: ...

    @property
    def started(self) -> float:
        """The service's start time, in seconds since the Unix epoch."""
        ...

    @property
    def monitor(self) -> Monitor | None:
        """The source of the problems, or None until the service has started."""
        ...

    def not_ready(self) -> list[str]:
        """Return the reasons why the service cannot accept traffic, or an empty list if it is ready."""
        ...

    def status(self) -> dict[str, Any]:
        """Return the service-specific fields of the /status response."""
        ...

    def exposition(self, accept: str | None) -> tuple[str, bytes]:
        """Return the content type and body of the /metrics response for the given Accept header."""
        ...


def create_control_app(
    service: str,
    plane: Plane,
    endpoints: Sequence[Endpoint],
    *,
    loaded: Callable[[], Loaded[Any]] | None = None,
    outer: Sequence[Any] = (),
    data_plane: DataPlaneAuth | None = None,
    scoped_tokens: Sequence[ScopedToken] = (),
) -> falcon.App[Any, Any]:
    """Return the Falcon application for a service's control plane.

    Args:
        service: The name of the service, such as `gateway`.
        endpoints: The service-specific endpoints.
        loaded: Returns the settings for /config. Omit it if the service defines that endpoint itself.
        outer: Middleware that runs before access control.
        data_plane: The credentials that data plane clients need, if any.
        scoped_tokens: The service's own tokens for parts of the API, in addition to `metrics_token`.
    """

    def not_ready() -> list[str]:
        return [*plane.not_ready(), *background.failures()]

    def livez(req: falcon.Request, resp: falcon.Response) -> None:
        resp.media = {"status": "alive"}

    def readyz(req: falcon.Request, resp: falcon.Response) -> None:
        """Respond with 503 if the service is not ready. Only an authorized client learns the reasons."""
        reasons = not_ready()
        resp.media = {"status": "not ready" if reasons else "ready"}
        if reasons:
            resp.status = falcon.HTTP_503
        if reasons and guard.is_authorized(req):
            resp.media["reasons"] = reasons

    def metrics(req: falcon.Request, resp: falcon.Response) -> None:
        resp.content_type, resp.data = plane.exposition(req.get_header("Accept"))
        resp.append_header("Vary", "Accept")

    def status(req: falcon.Request, resp: falcon.Response) -> None:
        report: dict[str, Any] = {
            "service": service,
            "version": __version__,
            "uptime_seconds": round(max(0.0, time.time() - plane.started), 3),
            "ready": not not_ready(),
        }
        resp.media = {**report, **plane.status()}

    def config(req: falcon.Request, resp: falcon.Response) -> None:
        assert loaded is not None
        resp.media = describe_settings(loaded())

    def describe(req: falcon.Request, resp: falcon.Response) -> None:
        scheme = {"type": "http", "scheme": "bearer"}
        resp.media = openapi.document(f"fastcore {service}: control plane", table, scheme, optional=not tokens)

    settings = plane.settings
    console = Console(service, settings)
    config_endpoints = []
    if loaded is not None:
        config_endpoints.append(Endpoint("/config", "Get the effective settings and their origins.", config))
    table = (
        Endpoint("/livez", "Liveness probe. Succeeds if this worker responds.", livez, needs_token=False),
        Endpoint(
            "/readyz",
            "Readiness probe. The reasons for a failure are shown only to authorized requests.",
            readyz,
            responses={200: "ready", 503: "not ready"},
            needs_token=False,
        ),
        Endpoint(
            "/metrics",
            "Get the metrics of all workers. The Accept header selects the format.",
            metrics,
            f"{OPENMETRICS},text/plain",
            {"type": "string"},
        ),
        Endpoint("/status", "Get the version, uptime and state of the service.", status),
        *ProblemViews(lambda: plane.monitor).endpoints,
        *config_endpoints,
        *endpoints,
        console.endpoint,
        Endpoint("/openapi.json", "Get this OpenAPI document.", describe),
    )
    tokens = accepted_values(settings, "control_token")
    all_scoped_tokens = [ScopedToken(accepted_values(settings, "metrics_token"), is_scrape), *scoped_tokens]
    open_paths = [endpoint.path for endpoint in table if not endpoint.needs_token] + console.open_paths
    guard = Guard(tokens, settings.control, settings.control_hosts, open_paths, data_plane, all_scoped_tokens)
    app: falcon.App[Any, Any] = falcon.App(middleware=[*outer, guard])
    problem_details.install(app)
    openapi.add_routes(app, table)
    console.add_routes(app)
    return app
