"""A stream reset cancels its request, even if it arrives together with the end of that request."""

import contextlib
from collections.abc import Callable

import pytest

from tests.gateway.support import http2_frames as h2
from tests.gateway.support.http2_target import Http2Target
from tests.gateway.support.process import Gateway
from tests.support.waiting import eventually

CANCEL = (8).to_bytes(4, "big")


@pytest.mark.parametrize(("content_type", "forwarded"), [("application/grpc", True), ("text/plain", False)])
def test_reset_that_arrives_with_the_last_data_cancels_the_request(
    start_gateway: Callable[..., Gateway], content_type: str, forwarded: bool
) -> None:
    with contextlib.closing(Http2Target(lambda request: None)) as target:
        gateway = start_gateway(f"""
access_log: '-'
upstreams: {{u: {{targets: ['{target.address}'], http2: true, grpc: true}}}}
routes: [{{path: /, upstream: u}}]
""")
        with h2.Client(gateway.connect()) as client:
            stream = client.send_request(h2.request("/", ("content-type", content_type), method="POST"), ends=False)
            eventually(lambda: gateway.metrics()["active_requests"] == 1)
            eventually(lambda: any(session.requests for session in target.sessions) == forwarded)
            last = client.bytes_of(h2.DATA, h2.END_STREAM, stream, b"x")
            client.wire.send(last + client.bytes_of(h2.RST_STREAM, 0, stream, CANCEL))
            assert gateway.next_access()["error"] == "client_closed"
            eventually(lambda: any(session.resets for session in target.sessions) == forwarded)
