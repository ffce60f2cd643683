"""Serves the user's application with gunicorn: `python -m fastcore_services.cli.up.app_server wsgi|asgi OPTIONS APP`.

The defaults below suit a server behind the gateway. gunicorn.conf.py and GUNICORN_CMD_ARGS override them.
"""

import os
import sys
from collections.abc import Callable
from typing import Any

from gunicorn.app.base import BaseApplication
from gunicorn.app.wsgiapp import WSGIApplication
from gunicorn.arbiter import Arbiter

from fastcore_client._shared import trace_log
from fastcore_client._shared.auto_instrumentation import instrument_if_requested
from fastcore_services.cli.up.app_trace_log import with_trace_log
from fastcore_services.cli.up.wsgi_worker import IDLE_SECONDS

THREADS = 64  # Each open stream occupies one. They are created on demand.
COMMON_DEFAULTS = {
    "control_socket_disable": True,
    # gunicorn also trusts two other headers by default, which the gateway passes on from clients.
    "secure_scheme_headers": {"X-FORWARDED-PROTO": "https"},
}
DEFAULTS: dict[str, dict[str, Any]] = {
    # Threads need no monkey patching. Without keep-alive, an old worker gets no further requests after a reload.
    "wsgi": {"worker_class": "gthread", "threads": THREADS, "keepalive": 0},
    "asgi": {
        # gunicorn's own ASGI worker cancels handlers and background tasks when their connection closes.
        "worker_class": "fastcore_services.cli.up.asgi_worker.AsgiWorker",
        # This exceeds the gateway's `upstream_idle`, so that the gateway is the one to close an idle connection.
        "keepalive": 75,
    },
}


class _IdleMaster(Arbiter):  # type: ignore[misc]
    def wait_for_signals(self, timeout: float = 1.0) -> Any:
        return super().wait_for_signals(IDLE_SECONDS)  # The timer only detects hung workers.


class _WithIdleMaster(BaseApplication):  # type: ignore[misc]
    def run(self) -> None:
        _IdleMaster(self).run()


class AppServer(WSGIApplication, _WithIdleMaster):  # type: ignore[misc]
    """gunicorn's own command, with other defaults."""

    def __init__(self, interface: str):
        self._interface = interface
        super().__init__(prog="gunicorn")

    def init(self, parser: Any, opts: Any, args: Any) -> dict[str, Any]:
        super().init(parser, opts, args)
        return COMMON_DEFAULTS | DEFAULTS[self._interface]

    def load_config(self) -> None:
        """Load gunicorn's settings, and adjust them to a supervised server that stays in the foreground."""
        super().load_config()
        self.cfg.set("daemon", False)
        # With several threads, gunicorn would replace the sync worker that the user has asked for. THREADS is our
        # own default, so withdraw it.
        if self.cfg.settings["worker_class"].get() == "sync" and self.cfg.threads == THREADS:
            self.cfg.set("threads", 1)
        # WsgiWorker is the gthread worker with a warning for when all its threads are busy.
        if self.cfg.settings["worker_class"].get() == "gthread":
            self.cfg.set("worker_class", "fastcore_services.cli.up.wsgi_worker.WsgiWorker")

    def load(self) -> Any:
        instrument_if_requested()
        app = _with_development_static_files(super().load(), self._interface)
        if trace_log.VARIABLE in os.environ:
            app = with_trace_log(app, self._interface)
        return _asgi_with_client_address(app) if self._interface == "asgi" else _wsgi_with_client_address(app)


def django_settings() -> Any:
    """Return the settings if the loaded application is a Django project, and otherwise None."""
    conf = sys.modules.get("django.conf")
    if conf is None or not conf.settings.configured:
        return None
    return conf.settings


def _with_development_static_files(app: Any, interface: str) -> Any:
    """Serve the static files that have not been collected if DEBUG is true, as Django's `runserver` does."""
    settings = django_settings()
    if settings is None or not settings.DEBUG or "django.contrib.staticfiles" not in settings.INSTALLED_APPS:
        return app
    from django.contrib.staticfiles import handlers
    from django.core.exceptions import ImproperlyConfigured

    handler_class = handlers.ASGIStaticFilesHandler if interface == "asgi" else handlers.StaticFilesHandler
    try:
        return handler_class(app)
    except ImproperlyConfigured:  # STATIC_URL is unset or contains MEDIA_URL.
        return app


# Without the following wrappers, every client would appear to be on this machine, which applications often trust. The
# last address in X-Forwarded-For is the one that the gateway has added.
def _wsgi_with_client_address(app: Any) -> Callable[..., Any]:
    def serve(environ: dict[str, Any], start_response: Any) -> Any:
        if forwarded := environ.get("HTTP_X_FORWARDED_FOR"):
            environ["REMOTE_ADDR"] = forwarded.rpartition(",")[2].strip()
        return app(environ, start_response)

    return serve


def _asgi_with_client_address(app: Any) -> Callable[..., Any]:
    async def serve(scope: dict[str, Any], receive: Any, send: Any) -> None:
        if forwarded := dict(scope.get("headers", ())).get(b"x-forwarded-for"):
            scope["client"] = (forwarded.decode("latin-1").rpartition(",")[2].strip(), 0)
        await app(scope, receive, send)

    return serve


if __name__ == "__main__":
    AppServer(sys.argv.pop(1)).run()
