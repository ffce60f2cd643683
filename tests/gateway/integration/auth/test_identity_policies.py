"""Policies that name an identity or forwarding header see the verified value, and never the client's."""

import contextlib
import hashlib
import json
from collections.abc import Callable, Iterator

import pytest

from fastcore_services.gateway.config import load_settings
from tests.gateway.support import http2_frames
from tests.gateway.support.process import Gateway
from tests.support.http1 import Wire, get
from tests.support.upstream import RawUpstream

TRUSTED = "127.0.0.2"
TENANTS = ["mine", "other", *(f"tenant{number}" for number in range(30))]
KEYS = json.dumps([{"sha256": hashlib.sha256(name.encode()).hexdigest(), "subject": name} for name in TENANTS])
COMMON = """\
access_log: "-"
trusted_proxies: [%(trusted)s]
auth:
  providers:
    key: {api_keys: {header: Key, keys: %(keys)s}, headers: {X-Org: sub}}
    sso: {forward_auth: {url: "http://%(a)s/auth", response_headers: [Remote-User, Authorization]}}
rate_limits:
  org: {rate: 3, period: 1h, by: ["header:X-Org"]}
  address: {rate: 3, period: 1h, by: ["header:X-Real-IP"]}
upstreams:
  a: {targets: ["%(a)s"]}
  b: {targets: ["%(b)s"]}
  hashed: {targets: ["%(a)s", "%(b)s"], balance: consistent_hash, hash_on: "header:X-Org"}
routes:
"""
ROUTES = """\
  - path: /copy
    upstream: a
    auth: {providers: [key], required: false}
    request_headers: {set: {X-Tenant: "{header.X-Org}"}}
    request_query: {set: {org: "{header.x-org}"}}
    response_headers: {set: {X-Echo: "{header.X-Org}"}}
  - {path: /sso, upstream: a, auth: sso, request_headers: {set: {X-Tenant: "{header.Remote-User}"}}}
  - {path: /redirect, auth: key, redirect: {to: "/home/{header.X-Org}"}}
  - {path: /limited, upstream: a, auth: key, rate_limits: [org]}
  - {path: /hashed, upstream: hashed, auth: key}
  - {path: /split, auth: key, split: {by: "header:X-Org", shares: [{upstream: a, weight: 1}, {upstream: b, weight: 1}]}}
  - {path: /address, upstream: a, rate_limits: [address], request_headers: {set: {X-Tenant: "{header.X-Real-IP}"}}}
  - {path: /, headers: {X-Forwarded-User: admin}, respond: {status: 200, body: admin}}
  - {path: /, respond: {status: 200, body: public}}
"""


def echo(wire: Wire) -> None:
    """Respond with the target, X-Tenant and the upstream's own port. As an auth service, admit the user ann."""
    while True:
        request = wire.read_request()
        seen = {"target": request.target, "tenant": request["x-tenant"], "port": wire.sock.getsockname()[1]}
        body = json.dumps(seen).encode()
        wire.send(b"HTTP/1.1 200 OK\r\nRemote-User: ann\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))


def settings(routes: str, a: str = "127.0.0.1:1", b: str = "127.0.0.1:2") -> str:
    return COMMON % {"trusted": TRUSTED, "keys": KEYS, "a": a, "b": b} + routes


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway]) -> Iterator[Gateway]:
    with contextlib.closing(RawUpstream().serve(echo)) as a, contextlib.closing(RawUpstream().serve(echo)) as b:
        yield start_shared_gateway(settings(ROUTES, a.address, b.address))


def forwarded(gateway: Gateway, path: str, *headers: str) -> dict[str, object]:
    return dict(json.loads(gateway.request(get(path, *headers)).body))


@pytest.mark.parametrize("forged", [[], ["X-Org: other"], ["x_org: other", "X-ORG: other", "Connection: X-Org"]])
def test_templates_expand_to_the_verified_value(gateway: Gateway, forged: list[str]) -> None:
    response = gateway.request(get("/copy", *forged, "Key: mine"))
    seen = json.loads(response.body)
    assert (seen["target"], seen["tenant"], response["x-echo"]) == ("/copy?org=mine", "mine", "mine")
    assert gateway.request(get("/redirect", "Key: mine", *forged))["location"] == "/home/mine"


def test_template_expands_to_the_verified_value_over_http2(gateway: Gateway) -> None:
    with http2_frames.Client(gateway.connect()) as client:
        assert client.get("/copy", ("key", "mine"), ("x-org", "other"))["x-echo"] == "mine"


def test_template_expands_to_the_value_from_forward_auth(gateway: Gateway) -> None:
    assert forwarded(gateway, "/sso", "Remote-User: admin")["tenant"] == "ann"


@pytest.mark.parametrize("source", ["", TRUSTED])
def test_template_is_empty_for_an_anonymous_request(gateway: Gateway, source: str) -> None:
    with gateway.connect(source) as client:
        client.send(get("/copy?org=other", "X-Org: other", "X-Tenant: other"))
        response = client.read_response()
    assert (response.status, response["x-echo"]) == (200, None) and b"other" not in response.body


def test_limit_counts_each_verified_value(gateway: Gateway) -> None:
    forging = [gateway.request(get("/limited", "Key: mine", f"X-Org: {number}")).status for number in range(5)]
    assert forging == [200, 200, 200, 429, 429]
    for tenant in ("other", "tenant0"):
        assert [gateway.request(get("/limited", f"Key: {tenant}")).status for _ in range(4)] == [200, 200, 200, 429]


@pytest.mark.parametrize("path", ["/hashed", "/split"])
def test_target_is_chosen_by_the_verified_value(gateway: Gateway, path: str) -> None:
    assert len({forwarded(gateway, path, "Key: mine", f"X-Org: {name}")["port"] for name in TENANTS}) == 1
    assert len({forwarded(gateway, path, f"Key: {name}", "X-Org: mine")["port"] for name in TENANTS}) == 2


def test_policies_see_forwarding_headers_only_from_trusted_proxies(gateway: Gateway) -> None:
    assert gateway.request(get("/", "X-Forwarded-User: admin")).body == b"public"
    assert [forwarded(gateway, "/address", f"X-Real-IP: 192.0.2.{n}")["tenant"] for n in range(3)] == [None] * 3
    assert gateway.request(get("/address", "X-Real-IP: 192.0.2.9")).status == 429
    with gateway.connect(TRUSTED) as proxy:
        proxy.send(get("/", "X-Forwarded-User: admin") + get("/address", "X-Real-IP: 192.0.2.9"))
        assert proxy.read_response().body == b"admin"
        assert json.loads(proxy.read_response().body)["tenant"] == "192.0.2.9"


def test_access_log_counts_the_bytes_of_removed_headers(gateway: Gateway) -> None:
    request = get("/size", "X-Org: other")
    gateway.request(request)
    assert gateway.access_of("/size")["bytes_in"] == len(request)


@pytest.mark.parametrize(
    ("policy", "message"),
    [
        ("headers: {X-Org: other}, auth: key", "routes are chosen before authentication"),
        ("headers: {remote_user: {present: false}}", "routes are chosen before authentication"),
        ("request_headers: {rename: {X-Org: X-Tenant}}, auth: key", 'set: {X-Tenant: "{header.X-Org}"}'),
        ("rate_limits: [org], auth: sso", "limits that do not use it"),
        ("request_headers: {set: {X-Token: '{header.Authorization}'}}, auth: sso", "replaces Authorization"),
        ("request_query: {set: {org: '{header.X-Org}'}}", "no provider of this route"),
        ("request_headers: {set: {X-Tenant: '{header.X-Org}'}}, auth: sso", "no provider of this route"),
    ],
)
def test_policy_that_cannot_get_the_verified_value_is_rejected(policy: str, message: str) -> None:
    [problem] = load_settings(text=settings(f"  - {{path: /, upstream: a, {policy}}}"), environ={}).problems
    assert message in str(problem)


def test_policies_that_read_forwarding_headers_require_trusted_proxies() -> None:
    text = settings(ROUTES).replace(f"[{TRUSTED}]", "[]")
    problems = load_settings(text=text, environ={}).problems
    assert ["only from `trusted_proxies`" in str(problem) for problem in problems] == [True] * 3
