"""The lists of failed and slow requests, which need no access log."""

import contextlib
import json
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.gateway.support.process import Gateway
from tests.support.http1 import get
from tests.support.ports import free_ports
from tests.support.upstream import RawUpstream
from tests.support.waiting import eventually

TRACE = "0af7651916cd43dd8448eb211c80319c"
SETTINGS = """\
access_log: "off"
upstreams: {app: {targets: ["ADDRESS"]}, dead: {targets: ["127.0.0.1:CLOSED"]}}
routes:
  - {name: dead, path: /dead, upstream: dead}
  - {name: broken, path: /broken, respond: {status: 500}}
  - {name: quiet, path: /quiet, respond: {status: 500}, access_log: false}
  - {name: app, path: /app, upstream: app}
"""


@pytest.fixture(scope="module")
def upstream() -> Iterator[RawUpstream]:
    with contextlib.closing(RawUpstream()) as upstream:
        yield upstream


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], upstream: RawUpstream) -> Gateway:
    settings = SETTINGS.replace("ADDRESS", upstream.address).replace("CLOSED", str(free_ports(1)[0]))
    return start_shared_gateway(settings, workers=2)


def listed(gateway: Gateway, kind: str, path: str) -> Any:
    def find() -> Any:
        return next((one for one in gateway.get(f"/requests/{kind}")[1] if one["path"].startswith(path)), None)

    return eventually(find, f"{path} to be listed as {kind}")


def test_failed_request_is_listed_with_its_reason_and_ids_but_no_credentials(gateway: Gateway) -> None:
    gateway.request(get("/quiet"))
    gateway.request(get("/missing"))
    headers = (f"traceparent: 00-{TRACE}-b7ad6b7169203331-01", "Authorization: Bearer CANARY", "Cookie: a=CANARY")
    response = gateway.request(get("/dead/page?key=CANARY", *headers))
    found = listed(gateway, "failed", "/dead")
    expected = {"method": "GET", "path": "/dead/page", "status": 502, "route": "dead", "error": "connect"}
    assert found.items() >= (expected | {"trace_id": TRACE, "request_id": response["X-Request-ID"]}).items()
    everything = json.dumps(gateway.get("/requests/failed")[1])
    assert not any(text in everything for text in ("CANARY", "/quiet", "/missing"))


def test_flood_of_errors_leaves_the_newest_hundred(gateway: Gateway) -> None:
    for _ in range(10):
        with gateway.connect() as client:
            for _ in range(60):
                client.send(get("/broken/").replace(b"/broken/", b"/broken/" + b'\xff"' * 400))
                assert client.read_response().status == 500
    gateway.request(get("/broken/last"))
    listed(gateway, "failed", "/broken/last")
    times = [one["time"] for one in gateway.get("/requests/failed")[1]]
    assert len(times) == 100 and times == sorted(times, reverse=True)


def test_event_stream_is_slow_only_if_its_response_head_is(gateway: Gateway, upstream: RawUpstream) -> None:
    head = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nConnection: close\r\n\r\n"
    with gateway.connect() as early, gateway.connect() as late:
        early.send(get("/app/early"))
        with upstream.accept() as first:
            first.read_request()
            first.send(head)
            early.read_head()
            late.send(get("/app/late"))
            with upstream.accept() as second:
                second.read_request()
                time.sleep(0.6)  # This is the slowness under test.
                first.close()
                early.read_until(b"0\r\n\r\n")
                second.send(head)
        delay = listed(gateway, "slow", "/app/late")["duration_us"]
    assert delay >= 500_000
    assert all(one["duration_us"] < delay for one in gateway.get("/requests/slow")[1] if one["path"] == "/app/early")


def test_truncated_response_counts_as_failed(gateway: Gateway, upstream: RawUpstream) -> None:
    with gateway.connect() as client:
        client.send(get("/app/cut"))
        with upstream.accept() as wire:
            wire.read_request()
            wire.send(b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nab")
            client.read_head()
        assert listed(gateway, "failed", "/app/cut")["error"] == "response_truncated"
