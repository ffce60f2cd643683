"""What every control plane has: health, figures, settings and the description of it all, behind the same guard."""

import time
from collections.abc import Callable, Sequence
from typing import Any, Protocol

import falcon
from pydantic import SecretStr

from fastcore import __version__
from fastcore.metrics import OPENMETRICS
from fastcore_services.common.config.loader import Loaded, described
from fastcore_services.common.config.units import Address
from fastcore_services.common.control import openapi, problems
from fastcore_services.common.control.guard import DataPlaneAuth, Guard
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.common.runtime import background


class Settings(Protocol):
    @property
    def control(self) -> Address: ...
    @property
    def control_token(self) -> SecretStr | None: ...
    @property
    def control_hosts(self) -> tuple[str, ...]: ...


class Plane(Protocol):
    """What is told of a service. All answers are quick, and about all of its workers."""

    @property
    def settings(self) -> Settings: ...

    @property
    def started(self) -> float:
        """Seconds since 1970."""
        ...

    def not_ready(self) -> list[str]:
        """Why nothing should come here; empty when it may."""
        ...

    def status(self) -> dict[str, Any]:
        """What /status says besides version, uptime and whether it is ready."""
        ...

    def exposition(self, accept: str | None) -> tuple[str, bytes]:
        """Content type and text of the figures (`fastcore.metrics`)."""
        ...


def create_app(
    title: str,
    plane: Plane,
    endpoints: Sequence[Endpoint],
    *,
    loaded: Callable[[], Loaded[Any]] | None = None,
    outer: Sequence[Any] = (),
    data_plane: DataPlaneAuth | None = None,
) -> "falcon.App[Any, Any]":
    """title: of the API's description. endpoints: what the service has of its own. loaded: reads the settings for
    /config, where the service has no such endpoint of its own. outer: middleware around the guard. data_plane: the
    credentials that clients need, if any."""

    def not_ready() -> list[str]:
        return [*plane.not_ready(), *background.failures()]

    def livez(req: falcon.Request, resp: falcon.Response) -> None:
        resp.media = {"status": "alive"}

    def readyz(req: falcon.Request, resp: falcon.Response) -> None:
        reasons = not_ready()
        resp.media = {"status": "not ready" if reasons else "ready"}
        if reasons:
            resp.status = falcon.HTTP_503
            if guard.is_authorized(req):
                resp.media["reasons"] = reasons

    def metrics(req: falcon.Request, resp: falcon.Response) -> None:
        resp.content_type, resp.data = plane.exposition(req.get_header("Accept"))
        resp.append_header("Vary", "Accept")

    def status(req: falcon.Request, resp: falcon.Response) -> None:
        resp.media = {
            "version": __version__,
            "uptime_seconds": round(max(0.0, time.time() - plane.started), 3),
            "ready": not not_ready(),
            **plane.status(),
        }

    def config(req: falcon.Request, resp: falcon.Response) -> None:
        assert loaded is not None
        resp.media = described(loaded())

    def describe(req: falcon.Request, resp: falcon.Response) -> None:
        resp.media = openapi.document(title, table)

    table = (
        Endpoint("/livez", "This worker answers.", livez, needs_token=False),
        Endpoint(
            "/readyz",
            "The service takes what comes; the reasons why not need the token.",
            readyz,
            answers={200: "ready", 503: "not ready"},
            needs_token=False,
        ),
        Endpoint(
            "/metrics", "Figures over all workers; Accept chooses the format.", metrics, OPENMETRICS, {"type": "string"}
        ),
        Endpoint("/status", "Version, uptime, and what there is to do.", status),
        *([Endpoint("/config", "The settings, and where each comes from.", config)] if loaded is not None else []),
        *endpoints,
        Endpoint("/openapi.json", "This document.", describe),
    )
    settings = plane.settings
    token = settings.control_token.get_secret_value() if settings.control_token else None
    open_paths = [endpoint.path for endpoint in table if not endpoint.needs_token]
    guard = Guard(token, settings.control, settings.control_hosts, open_paths, data_plane)
    app: falcon.App[Any, Any] = falcon.App(middleware=[*outer, guard])
    problems.install(app)
    openapi.add_routes(app, table)
    return app
