"""What the metrics and the response say about a request."""

import contextlib
import time
from collections.abc import Callable, Iterator

import pytest

from tests.gateway.support.process import Gateway
from tests.support.http1 import Wire, build_response, get
from tests.support.upstream import RawUpstream
from tests.support.waiting import eventually

HEADS = {
    "/socket": b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n",
    "/events": b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream; charset=utf-8\r\n\r\n",
}


def serve(wire: Wire) -> None:
    request = wire.read_request()
    if request.target in HEADS:
        wire.send(HEADS[request.target])
        wire.read_rest()
        return
    headers = (f"X-Request-Id: {request['x-request-id']}", "Cache-Control: max-age=60", "Connection: close")
    wire.send(build_response(b"", *headers, status=f"{request.target[-3:]} Status"))


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway]) -> Iterator[Gateway]:
    with contextlib.closing(RawUpstream().serve(serve)) as upstream:
        routes = [{"name": name, "path": f"/{name}", "upstream": "u"} for name in ("status", "socket", "events")]
        routes.append({"path": "/cached", "upstream": "u", "cache": "true"})
        text = f"access_log: '-'\nupstreams: {{u: {{targets: ['{upstream.address}']}}}}\nroutes: {routes}"
        yield start_shared_gateway(text.replace("'true'", "true"))


def test_requests_are_counted_by_exact_status(gateway: Gateway) -> None:
    for status in (401, 404, 404, 500, 503):
        assert gateway.request(get(f"/status/{status}")).status == status
    metrics = gateway.metrics()
    counts = [metrics[f'requests_total{{code="{code}",route="status"}}'] for code in (401, 404, 500, 503)]
    assert counts == [1, 2, 1, 1]


def test_each_response_has_only_its_own_request_id(gateway: Gateway) -> None:
    for path in ("/status/200", "/cached/200", "/cached/200", "/unrouted"):
        response = gateway.request(get(path, "X-Request-Id: forged"))
        assert response.fields.all("x-request-id") == [gateway.access_of(path)["request_id"]]


@pytest.mark.parametrize("name", ["socket", "events"])
def test_latency_of_an_open_ended_response_ends_at_its_head(gateway: Gateway, name: str) -> None:
    began = time.monotonic()
    with gateway.connect() as client:
        client.send(get(f"/{name}", *(("Connection: upgrade", "Upgrade: websocket") if name == "socket" else ())))
        assert client.read_head()["x-request-id"]
        until_head = time.monotonic() - began
        time.sleep(until_head + 0.05)  # This is the life of the stream, not a wait for an event.
    seconds = eventually(lambda: gateway.metrics()[f'request_duration_seconds_sum{{route="{name}"}}'])
    assert seconds <= until_head + 0.025
