"""Health checks over HTTP/2, with a GET request or the gRPC health checking protocol."""

from typing import Any

import h2.config
import h2.connection
import h2.events
import h2.exceptions

from fastcore._internal.proxy import Endpoint
from fastcore_services.gateway.config import health as model
from fastcore_services.gateway.upstreams.probe_common import USER_AGENT, CheckFailedError, check_status

READ_BYTES = 1 << 14
GRPC_PATH = "/grpc.health.v1.Health/Check"
GRPC_MESSAGE_MAX = 4096
# An encoded grpc.health.v1.HealthCheckResponse with status SERVING.
SERVING = b"\x08\x01"


def probe_http2(sock: Any, endpoint: Endpoint, check: model.HealthCheck, *, secure: bool) -> None:
    """Run one health check on a connected socket. Raises CheckFailedError or OSError if it fails."""
    is_grpc = check.type == "grpc"
    headers = [
        (":method", "POST" if is_grpc else "GET"),
        (":scheme", "https" if secure else "http"),
        (":authority", check.host or endpoint.host_name()),
        (":path", GRPC_PATH if is_grpc else check.path),
        ("user-agent", USER_AGENT),
    ]
    if is_grpc:
        headers += [("te", "trailers"), ("content-type", "application/grpc")]
    connection = h2.connection.H2Connection(h2.config.H2Configuration(client_side=True, header_encoding="utf-8"))
    stream_id = 1  # A client's first stream has this ID (RFC 9113, section 5.1.1).
    try:
        connection.initiate_connection()
        connection.send_headers(stream_id, headers, end_stream=not is_grpc)
        if is_grpc:
            connection.send_data(stream_id, _grpc_request(check.service), end_stream=True)
        response_headers, body = _read_response(sock, connection, headers_only=not is_grpc)
    except h2.exceptions.H2Error as error:
        raise CheckFailedError(f"HTTP/2 protocol error: {error}") from None
    if is_grpc:
        _check_grpc_response(response_headers, body)
    else:
        check_status(int(response_headers[":status"]), check)


def _read_response(
    sock: Any, connection: h2.connection.H2Connection, headers_only: bool
) -> tuple[dict[str, str], bytes]:
    """Send the request queued on `connection`, and return the response's headers (including trailers) and body."""
    headers: dict[str, str] = {}
    body = b""
    while True:
        sock.sendall(connection.data_to_send())
        data = sock.recv(READ_BYTES)
        if not data:
            raise CheckFailedError("the connection closed without an HTTP/2 response")
        for event in connection.receive_data(data):
            match event:
                case h2.events.StreamReset() | h2.events.ConnectionTerminated():
                    raise CheckFailedError(f"the health check was reset with HTTP/2 error {int(event.error_code or 0)}")
                case h2.events.ResponseReceived() | h2.events.TrailersReceived():
                    headers |= {str(name): str(value) for name, value in event.headers or ()}
                    if headers_only:
                        return headers, body
                case h2.events.DataReceived():
                    body += event.data or b""
                    if len(body) > GRPC_MESSAGE_MAX:
                        raise CheckFailedError(f"the gRPC health response exceeds {GRPC_MESSAGE_MAX} bytes")
                case h2.events.StreamEnded():
                    return headers, body


def _check_grpc_response(headers: dict[str, str], body: bytes) -> None:
    """Raise CheckFailedError unless the gRPC call succeeded and its message says SERVING."""
    if (status := headers.get("grpc-status")) != "0":
        detail = headers.get("grpc-message", "")
        reason = f"the gRPC health check failed with grpc-status {status or 'missing'}: {detail}"
        raise CheckFailedError(reason[:200])
    message = body[5:]  # A compression flag and a length of four bytes precede it.
    if message != SERVING:
        raise CheckFailedError("the gRPC service is not serving: its health check returned a status other than SERVING")


def _grpc_request(service: str) -> bytes:
    """Encode a HealthCheckRequest for `service` as a length-prefixed gRPC message."""
    name = service.encode()
    # Encode the length of the service name as a protobuf varint. Two bytes suffice, because the name is limited to 100
    # characters.
    high_bits, low_bits = divmod(len(name), 128)
    length = bytes((low_bits | 0x80, high_bits) if high_bits else (low_bits,))
    field_tag = b"\x0a"  # Field 1, length-delimited.
    message = field_tag + length + name if name else b""  # Protobuf omits an empty field.
    not_compressed = b"\0"
    return not_compressed + len(message).to_bytes(4, "big") + message
