"""Runs one health check against one target, with the same TLS and HTTP version as real requests."""

import errno
from typing import Any

import gevent
from gevent import socket

from fastcore._internal.proxy import Endpoint
from fastcore_services.gateway.config import health as model
from fastcore_services.gateway.data.tls import HealthCheckTls
from fastcore_services.gateway.upstreams.probe_common import USER_AGENT, CheckFailedError, check_status

STATUS_LINE_MAX = 4096
LOCAL_SHORTAGES = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS)


def probe_target(
    endpoint: Endpoint, check: model.HealthCheck, tls: HealthCheckTls | None = None, http2: bool = False
) -> None:
    """Run one health check.

    Raises:
        CheckFailedError: The target failed the check or did not respond within `check.timeout`.
        OSError: This process lacks descriptors or memory, so the target's health is unknown.
    """
    try:
        with gevent.Timeout(check.timeout / 1000, CheckFailedError("the health check timed out")):
            # The address is the path of a Unix socket, or (IP address, port). `check.port` replaces that port.
            family = socket.AF_UNIX if isinstance(endpoint.address, str) else _family(endpoint.address[0])
            with socket.socket(family) as sock:
                sock.connect((endpoint.address[0], check.port) if check.port else endpoint.address)
                stream = tls.wrap(sock, endpoint.host_name()) if tls else sock
                if check.type == "tcp":
                    return
                if http2:
                    # Importing h2 takes 60 ms, and most gateways do not need it.
                    from fastcore_services.gateway.upstreams.probe_http2 import probe_http2

                    probe_http2(stream, endpoint, check, secure=tls is not None)
                else:
                    _probe_http1(stream, endpoint, check)
    except OSError as error:
        if error.errno in LOCAL_SHORTAGES:
            raise
        raise CheckFailedError(error.strerror or str(error)) from None


def _family(host: str) -> int:
    return int(socket.AF_INET6 if ":" in host else socket.AF_INET)


def _probe_http1(sock: Any, endpoint: Endpoint, check: model.HealthCheck) -> None:
    """Send a GET request and check the status line. Raises CheckFailedError unless the status is accepted."""
    host = check.host or endpoint.host_name()
    lines = [f"GET {check.path} HTTP/1.1", f"Host: {host}", f"User-Agent: {USER_AGENT}", "Connection: close"]
    request = "\r\n".join(lines) + "\r\n\r\n"
    sock.sendall(request.encode())
    received = b""
    while b"\n" not in received and len(received) < STATUS_LINE_MAX:
        chunk = sock.recv(STATUS_LINE_MAX)
        if not chunk:
            break
        received += chunk
    status_line, _, _ = received.partition(b"\n")
    # The padding lets a line with fewer than two words unpack, and fail the check below.
    version, status, *_ = [*status_line.split(), b"", b""]
    if not version.startswith(b"HTTP/1.") or not status.isdigit():
        raise CheckFailedError("the response is not valid HTTP/1")
    check_status(int(status), check)
