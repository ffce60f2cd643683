"""Health checks over HTTP/2, with a GET request or the gRPC health checking protocol."""

from typing import Any

import h2.config
import h2.connection
import h2.events
import h2.exceptions

from fastcore.proxy import Endpoint
from fastcore_services.gateway.config import health as model
from fastcore_services.gateway.upstreams.probe_common import USER_AGENT, CheckFailedError, check_status

READ_BYTES = 1 << 14
GRPC_PATH = "/grpc.health.v1.Health/Check"
GRPC_MESSAGE_MAX = 4096
# An encoded grpc.health.v1.HealthCheckResponse with status SERVING.
SERVING = b"\x08\x01"


def probe_http2(sock: Any, endpoint: Endpoint, check: model.HealthCheck, *, secure: bool) -> None:
    """Run one health check on a connected socket. Raises CheckFailedError or OSError if it fails."""
    _Probe(sock, endpoint, check, secure).run()


class _Probe:
    """One health check request on a dedicated HTTP/2 connection."""

    def __init__(self, sock: Any, endpoint: Endpoint, check: model.HealthCheck, secure: bool):
        self._sock, self._check = sock, check
        self._host = check.host or endpoint.host_name()
        self._scheme = "https" if secure else "http"
        self._h2 = h2.connection.H2Connection(h2.config.H2Configuration(client_side=True, header_encoding="utf-8"))
        self._headers: dict[str, str] = {}
        self._body = b""

    def run(self) -> None:
        try:
            self._exchange()
        except h2.exceptions.H2Error as error:
            raise CheckFailedError(f"HTTP/2 protocol error: {error}") from None
        if self._check.type == "grpc":
            self._check_grpc_response()
        else:
            check_status(int(self._headers[":status"]), self._check)

    def _exchange(self) -> None:
        grpc = self._check.type == "grpc"
        headers = [(":method", "POST" if grpc else "GET"), (":scheme", self._scheme), (":authority", self._host)]
        headers += [(":path", GRPC_PATH if grpc else self._check.path), ("user-agent", USER_AGENT)]
        if grpc:
            headers += [("te", "trailers"), ("content-type", "application/grpc")]
        self._h2.initiate_connection()
        self._h2.send_headers(1, headers, end_stream=not grpc)
        if grpc:
            self._h2.send_data(1, _grpc_request(self._check.service), end_stream=True)
        while True:
            self._sock.sendall(self._h2.data_to_send())
            data = self._sock.recv(READ_BYTES)
            if not data:
                raise CheckFailedError("the connection closed without an HTTP/2 response")
            for event in self._h2.receive_data(data):
                if self._handle_event(event):
                    return

    def _handle_event(self, event: h2.events.Event) -> bool:
        """Process an event, and return True once enough of the response has arrived."""
        if isinstance(event, h2.events.StreamReset | h2.events.ConnectionTerminated):
            raise CheckFailedError(f"the request was reset with HTTP/2 error {int(event.error_code or 0)}")
        if isinstance(event, h2.events.ResponseReceived | h2.events.TrailersReceived):
            self._headers |= {str(name): str(value) for name, value in event.headers or ()}
            return self._check.type == "http"
        if isinstance(event, h2.events.DataReceived):
            self._body += event.data or b""
            if len(self._body) > GRPC_MESSAGE_MAX:
                raise CheckFailedError(f"the gRPC health response exceeds {GRPC_MESSAGE_MAX} bytes")
        return isinstance(event, h2.events.StreamEnded)

    def _check_grpc_response(self) -> None:
        status = self._headers.get("grpc-status")
        if status != "0":
            raise CheckFailedError(
                f"the gRPC health check failed with grpc-status {status or 'missing'}: "
                f"{self._headers.get('grpc-message', '')}"[:200]
            )
        if self._body[5:] != SERVING:
            raise CheckFailedError(
                "the gRPC service is not serving: its health check returned a status other than SERVING"
            )


def _grpc_request(service: str) -> bytes:
    """Encode a HealthCheckRequest for `service` as a length-prefixed gRPC message."""
    name = service.encode()
    # Encode the length of the service name as a protobuf varint. Two bytes suffice, because the name is limited to 100
    # characters.
    high, low = divmod(len(name), 128)
    message = b"\x0a" + bytes((low | 0x80, high) if high else (low,)) + name if name else b""
    return b"\0" + len(message).to_bytes(4, "big") + message
