"""Calls gunicorn's request hooks and its logger, which also sends statsd metrics, for the C server's requests."""

from __future__ import annotations

import time
from datetime import timedelta
from http import HTTPStatus
from typing import TYPE_CHECKING, Any

from gunicorn import glogging
from gunicorn.config import Config
from gunicorn.http import message, wsgi
from gunicorn.util import split_request_uri

from fastcore.worker.settings import is_set

if TYPE_CHECKING:
    from fastcore.worker import FastcoreWorker

# The keys that gunicorn creates for its own response code, and that must keep the C server's values.
SERVER_KEYS = ("wsgi.errors", "wsgi.multithread", "wsgi.file_wrapper", "wsgi.early_hints")


def needs_observer(cfg: Config, log: Any) -> bool:
    """Return whether a hook, the access log or a logger class such as the one for statsd must see each request."""
    has_own_method = getattr(log.access, "__func__", None) is not glogging.Logger.access
    return has_own_method or log.access_log_enabled or is_set(cfg, "pre_request") or is_set(cfg, "post_request")


class ParsedRequest(message.Request):  # type: ignore[misc]  # gunicorn is untyped
    """A gunicorn request that the C server has already parsed."""

    def __init__(self, cfg: Config, native: Any, environ: dict[str, Any]) -> None:
        self.cfg = cfg
        self.method = environ["REQUEST_METHOD"]
        self.uri = environ["RAW_URI"]
        parts = split_request_uri(self.uri)
        self.path = parts.path
        self.query = parts.query
        self.fragment = parts.fragment
        self.version = (1, 1) if environ["SERVER_PROTOCOL"] == "HTTP/1.1" else (1, 0)
        self.scheme = environ["wsgi.url_scheme"]
        self.headers = native.request_headers
        self.trailers: list[tuple[str, str]] = []
        self.body = environ["wsgi.input"]
        self.peer_addr = native.peer
        self.remote_addr = self.peer_addr
        self.proxy_protocol_info = native.proxy_header.proxy_protocol_info if native.proxy_header else {}
        self.req_number = native.number
        self.must_close = False

    def environ_inputs(self) -> tuple[Any, ...]:
        """Return a copy of the attributes from which gunicorn builds the environ."""
        line = (self.method, self.uri, self.path, self.query, self.version)
        return (*line, self.scheme, self.body, list(self.headers), dict(self.proxy_protocol_info or {}))


class RequestObserver:
    """Follows one request in the order of gunicorn's gevent worker. See the `observer` argument of `WSGIServer`."""

    def __init__(self, worker: FastcoreWorker, native: Any, environ: dict[str, Any]) -> None:
        self._worker = worker
        self._native = native
        self._environ = environ
        self._started = time.monotonic()
        self._request = ParsedRequest(worker.cfg, native, environ)
        self._response: wsgi.Response | None = None
        self._is_logged = False

    def begin(self) -> dict[str, Any]:
        """Call the `pre_request` hook, and return an environ that includes its changes to the request."""
        worker = self._worker
        request = self._request
        original = self._environ
        inputs = request.environ_inputs()
        worker.cfg.pre_request(worker, request)
        sock = original["gunicorn.socket"]
        if request.environ_inputs() != inputs:  # The hook has changed the request, so the environ is built again.
            peer = self._native.peer  # The address of a Unix socket's peer is empty.
            listener = (original["SERVER_NAME"], original["SERVER_PORT"]) if peer else sock.getsockname()
            _, self._environ = wsgi.create(request, sock, peer, listener, worker.cfg)
            # gunicorn's environ lacks the keys that belong to the C server, so take those from the original.
            self._environ |= {key: original[key] for key in original if key in SERVER_KEYS or "fastcore." in key}
        self._response = wsgi.Response(request, sock, worker.cfg)
        if worker.nr + 1 >= worker.max_requests:  # A hook may have changed either value.
            worker.limit_reached()
            request.force_close()
        self._native.must_close = request.must_close
        return self._environ

    def log(self) -> None:
        """Pass the response to the logger, unless that has already been done."""
        if self._is_logged:
            return
        self._is_logged = True
        native = self._native
        response = self._update_response()
        if response is None or native.error_status or native.status is None:
            # The application has not produced the response, so log the server's own error status.
            response = wsgi.Response(self._request, None, self._worker.cfg)
            status = HTTPStatus(native.error_status or 500)
            response.status = f"{status.value} {status.phrase}"
            response.status_code = status.value
        try:
            duration = timedelta(seconds=time.monotonic() - self._started)
            self._worker.log.access(response, self._request, self._environ, duration)
        except Exception:
            self._worker.log.exception("Exception in the access log")

    def end(self) -> None:
        """Call the `post_request` hook. If `pre_request` has failed, it gets an empty environ and no response."""
        worker = self._worker
        response = self._update_response()
        try:
            worker.cfg.post_request(worker, self._request, self._environ if response else {}, response)
        except Exception:
            worker.log.exception("Exception in post_request hook")
        if not worker.alive:  # A hook may have asked the worker to stop, which its main loop must notice.
            worker.wake()

    def _update_response(self) -> wsgi.Response | None:
        """Copy the C server's response state to gunicorn's object, and return that. It is None before `begin`."""
        native = self._native
        response = self._response
        if response is not None and native.status is not None:
            response.status = native.status
            response.status_code = int(native.status[:3])
            response.headers = native.headers or []
            response.headers_sent = native.head_sent
            # The C server uses -1 for no Content-Length.
            response.response_length = native.length if native.length >= 0 else None
            response.sent = native.sent
            response.chunked = native.chunked
        return response
