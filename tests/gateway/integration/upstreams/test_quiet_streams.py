"""A response that its upstream marks as a stream may be quiet for longer than other responses."""

import contextlib
from collections.abc import Callable, Iterator

import pytest

from tests.gateway.support.process import Gateway
from tests.support.http1 import Wire, get
from tests.support.upstream import RawUpstream

SETTINGS = """\
access_log: "-"
defaults: {{timeouts: {{between_bytes: 50ms}}}}
upstreams: {{u: {{targets: ['{address}']}}}}
routes:
  - {{path: /, upstream: u}}
  - {{path: /limited, upstream: u, timeouts: {{between_bytes: 50ms}}}}
  - {{path: /unwatched, upstream: u, ignore_client_abort: true}}
"""
EVENTS = "Content-Type: text/event-stream; charset=utf-8"


class Streams:
    """A gateway, and the upstream's ends of its connections."""

    def __init__(self, gateway: Gateway, upstream: RawUpstream):
        self.gateway = gateway
        self._upstream = upstream

    @contextlib.contextmanager
    def open(self, path: str, header: str) -> Iterator[tuple[Wire, Wire]]:
        """Begin a chunked response with `header`, and yield the client's and the upstream's connection."""
        with self.gateway.connect() as client:
            client.send(get(path))
            with self._upstream.accept() as server:
                server.read_request()
                server.send(f"HTTP/1.1 200 OK\r\n{header}\r\nTransfer-Encoding: chunked\r\n\r\n".encode())
                assert client.read_head().status == 200
                yield client, server

    def expect_timeout(self, path: str, header: str) -> None:
        with self.open(path, header):
            assert self.gateway.access_of(path)["error"] == "response_truncated"


@pytest.fixture(scope="module")
def streams(start_shared_gateway: Callable[..., Gateway]) -> Iterator[Streams]:
    with contextlib.closing(RawUpstream()) as upstream:
        yield Streams(start_shared_gateway(SETTINGS.format(address=upstream.address)), upstream)


@pytest.mark.parametrize(
    "header",
    [EVENTS, "Content-Type: application/x-ndjson", "Content-Type: application/grpc-web+proto", "X-Accel-Buffering: no"],
)
def test_quiet_stream_outlasts_an_ordinary_response_that_began_later(streams: Streams, header: str) -> None:
    with streams.open("/stream", header) as (client, server):
        streams.expect_timeout("/page", "Content-Type: text/html")
        server.send(b"5\r\nlater\r\n")
        assert client.read(10) == b"5\r\nlater\r\n"


@pytest.mark.parametrize("path", ["/limited", "/unwatched"])
def test_quiet_stream_times_out_if_its_route_has_a_timeout_or_ignores_aborts(streams: Streams, path: str) -> None:
    streams.expect_timeout(path, EVENTS)
