"""Forward auth against a scripted service and against oauth2-proxy (G32)."""

import base64
import contextlib
import json
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import requests

from fastcore_services.gateway.config import load_settings
from tests.gateway.support.echo import echo_requests, echoed
from tests.gateway.support.process import Gateway
from tests.support import conda
from tests.support.http1 import Message, Wire, build_response, get
from tests.support.issuers import bearer, make_token, revoke
from tests.support.ports import free_ports
from tests.support.tokens import pem, rsa_key
from tests.support.upstream import RawUpstream
from tests.support.waiting import eventually

seen: list[Message] = []


def reply_as_scripted(wire: Wire) -> None:
    """Respond with the bytes in the request's X-Script header, or with 403 if X-Deny has its method and URI."""
    while True:
        seen.append(request := wire.read_request())
        if request["x-deny"] == f"{request['x-forwarded-method']} {request['x-forwarded-uri']}":
            wire.send(build_response(status="403 Forbidden"))
            continue
        wire.send(base64.b64decode(request["x-script"] or "").replace(b"<large>", b"x" * 100_000))
        if request["x-close"]:
            return


def redirect_internally(wire: Wire) -> None:
    while wire.read_request():
        wire.send(build_response(b"", "X-Accel-Redirect: /internal"))


def echo_trailers(wire: Wire) -> None:
    while request := wire.read_request():
        wire.send(build_response(json.dumps(dict(request.trailers)).encode()))


def script(response: bytes) -> str:
    return f"X-Script: {base64.b64encode(response).decode()}"


def reply(status: int, *lines: str) -> str:
    return script(build_response(b"text", *lines, status=f"{status} Reason"))


@pytest.fixture(scope="module")
def service() -> Iterator[RawUpstream]:
    with contextlib.closing(RawUpstream().serve(reply_as_scripted)) as service:
        yield service


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], service: RawUpstream) -> Iterator[Gateway]:
    url = f"url: 'http://{service.address}/check?a=1'"
    key = json.dumps({"alg": "RS256", "key": pem(rsa_key(0)).decode(), "kid": "a"})
    with (
        contextlib.closing(RawUpstream().serve(echo_requests)) as upstream,
        contextlib.closing(RawUpstream().serve(redirect_internally)) as files,
        contextlib.closing(RawUpstream().serve(echo_trailers)) as trailers,
    ):
        yield start_shared_gateway(f"""
trusted_proxies: [127.0.0.2]
rate_limits: {{one: {{rate: 1, period: 1h, by: [user]}}}}
auth:
  providers:
    sso:
      forward_auth: {{{url}, response_headers: [X-Forwarded-Groups, X-User, Authorization]}}
      headers: {{X-Mail: X-Email}}
    login: {{forward_auth: {{{url}, login_url: 'https://id.test/in?b=2'}}}}
    hasty: {{forward_auth: {{{url}, timeout: 100ms}}}}
    tokens: {{jwt: {{issuer: [], audience: api, keys: [{key}], cookie: t, query: t}}}}
    keys: {{api_keys: {{query: key, keys: [{{sha256: '{"0" * 64}', subject: a}}]}}}}
upstreams:
  u: {{targets: ['{upstream.address}']}}
  files: {{targets: ['{files.address}']}}
  trailers: {{targets: ['{trailers.address}']}}
routes:
- {{path: /, upstream: u, auth: sso, response_headers: {{remove: [X-Internal]}}}}
- {{path: /open, upstream: u}}
- {{path: /named, upstream: u, auth: sso, request_headers: {{default: {{X_Tenant: ""}}}}}}
- {{path: /streamed, upstream: trailers, auth: sso, buffering: false}}
- {{path: /streamed/open, upstream: trailers, buffering: false}}
- {{path: /copied, upstream: u, auth: sso, request_headers: {{set: {{X-Database: "db-{{header.X-Tenant}}"}}}}}}
- {{path: /download, upstream: files, auth: sso}}
- {{path: /download/named, upstream: files, auth: sso, request_headers: {{default: {{tenant_id: ""}}}}}}
- {{path: /internal, upstream: u, internal: true}}
- {{path: /maybe, upstream: u, auth: {{providers: sso, required: false}}}}
- {{path: /login, upstream: u, auth: [keys, tokens, login]}}
- {{path: /optional, upstream: u, auth: {{providers: [tokens, login], required: false}}}}
- {{path: /hasty, upstream: u, auth: hasty}}
- {{path: /limited, respond: ok, auth: sso, rate_limits: [one]}}
- {{path: /shared, upstream: u, auth: sso, cache: {{default_ttl: 1h, store_set_cookie: true}}}}
- {{path: /own, upstream: u, auth: sso, cache: {{default_ttl: 1h, per_user: true}}}}
""")


@pytest.mark.parametrize(("source", "client"), [("127.0.0.1", "127.0.0.1"), ("127.0.0.2", "192.0.2.1")])
def test_service_sees_request_that_client_cannot_forge(gateway: Gateway, source: str, client: str) -> None:
    names = "X-Forwarded-Method", "X-Forwarded-Uri", "X-Forwarded-Host", "X-Original-URI", "X_Forwarded_Uri", "X-User"
    lines = "Host: A.test.", "X-Forwarded-For: 192.0.2.1", "Authorization: own", "Cookie: a=1", "If-None-Match: forged"
    with gateway.connect(source) as wire:
        wire.send(get("/x/../%61//b?c=%2F", reply(200), *lines, *(f"{name}: forged" for name in names), method="PUT"))
        assert wire.read_response().status == 200
    request = seen[-1]
    assert request.start == "GET /check?a=1 HTTP/1.1" and "forged" not in str(request.fields)
    described = [request[f"x-forwarded-{name}"] for name in ("method", "proto", "host", "uri", "for")]
    assert described == ["PUT", "http", "a.test", "/a/b?c=%2F", client]
    assert (request["authorization"], request["cookie"]) == ("own", "a=1")


@pytest.mark.parametrize("path", ["/public/..%2Fadmin", "/public/..;/admin", "//public/admin"])
def test_path_that_could_escape_service_rules_is_rejected(gateway: Gateway, path: str) -> None:
    assert gateway.request(get(path, reply(200))).status == 400


@pytest.mark.parametrize("path", ["/a%2Fb.txt", "/.well-known/a..b", "/a//b;v=1.0", "/%C3%A4%20.x?next=/../"])
def test_unusual_but_harmless_path_is_forwarded_unchanged(gateway: Gateway, path: str) -> None:
    assert echoed(gateway.request(get(path, reply(200)))).target == path


@pytest.mark.parametrize(
    "path", ["a%2f@b", "%2Fa/@b", "a/%40b", "a%252F@b", "a\\@b", "a;x/@b", "a;%2Fx/%40b", "a/@b%0A"]
)
def test_other_spelling_of_denied_path_is_denied(gateway: Gateway, path: str) -> None:
    assert gateway.request(get(f"/{path}?c", reply(200), "X-Deny: GET /a/@b?c")).status == 403
    assert gateway.request(get(f"/maybe/{path}", reply(401), "X-Deny: GET /maybe/a/@b")).status == 403


@pytest.mark.parametrize("name", ["X-HTTP-Method-Override", "X-HTTP-Method", "X-Method-Override"])
def test_override_with_denied_method_is_denied(gateway: Gateway, name: str) -> None:
    for method, status in ("delete", 403), ("PUT", 200), ("DELETE, PUT", 400):
        assert gateway.request(get("/", reply(200), "X-Deny: DELETE /", f"{name}: {method}")).status == status


@pytest.mark.parametrize(
    ("path", "status", "checks"),
    [("/A%20%c3%a4/%61@[1]%25?b=%2F", 200, 1), ("/a%2Fb", 200, 2), ("/a%2Fb%5Cc;d/%252Fe%20", 400, 0)],
)
def test_number_of_checks_per_request_is_bounded(gateway: Gateway, path: str, status: int, checks: int) -> None:
    before = len(seen)
    response = gateway.request(get(path, reply(200, "Set-Cookie: a=1")))
    assert (response.status, len(seen) - before) == (status, checks)
    assert response.fields.all("set-cookie") == (["a=1"] if checks else [])


@pytest.mark.parametrize(("path", "tenant"), [("/", None), ("/download", None), ("/named", "b"), ("/open", "b")])
def test_header_with_an_underscore_cannot_slip_past_the_service(
    gateway: Gateway, path: str, tenant: str | None
) -> None:
    before = len(seen)
    request = echoed(gateway.request(get(path, reply(200), "X_Tenant: b", "X-Amz-Meta-a_b: 1")))
    assert (request["x_tenant"], request["x-amz-meta-a_b"]) == (tenant, "1")
    assert path == "/open" or seen[before]["x_tenant"] == "b"


@pytest.mark.parametrize(("path", "trailers"), [("/streamed", {}), ("/streamed/open", {"X-Tenant": "b"})])
def test_trailer_cannot_slip_past_the_service(gateway: Gateway, path: str, trailers: dict[str, str]) -> None:
    head = get(path, reply(200), "Transfer-Encoding: chunked", method="POST")
    response = gateway.request(head + b"1\r\na\r\n0\r\nX-Tenant: b\r\n\r\n")
    assert json.loads(response.body) == trailers


@pytest.mark.parametrize(("connection", "tenant"), [("keep-alive", "b"), ("x-tenant", "")])
def test_template_reads_no_header_that_is_hidden_from_the_service(
    gateway: Gateway, connection: str, tenant: str
) -> None:
    request = echoed(gateway.request(get("/copied", reply(200), "X-Tenant: b", f"Connection: {connection}")))
    assert (seen[-1]["x-tenant"] or "", request["x-database"]) == (tenant, f"db-{tenant}")


@pytest.mark.parametrize(
    ("path", "name"),
    [
        ("/", "X-Original-URI"),
        ("/", "X-Original-Forwarded-For"),
        ("/download", "X-Original-Method"),
        ("/download/named", "Tenant-Id"),
    ],
)
def test_header_that_is_hidden_from_the_service_reaches_no_upstream(gateway: Gateway, path: str, name: str) -> None:
    before = len(seen)
    request = echoed(gateway.request(get(path, reply(200), f"{name}: forged")))
    assert "forged" not in (seen[before][name], request[name])
    assert echoed(gateway.request(get("/open", f"{name}: harmless")))[name] == "harmless"


def test_identity_headers_come_only_from_service(gateway: Gateway) -> None:
    forged = "X-User: forged", "X-Forwarded-Groups: forged", "X-Mail: forged", "Authorization: own"
    granted = reply(202, "X-User: ann", "X-Email: a@a.test", "Authorization: new", "X-Other: 1")
    names = "x-user", "x-mail", "authorization", "x-forwarded-groups", "x-other"
    with gateway.connect("127.0.0.2") as wire:
        for path, expected in ("/", ["ann", "a@a.test", "new"]), ("/open", [None, None, "own"]):
            wire.send(get(path, granted, *forged))
            request = echoed(wire.read_response())
            assert [request[name] for name in names] == [*expected, None, None]


@pytest.mark.parametrize("status", [302, 401, 403, 429])
def test_denial_is_relayed(gateway: Gateway, status: int) -> None:
    lines = "Location: /in", "Set-Cookie: a=1", "Set-Cookie: b=2", "WWW-Authenticate: Negotiate"
    with gateway.connect() as wire:
        for method, body in ("HEAD", b""), ("GET", b"text"):
            wire.send(get("/", reply(status, *lines, "X-Internal: 1"), method=method))
            response = wire.read_response(method)
            assert (response.status, response.body, response["x-internal"]) == (status, body, None)
            assert {*lines, "Cache-Control: no-store"} <= set(map(": ".join, response.fields))


def test_oversized_denial_body_is_dropped(gateway: Gateway) -> None:
    response = gateway.request(get("/", script(b"HTTP/1.1 403 No\r\nContent-Length: 100000\r\n\r\n<large>")))
    assert (response.status, response.body) == (403, b"")


def test_401_redirects_to_login_url_with_return_address(gateway: Gateway) -> None:
    response = gateway.request(get("/login/a?b=%20&c", reply(401, "Set-Cookie: a="), "X-Forwarded-Host: evil.test"))
    assert (response.status, response["set-cookie"]) == (302, "a=")
    assert response["location"] == "https://id.test/in?b=2&rd=http%3A%2F%2Fa.test%2Flogin%2Fa%3Fb%3D%2520%26c"
    assert gateway.request(get("/login/\\a", reply(401)))["location"].endswith("%2F%255Ca")
    assert gateway.request(get("/login", reply(403))).status == 403
    assert gateway.request(get("/login?key=wrong", reply(401))).status == 401
    assert "wrong" not in str(seen[-1])


@pytest.mark.parametrize("path", ["/login", "/optional"])
def test_service_decides_after_expired_cookie_but_not_after_expired_explicit_token(gateway: Gateway, path: str) -> None:
    expired = make_token(exp=1)
    cookie = f"Cookie: t={expired}"
    for status, expected in (200, 200), (401, 302), (403, 403), (500, 503):
        assert gateway.request(get(path, cookie, reply(status))).status == expected
    assert gateway.request(get(path, cookie, bearer(expired), reply(401))).status == 401
    assert gateway.request(get(f"{path}?t={expired}", reply(401))).status == 401


def test_client_with_malformed_address_is_not_described_as_its_proxy(gateway: Gateway) -> None:
    with gateway.connect("127.0.0.2") as wire:
        wire.send(get("/", reply(200), "X-Forwarded-For: unknown"))
        assert wire.read_response().status == 200
    assert seen[-1]["x-forwarded-for"] == seen[-1]["x-real-ip"] == "0.0.0.0"


@pytest.mark.parametrize("user", ["ann\nX-Forwarded-Groups: admin", "admin\n\nann"])
def test_line_feed_in_user_name_cannot_forge_identity(gateway: Gateway, user: str) -> None:
    assert gateway.request(get("/", reply(200, f"X-User: {user}"), "X-Close: 1")).status == 503


def test_optional_auth_admits_only_clients_that_are_not_logged_in(gateway: Gateway) -> None:
    assert echoed(gateway.request(get("/maybe", reply(401, "X-User: ann"))))["x-user"] is None
    assert [gateway.request(get("/maybe", reply(status))).status for status in (403, 500)] == [403, 503]


def test_broken_service_fails_closed(gateway: Gateway, service: RawUpstream) -> None:
    broken = script(b""), script(b"junk\r\n"), script(build_response()[:-1]), reply(200, "X-User: a\x01b")
    for line in *broken, script(b"HTTP/1.1 200 OK\r\nX-User: an"), reply(500), reply(101), reply(200, "no colon"):
        assert gateway.request(get("/", line, "X-Close: 1")).status == 503, line
    assert gateway.request(get("/hasty")).status == 503
    gateway.wait_log(f"upstream auth:sso: {service.address}: request failed: it responded with status 500")
    gateway.wait_log(f"upstream auth:hasty: {service.address}: request failed")


def test_every_request_is_checked_over_pooled_connections(gateway: Gateway, service: RawUpstream) -> None:
    assert gateway.request(get("/", reply(200), "X-Close: 1")).status == 200
    checks = len(seen)
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(gateway.connect()) for _ in range(160)]
        for number, client in enumerate(clients):
            client.send(get("/", reply(200, f"X-User: {number % 2}")))
        assert [echoed(client.read_response())["x-user"] for client in clients] == ["0", "1"] * 80
    connections = len(service.wires)
    assert [gateway.request(get("/", reply(status))).status for status in (200, 403) * 5] == [200, 403] * 5
    assert (len(seen), len(service.wires)) == (checks + 170, connections)


def test_surplus_response_is_not_used_for_next_request(gateway: Gateway, service: RawUpstream) -> None:
    assert gateway.request(get("/", reply(200), "X-Mark: surplus")).status == 200
    next(wire for wire in service.wires if b"surplus" in wire.received).send(build_response())
    assert gateway.request(get("/", reply(403))).status == 403


def test_upload_is_checked_before_it_is_read(gateway: Gateway) -> None:
    response = gateway.request(get("/", reply(403), "Content-Length: 9", "Expect: 100-continue", method="POST"))
    assert (response.status, response.interim, seen[-1]["content-length"]) == (403, [], None)
    assert gateway.request(get("/", reply(200), "Content-Length: 300000", method="POST") + bytes(300_000)).status == 200


def test_websocket_is_checked_and_gets_refreshed_cookie(gateway: Gateway) -> None:
    upgrade = "Connection: Upgrade", "Upgrade: websocket"
    assert gateway.request(get("/", reply(401), *upgrade)).status == 401
    with gateway.connect() as wire:
        wire.send(get("/", reply(200, "Set-Cookie: s=1"), *upgrade) + b"ping")
        response = wire.read_response()
        assert (response.status, response["set-cookie"], wire.read(4)) == (101, "s=1", b"ping")


def test_cache_hit_is_checked_and_gets_only_its_own_cookie(gateway: Gateway) -> None:
    bodies = set()
    for cookies in ["s=ann"], [], ["s=" + "b" * 4000, "t=" + "b" * 4000]:
        granted = reply(200, *(f"Set-Cookie: {each}" for each in cookies))
        response = gateway.request(get("/shared/public", granted, "X-Reply: Cache-Control: public, max-age=600"))
        assert response.fields.all("set-cookie") == cookies
        bodies.add(response.body)
    assert len(bodies) == 1
    assert gateway.request(get("/shared/public", reply(401))).status == 401


def test_subject_separates_users_in_cache_limits_and_revocations(gateway: Gateway) -> None:
    def send(path: str, *users: str) -> list[Message]:
        return [gateway.request(get(path, reply(200, f"X-User: {user}"))) for user in users]

    assert [echoed(each)["x-user"] for each in send("/shared", "ann", "bob")] == ["ann", "bob"]
    bodies = [each.body for each in send("/own", "ann", "bob", "ann", "", "")]
    assert list(map(bodies.index, bodies)) == [0, 1, 0, 3, 4]
    assert [each.status for each in send("/limited", "ann", "bob", "ann")] == [200, 200, 429]
    revoke(gateway, sub="eve")
    assert [each.status for each in send("/", "ann", "eve")] == [200, 401]


def test_http2_client_gets_denial_and_grpc_client_gets_status(gateway: Gateway) -> None:
    command = ["curl", "-si", "--http2-prior-knowledge", "-H", reply(401), f"http://127.0.0.1:{gateway.port}/login"]
    assert subprocess.check_output(command).startswith(b"HTTP/2 302")
    assert b"grpc-status: 16" in subprocess.check_output([*command, "-XPOST", "-H", "Content-Type: application/grpc"])


@pytest.mark.parametrize(
    ("route", "message"),
    [
        ("auth: [sso, staff]", "must be the last"),
        ("auth: {providers: sso, scopes: a}", "grants none"),
        ("auth: sso, cache: {per_user: true}", "must set forward_auth.subject"),
        ("auth: sso, rate_limits: one", "must set forward_auth.subject"),
    ],
)
def test_route_that_cannot_work_is_rejected(route: str, message: str) -> None:
    text = """
auth: {providers: {sso: {forward_auth: {url: 'http://a', response_headers: X-User-Role}}, staff: {basic: {users: {}}}}}
rate_limits: {one: {rate: 1, by: user}}
upstreams: {u: {targets: 'a:1'}}
"""
    (problem,) = load_settings("g.yaml", text=f"{text}routes: [{{path: /, upstream: u, {route}}}]", environ={}).problems
    assert message in str(problem)


@pytest.fixture
def oauth2_proxy(tmp_path: Path) -> Iterator[str]:
    """Yield the address of an oauth2-proxy at which ann can log in with the password "secret"."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    subprocess.run(["htpasswd", "-cbB", tmp_path / "users", "ann", "secret"], check=True)
    options = f"""--http-address={address} --htpasswd-file={tmp_path}/users --set-xauthrequest --reverse-proxy
        --provider=github --client-id=a --client-secret=a --cookie-secret={"a" * 32} --cookie-secure=false"""
    with subprocess.Popen([conda.program("oauth2-proxy", "7.15"), *options.split()]) as process:
        yield address
        process.kill()


@pytest.mark.full
def test_login_and_logout_through_oauth2_proxy(
    start_gateway: Callable[..., Gateway], make_upstream: Callable[..., RawUpstream], oauth2_proxy: str
) -> None:
    gateway = start_gateway(f"""
auth:
  providers:
    sso:
      forward_auth:
        url: http://{oauth2_proxy}/oauth2/auth
        response_headers: [X-Auth-Request-User]
        login_url: /oauth2/sign_in
upstreams: {{app: {{targets: ['{make_upstream().serve(echo_requests).address}']}}, sso: {{targets: ['{oauth2_proxy}']}}}}
routes: [{{path: /oauth2, upstream: sso}}, {{path: /, upstream: app, auth: sso}}]
""")
    eventually(lambda: gateway.request(get("/")).status == 302)
    site = f"http://127.0.0.1:{gateway.port}"
    with requests.Session() as browser:
        browser.trust_env = False
        assert 'name="rd" value="/page?a=1&amp;b=2"' in browser.get(f"{site}/page?a=1&b=2").text
        form = {"username": "ann", "password": "secret", "rd": "/page?a=1&b=2"}
        start, headers = browser.post(f"{site}/oauth2/sign_in", form).json()
        assert (start, dict(headers)["X-Auth-Request-User"]) == ("GET /page?a=1&b=2 HTTP/1.1", "ann")
        browser.get(f"{site}/oauth2/sign_out")
        assert browser.get(f"{site}/page", allow_redirects=False).status_code == 302
