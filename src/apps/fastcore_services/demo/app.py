"""The demo's Falcon application: test endpoints for the gateway, and four examples of the real-time backend."""

import importlib.util
from typing import Any

import falcon

from fastcore_client.realtime import RealtimeError
from fastcore_services.common.control import problem_details
from fastcore_services.demo import answers, chat, pages
from fastcore_services.demo.backend import Backend
from fastcore_services.demo.diagnostics import Bytes, Echo, Slow
from fastcore_services.demo.settings import Settings


def create_app(settings: Settings) -> falcon.App[Any, Any]:
    """Return the demo application."""
    app: falcon.App[Any, Any] = falcon.App()
    problem_details.install(app)
    app.add_route("/echo", Echo())
    app.add_route("/bytes/{size:int(min=0)}", Bytes())
    app.add_route("/slow", Slow())
    pages.add_routes(app, settings)

    def handle_backend_error(
        req: falcon.Request, resp: falcon.Response, error: Exception, params: dict[str, Any]
    ) -> None:
        raise falcon.HTTPServiceUnavailable(description=str(error))

    backend = Backend(settings)
    app.add_error_handler(RealtimeError, handle_backend_error)
    app.add_route("/people", chat.People(backend))
    app.add_route("/rooms", chat.Rooms(backend))
    app.add_route("/rooms/{room}/messages", chat.Messages(backend, settings.kv))
    app.add_route("/views", Views(backend, settings))
    app.add_route("/answers", answers.Answers())
    app.add_route("/answers/{job_id}/events", answers.Answers(), suffix="events")
    return app


class Views:
    """Starts the analytics demo at its first request, because it loads NumPy and simulates traffic without pause."""

    def __init__(self, backend: Backend, settings: Settings):
        self._backend = backend
        self._settings = settings
        self._analytics: Any = None

    def on_post(self, req: falcon.Request, resp: falcon.Response) -> None:
        if importlib.util.find_spec("datasketches") is None:
            raise falcon.HTTPServiceUnavailable(description="this demo needs a package: pip install datasketches")
        from fastcore_services.demo import analytics, visitors

        if self._analytics is None:
            self._analytics = analytics.Analytics(self._backend)
            if self._settings.api:
                self._analytics.start()
                visitors.start(self._analytics.record)
        self._analytics.on_post(req, resp)
