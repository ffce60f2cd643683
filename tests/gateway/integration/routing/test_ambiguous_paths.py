"""A path with several readings is refused only if one of them could escape an access rule."""

from collections.abc import Callable, Iterator

import pytest

from tests.gateway.support.process import Gateway
from tests.support.http1 import get
from tests.support.upstream import RawUpstream

PATHS = ("/p/a%2Fb/issues", "//api/users")
DENY = "ip_filter: {deny: 127.0.0.1}"
# The settings of the route for `/`, the query and headers of the requests, and their status on the open routes.
CASES = [
    ("upstream: u, request_headers: {set: {X-Real-IP: '{client.ip}'}}", "", ("X-Real-IP: 192.0.2.1",), 200),
    ("upstream: u, request_headers: {remove: X-Forwarded-Port}", "", (), 200),
    ("upstream: u, request_headers: {set: {X-Tenant: a}}", "", (), 200),
    ("upstream: u, request_headers: {set: {X-Tenant: a}}", "", ("x-tenant: b",), 400),
    ("upstream: u, request_headers: {set: {X-Own: b}}", "", ("X-Own: c",), 200),
    ("upstream: u, request_headers: {remove: X-Admin}", "", ("X-Admin: 1",), 400),
    ("upstream: u, request_query: {set: {tenant: a}}", "?page=1", (), 200),
    ("upstream: u, request_query: {set: {tenant: a}}", "?%74enant=b", (), 400),
    ("upstream: u, response_headers: {remove: X-Powered-By}, limits: {body_bytes: 1MB}", "", (), 200),
    ("upstream: u, response_headers: {set: {Content-Security-Policy: sandbox}}", "", (), 400),
    ("redirect: /api", "", (), 200),
    ("respond: hello", "", (), 200),
    ("respond: {status: 404}", "", (), 400),
    (f"upstream: u, {DENY}", "", (), 400),
    (f"upstream: other, {DENY}", "", (), 200),
]
ROUTES = """\
  - {host: shared.test, path: /, upstream: alias, DENY}
  - {host: shared.test, path: /api, upstream: shared}
  - {host: replica.test, path: /, upstream: u}
  - {host: replica.test, path: /admin, upstream: other, DENY}
  - {host: strip.test, path: /, upstream: u, DENY}
  - {host: strip.test, path: /rest/v1, upstream: u, rewrite: {strip_prefix: /rest/v1}}
  - {host: strip.test, path: /rest/v1/admin, upstream: u, rewrite: {strip_prefix: /rest/v1}, DENY}
  - {host: strip.test, path: /old, redirect: /new}
  - {host: roles.test, path: /, upstream: u, auth: key}
  - {host: roles.test, path: /admin, upstream: u, auth: {providers: key, claims: {sub: root}}}
"""


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway]) -> Iterator[Gateway]:
    upstream = RawUpstream().serve()
    groups = "".join(
        f"  - {{host: case{n}.test, routes: [{{path: /, {case[0]}}}, {{upstream: u, request_headers: {{set: {{X-Own: a}}}}, "
        "routes: [{path: /api}, {template: '/p/{id}/issues'}]}]}\n"
        for n, case in enumerate(CASES)
    )
    yield start_shared_gateway(
        f"auth: {{providers: {{key: {{api_keys: {{keys: [{{sha256: '{'0' * 64}', subject: ann}}]}}}}}}}}\n"
        f"upstreams: {{u: {{targets: ['{upstream.address}']}}, other: {{targets: ['127.0.0.1:1']}},\n"
        "  shared: {targets: ['127.0.0.1:2']}, alias: {targets: ['localhost:2']}}\n"
        f"routes:\n{groups}{ROUTES.replace('DENY', DENY)}"
    )
    upstream.close()


@pytest.mark.parametrize("number", range(len(CASES)))
def test_open_route_refuses_an_ambiguous_path_only_if_the_fallback_route_has_an_access_rule(
    gateway: Gateway, number: int
) -> None:
    _, query, lines, status = CASES[number]
    statuses = [gateway.request(get(path + query, f"Host: case{number}.test", *lines)).status for path in PATHS]
    assert statuses == [status, status]


@pytest.mark.parametrize(
    ("host", "path", "status"),
    [
        ("shared.test", "//api/users", 400),
        ("replica.test", "/admin;x/users", 400),
        ("strip.test", "//rest/v1/t", 200),
        ("strip.test", "//rest/v1/admin;x", 400),
        ("strip.test", "//rest/v1/ADMIN", 400),
        ("strip.test", "//old/page", 302),
        ("roles.test", "/admin;x", 400),
        ("roles.test", "/ADMIN", 400),
    ],
)
def test_ambiguous_path_is_refused_only_if_the_upstream_could_serve_a_protected_resource(
    gateway: Gateway, host: str, path: str, status: int
) -> None:
    assert gateway.request(get(path, f"Host: {host}")).status == status
