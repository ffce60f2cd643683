"""Route authentication with two workers: client responses, headers sent upstream, and access log entries."""

import json
import time
from collections.abc import Callable, Iterator

import pytest

from tests.gateway.support.process import Gateway
from tests.support.http1 import get
from tests.support.issuers import (
    KEY,
    Issuer,
    auth_metrics,
    bearer,
    last_request,
    make_token,
    send_tagged,
    settings,
    wait_for_keys,
)
from tests.support.upstream import RawUpstream


@pytest.fixture(scope="module")
def shared(start_shared_gateway: Callable[..., Gateway]) -> Iterator[tuple[Gateway, RawUpstream]]:
    """Yield a gateway and its upstream, for tests that neither check counters nor change state."""
    issuer = Issuer()
    upstream = RawUpstream().serve()
    yield (
        start_shared_gateway("defaults: {buffering: {requests: false}}\n" + settings(issuer, upstream), workers=2),
        upstream,
    )
    issuer.close()
    upstream.close()


@pytest.fixture
def gateway(start_gateway: Callable[..., Gateway], issuer: Issuer, upstream: RawUpstream) -> Gateway:
    return start_gateway(settings(issuer, upstream), workers=2)


def test_token_is_verified_once_and_cached_for_all_workers(gateway: Gateway) -> None:
    wait_for_keys(gateway)
    credential = bearer(make_token())
    assert send_tagged(gateway, "/token", credential).status == 200
    for _ in range(60):  # Each request uses a new connection, so both workers receive some.
        assert send_tagged(gateway, "/token", credential).status == 200
    with gateway.connect() as client:
        for _ in range(40):
            client.send(get("/token", credential))
            assert client.read_response().status == 200
    metrics = auth_metrics(gateway)
    assert metrics["auth_verified_total"] == 1
    assert metrics["auth_parked_total"] == 0
    assert metrics["auth_cache_hits_total"] == 100
    assert metrics["auth_refused_total"] == 0
    assert not any("MonkeyPatchWarning" in line for line in gateway.log)


def test_invalid_token_is_refused_without_parking_the_request(gateway: Gateway) -> None:
    wait_for_keys(gateway)
    damaged = make_token()[:-8] + "AAAAAAAA"
    for _ in range(20):
        response = send_tagged(gateway, "/token", bearer(damaged))
        assert response.status == 401
        assert response["www-authenticate"] == (
            'Bearer realm="fastcore", error="invalid_token", error_description="the token\'s signature is invalid"'
        )
    metrics = auth_metrics(gateway)
    assert metrics["auth_parked_total"] == 0 and metrics["auth_verified_total"] == 0
    assert metrics['auth_refused_total{reason="signature"}'] == 20


def test_auth_failures_have_correct_status_problem_type_and_challenge(shared: tuple[Gateway, RawUpstream]) -> None:
    gateway, _ = shared

    def rejection(path: str, *lines: str) -> tuple[int, str, str | None]:
        response = send_tagged(gateway, path, *lines)
        return (
            response.status,
            response.problem["type"].removeprefix("urn:fastcore:problem:"),
            response["www-authenticate"],
        )

    assert rejection("/token") == (401, "unauthenticated", 'Bearer realm="fastcore"')  # RFC 6750, 3.1: no error code
    assert rejection("/token", "Authorization: Basic YTpi") == (401, "unauthenticated", 'Bearer realm="fastcore"')
    assert rejection("/scoped") == (401, "unauthenticated", 'Bearer realm="fastcore", scope="read"')
    assert rejection("/link") == (401, "unauthenticated", 'ApiKey realm="fastcore"')
    status, kind, challenge = rejection("/two", bearer(make_token(scope="write")))
    assert (status, kind) == (403, "insufficient-scope")
    assert challenge == (
        'Bearer realm="fastcore", error="insufficient_scope", '
        'error_description="the credential lacks a scope or claim that this route requires", '
        'scope="read write"'
    )
    for lines in (
        (bearer("a b"),),
        (bearer(make_token()), bearer(make_token())),
        (bearer(make_token()), "Authorization: Basic x"),
    ):
        assert rejection("/token", *lines) == (400, "bad-request", 'Bearer error="invalid_request"')
    expired = rejection("/token", bearer(make_token(exp=time.time() - 10)))
    assert (
        expired[0] == 401
        and expired[2]
        and 'error="invalid_token", error_description="the credential has expired"' in expired[2]
    )
    assert rejection("/token", bearer("a.b.c"))[0] == 401
    assert gateway.access_of("/two")["error"] == "scope"


def test_route_requires_its_configured_scopes(shared: tuple[Gateway, RawUpstream]) -> None:
    gateway, _ = shared
    assert send_tagged(gateway, "/scoped", bearer(make_token(scope="read other"))).status == 200
    assert send_tagged(gateway, "/two", bearer(make_token(scope="read write"))).status == 200
    assert send_tagged(gateway, "/scoped", bearer(make_token(scope="reader"))).status == 403
    assert send_tagged(gateway, "/scoped", bearer(make_token(scope="reader")), f"X-API-Key: {KEY}").status == 200


def test_auth_providers_are_tried_in_order(shared: tuple[Gateway, RawUpstream]) -> None:
    gateway, upstream = shared
    assert send_tagged(gateway, "/either", f"X-API-Key: {KEY}").status == 200
    assert send_tagged(gateway, "/either", bearer(make_token(sub="tom")), f"X-API-Key: {KEY}").status == 200
    assert "\r\nX-User: tom\r\n" in last_request(upstream)
    assert send_tagged(gateway, "/either", bearer("a.b.c"), f"X-API-Key: {KEY}").status == 200
    assert "\r\nX-User: alice\r\n" in last_request(upstream)
    assert send_tagged(gateway, "/either", bearer("a.b.c"), "X-API-Key: wrong").status == 401


def test_optional_auth_accepts_anonymous_request_but_rejects_invalid_token(
    gateway: Gateway, upstream: RawUpstream
) -> None:
    assert send_tagged(gateway, "/maybe", "X-User: root").status == 200
    assert "x-user" not in last_request(upstream).lower()
    assert send_tagged(gateway, "/maybe", bearer(make_token())).status == 200
    assert "\r\nX-User: alice\r\n" in last_request(upstream)
    assert send_tagged(gateway, "/maybe", bearer(make_token()[:-8] + "AAAAAAAA")).status == 401
    assert auth_metrics(gateway)["auth_anonymous_total"] == 1


FORGED = (
    "X-User: root",
    "x-user: root",
    "X_USER: root",
    "X-Roles: root",
    "x_roles: root",
    "Connection: X-User, X-Roles",
)


@pytest.mark.parametrize("path", ["/token", "/maybe", "/open", "/either"])
def test_client_cannot_forge_identity_headers(shared: tuple[Gateway, RawUpstream], path: str) -> None:
    gateway, upstream = shared
    credential = [] if path in ("/open", "/maybe") else [bearer(make_token(roles=["a", "b\r\nX-User: root"]))]
    assert send_tagged(gateway, path, *FORGED, *credential).status == 200
    head = last_request(upstream)
    assert "root" not in head.replace("%0D%0AX-User: root", "")
    if credential:
        assert head.count("\r\nX-User: alice\r\n") == 1
        assert "\r\nX-Roles: a,b%0D%0AX-User: root\r\n" in head


def test_client_cannot_forge_identity_headers_in_trailers(shared: tuple[Gateway, RawUpstream]) -> None:
    gateway, upstream = shared
    request = get("/open", "Transfer-Encoding: chunked", "Trailer: X-User", method="POST")
    assert (
        gateway.request(request + b"1\r\na\r\n0\r\nX-User: mallory\r\nX_User: mallory\r\nX-Sum: 1\r\n\r\n").status
        == 200
    )
    assert b"X-Sum: 1" in upstream.received and b"mallory" not in upstream.received


def test_credentials_are_neither_forwarded_nor_logged(gateway: Gateway, upstream: RawUpstream) -> None:
    credential = make_token()
    assert send_tagged(gateway, "/token?a=1&key=x", bearer(credential)).status == 200
    assert send_tagged(gateway, "/either", f"X-API-Key: {KEY}", "x_api_key: other").status == 400
    assert send_tagged(gateway, "/either", f"X-API-Key: {KEY}").status == 200
    assert send_tagged(gateway, f"/link?a=1&key={KEY}&b=2").status == 200
    assert "GET /link?a=1&b=2 HTTP" in last_request(upstream)
    assert send_tagged(gateway, f"/link?key={KEY}").status == 200
    assert "GET /link HTTP" in last_request(upstream)
    assert send_tagged(gateway, f"/nowhere?key={KEY}&x").status == 404
    lines = [gateway.next_access() for _ in range(6)]  # The two workers log in any order.
    assert {line["query"] for line in lines if "key" in line.get("query", "")} == {
        "a=1&key=***", "a=1&key=***&b=2", "key=***", "key=***&x",
    }  # fmt: skip
    assert {line.get("subject") for line in lines if line["status"] == 200} == {"alice"}
    logged = json.dumps(lines) + "".join(gateway.log)
    for secret in (credential, KEY):
        assert secret.encode() not in upstream.received
        assert secret not in logged


@pytest.mark.parametrize(
    "query",
    [
        "?",
        "?&",
        "?a",
        "?a&",
        "?&a=1&&b=2&",
        "?a=%26key%3D&b",
        "?Key=1",
        "?keys=1",
        "?a=key=1",
        "?akey=1",
        "?%6Beys=1",
        "?=key",
        "?a?b",
    ],
)
def test_gateway_strips_the_api_key_parameter_and_forwards_the_rest_of_the_query_unchanged(
    shared: tuple[Gateway, RawUpstream], query: str
) -> None:
    gateway, upstream = shared
    rest = query[1:]
    for query_with_key in (f"?key={KEY}&{rest}", f"?{rest}&key={KEY}"):
        assert send_tagged(gateway, f"/link{query_with_key}").status == 200
        assert last_request(upstream).startswith(f"GET /link?{rest} HTTP")
    assert send_tagged(gateway, f"/either{query}", f"X-API-Key: {KEY}").status == 200
    assert last_request(upstream).startswith(f"GET /either{query} HTTP")


def test_credential_is_sent_upstream_when_forward_is_enabled(
    start_gateway: Callable[..., Gateway], issuer: Issuer, upstream: RawUpstream
) -> None:
    text = settings(issuer, upstream).replace(
        "headers: {X-User: sub, X-Roles", "forward: true\n      headers: {X-User: sub, X-Roles"
    )
    gateway = start_gateway(text)
    credential = make_token()
    assert send_tagged(gateway, "/token", bearer(credential)).status == 200
    assert bearer(credential) in last_request(upstream)
