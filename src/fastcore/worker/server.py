"""Configures the C server from gunicorn's settings."""

from __future__ import annotations

import contextlib
import functools
import logging
import os
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from gunicorn.config import Config
from gunicorn.http import message, wsgi
from gunicorn.workers.base_async import ALREADY_HANDLED

from fastcore._internal.wsgi import FileWrapper, WSGIServer
from fastcore.reactor import Reactor
from fastcore.worker.request_hooks import RequestObserver, needs_observer
from fastcore.worker.settings import is_allowed

if TYPE_CHECKING:
    from fastcore.worker import FastcoreWorker

# Names of the environment variables that set the timeouts, in seconds, for a client that stops sending its request body
# or stops reading the response. 0 disables a timeout.
BODY_TIMEOUT = "FASTCORE_BODY_TIMEOUT"
WRITE_TIMEOUT = "FASTCORE_WRITE_TIMEOUT"
# Default timeout for a client that stops sending its request body or stops reading the response. nginx uses the same
# default for client_body_timeout and send_timeout.
CLIENT_TIMEOUT_SECONDS = 60.0
# Minimum time for a client to send the head of a request. A longer `keepalive` extends it, as in gunicorn.
HEADER_TIMEOUT_SECONDS = 10.0


def wsgi_server(worker: FastcoreWorker, reactor: Reactor, application: Callable[..., Any] | None = None) -> WSGIServer:
    """Create a WSGIServer from gunicorn's settings.

    Args:
        application: The WSGI application to serve. Defaults to the one that gunicorn loaded.
    """
    cfg = worker.cfg

    def trusted(address: str) -> bool:
        return is_allowed(address, cfg.forwarded_allow_ips, cfg.forwarded_allow_networks())

    environ = wsgi.base_environ(cfg)
    environ.update({"wsgi.multithread": True, "wsgi.file_wrapper": FileWrapper})
    environ["wsgi.errors"] = ErrorStream(cfg)
    options: dict[str, Any] = {
        "limit_request_line": cfg.limit_request_line,
        "limit_request_field_size": cfg.limit_request_field_size,
    }
    if worker.service is None:
        # An ordinary application expects the behaviour of the gevent worker. A service has no need for it.
        options = {
            "limit_request_line": min(cfg.limit_request_line, message.MAX_REQUEST_LINE),
            "limit_request_field_size": cfg.limit_request_field_size or message.DEFAULT_MAX_HEADERFIELD_SIZE,
            "header_timeout": max(HEADER_TIMEOUT_SECONDS, cfg.keepalive),
            "server_name": wsgi.SERVER,
            "eager_body": True,
            "connection_greenlets": True,
        }
    observer = functools.partial(RequestObserver, worker) if needs_observer(cfg, worker.log) else None
    return WSGIServer(
        reactor,
        application or worker.wsgi,
        environ=environ,
        limit_request_fields=cfg.limit_request_fields,
        connections_max=cfg.worker_connections,
        keepalive=cfg.keepalive,
        body_timeout=_client_timeout(BODY_TIMEOUT),
        write_timeout=_client_timeout(WRITE_TIMEOUT),
        sendfile=cfg.sendfile is not False,
        any_method=cfg.permit_unconventional_http_method,
        secure_scheme_headers=cfg.secure_scheme_headers,
        forwarder_headers=cfg.forwarder_headers,
        header_map=cfg.header_map,
        trusted=trusted,
        script_name=os.environ.get("SCRIPT_NAME", ""),
        max_requests=0 if observer else worker.max_requests,  # An observer enforces the limit itself.
        limit_reached=worker.limit_reached,
        observer=observer,
        already_handled=ALREADY_HANDLED,
        error_log=worker.log,  # A logger class can count the messages, as the one for statsd does.
        **options,
    )


def _client_timeout(variable: str) -> float:
    """Read a timeout in seconds from the environment variable, or return the default. Raises ValueError if invalid."""
    text = os.environ.get(variable)
    with contextlib.suppress(ValueError):
        seconds = CLIENT_TIMEOUT_SECONDS if text is None else float(text)
        if seconds >= 0:
            return seconds
    raise ValueError(f"{variable} must be a number of seconds, or 0 for no limit, not {text!r}")


class ErrorStream(wsgi.WSGIErrorsWrapper):  # type: ignore[misc]
    """The `wsgi.errors` stream. It looks up the error log's streams on each write, because SIGUSR1 reopens them."""

    def __init__(self, cfg: Config) -> None:
        self._has_file = cfg.errorlog != "-"

    @property
    def streams(self) -> list[Any]:
        handlers = logging.getLogger("gunicorn.error").handlers
        streams = [getattr(handler, "stream", None) for handler in handlers]
        if not self._has_file:
            streams = [sys.stderr, *streams[1:]]
        return [stream for stream in streams if stream]
