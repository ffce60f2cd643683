"""The implementation of `fastcore._internal.wsgi`. Import these names from that package."""

import _socket
import errno
import inspect
import io
import logging
import os
import socket
import ssl
import stat as stat_module
import sys
from html import escape
from http import HTTPStatus

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.dict cimport PyDict_Copy
from cpython.object cimport PyObject
from cpython.pyport cimport PY_SSIZE_T_MAX
from cpython.ref cimport Py_DECREF, Py_INCREF, Py_XDECREF
from cpython.unicode cimport PyUnicode_DecodeLatin1
from libc.errno cimport EAGAIN, EINVAL
from libc.stdint cimport int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free, malloc
from libc.string cimport memchr, memcmp, memcpy

from fastcore._internal.cnet cimport *
from fastcore.reactor cimport Reactor, Transport
from fastcore._internal.tls cimport Context, negotiated_cipher

log = logging.getLogger("fastcore.wsgi")


class ClientDisconnectedError(ConnectionError):
    """The client disconnected or timed out while the application was reading the request or writing the response."""


cdef extern from "Python.h":
    int PyUnicode_KIND(object text)
    str PyUnicode_FromObject(object text)
    void *PyUnicode_DATA(object text)
    Py_ssize_t PyUnicode_GET_LENGTH(object text)
    PyObject *PyDict_SetDefault(object d, object key, object default) except NULL


include "input.pxi"
include "environ.pxi"
include "response.pxi"
include "client_socket.pxi"
include "connection.pxi"


# Method names, indexed by fc_http_method. Index 0 stands for any other method.
cdef tuple METHODS = tuple(sys.intern((<bytes>fc_http_method_name(m)).decode("ascii")) for m in range(FC_METHOD_COUNT))


cdef class Listener:
    """A listening socket, its C server, and the environ keys that all its requests share."""
    cdef fc_http_server http
    cdef fc_http_listener_settings settings
    cdef WSGIServer server
    cdef dict template          # The initial environ, which is copied for each request.
    # Whether SERVER_NAME and SERVER_PORT are taken from the Host header. True for Unix sockets.
    cdef bint by_host
    cdef bint running
    cdef object socket
    # The TLS context, or None. This reference keeps it alive while the C server points to it.
    cdef Context tls
    cdef object parse_proxy_header

    cdef void finished(self) noexcept:
        """Release the listener once the C server no longer points to it."""
        if self.running:
            self.running = False
            self.server.listener_drained()
            Py_DECREF(self)


@cython.final
cdef class WSGIServer:
    """Serves a WSGI application on a reactor in gevent's hub.

    Sizes are in bytes and timeouts in seconds; see fc/net/http_server.h.

    Args:
        application: The WSGI callable.
        environ: Initial keys of every request's environ. Must include `wsgi.errors`.
        server_name: Value of the Server header.
        limit_request_line: Maximum request line size. With 0, only the 64 KB limit on the head applies.
        limit_request_fields: Maximum number of request headers.
        limit_request_field_size: Maximum size of one header. With 0, only the limit on the head applies.
        keepalive: Idle timeout. 0 closes the connection after each response.
        body_bytes_max: Maximum request body size. 0 means unlimited.
        out_high: Queued output per client at which the application is suspended.
        out_low: Queued output at which the application resumes.
        secure_scheme_headers: Upper-case header names, and the values with which a trusted peer selects https.
        forwarder_headers: Header names with an underscore that are accepted from trusted peers.
        header_map: Handling of other names with an underscore: "drop", "refuse" or "dangerous" (accept).
        trusted: Called with a peer's IP address; returns whether the peer is a trusted proxy.
        eager_body: Send 100 Continue before the application reads the body, and discard a large unread body for up to
            30 seconds before closing the connection, so that the client can finish its upload and read the response.
        connection_greenlets: Run all requests of a connection in one greenlet, so that they share thread-local data.
            This is faster than a greenlet per request, but an idle connection then needs more memory.
        max_requests: Number of requests after which `limit_reached()` is called and keep-alive is disabled.
        observer: Called as `observer(request, environ)` for each request. The result's `begin()` returns the environ
            for the application, its `log()` is called at least once after the response, and its `end()` is called last.
        already_handled: A value that the application returns if it has responded through `gunicorn.socket`.

    Attributes:
        is_proxy: If set before `listen`, a public address gets only a share of the connections, unless this function
            returns true for it.
        stream_paths: Paths whose requests get environ["fastcore.take_connection"] even without an Upgrade header, so
            that the application can stream the response from its own event handlers. None by default.
        requests: Number of requests passed to the application.
        active: Number of requests that are being handled, including those whose client has disconnected.
        greenlets: With `connection_greenlets`, the greenlets that are running or waiting for a request.
        idle_max: While a listener has this many idle connections, each response closes its connection. The default of 0
            means no limit.
    """
    cdef readonly Reactor reactor
    cdef object application, hub, run_callback, greenlet, getcurrent, waiter, switch_to_hub
    cdef readonly uint64_t requests, active
    cdef readonly set greenlets
    cdef public frozenset stream_paths
    cdef public uint32_t idle_max
    cdef public object is_proxy
    cdef uint64_t max_requests
    cdef object limit_reached, observer, already_handled, error_log, trusted, drained_callback
    cdef dict base
    cdef list listeners
    cdef dict queued   # The requests that wait in `await_capacity`, oldest first. The values are unused.
    cdef fc_http_settings settings
    cdef NameTable names
    cdef fc_date date
    cdef bint keepalive, sendfile, any_method, eager_body, connection_greenlets
    cdef uint32_t limit_line, limit_field
    cdef bytes server_field
    cdef str script_name
    cdef dict secure_scheme_headers
    cdef set forwarder_headers
    cdef str header_map
    # The address of the most recent client. Its string form and whether it is a trusted proxy are cached below, because
    # consecutive requests usually come from the same address.
    cdef fc_addr last_peer
    cdef str last_peer_text
    cdef bint last_peer_trusted
    cdef object empty_input

    def __init__(self, Reactor reactor not None, application, *, environ, server_name="fastcore",
                 limit_request_line=4094, limit_request_fields=100, limit_request_field_size=8190,
                 connections_max=65536, keepalive=75.0, header_timeout=10.0, body_timeout=60.0, write_timeout=60.0,
                 drain_idle=1.0, body_bytes_max=0, out_high=256 * 1024, out_low=64 * 1024, sendfile=True,
                 any_method=False, secure_scheme_headers=None, forwarder_headers=(), header_map="drop", trusted=None,
                 script_name="", eager_body=False, connection_greenlets=False, max_requests=0, limit_reached=None,
                 observer=None, already_handled=None, error_log=None):
        import gevent.hub
        import greenlet

        self.reactor = reactor
        self.application = application
        self.hub = gevent.get_hub()
        self.run_callback = self.hub.loop.run_callback
        self.greenlet = greenlet.greenlet
        self.getcurrent = greenlet.getcurrent
        # Bind greenlet's own `switch` to the hub, which bypasses the override in gevent's Hub class.
        self.switch_to_hub = greenlet.greenlet.switch.__get__(self.hub)
        self.connection_greenlets = connection_greenlets
        self.waiter = gevent.hub.Waiter
        self.max_requests = max_requests
        self.limit_reached = limit_reached
        self.observer = observer
        self.already_handled = already_handled
        self.eager_body = eager_body
        self.error_log = error_log or log
        self.trusted = trusted
        self.listeners = []
        self.greenlets = set()
        self.queued = {}
        self.names = NameTable(secure_scheme_headers or ())
        self.keepalive = keepalive > 0
        self.sendfile = sendfile
        self.any_method = any_method
        self.limit_line = limit_request_line
        self.limit_field = limit_request_field_size
        self.server_field = f"\r\nServer: {server_name}\r\nDate: ".encode("latin-1")
        self.script_name = script_name
        self.secure_scheme_headers = dict(secure_scheme_headers or {})
        self.forwarder_headers = set(forwarder_headers)
        self.header_map = header_map
        self.empty_input = Input.__new__(Input)
        (<Input>self.empty_input).eof = True
        self.base = {
            "wsgi.version": (1, 0), "wsgi.multithread": True, "wsgi.multiprocess": True, "wsgi.run_once": False,
            "wsgi.file_wrapper": FileWrapper, "wsgi.input_terminated": True, "wsgi.url_scheme": "http",
            "SCRIPT_NAME": script_name, **environ, **dict.fromkeys(REQUEST_KEYS),
        }
        cdef fc_http_settings settings = fc_http_settings_default()
        settings.app_bytes = sizeof(void *)  # Each C request has space for a pointer to its Request.
        settings.fields_max = min(limit_request_fields, FIELDS_MAX) if limit_request_fields > 0 else FIELDS_MAX
        settings.parse.target_bytes_max = limit_request_line if limit_request_line > 0 else HEAD_MAX
        line_bytes = settings.parse.target_bytes_max + 32  # The method, the version and the separators need the rest.
        field_bytes = (limit_request_field_size or 8190) + len(b"\r\n")
        settings.parse.head_bytes_max = min(HEAD_MAX, line_bytes + settings.fields_max * field_bytes + len(b"\r\n\r\n"))
        settings.connections_max = connections_max
        settings.idle_timeout_ms = milliseconds(keepalive)
        settings.header_timeout_ms = milliseconds(header_timeout)
        settings.body_timeout_ms = milliseconds(body_timeout)
        settings.write_timeout_ms = milliseconds(write_timeout)
        settings.drain_idle_ms = milliseconds(drain_idle)
        settings.body_bytes_max = body_bytes_max
        settings.out_high = out_high
        settings.out_low = out_low
        self.settings = settings

    def listen(self, sock, Context tls=None, *, bint admin=False, parse_proxy_header=None):
        """Accept connections on `sock`, which is made non-blocking and must stay open until `drain` or `stop`.

        Args:
            tls: A fastcore._internal.tls.ServerContext, if clients must use TLS.
            admin: Use file descriptors that are reserved for admin ports, so that health checks still connect when
                ordinary clients have used up theirs.
            parse_proxy_header: Called with a connection's first bytes and its peer's address. It returns None if they
                are no PROXY header, or an object with the header's `length` and the `environ` keys that it sets. It
                raises EOFError to wait for more bytes, and PermissionError or ValueError to reject the connection.
        """
        if tls is not None and parse_proxy_header is not None:
            raise ValueError("parse_proxy_header must not be combined with tls")
        cdef Listener listener = Listener.__new__(Listener)
        sock.setblocking(False)
        name = sock.getsockname()
        listener.server = self
        listener.socket = sock
        listener.tls = tls
        listener.template = dict(self.base)
        if tls is not None:
            listener.template["wsgi.url_scheme"] = "https"
        # The address of a Unix socket is a path, so its requests take the server's name from their Host header.
        listener.by_host = isinstance(name, (str, bytes))
        if listener.by_host:
            listener.template["SERVER_NAME"] = name if isinstance(name, str) else os.fsdecode(name)
            listener.template["SERVER_PORT"] = ""
        else:
            listener.template["SERVER_NAME"] = name[0]
            listener.template["SERVER_PORT"] = str(name[1])
            listener.template["REMOTE_PORT"] = None   # See REQUEST_KEYS.
        fc_http_server_init(&listener.http, self.reactor.loop, &OPS, <void *>listener, &self.settings)
        listener.http.drained = on_drained
        listener.http.admin = admin
        listener.http.stalled = on_stalled
        if self.is_proxy is not None:
            listener.http.trusts = trusts
        listener.http.closed = on_closed
        listener.settings.securer = &tls.slot.securer if tls is not None else NULL
        if parse_proxy_header is not None:
            listener.parse_proxy_header = parse_proxy_header
            listener.settings.parse_proxy_header = on_proxy_header
        cdef int rc = fc_http_server_listen(&listener.http, sock.fileno(), &listener.settings)
        if rc < 0:
            raise OSError(-rc, f"cannot watch the listening socket {name!r}: {os.strerror(-rc)}")
        listener.running = True
        Py_INCREF(listener)  # The C server owns this reference until `Listener.finished` releases it.
        self.listeners.append(listener)

    def drain(self, drained=None):
        """Begin a graceful shutdown: stop accepting connections, add `Connection: close` to responses, and close idle
        connections after `drain_idle` seconds.

        Args:
            drained: Called once, when the last connection has closed.
        """
        cdef Listener listener
        self.drained_callback = drained
        fc_loop_touch(self.reactor.loop)
        for listener in self.listeners:
            fc_http_server_drain(&listener.http)
        if not self.listeners:
            self.listener_drained()

    def stop(self):
        """Close all connections now. Applications that are waiting for a client get ClientDisconnectedError."""
        cdef Listener listener
        for listener in list(self.listeners):
            fc_http_server_stop(&listener.http)
            if listener.http.stats.open == 0:
                listener.finished()

    def stats(self):
        """Return connection and request counters summed over all listeners, and the errno of the last failed accept."""
        cdef Listener listener
        out = {"accepted": 0, "requests": 0, "refused": 0, "accept_errors": 0, "open": 0, "idle": 0, "accept_errno": 0}
        for listener in self.listeners:
            out["accepted"] += listener.http.stats.accepted
            out["requests"] += listener.http.stats.requests
            out["refused"] += listener.http.stats.refused
            out["accept_errors"] += listener.http.stats.accept_errors
            out["open"] += listener.http.stats.open
            out["idle"] += listener.http.stats.idle
            out["accept_errno"] = out["accept_errno"] or listener.http.accept_errno
        return out

    cdef void listener_drained(self) noexcept:
        """Call `drained_callback` once, if no listener is running any more."""
        cdef Listener listener
        for listener in self.listeners:
            if listener.running:
                return
        callback = self.drained_callback
        self.drained_callback = None
        if callback is not None:
            try:
                callback()
            except BaseException:
                self.hub.handle_error(self, *sys.exc_info())

    cdef int resume(self, target) except -1:
        """Switch to a greenlet or gevent Waiter if called from the hub; otherwise schedule the switch."""
        if self.getcurrent() is self.hub:
            target.switch(None)
            self.reactor.sync_clock()
        else:
            self.run_callback(target.switch, None)
        return 0

    cdef int count(self) except -1:
        self.requests += 1
        if self.requests == self.max_requests and self.limit_reached is not None:
            self.keepalive = False
            self.limit_reached()
        return 0


# Keys that every request sets. They are already in the environ template, so that its copy rarely has to grow.
cdef tuple REQUEST_KEYS = (
    "REQUEST_METHOD", "REMOTE_ADDR", "RAW_URI", "QUERY_STRING", "SERVER_PROTOCOL", "PATH_INFO", "wsgi.input",
    "wsgi.early_hints", "gunicorn.socket",
)
# How long `eager_body` discards an unread request body, like nginx's lingering_time.
cdef uint64_t UPLOAD_LINGER_MS = 30000
# Maximum number of headers per request. The C server stores every header's position, together with the request struct,
# in one 64 KB buffer.
cdef uint32_t FIELDS_MAX = 2000
# Maximum bytes of the request line and headers, which must fit in one 64 KB buffer (fc/net/http_server.h).
cdef uint32_t HEAD_MAX = 65000


cdef uint32_t milliseconds(double seconds) noexcept:
    """Convert a timeout to milliseconds. A disabled timeout (0 or less) becomes the maximum of one week."""
    return <uint32_t>(seconds * 1000) if 0 < seconds < 604800 else 604800000


# --- Callbacks of the C server ---

cdef inline Request request_of(fc_http_req *req):
    cdef void *p = (<void **>fc_http_app(req))[0]
    return <Request>p if p is not NULL else None


cdef void on_request(fc_http_req *req) noexcept with gil:
    """Create the Request and its environ for a parsed request head, and run the application in a greenlet."""
    cdef Listener listener = <Listener>req.server.app
    cdef WSGIServer server = listener.server
    cdef Request request = Request.__new__(Request)
    cdef bint may_take_connection
    request.server = server
    request.req = req
    request.length = -1  # The response has no Content-Length yet.
    (<void **>fc_http_app(req))[0] = <void *>request  # `request_of` finds the Request through this pointer.
    Py_INCREF(request)  # The C request owns this reference until `Request.detach` releases it.
    try:
        request.secure = listener.tls is not None
        request.is_head = req.head.method_id == FC_METHOD_HEAD
        request.minor = req.head.minor
        request.number = req.conn.requests
        request.environ = build_environ(listener, request, req)
        may_take_connection = "HTTP_UPGRADE" in request.environ
        if not may_take_connection and server.stream_paths:
            may_take_connection = request.environ["PATH_INFO"] in server.stream_paths
        if may_take_connection:
            request.environ["fastcore.take_socket"] = request.take_socket
            request.environ["fastcore.take_connection"] = request.take_connection
        if server.eager_body and req.head.expect_continue:
            fc_http_send_continue(req)
        if server.connection_greenlets:
            state_of(server, req.conn).dispatch(request)
        else:
            request_greenlet = server.greenlet(request, server.hub)
            server.resume(request_greenlet)
    except InvalidRequestError as refused:
        refuse(request.server, req, refused.status, refused.reason)
        request.end(keep=False)
    except BaseException:
        server.hub.handle_error(request, *sys.exc_info())
        request.abort()


cdef void on_refuse(fc_http_req *req, int status, const char *reason) noexcept with gil:
    cdef WSGIServer server = (<Listener>req.server.app).server
    try:
        refuse(server, req, status, reason.decode())
    except BaseException:
        server.hub.handle_error(server, *sys.exc_info())
    fc_http_end(req, keep=False)


cdef void on_body(fc_http_req *req, fc_buf *buf, const char *p, size_t n) noexcept with gil:
    """Pass a piece of the request body to `wsgi.input`, unless the application has finished."""
    cdef Request request = request_of(req)
    if request is None or request.input is None:
        return
    try:
        request.input.push(p, n)
    except BaseException:
        request.server.hub.handle_error(request, *sys.exc_info())
        request.abort()


cdef void on_body_end(fc_http_req *req, const char *base, const fc_http1_head *trailers) noexcept with gil:
    cdef Request request = request_of(req)
    if request is None or request.input is None:
        return
    request.input.eof = True
    request.wake()


cdef void on_drain(fc_http_req *req) noexcept with gil:
    cdef Request request = request_of(req)
    if request is not None:
        request.wake()


# Maps the cause of a failed request to its response status (0 if no response is sent) and a description.
cdef dict FAILURES = {
    FC_HTTP_BODY_MALFORMED: (400, "the body's chunked coding is malformed"),
    FC_HTTP_BODY_TOO_LARGE: (413, "the body is larger than this server accepts"),
    FC_HTTP_BODY_TIMEOUT: (408, "timed out reading the request body"),
    FC_HTTP_NO_MEMORY: (503, "out of buffers"),
    FC_HTTP_WRITE_TIMEOUT: (0, "timed out waiting for the client to read the response"),
    FC_HTTP_SHUTDOWN: (0, "the server is stopping"),
}


cdef void on_failed(fc_http_req *req, fc_http_failure cause) noexcept with gil:
    """Detach a failed request from its connection, after sending an error response if that is still possible."""
    cdef Request request = request_of(req)
    if request is None:
        return
    # A status of 0 means that no response is sent.
    status, request.failure = FAILURES.get(cause, (0, "the client closed the connection"))
    try:
        if status and not request.head_sent and not req.ended:
            request.error_status = status
            refuse(request.server, req, status, request.failure)
            request.detach()  # Ending the response releases `req`.
            fc_http_end(req, keep=False)
    except BaseException:
        request.server.hub.handle_error(request, *sys.exc_info())
    request.detach()


cdef void on_drained(fc_http_server *http) noexcept with gil:
    (<Listener>http.app).finished()


cdef void on_stalled(fc_http_server *http, const fc_addr *peer) noexcept with gil:
    cdef WSGIServer server = (<Listener>http.app).server
    try:
        server.error_log.warning("Closing connection from ip=%s: the client read nothing for %g s", ip_text(peer),
                                 server.settings.write_timeout_ms / 1000.0)
    except BaseException:
        server.hub.handle_error(server, *sys.exc_info())


cdef cbool trusts(fc_http_server *http, const fc_addr *peer) noexcept with gil:
    return not peer.is_ip or (<Listener>http.app).server.is_proxy(ip_text(peer))


cdef fc_http_ops OPS
OPS.request = on_request
OPS.refuse = on_refuse
OPS.body = on_body
OPS.body_end = on_body_end
OPS.drain = on_drain
OPS.failed = on_failed


cdef int refuse(WSGIServer server, fc_http_req *req, int status, str reason) except -1:
    """Log an invalid request and send an error response. The caller must end the request."""
    server.error_log.warning("Invalid request from ip=%s: %s", ip_text(&req.conn.peer), reason)
    page = error_page(status, reason)
    fc_http_send_copy(req, PyBytes_AS_STRING(page), PyBytes_GET_SIZE(page))
    return 0


cdef bytes error_page(int status, str message):
    """Return an error response that shows `message` in the same HTML template as gunicorn uses."""
    reason = {414: "URI Too Long", 431: "Request Header Fields Too Large"}.get(status) or HTTPStatus(status).phrase
    page = (f"<html>\n  <head>\n    <title>{reason}</title>\n  </head>\n  <body>\n    <h1><p>{reason}</p></h1>\n"
            f"    {escape(message)}\n  </body>\n</html>\n")
    return (f"HTTP/1.1 {status} {reason}\r\nConnection: close\r\nContent-Type: text/html\r\n"
            f"Content-Length: {len(page)}\r\n\r\n{page}").encode("latin-1", "replace")
