"""gRPC proxying, with grpcio as both client and server."""

import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.gateway.support.http2_frames import HEADERS, Client, request
from tests.gateway.support.process import Gateway
from tests.support.http1 import build_response
from tests.support.ports import free_ports
from tests.support.processes import ROOT
from tests.support.upstream import RawUpstream


class GrpcProcess:
    """A subprocess that runs the gRPC server and client."""

    def __init__(self) -> None:
        script = str(ROOT / "tests/gateway/support/grpc_calls.py")
        self.process = subprocess.Popen(
            [sys.executable, script], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        assert self.process.stdout is not None
        self.address = f"127.0.0.1:{int(self.process.stdout.readline())}"

    def call(self, port: int, *paths: str) -> Any:
        """Call `paths`, or make every kind of call if none are given, and return the results."""
        assert self.process.stdin is not None and self.process.stdout is not None
        self.process.stdin.write(" ".join((f"127.0.0.1:{port}", *paths)) + "\n")
        self.process.stdin.flush()
        return json.loads(self.process.stdout.readline())

    def close(self) -> None:
        self.process.communicate(timeout=30)


@pytest.fixture(scope="module")
def service() -> Iterator[GrpcProcess]:
    service = GrpcProcess()
    yield service
    service.close()


@pytest.fixture(scope="module")
def unused_routes() -> Iterator[dict[str, RawUpstream]]:
    """Create a pool of HTTP/1.1 upstreams for the `route` fixture, keyed by the path prefix of its route."""
    upstreams = [RawUpstream() for _ in range(16)]
    yield {f"/raw{number}": upstream for number, upstream in enumerate(upstreams)}
    for upstream in upstreams:
        upstream.close()


@pytest.fixture(scope="module")
def gateway(
    start_shared_gateway: Callable[..., Gateway], service: GrpcProcess, unused_routes: dict[str, RawUpstream]
) -> Gateway:
    upstreams = ", ".join(f"{path[1:]}: {{targets: ['{raw.address}']}}" for path, raw in unused_routes.items())
    routes = ", ".join(f"{{path: {path}, upstream: {path[1:]}}}" for path in unused_routes)
    return start_shared_gateway(f"""\
access_log: '-'
rate_limits: {{few: {{rate: 1, period: 1h, burst: 1}}}}
auth: {{providers: {{k: {{api_keys: {{header: x-key, keys: [{{subject: a, sha256: '{"0" * 64}'}}]}}}}}}}}
upstreams: {{
  calls: {{targets: ['{service.address}'], http2: true, grpc: true}},
  errors: {{targets: ['{service.address}'], http2: true, grpc: true}},
  guarded: {{targets: ['{service.address}'], http2: true, grpc: true, breaker: {{failures: 1, open: 1h}}}},
  down: {{targets: ['127.0.0.1:{free_ports(1)[0]}'], http2: true, grpc: true}},
  {upstreams}}}
routes: [
  {{path: /test.Calls/, upstream: calls}},
  {{path: /test.Guarded/, upstream: guarded}},
  {{path: /test.Down/, upstream: down}},
  {{path: /test.RateLimited/, upstream: errors, rate_limits: [few]}},
  {{path: /test.Authenticated/, upstream: errors, auth: k}},
  {{path: /test.BodyLimited/, upstream: errors, limits: {{body_bytes: 1}}}},
  {routes}]
""")


@pytest.fixture
def route(gateway: Gateway, unused_routes: dict[str, RawUpstream]) -> tuple[str, RawUpstream]:
    """Reserve a route of the shared gateway. Return its path prefix and its upstream, which no other test uses."""
    return unused_routes.popitem()


def test_unary_and_streaming_calls_are_proxied_with_metadata_and_status(gateway: Gateway, service: GrpcProcess) -> None:
    result = service.call(gateway.port)
    assert (result["unary"], result["initial"]) == ("hello", "1")
    assert result["trailing"]["x-trailing"] == "'2'"
    assert result["trailing"]["x-data-bin"] == repr(b"\0\xff")
    assert [result["metadata"].get(key) for key in ("tenant_id", "app.version", "raw_id-bin")] == [
        repr(value) for value in ("7", "1", b"\xff")
    ]
    assert result["empty"] == ""
    assert result["large"] is True
    assert result["many"] == [str(number) for number in range(300)]
    assert result["none"] == []
    assert result["total"] == "3000"
    assert result["twice"] == [str(number) * 2 for number in range(50)]
    assert (result["refused"]["code"], result["refused"]["details"]) == ("FAILED_PRECONDITION", "no: ü 100%")
    assert result["refused"]["trailing"]["x-why"] == "because"
    assert result["deadline"]["code"] == "DEADLINE_EXCEEDED"
    assert 0.3 <= result["deadline"]["seconds"] < 5
    assert (result["first"], result["cancelled"]) == ("first", True)
    assert (result["unknown"]["code"], result["unknown"]["details"]) == ("UNIMPLEMENTED", "Method not found!")
    assert result["unrouted"]["code"] == "UNIMPLEMENTED"
    line = gateway.access_of("/test.Calls/Refuse")
    assert (line["status"], line["grpc_status"]) == (200, 9)
    line = gateway.access_of("/test.Other/Nothing")
    assert (line["status"], line["grpc_status"], line["error"]) == (404, 12, "no_route")


@pytest.mark.parametrize(
    ("path", "calls", "code"),
    [
        ("/test.Down/Unary", 1, "UNAVAILABLE"),
        ("/test.RateLimited/Unary", 2, "UNAVAILABLE"),
        ("/test.Authenticated/Unary", 1, "UNAUTHENTICATED"),
        ("/test.BodyLimited/Unary", 1, "RESOURCE_EXHAUSTED"),
    ],
)
def test_gateway_errors_map_to_grpc_status_codes(
    gateway: Gateway, service: GrpcProcess, path: str, calls: int, code: str
) -> None:
    """gRPC clients expect HTTP 200 with grpc-status and grpc-message headers."""
    before = gateway.metrics()["requests_total"]
    result = service.call(gateway.port, *[path] * calls)[-1]
    assert result["code"] == code, result
    assert result["details"]
    line = [gateway.access_of(path) for _ in range(calls)][-1]
    assert line["status"] >= 400 and line["grpc_status"] > 0
    assert gateway.metrics()["requests_total"] >= before + calls


def test_gateway_error_is_trailers_only_for_grpc_and_problem_json_otherwise(gateway: Gateway) -> None:
    """A Trailers-Only response is a single HEADERS frame that ends the stream."""
    with Client(gateway.connect()) as client:
        for kind, is_grpc in (
            ("application/grpc", True),
            ("application/grpc+proto", True),
            ("application/grpc;a=b", True),
            ("application/grpc-web", False),
            ("application/json", False),
        ):
            headers = [("te", "trailers"), ("content-type", kind)]
            stream = client.send_request(request("/nowhere", *headers, method="POST"), ends=False)
            frame = client.until(lambda f, s=stream: f.stream == s and f.type == HEADERS)  # type: ignore[misc]
            fields = dict(frame.fields)
            if is_grpc:
                assert frame.ends
                assert fields[":status"] == "200"
                assert (fields["content-type"], fields["grpc-status"]) == ("application/grpc", "12")
                assert "content-length" not in fields
            else:
                assert (fields[":status"], fields["content-type"]) == ("404", "application/problem+json")
                assert "grpc-status" not in fields


@pytest.mark.parametrize("timeout", ["200m", "200000u", "99999999n"])
def test_gateway_enforces_grpc_timeout(gateway: Gateway, route: tuple[str, RawUpstream], timeout: str) -> None:
    """If the response has already started, DEADLINE_EXCEEDED is sent in its trailers."""
    prefix, upstream = route
    with Client(gateway.connect()) as client:
        headers = [("te", "trailers"), ("content-type", "application/grpc"), ("grpc-timeout", timeout)]
        started, silent = (
            client.send_request(request(f"{prefix}/{name}", *headers, method="POST")) for name in ("b", "s")
        )
        for _ in range(2):
            target = upstream.accept()
            if target.read_request().target.endswith("b"):
                target.send(b"HTTP/1.1 200 OK\r\nContent-Type: application/grpc\r\nTransfer-Encoding: chunked\r\n\r\n")
                target.send(b"5\r\nhello\r\n")
        response = client.read_response(started)
        assert (response.status, response.body, response.trailers["grpc-status"]) == (200, b"hello", "4")
        assert client.read_response(silent)["grpc-status"] == "4"


@pytest.mark.parametrize("timeout", ["", "5", "m", "123456789S", "-1S", "1x", "1.5S"])
def test_malformed_grpc_timeout_is_ignored(gateway: Gateway, route: tuple[str, RawUpstream], timeout: str) -> None:
    prefix, upstream = route
    with Client(gateway.connect()) as client:
        headers = [("te", "trailers"), ("content-type", "application/grpc"), ("grpc-timeout", timeout)]
        stream = client.send_request(request(f"{prefix}/x", *headers, method="POST"))
        target = upstream.accept()
        target.read_request()
        target.send(build_response(b"", "Content-Type: application/grpc", "grpc-status: 0"))
        assert client.read_response(stream)["grpc-status"] == "0"


def test_truncated_upstream_response_ends_with_grpc_unavailable(
    gateway: Gateway, route: tuple[str, RawUpstream]
) -> None:
    def serve(wire: Any) -> None:
        wire.read_request()
        wire.send(
            b"HTTP/1.1 200 OK\r\nContent-Type: application/grpc\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n"
        )

    prefix, upstream = route
    upstream.serve(serve)
    with Client(gateway.connect()) as client:
        headers = [("te", "trailers"), ("content-type", "application/grpc")]
        response = client.read_response(client.send_request(request(f"{prefix}/x", *headers, method="POST")))
        assert (response.body, response.trailers["grpc-status"], response.reset) == (b"hello", "14", None)


def test_non_grpc_requests_rejected_by_a_grpc_upstream_do_not_open_the_circuit_breaker(gateway: Gateway) -> None:
    with Client(gateway.connect()) as client:
        assert [client.get("/test.Guarded/NotGrpc").status for _ in range(3)] == [502] * 3
