"""No spelling of a path, method or route condition selects a less protected route, and legitimate paths arrive unchanged."""

import hashlib
from collections.abc import Callable, Iterator

import pytest

from fastcore.hooks import Request
from tests.gateway.support import http2_frames
from tests.gateway.support.http2_target import Http2Target
from tests.gateway.support.process import HOOKS_DIRECTORY, Gateway
from tests.support.http1 import Wire, get
from tests.support.upstream import RawUpstream
from tests.support.waiting import eventually

KEY = "X-Key: secret"
SETTINGS = """\
access_log: "off"
hooks: {{directory: "{hooks}"}}
auth: {{providers: {{key: {{api_keys: {{header: X-Key, keys: [{{sha256: {digest}, subject: ann}}]}}}}}}}}
rate_limits: {{strict: {{rate: 1000, by: [ip]}}}}
upstreams:
  u: {{targets: ["{address}"]}}
  mirror: {{targets: ["{mirror}"]}}
  h2: {{targets: ["{h2}"], http2: true}}
trusted_proxies: [127.0.0.2]
routes:
  - {{path: /admin, upstream: u, auth: key}}
  - {{exact: /admin/login, upstream: u}}
  - {{exact: "/v1/users:export", upstream: u, auth: key}}
  - {{exact: /users/@me, upstream: u, auth: key}}
  - {{template: "/users/{{id}}/keys", upstream: u, auth: key}}
  - {{exact: /repos/team%2Fsecret, upstream: u, auth: key}}
  - {{regex: '/caf\\xc3\\xa9/.*', upstream: u, auth: key}}
  - {{path: /blocked, respond: {{status: 403}}}}
  - {{path: /limited, upstream: u, rate_limits: [strict]}}
  - {{path: /hooked, upstream: u, hooks: {{on_request: "hook_functions:noop"}}}}
  - {{path: /edited, upstream: u, request_headers: {{remove: [X-Internal]}}}}
  - {{path: /m, methods: [GET, DELETE], upstream: u, auth: key}}
  - {{host: narrow.test, path: /, methods: [POST], upstream: u, priority: -1}}
  - {{path: /q, query: {{view: public}}, upstream: u}}
  - {{path: /q, headers: {{X-View: public}}, upstream: u}}
  - {{path: /q, headers: {{X-Forwarded-Client: office}}, upstream: u}}
  - {{path: /q, upstream: u, auth: key}}
  - {{regex: "/img(?P<rest>.*)", upstream: u, rewrite: {{path: "/public/{{rest}}"}}}}
  - {{template: "/projects/{{id}}", upstream: u, rewrite: {{path: "/p/{{id}}/info"}}}}
  - {{template: "/people/{{id}}", upstream: u, rewrite: {{path: "/users/{{id}}"}}}}
  - {{template: "/files/{{rest*}}", upstream: u, rewrite: {{path: "/store/{{rest}}"}}}}
  - {{path: /strip, upstream: u, rewrite: {{strip_prefix: /strip, add_prefix: /v2}}}}
  - {{regex: "/(maybe/)?other.*", upstream: u, rewrite: {{strip_prefix: /maybe}}}}
  - {{path: /move, upstream: u, hooks: {{on_request: "hook_functions:move_to_query", on_failure: pass}}}}
  - {{path: /mirrored, upstream: u, mirror: mirror}}
  - {{path: /h2, upstream: h2}}
  - {{path: /api, upstream: u, rewrite: {{strip_prefix: /api}}}}
  - {{template: "/raw/{{rest*}}", upstream: u, rewrite: {{path: "/{{rest}}"}}}}
  - {{regex: "/.*directory", redirect: "{{request.path}}/"}}
  - {{exact: /cdn, redirect: "//cdn.test{{request.path}}"}}
  - {{exact: /docs, redirect: /docs/}}
  - {{path: /docs/, upstream: u, auth: key}}
  - {{path: /staff/, upstream: u, auth: key}}
  - {{path: /s3, upstream: u}}
  - {{host: [a.test], path: /, upstream: u, priority: -1}}
"""


def echo_target(wire: Wire) -> None:
    while True:
        target = wire.read_request().target
        wire.send(f"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nX-Target: {target}\r\n\r\n".encode())


@pytest.fixture(scope="module")
def mirror() -> Iterator[RawUpstream]:
    upstream = RawUpstream().serve()
    yield upstream
    upstream.close()


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], mirror: RawUpstream) -> Iterator[Gateway]:
    upstream = RawUpstream().serve(echo_target)
    h2 = Http2Target(lambda request: request.respond(b"", ("x-target", str(request[":path"]))))
    addresses = {"address": upstream.address, "mirror": mirror.address, "h2": h2.address}
    yield start_shared_gateway(
        SETTINGS.format(hooks=HOOKS_DIRECTORY, digest=hashlib.sha256(b"secret").hexdigest(), **addresses)
    )
    upstream.close()
    h2.close()


def statuses(gateway: Gateway, path: str, *lines: str, method: str = "GET") -> set[int]:
    """Send a request over HTTP/1.1 and over HTTP/2."""
    headers = [(name.lower(), value) for name, value in (line.split(": ") for line in lines)]
    with http2_frames.Client(gateway.connect()) as client:
        over_http2 = client.read_response(client.send_request(http2_frames.request(path, *headers, method=method)))
    return {gateway.request(get(path, *lines, method=method), method).status, over_http2.status}


@pytest.mark.parametrize(
    "path",
    [
        "/admin%2Fusers",
        "/admin%2fusers",
        "/%2Fadmin/users",
        "//admin//users",
        "/%61dmin/users",
        "/x/%2e%2E/admin/users",
        "/v1/users%3Aexport",
        "/users/%40me",
        "/users/a%2Fb/keys",
        "/repos/team%2Fsecret",
        "/repos/team/secret",
        "/caf%C3%A9/x",
        "/caf%c3%a9/%0A",
    ],
)
def test_percent_encoded_path_still_matches_the_protected_route(gateway: Gateway, path: str) -> None:
    assert statuses(gateway, path) == {401}
    assert statuses(gateway, path, KEY) == {200}


def test_percent_encoded_path_still_matches_the_static_response_route(gateway: Gateway) -> None:
    assert statuses(gateway, "/blocked%2Fx") == {403}


@pytest.mark.parametrize(
    "path",
    [
        "/x/..%2Fadmin/users",
        "/admin/..%2Fpublic",
        "/x/..;/admin",
        "/x/..%5Cadmin",
        "/x/%252e%252e/admin",
        "/s3/..%2Funprotected",
        "/admin;a=1/users",
        "/x%2F..;%2Fy/admin",
        "/x/..;/%61dmin/..%3B/..;/users",
        "/%61dmin;x/login%3By",
        "/x/..%3B/%2561dmin/..%253B/..%3B/users",
        "/users;%2Fx/a%2Fkeys",
        "/users;%5Cx/a%5Ckeys",
        "/admin%5Cusers",
        "/admin%252Fusers",
        "/admin//login",
        "/admin/%6Cogin",
        "//host/admin",
        "/users/@me%0A",
        "/users//keys",
        "/blocked;x",
        "/limited;x",
        "/hooked;x",
        "/edited;x",
    ],
)
def test_path_that_an_upstream_could_route_differently_is_rejected(gateway: Gateway, path: str) -> None:
    assert statuses(gateway, path) == {400}


@pytest.mark.parametrize(
    "path",
    [
        "/s3/b/a//b",
        "/s3/b/a%2Fb%2fc",
        "/s3/b/a%2F..%2Fb",
        "/s3/b;type=a%2Fb/c%2Fd",
        "/s3/a%3Bb;jsessionid=1",
        "/s3/%7Euser/%e2%82%ac;v=1/100%25/%2520/a%5Cb%0A",
        "/s3/" + "a%2Fb%3A" * 900,
        "//s3//b//",
        "/proxy/https://a.test",
        "/proxy/https%3A%2F%2Fa.test%2F",
        "/hooked/a%2Fb//c",
        "/h2/a%2fb//c",
    ],
    ids=lambda path: path[:40],
)
def test_legitimate_path_is_forwarded_unchanged(gateway: Gateway, path: str) -> None:
    assert gateway.request(get(path))["x-target"] == path
    with http2_frames.Client(gateway.connect()) as client:
        assert client.get(path)["x-target"] == path


def test_mirror_receives_the_path_unchanged(gateway: Gateway, mirror: RawUpstream) -> None:
    assert gateway.request(get("/mirrored//a%2fb")).status == 200
    eventually(lambda: b"GET /mirrored//a%2fb HTTP" in mirror.received, "the mirrored request")


@pytest.mark.parametrize(
    ("path", "forwarded"),
    [
        ("/s3/a/../b//%2e/%63", "/s3/b//%63"),
        ("/projects/a%2fb", "/p/a%2fb/info"),
        ("/%70rojects/%61", "/p/%61/info"),
        ("/files/a//b%2Fc/", "/store/a//b%2Fc/"),
        ("/files//a", "/store//a"),
        ("/img/a..b//c", "/public/a..b//c"),
        ("/strip", "/v2"),
        ("/strip/", "/v2/"),
        ("/strip//a%2Fb//c", "/v2//a%2Fb//c"),
        ("//%73trip%2Fa", "/v2/a"),
        ("/api//x/y//z", "/x/y//z"),
        ("/api///", "/"),
        ("/raw///x/y", "/x/y"),
        ("/maybe/other", "/other"),
        ("/other/path", "/other/path"),
    ],
)
def test_prefix_rewrite_preserves_the_encoding_of_the_remaining_path(
    gateway: Gateway, path: str, forwarded: str
) -> None:
    assert gateway.request(get(path))["x-target"] == forwarded


@pytest.mark.parametrize(
    "target",
    [
        "/img../secret",
        "/img%2e%2E/secret",
        "/img..%2Fsecret",
        "/img..;/secret",
        "/img.",
        "/move?../secret",
        "/move?%2e%2e%2fsecret",
    ],
)
def test_rewrite_that_creates_a_dot_segment_is_rejected(gateway: Gateway, target: str) -> None:
    assert statuses(gateway, target) == {400}


def test_rewrite_that_decodes_to_a_protected_path_is_rejected(gateway: Gateway) -> None:
    assert statuses(gateway, "/people/1%2Fkeys") == {400}
    assert statuses(gateway, "/people/1%2FKEYS") == {400}
    assert gateway.request(get("/people/1%2F2"))["x-target"] == "/users/1%2F2"


@pytest.mark.parametrize(
    ("path", "location"), [("///evil.test/directory", "/evil.test/directory/"), ("/cdn", "//cdn.test/cdn")]
)
def test_path_inserted_into_a_redirect_location_cannot_become_its_host(
    gateway: Gateway, path: str, location: str
) -> None:
    assert gateway.request(get(path))["location"] == location


@pytest.mark.parametrize(
    ("path", "status"),
    [
        ("/ADMIN/users", 400),
        ("/users/@me/", 400),
        ("/users/7/Keys/", 400),
        ("/Blocked", 400),
        ("/Hooked/x", 400),
        ("/Limited", 200),
        ("/Edited", 200),
        ("/docs", 302),
        ("/admin/login", 200),
    ],
)
def test_changing_path_case_or_trailing_slash_gets_400_only_if_it_would_bypass_an_access_check(
    gateway: Gateway, path: str, status: int
) -> None:
    assert statuses(gateway, path) == {status}


def test_protected_path_without_its_trailing_slash_is_redirected(gateway: Gateway) -> None:
    for target, location in [("/staff", "/staff/"), ("/staff?next=%2F&a", "/staff/?next=%2F&a")]:
        response = gateway.request(get(target))
        assert (response.status, response["location"]) == (308, location)
    assert statuses(gateway, "/staff/") == {401}
    assert statuses(gateway, "/STAFF") == statuses(gateway, "//staff") == {400}


def test_long_path_mixing_many_ambiguous_encodings_gets_400(gateway: Gateway) -> None:
    assert statuses(gateway, "/s3//%2F%61%5C;%2561" + "a" * 7000) == {400}


def test_access_rules_of_a_get_route_also_apply_to_head_requests(gateway: Gateway) -> None:
    assert statuses(gateway, "/m", method="HEAD") == {401}


@pytest.mark.parametrize("name", ["X-HTTP-Method-Override", "X-HTTP-Method", "X-Method-Override"])
def test_method_override_cannot_reach_a_protected_route(gateway: Gateway, name: str) -> None:
    assert statuses(gateway, "/m", f"{name}: delete", method="POST") == {400}
    assert statuses(gateway, "/m", f"{name}: PUT", f"{name}: GET", method="POST") == {400}
    assert statuses(gateway, "/m", f"{name}: PUT", method="POST") == {200}
    assert gateway.request(get("/", "Host: narrow.test", f"{name}: PUT", method="POST")).status == 400


@pytest.mark.parametrize(
    ("target", "lines", "status"),
    [
        ("/q?view=public", (), 200),
        ("/q?view=public&%76iew=publi%63", (), 200),
        ("/q?view=public&view=private", (), 400),
        ("/q?%76iew=private&view=public", (), 400),
        ("/q", ("X-View: public",), 200),
        ("/q", ("X-View: public", "X-View: private"), 400),
        ("/q", ("X-View: public", "X_View: private"), 400),
        ("/q", ("X-View: public", "Connection: X-View"), 400),
        ("/q", ("X_View: public",), 401),
        ("/q", ("X-Forwarded-Client: office",), 401),
    ],
)
def test_request_is_rejected_if_a_header_or_query_value_used_for_routing_is_ambiguous(
    gateway: Gateway, target: str, lines: tuple[str, ...], status: int
) -> None:
    assert gateway.request(get(target, *lines)).status == status


def test_hook_can_read_the_canonical_path() -> None:
    assert Request(get("//%61dmin%2Fx/..%2F100%2541%C3%A9/")).canonical_path == "/admin/100%41é/"
