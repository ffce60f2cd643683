"""The demo's Falcon application: test endpoints for the gateway, and three examples of the real-time backend."""

import importlib.util
from typing import Any

import falcon

from fastcore_services.common.control import problems
from fastcore_services.demo import chat, pages
from fastcore_services.demo.backend import Backend, BackendError
from fastcore_services.demo.diagnostics import Bytes, Echo, Slow
from fastcore_services.demo.settings import Settings


def create_app(settings: Settings) -> "falcon.App[Any, Any]":
    """Return the demo application. If a backend is configured, also start the analytics threads."""
    app: falcon.App[Any, Any] = falcon.App()
    problems.install(app)
    app.add_route("/echo", Echo())
    app.add_route("/bytes/{size:int(min=0)}", Bytes())
    app.add_route("/slow", Slow())
    pages.add_routes(app, settings)

    def handle_backend_error(
        req: falcon.Request, resp: falcon.Response, error: Exception, params: dict[str, Any]
    ) -> None:
        raise falcon.HTTPServiceUnavailable(description=str(error))

    backend = Backend(settings)
    app.add_error_handler(BackendError, handle_backend_error)
    app.add_route("/people", chat.People(backend))
    app.add_route("/rooms", chat.Rooms(backend))
    app.add_route("/rooms/{room}/messages", chat.Messages(backend, settings.kv))
    if importlib.util.find_spec("datasketches") is None:
        app.add_sink(_analytics_unavailable, "/views")
    else:
        _add_analytics(app, backend, settings)
    return app


def _add_analytics(app: "falcon.App[Any, Any]", backend: Backend, settings: Settings) -> None:
    from fastcore_services.demo import visitors
    from fastcore_services.demo.analytics import Analytics

    analytics = Analytics(backend)
    app.add_route("/views", analytics)
    if settings.api:
        analytics.start()
        visitors.start(analytics.record)


def _analytics_unavailable(req: falcon.Request, resp: falcon.Response, **_: str) -> None:
    raise falcon.HTTPServiceUnavailable(description="the analytics demo needs a package: pip install datasketches")
