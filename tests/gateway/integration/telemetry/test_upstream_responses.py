"""Responses are counted by upstream and status, so that the upstreams of a traffic split can be compared."""

import contextlib
import re
from collections.abc import Callable, Iterator

import pytest

from tests.gateway.support.process import Gateway
from tests.support.http1 import Wire, build_response, get
from tests.support.ports import free_ports
from tests.support.upstream import RawUpstream, respond_ok_forever
from tests.support.waiting import eventually

SETTINGS = """\
upstreams:
  stable: {{targets: ['{healthy}']}}
  canary: {{targets: ['{broken}']}}
  down: {{targets: ['127.0.0.1:{closed_port}']}}
  rude: {{targets: ['{broken}']}}
  slow: {{targets: ['{broken}']}}
  left: {{targets: ['{broken}']}}
  hidden: {{targets: ['{broken}']}}
  mirror: {{targets: ['{broken}']}}
  cached: {{targets: ['{healthy}']}}
  retried: {{targets: ['{broken}', '{other}'], retries: {{attempts: 1, on: [reset, 500]}}}}
  reset: {{targets: ['{broken}', '{other}'], retries: {{attempts: 1, on: [reset]}}}}
routes:
  - {{path: /split, split: [stable, canary]}}
  - {{path: /down, upstream: down}}
  - {{path: /rude, upstream: rude}}
  - {{path: /slow, upstream: slow, timeouts: {{first_byte: 50ms}}}}
  - {{path: /left, upstream: left}}
  - {{path: /hidden, upstream: hidden, intercept_errors: true, error_pages: {{5xx: /page}}}}
  - {{path: /page, respond: sorry}}
  - {{path: /mirror, upstream: cached, mirror: mirror}}
  - {{path: /retried, upstream: retried}}
  - {{path: /reset, upstream: reset}}
"""


def fail(wire: Wire) -> None:
    target = wire.read_request().target
    if target.endswith("/hang"):
        wire.read_rest()
    elif not target.endswith("/close"):
        wire.send(build_response(b"", "Connection: close", status="500 Error"))


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway]) -> Iterator[Gateway]:
    with contextlib.ExitStack() as stack:
        handlers = {"healthy": respond_ok_forever, "broken": fail, "other": fail}
        addresses = {
            name: stack.enter_context(contextlib.closing(RawUpstream().serve(handler))).address
            for name, handler in handlers.items()
        }
        yield start_shared_gateway(SETTINGS.format(closed_port=free_ports(1)[0], **addresses), workers=2)


def counts(gateway: Gateway, upstream: str) -> dict[tuple[int, str], int]:
    """Return the upstream's counts in /metrics by status and source."""
    series = rf'upstream_responses_total\{{code="(\d+)",source="(\w+)",upstream="{upstream}"\}} (\d+)'
    found = re.findall(series, gateway.get("/metrics")[1])
    return {(int(code), source): int(count) for code, source, count in found}


def test_failing_canary_is_told_from_the_stable_upstream(gateway: Gateway) -> None:
    statuses = [gateway.request(get("/split")).status for _ in range(40)]
    eventually(lambda: counts(gateway, "canary") == {(500, "upstream"): statuses.count(500)})
    eventually(lambda: counts(gateway, "stable") == {(200, "upstream"): statuses.count(200)})
    views = {view["name"]: view for view in gateway.get("/upstreams")[1]}
    assert views["canary"]["responses"] == [{"code": 500, "source": "upstream", "count": statuses.count(500)}]


@pytest.mark.parametrize(
    ("upstream", "path", "expected"),
    [
        ("down", "/down", {(502, "gateway"): 1}),
        ("rude", "/rude/close", {(502, "gateway"): 1}),
        ("slow", "/slow/hang", {(504, "gateway"): 1}),
        ("hidden", "/hidden", {(500, "upstream"): 1}),
        ("mirror", "/mirror", {(500, "upstream"): 1}),
        ("retried", "/retried", {(500, "upstream"): 2}),
        ("reset", "/reset/close", {(502, "gateway"): 2}),
    ],
)
def test_each_attempt_is_counted_once_whatever_the_client_receives(
    gateway: Gateway, upstream: str, path: str, expected: dict[tuple[int, str], int]
) -> None:
    gateway.request(get(path))
    eventually(lambda: counts(gateway, upstream) == expected)


def test_request_whose_client_stops_waiting_is_counted_as_499(gateway: Gateway) -> None:
    with gateway.connect() as client:
        client.send(get("/left/hang"))
        eventually(lambda: any(view["targets"][0]["in_use"] for view in gateway.get("/upstreams")[1]))
    eventually(lambda: counts(gateway, "left") == {(499, "gateway"): 1})


def test_series_of_a_removed_upstream_are_freed(start_gateway: Callable[..., Gateway]) -> None:
    (closed_port,) = free_ports(1)
    settings = f"upstreams: {{NAME: {{targets: ['127.0.0.1:{closed_port}']}}}}\nroutes: [{{path: /, upstream: NAME}}]"
    gateway = start_gateway(settings.replace("NAME", "old"))
    gateway.request(get("/"))
    eventually(lambda: counts(gateway, "old"))
    gateway.write(settings.replace("NAME", "new"))
    eventually(lambda: not counts(gateway, "old"))
