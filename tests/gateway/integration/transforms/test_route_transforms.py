"""Header and query transforms, CORS, redirects and static responses."""

import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from fastcore._internal import proxy
from fastcore._internal.proxy.router import RouterBuilder
from fastcore.reactor import Reactor
from fastcore_services.gateway.config import load_settings
from fastcore_services.gateway.config.transforms import Respond
from fastcore_services.gateway.data.routing import RouteSource
from tests.gateway.support.process import Gateway
from tests.support.http1 import Message, Wire, get
from tests.support.upstream import RawUpstream
from tests.support.waiting import eventually

UPSTREAM_RESPONSE = (
    b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nX-Powered-By: old\r\nX-Frame-Options: SAMEORIGIN\r\nX-Old: 1\r\nX-Old: 2\r\n"
    b"Access-Control-Allow-Origin: *\r\nVary: Accept\r\n\r\nok"
)
SPECIAL_RESPONSES = {
    "/fields/socket": b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"X-Powered-By: old\r\nX-Old: 1\r\n\r\n",
    "/fields/stream": b"HTTP/1.1 103 Early Hints\r\nX-Powered-By: old\r\nLink: </a>\r\n\r\n"
    b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nX-Powered-By: old\r\nX-Sum: 1\r\n\r\n",
}

SETTINGS = """\
access_log: "-"
defaults:
  security_headers: {{hsts: 1h}}
  response_headers: {{default: {{Content-Security-Policy: "default-src 'self'"}}}}
auth:
  providers:
    keys:
      api_keys:
        header: X-API-Key
        keys: [{{sha256: {digest}, subject: "alice smith", scopes: [read]}}]
      headers: {{X-Scope: scope}}
upstreams: {{u: {{targets: ["{address}"]}}}}
routes:
  - path: /fields
    upstream: u
    request_headers:
      set: {{X-Client: "{{client.ip}}", X-Id: "{{request.id}}", X-Both: "{{header.x-one}}-{{query.two}}",
             X-None: "{{header.x-nowhere}}", X-Text: "{{{{braces}}}}", X-Cookie: "{{cookie.c}}"}}
      add: {{X-More: mine}}
      default: {{X-Default: mine, X-Absent: "{{request.method}} {{request.scheme}} {{request.host}} {{request.path}}"}}
      remove: [X-Secret, User-Agent]
      rename: {{X-Before: X-After}}
    response_headers:
      set: {{X-Status: "{{status}} from {{target}}", X-Echo: "{{header.x-echo}}"}}
      remove: X-Powered-By
      rename: {{X-Old: X-New}}
  - template: "/users/{{id}}/{{rest*}}"
    upstream: u
    request_headers: {{set: {{X-User-Id: "{{param.id}}", X-Rest: "{{param.rest}}"}}}}
    request_query:
      set: {{id: "{{param.id}}", a: "x&y"}}
      add: {{tag: new}}
      default: {{page: "1"}}
      remove: [drop]
      rename: {{q: query}}
    security_headers: false
  - {{path: /encoded, upstream: u, request_query: {{set: {{raw: "{{header.x-raw}}"}}}}}}
  - {{path: /long, redirect: "/{{header.x-long}}"}}
  - {{path: /longer, redirect: "/{{header.x-long}}{{header.x-long}}{{header.x-long}}"}}
  - path: /private
    upstream: u
    auth: keys
    request_headers: {{set: {{X-Who: "{{user}}", X-May: "{{claim.scope}}"}}}}
    cors: {{origins: ["https://app.test"], credentials: true, expose: [X-Total]}}
  - {{path: /get, methods: [GET], upstream: u, cors: {{origins: ["https://*.pages.test", "http://localhost:3000"],
      methods: [GET], headers: [X-A, X-B], max_age: 5m}}}}
  - {{path: /open, upstream: u, cors: {{origins: "*"}}}}
  - {{path: /away, redirect: "https://{{request.host}}{{request.path}}"}}
  - {{template: "/old/{{name}}", redirect: {{to: "/new/{{param.name}}?from=old", status: 308}}}}
  - {{exact: /gone, respond: {{status: 410, body: "gone for good\\n"}}}}
  - {{exact: /json, respond: {{body: '{{"ok": true}}', content_type: application/json}}, response_headers: {{set: {{Cache-Control: no-store}}}}}}
  - {{exact: /file, respond: {{file: "{file}"}}}}
  - {{exact: /nothing, respond: {{status: 204}}}}
  - {{path: /, upstream: u}}
"""


@pytest.fixture(scope="module")
def upstream() -> Iterator[RawUpstream]:
    def serve(wire: Wire) -> None:
        while True:
            wire.send(SPECIAL_RESPONSES.get(wire.read_request().start.split()[1], UPSTREAM_RESPONSE))

    upstream = RawUpstream().serve(serve)
    yield upstream
    upstream.close()


@pytest.fixture(scope="module")
def file(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("pages") / "page.html"
    path.write_bytes(b"<p>" + b"x" * 200_000)
    return path


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], upstream: RawUpstream, file: Path) -> Gateway:
    import hashlib

    digest = hashlib.sha256(b"the-key").hexdigest()
    return start_shared_gateway(SETTINGS.format(address=upstream.address, file=file, digest=digest))


@pytest.fixture
def exchange(gateway: Gateway, upstream: RawUpstream) -> Callable[..., tuple[Message, Message | None]]:
    """Return a function that sends a request and returns the response and the forwarded request, if any."""

    def send(target: str, method: str = "GET", **fields: str) -> tuple[Message, Message | None]:
        lines = "".join(f"{name.replace('_', '-')}: {value}\r\n" for name, value in fields.items())
        before = len(upstream.received)
        with gateway.connect() as wire:
            wire.send(f"{method} {target} HTTP/1.1\r\nHost: api.test:80\r\n{lines}\r\n".encode())
            response = wire.read_response(method)
        forwarded = upstream.received[before:].decode("latin-1")
        if not forwarded:
            return response, None
        head = forwarded.split("\r\n")
        return response, Message(
            head[0], type(response.fields)([tuple(line.split(": ", 1)) for line in head[1:] if line])
        )  # type: ignore[misc]

    return send


Exchange = Callable[..., tuple[Message, Message | None]]


def test_request_header_transforms_are_applied(exchange: Exchange) -> None:
    response, forwarded = exchange(
        "/fields?two=2%0d%0aX-Evil:1",
        X_Client="forged",
        X_One="1",
        X_More="theirs",
        X_Default="theirs",
        X_Secret="s",
        User_Agent="curl",
        X_Before="b",
        Cookie="a=0; c=crumb",
    )
    assert response.status == 200
    assert forwarded is not None
    assert forwarded["X-Client"] == "127.0.0.1"
    assert forwarded["X-Id"] == forwarded["X-Request-Id"]
    assert forwarded["X-Both"] == "1-2%0d%0aX-Evil:1"  # Percent-escapes are not decoded.
    assert forwarded["X-Text"] == "{braces}"
    assert forwarded["X-Cookie"] == "crumb"
    assert forwarded.fields.all("X-More") == ["theirs", "mine"]
    assert forwarded["X-Default"] == "theirs"
    assert forwarded["X-Absent"] == "GET http api.test:80 /fields"
    assert forwarded["X-After"] == "b"
    for name in ("X-None", "X-Secret", "User-Agent", "X-Before", "X-Evil"):
        assert forwarded.fields.all(name) == [], name


def test_response_header_transforms_are_applied(exchange: Exchange, upstream: RawUpstream) -> None:
    response, _ = exchange("/fields", X_Echo="back")
    assert response["X-Status"] == f"200 from {upstream.address}"
    assert response["X-Echo"] == "back"
    assert response.fields.all("X-New") == ["1", "2"]
    assert response.fields.all("X-Powered-By") == response.fields.all("X-Old") == []


def test_security_headers_are_added_unless_route_disables_them(exchange: Exchange) -> None:
    response, _ = exchange("/")
    assert response["X-Frame-Options"] == "SAMEORIGIN"  # The upstream's own value takes precedence.
    assert response["X-Content-Type-Options"] == "nosniff"
    assert response["Content-Security-Policy"] == "default-src 'self'"
    assert response["Strict-Transport-Security"] is None  # HSTS is not sent over plain HTTP (RFC 6797, section 7.2).
    response, _ = exchange("/users/1/x")
    assert response["X-Content-Type-Options"] is None
    response, _ = exchange("/private")
    assert response.status == 401
    assert response["X-Content-Type-Options"] == "nosniff"  # Gateway-generated responses also get the headers.


def test_query_and_header_transforms_can_use_path_parameters(exchange: Exchange) -> None:
    _, forwarded = exchange("/users/a%20b/c/d?q=1&drop=2&id=9&tag=old&drop&x=%zz")
    assert forwarded is not None
    assert forwarded["X-User-Id"] == "a%20b"
    assert forwarded["X-Rest"] == "c/d"
    assert forwarded.target == "/users/a%20b/c/d?query=1&tag=old&x=%zz&id=a%20b&a=x&y&tag=new&page=1"
    _, forwarded = exchange("/users/7/x?ID=9&Drop=1&page=3")
    assert forwarded is not None
    assert forwarded.target == "/users/7/x?ID=9&Drop=1&page=3&id=7&a=x&y&tag=new", (
        "parameter names must be case-sensitive"
    )
    _, forwarded = exchange("/users/7/x?page=3")
    assert forwarded is not None
    assert forwarded.target == "/users/7/x?page=3&id=7&a=x&y&tag=new"


def test_header_value_inserted_into_query_is_percent_encoded(exchange: Exchange) -> None:
    _, forwarded = exchange("/encoded", X_Raw="50%26a=1&b c")
    assert forwarded is not None
    assert forwarded.target == "/encoded?raw=50%2526a%3D1%26b%20c"


def test_oversized_redirect_location_gives_431_instead_of_truncating(exchange: Exchange, gateway: Gateway) -> None:
    long = "x" * 30_000
    response, _ = exchange("/long", X_Long=long)
    assert response["Location"] == f"/{long}"
    response, _ = exchange("/longer", X_Long=long)
    assert response.status == 431
    assert response.problem["status"] == 431


def test_header_transforms_can_use_user_and_claims(exchange: Exchange) -> None:
    response, forwarded = exchange("/private", X_API_Key="the-key")
    assert response.status == 200
    assert forwarded is not None
    assert forwarded["X-Who"] == "alice smith"
    assert forwarded["X-May"] == "read"
    assert forwarded["X-API-Key"] is None


# --- CORS -------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("path", "origin", "allowed"),
    [
        ("/get", "https://a.pages.test", "https://a.pages.test"),
        ("/get", "https://a.b.pages.test", "https://a.b.pages.test"),
        ("/get", "http://localhost:3000", "http://localhost:3000"),
        ("/get", "https://pages.test", None),
        ("/get", "https://.pages.test", None),
        ("/get", "https://evil.test/.pages.test", None),
        ("/get", "https://evil.test:1@a.pages.test", None),
        ("/get", "https://a.pages.test:8443", None),
        ("/get", "http://a.pages.test", None),
        ("/get", "null", None),
        ("/open", "https://anybody.test", "*"),
        ("/open", "null", "*"),
    ],
)
def test_cors_allows_only_configured_origins(exchange: Exchange, path: str, origin: str, allowed: str | None) -> None:
    response, forwarded = exchange(path, Origin=origin)
    assert response.status == 200
    assert forwarded is not None
    assert response.fields.all("Access-Control-Allow-Origin") == ([allowed] if allowed else [])
    assert response.fields.all("Vary") == (["Accept"] if path == "/open" else ["Accept", "Origin"])
    before, forwarded = exchange(path, method="OPTIONS", Origin=origin, Access_Control_Request_Method="GET")
    assert before.status == 204
    assert forwarded is None
    assert before["Access-Control-Allow-Origin"] == allowed
    assert bool(before["Access-Control-Allow-Methods"]) == bool(allowed)


def test_cors_preflight_is_handled_by_route_of_requested_method(exchange: Exchange) -> None:
    response, _ = exchange(
        "/get",
        method="OPTIONS",
        Origin="https://a.pages.test",
        Access_Control_Request_Method="GET",
        Access_Control_Request_Headers="x-c",
    )
    assert response["Access-Control-Allow-Methods"] == "GET"
    assert response["Access-Control-Allow-Headers"] == "X-A, X-B"
    assert response["Access-Control-Max-Age"] == "300"
    response, _ = exchange(
        "/private",
        method="OPTIONS",
        Origin="https://app.test",
        Access_Control_Request_Method="DELETE",
        Access_Control_Request_Headers="authorization,x-c",
    )
    assert response.status == 204, "a preflight has no credentials and must skip authentication"
    assert response["Access-Control-Allow-Methods"] == "DELETE"
    assert response["Access-Control-Allow-Headers"] == "authorization,x-c"
    assert response["Access-Control-Allow-Credentials"] == "true"
    response, forwarded = exchange(
        "/get", method="OPTIONS", Origin="https://a.pages.test", Access_Control_Request_Method="DELETE"
    )
    assert response.status == 200, "DELETE must select the catch-all route, which has no CORS settings"
    assert forwarded is not None
    response, forwarded = exchange("/get", method="OPTIONS", Origin="https://a.pages.test")
    assert forwarded is not None, "an OPTIONS request that is not a preflight must be forwarded"


def test_auth_error_has_cors_headers(exchange: Exchange) -> None:
    response, _ = exchange("/private", Origin="https://app.test")
    assert response.status == 401
    assert response["Access-Control-Allow-Origin"] == "https://app.test"
    assert response["Access-Control-Expose-Headers"] == "X-Total"
    response, _ = exchange("/", Origin="https://app.test")
    assert response["Access-Control-Allow-Origin"] == "*", "a route without CORS must keep the upstream's header"


# --- Redirects and static responses -----------------------------------------------------------------------------------


def test_redirect_expands_placeholders_in_location(exchange: Exchange) -> None:
    response, forwarded = exchange("/away/x?a=1&b=2")
    assert forwarded is None
    assert (response.status, response["Location"]) == (302, "https://api.test:80/away/x?a=1&b=2")
    response, _ = exchange("/old/n%20m?c=3", method="POST")
    assert (response.status, response["Location"]) == (308, "/new/n%20m?from=old")


def test_static_response_serves_text_json_file_or_empty_body(exchange: Exchange, file: Path) -> None:
    response, forwarded = exchange("/gone")
    assert forwarded is None
    assert (response.status, response.body) == (410, b"gone for good\n")
    assert response["Content-Type"] == "text/plain; charset=utf-8"
    response, _ = exchange("/json")
    assert json.loads(response.body) == {"ok": True}
    assert response["Cache-Control"] == "no-store"
    response, _ = exchange("/file")
    assert response.body == file.read_bytes()
    assert response["Content-Type"] == "text/html; charset=utf-8"
    response, _ = exchange("/file", method="HEAD")
    assert response["Content-Length"] == str(len(file.read_bytes()))
    response, _ = exchange("/nothing")
    assert (response.status, response.body, response["Content-Length"]) == (204, b"", None)


def test_static_responses_can_be_pipelined(gateway: Gateway) -> None:
    with gateway.connect() as wire:
        for _ in range(50):
            wire.send(b"GET /json HTTP/1.1\r\nHost: a\r\n\r\nGET /file HTTP/1.1\r\nHost: a\r\n\r\n")
            assert wire.read_response().status == 200
            assert len(wire.read_response().body) == 200_003
    assert eventually(lambda: gateway.metrics()["active_requests"] == 0)


def test_static_response_is_logged_without_error(gateway: Gateway, exchange: Exchange) -> None:
    exchange("/gone")
    line = gateway.access_of("/gone")
    assert line["status"] == 410
    assert not line.get("error")


# --- Settings ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("route", "message"),
    [
        ("path: /", "a route needs one of upstream, split, redirect, respond"),
        ("path: /, upstream: u, respond: x", "respond conflicts with upstream"),
        ("path: /, upstream: u, request_headers: {set: {Host: x}}", "header Host is managed by the gateway"),
        ("path: /, upstream: u, request_headers: {set: {X-Request-Id: x}}", "is managed by the gateway"),
        ("path: /, upstream: u, response_headers: {remove: content-length}", "is managed by the gateway"),
        (
            'path: /, upstream: u, request_headers: {set: {A: "{nonsense}"}}',
            "unknown placeholder {nonsense}",
        ),
        ('path: /, upstream: u, request_headers: {set: {A: "{user"}}', "unmatched brace"),
        ('path: /, upstream: u, request_headers: {set: {A: "a\\r\\nB: c"}}', "control characters"),
        ('path: /, upstream: u, request_headers: {set: {A: "{user}"}}', "requires `auth` on this route"),
        ('path: /, upstream: u, request_headers: {set: {A: "{param.x}"}}', "not a parameter of this route"),
        ('path: /, upstream: u, request_headers: {set: {A: "{status}"}}', "available in responses only"),
        ('template: "/{x}", upstream: u, response_headers: {set: {A: "{param.x}"}}', "in requests and redirects only"),
        ("path: /, upstream: u, request_headers: {set: {A: x}, remove: [a]}", "is already listed under remove"),
        ('path: /, upstream: u, cors: {origins: "*", credentials: true}', "list the origins"),
        ("path: /, upstream: u, cors: {origins: [example.com]}", "invalid origin"),
        ("path: /, respond: {body: x, file: /dev/null}", "mutually exclusive"),
        ("path: /, respond: {file: /nowhere}", "/nowhere: No such file"),
        ("path: /, redirect: /x, rewrite: {host: b}", "rewrite has no effect without an upstream"),
    ],
)
def test_invalid_transform_settings_are_rejected(route: str, message: str) -> None:
    loaded = load_settings(text=f"upstreams: {{u: {{targets: ['a:1']}}}}\nroutes:\n  - {{{route}}}\n")
    assert [message in str(problem) for problem in loaded.problems] == [True], loaded.problems
    assert str(loaded.problems[0]).startswith("<text>:3:"), "the error must include its line"


def test_admin_api_lists_static_response_routes(gateway: Gateway) -> None:
    routes: list[dict[str, Any]] = gateway.get("/routes")[1]
    assert next(route for route in routes if route.get("exact") == "/gone")["respond"]["status"] == 410


def test_error_for_an_invalid_header_does_not_reveal_the_header_value() -> None:
    settings = load_settings("g.yaml", text="routes: [{path: /, respond: a}]", environ={}).settings
    route = settings.routes[0].model_copy(update={"respond": Respond(body="a", content_type="hunter2\n")})
    source = RouteSource(settings.model_copy(update={"routes": (route,)}), lambda name: None)
    with pytest.raises(ValueError, match="CR, LF or NUL") as error:
        proxy.Proxy(Reactor()).set_routes(RouterBuilder().build(), source)
    assert "hunter2" not in str(error.value)


def test_response_headers_apply_to_a_websocket_handshake(gateway: Gateway) -> None:
    echo = "e" * 5000  # The head must grow beyond the smallest buffer.
    with gateway.connect() as wire:
        wire.send(get("/fields/socket", "Connection: Upgrade", "Upgrade: websocket", f"X-Echo: {echo}"))
        head = wire.read_head()
    assert (head.status, head["upgrade"], head["connection"]) == (101, "websocket", "upgrade")
    assert (head["x-powered-by"], head["x-old"], head["x-new"], head["x-echo"]) == (None, None, "1", echo)


def test_removed_response_header_is_also_removed_from_early_hints_and_trailers(gateway: Gateway) -> None:
    with gateway.connect() as wire:
        wire.send(get("/fields/stream", "TE: trailers", "Connection: close"))
        received = wire.read_rest()
    assert b"Link: </a>" in received and received.endswith(b"X-Sum: 1\r\n\r\n")
    assert b"X-Powered-By" not in received
