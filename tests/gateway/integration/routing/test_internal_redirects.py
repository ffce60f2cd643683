"""X-Accel-Redirect, error pages and fallbacks continue a request on another route."""

import contextlib
import gzip
import hashlib
import json
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import jwt
import pytest

from fastcore_services.gateway.config import load_settings
from tests.gateway.support.echo import echo_requests, echoed
from tests.gateway.support.process import Gateway
from tests.support.http1 import Message, Wire, build_response, get
from tests.support.ports import free_ports
from tests.support.upstream import RawUpstream

LARGE = bytes(range(256)) * 4096
MANY_LIMITS = [f"limit{number}" for number in range(16)]  # The maximum for one route.
KEYS = [{"sha256": hashlib.sha256(b"secret").hexdigest(), "subject": "ann"}]
SECRET = "0123456789abcdefghijklmnopqrstuvwxyz"
PAGE = b"<h1>Back soon</h1>" * 100


def reply_as_told(wire: Wire) -> None:
    """Respond with the status in X-Status, and with each X-Tell header as a header line."""
    while True:
        request = wire.read_request()
        wire.send(
            build_response(b"from the app", *request.fields.all("x-tell"), status=request["x-status"] or "200 OK")
        )


def accel(uri: str) -> str:
    return f"X-Tell: X-Accel-Redirect: {uri}"


@pytest.fixture(scope="module")
def gateway(
    start_shared_gateway: Callable[..., Gateway], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Gateway]:
    root = tmp_path_factory.mktemp("files")
    files = {
        "private/a.bin": LARGE,
        "private/ä b%.txt": b"name",
        "private/x/b.txt": b"b",
        "private/.env": b"e",
        "50x.html": PAGE,
    }
    for name, content in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(content)
    with (
        contextlib.closing(RawUpstream().serve(reply_as_told)) as app,
        contextlib.closing(RawUpstream().serve(echo_requests)) as echo,
    ):
        yield start_shared_gateway(f"""
access_log: '-'
rate_limits: {{two: {{rate: 2, period: 1h}}, one: {{rate: 1, period: 1h}}, {", ".join(f"{name}: {{rate: 9}}" for name in MANY_LIMITS)}}}
auth:
  providers:
    staff: {{basic: {{users: {{}}}}}}
    header: {{api_keys: {{header: Key, keys: {KEYS}}}}}
    query: {{api_keys: {{query: key, keys: {KEYS}}}}}
    cookie: {{jwt: {{issuer: [], audience: [], cookie: token, keys: [{{key: {SECRET}, alg: HS256}}]}}}}
    service: {{forward_auth: {{url: 'http://{app.address}/', response_headers: [Authorization]}}}}
upstreams:
  app: {{targets: ['{app.address}']}}
  echo: {{targets: ['{echo.address}']}}
  down: {{targets: ['127.0.0.1:{free_ports(1)[0]}']}}
routes:
- {{path: /app, name: app, upstream: app}}
- {{path: /cached, upstream: app, cache: {{default_ttl: 1h}}}}
- {{path: /counted, upstream: app, rate_limits: two}}
- {{path: /crowded, upstream: app, rate_limits: {MANY_LIMITS}}}
- {{path: /private, internal: true, static: {root}/private}}
- {{path: /metered, internal: true, static: {root}/private, rate_limits: two}}
- {{path: /staff, internal: true, static: {root}/private, auth: staff}}
- {{path: /storage, internal: true, upstream: echo}}
- {{path: /again, internal: true, upstream: app}}
- {{path: /, static: {root}}}
- {{exact: /pages/html, internal: true, static: {root}/50x.html, compress: true}}
- {{exact: /pages/json, internal: true, respond: {{body: "{{\\"error\\": \\"failed\\"}}\\n", content_type: application/json}}}}
- {{exact: /pages/login, internal: true, redirect: {{to: 'https://id.test/', status: 302}}}}
- {{path: /down, name: down, upstream: down, error_pages: {{5xx: /pages/html}}}}
- {{path: /api, upstream: down, error_pages: {{4xx: /pages/json, 502: /storage/502?a=1}}, limits: {{body_bytes: 8}}}}
- {{path: /limited, respond: ok, rate_limits: one, error_pages: {{429: /pages/json}}}}
- {{path: /members, upstream: app, auth: staff, error_pages: {{401: /pages/login}}}}
- {{path: /lost, upstream: down, error_pages: {{502: /private/missing}}}}
- {{path: /both-down, upstream: down, error_pages: {{502: /down}}}}
- {{path: /passed, upstream: app, error_pages: {{5xx: /pages/html}}}}
- {{path: /intercepted, upstream: app, error_pages: {{5xx: /pages/html}}, intercept_errors: true}}
- {{path: /site, static: {{directory: {root}/private, fallback: /front.php}}}}
- {{exact: /site/front.php, upstream: echo}}
- {{path: /keys, upstream: app, auth: [header, query, cookie], cors: {{origins: ['https://a.test']}}}}
- {{path: /keys/site, auth: [query], static: {{directory: {root}, fallback: /front.php}}}}
- {{exact: /keys/site/front.php, internal: true, upstream: echo}}
- {{path: /keys/small, upstream: app, auth: [header], limits: {{body_bytes: 1}}, error_pages: {{413: /storage}}}}
- {{path: /optional, internal: true, upstream: echo, auth: {{providers: [query], required: false}}}}
- {{path: /sso, auth: service, static: {{directory: {root}, fallback: /front.php}}}}
- {{exact: /sso/front.php, internal: true, upstream: echo}}
- {{path: /sso-page, upstream: down, error_pages: {{502: /sso/50x.html}}}}
- {{path: /shop, static: {{directory: {root}, fallback: /cart}}}}
- {{exact: /shop/cart, methods: [OPTIONS], upstream: echo}}
- {{exact: /shop/cart, methods: [POST], upstream: echo, cors: {{origins: ['https://a.test']}}}}
""")


def problem(response: Message) -> str:
    return str(json.loads(response.body)["detail"])


def test_internal_route_sends_the_file_with_the_applications_headers(gateway: Gateway) -> None:
    kept = "Content-Type: a/b", "Content-Disposition: attachment", "Cache-Control: private", "Set-Cookie: a=1"
    response = gateway.request(get("/app/file?id=1", accel("/private/a.bin"), *(f"X-Tell: {line}" for line in kept)))
    assert (response.status, response.body == LARGE, response["x-accel-redirect"]) == (200, True, None)
    assert [f"{name}: {value}" for name, value in response.fields if f"{name}:" in " ".join(kept)] == list(kept)
    entry = gateway.access_of("/app/file")
    assert (entry["route"], entry["query"], entry["status"]) == ("app", "id=1", 200)


def test_redirected_request_keeps_its_range_and_connection(gateway: Gateway) -> None:
    with gateway.connect() as wire:
        wire.send(get("/app", accel("/private/a.bin"), "Range: bytes=1-2"))
        wire.send(get("/app", accel("/private/a.bin"), method="HEAD"))
        wire.send(
            get("/app", accel("/private/x/b.txt"), "X-Tell: Content-Type:", "Content-Length: 2", method="POST") + b"ab"
        )
        assert wire.read_response().body == LARGE[1:3]
        assert wire.read_response("HEAD")["content-length"] == str(len(LARGE))
        last = wire.read_response()
        assert (last.body, last["content-type"]) == (b"b", "text/plain")


@pytest.mark.parametrize("name", ["%C3%A4%20b%25.txt", "ä b%.txt".encode().decode("latin-1")])
def test_file_name_may_be_encoded_or_not(gateway: Gateway, name: str) -> None:
    assert gateway.request(get("/app", accel(f"/private/{name}"))).body == b"name"


def test_internal_route_may_forward_a_get_without_the_body(gateway: Gateway) -> None:
    request = echoed(
        gateway.request(get("/app", accel("/storage/k?sig=a%2Fb"), "Content-Length: 2", method="PUT") + b"ab")
    )
    assert (request.start, request["content-length"]) == ("GET /storage/k?sig=a%2Fb HTTP/1.1", None)


@pytest.mark.parametrize(
    "path",
    ["/private/a.bin", "//private/a.bin", "/%70rivate/a.bin", "/private%2Fa.bin", "/x/../private/a.bin", "/storage"],
)
def test_client_cannot_reach_an_internal_route(gateway: Gateway, path: str) -> None:
    assert gateway.request(get(path, "X-Accel-Redirect: /private/a.bin")).status in (400, 404)


@pytest.mark.parametrize(
    ("uri", "status", "detail"),
    [
        ("/50x.html", 502, "must name a route with internal: true"),
        ("/_fastcore/stream?grant", 502, "need the route {exact: /_fastcore/stream, internal: true,"),
        ("/private/x/../a.bin", 502, "without dot segments"),
        ("/private/x/%2e%2e/a.bin", 502, "without dot segments"),
        ("@named", 502, "must be a path"),
        ("", 502, "must be a path"),
        ("/private/missing", 404, "no file"),
        ("/staff/a.bin", 401, "requires authentication"),
        ("/again", 500, "too many times"),
    ],
)
def test_unusable_redirect_fails_visibly(gateway: Gateway, uri: str, status: int, detail: str) -> None:
    response = gateway.request(get("/app", accel(uri), "X-Tell: Content-Type: a/b"))
    assert (response.status, response["content-type"]) == (status, "application/problem+json")
    assert detail in problem(response)


def test_application_may_select_a_hidden_file(gateway: Gateway) -> None:
    assert gateway.request(get("/app", accel("/private/.env"))).body == b"e"


@pytest.mark.parametrize("target", ["/storage", "/optional"])
@pytest.mark.parametrize(
    "credential",
    [
        "Key: secret",
        "Authorization: Bearer secret",
        f"Cookie: token={jwt.encode({'sub': 'ann', 'exp': 2**32}, jwt.Key.load(SECRET, 'HS256'))}",
    ],
)
def test_credential_of_the_first_route_is_withheld_from_the_second(
    gateway: Gateway, credential: str, target: str
) -> None:
    request = echoed(gateway.request(get("/keys", accel(target), credential)))
    assert request[credential.partition(":")[0].lower()] is None


@pytest.mark.parametrize("name", ["Key", "Authorization"])
def test_unverified_credential_is_withheld_from_an_error_page(gateway: Gateway, name: str) -> None:
    response = gateway.request(get("/keys/small", f"{name}: Bearer secret", "Content-Length: 2", method="PUT") + b"ab")
    assert (response.status, b"/storage" in response.body, b"secret" in response.body) == (413, True, False)


def test_key_is_removed_from_the_clients_query_but_not_from_the_applications(gateway: Gateway) -> None:
    assert echoed(gateway.request(get("/keys/site/a?key=secret&b"))).start == "GET /keys/site/front.php?b HTTP/1.1"
    request = echoed(gateway.request(get("/keys?key=secret", accel("/storage?key=object"))))
    assert request.start == "GET /storage?key=object HTTP/1.1"


def test_client_cannot_add_to_the_identity_after_a_redirect(gateway: Gateway) -> None:
    response = gateway.request(get("/sso/a", "X-Tell: Authorization: Bearer ann", "Authorization: Bearer admin"))
    assert echoed(response).fields.all("authorization") == ["Bearer ann"]


def test_page_that_the_auth_service_denies_gives_the_original_error(gateway: Gateway) -> None:
    assert gateway.request(get("/sso-page", "X-Status: 401 Unauthorized")).status == 502


def test_download_keeps_the_cors_policy_of_the_first_route(gateway: Gateway) -> None:
    response = gateway.request(get("/keys", accel("/private/x/b.txt"), "Key: secret", "Origin: https://a.test"))
    assert (response.body, response["access-control-allow-origin"]) == (b"b", "https://a.test")


def test_preflight_may_fall_back_to_a_route_without_cors(gateway: Gateway) -> None:
    preflight = get("/shop/a", "Origin: https://a.test", "Access-Control-Request-Method: POST", method="OPTIONS")
    assert echoed(gateway.request(preflight)).start == "OPTIONS /shop/cart HTTP/1.1"


def test_permission_to_download_is_not_cached(gateway: Gateway) -> None:
    assert gateway.request(get("/cached", accel("/private/x/b.txt"))).body == b"b"
    assert gateway.request(get("/cached", "X-Status: 403 Forbidden")).status == 403


def test_limit_of_both_routes_is_charged_once(gateway: Gateway) -> None:
    assert [gateway.request(get("/counted", accel("/metered/x/b.txt"))).status for _ in range(3)] == [200, 200, 429]


def test_redirect_fails_if_its_limits_cannot_all_be_checked(gateway: Gateway) -> None:
    response = gateway.request(get("/crowded", accel("/metered/x/b.txt")))
    assert (response.status, "too many rate limits" in problem(response)) == (502, True)


def test_error_page_keeps_the_status_and_is_not_cacheable(gateway: Gateway) -> None:
    response = gateway.request(get("/down/a", "Range: bytes=1-2", "If-None-Match: *", "Accept-Encoding: gzip"))
    assert (response.status, gzip.decompress(response.body), response["content-type"]) == (502, PAGE, "text/html")
    assert (response["cache-control"], response["etag"]) == ("no-store", None)
    entry = gateway.access_of("/down/a")
    assert (entry["route"], entry["status"], entry["error"]) == ("down", 502, "connect")


def test_error_page_reaches_http2_clients(gateway: Gateway) -> None:
    command = ["curl", "-si", "--http2-prior-knowledge", "-d", "a", f"http://127.0.0.1:{gateway.port}/down"]
    output = subprocess.check_output(command)
    assert output.startswith(b"HTTP/2 502")
    assert output.endswith(PAGE)


@pytest.mark.parametrize(
    "framing", [b"Content-Length: 9\r\n\r\n123456789", b"Transfer-Encoding: chunked\r\n\r\n9\r\n123456789\r\n"]
)
def test_api_keeps_its_error_format_for_a_refused_body(gateway: Gateway, framing: bytes) -> None:
    response = gateway.request(get("/api", method="POST")[:-2] + framing)
    assert (response.status, json.loads(response.body)) == (413, {"error": "failed"})


def test_error_page_may_come_from_another_upstream(gateway: Gateway) -> None:
    response = gateway.request(get("/api", "Content-Length: 2", method="POST") + b"ab")
    assert (response.status, json.loads(response.body)[0]) == (502, "GET /storage/502?a=1 HTTP/1.1")


def test_error_page_keeps_the_errors_headers(gateway: Gateway) -> None:
    _, refused = (gateway.request(get("/limited")) for _ in range(2))
    assert (refused.status, json.loads(refused.body), int(refused["retry-after"] or 0) > 0) == (
        429,
        {"error": "failed"},
        True,
    )


def test_error_page_may_redirect(gateway: Gateway) -> None:
    response = gateway.request(get("/members"))
    assert (response.status, response["location"]) == (302, "https://id.test/")


@pytest.mark.parametrize("path", ["/lost", "/both-down"])
def test_failing_error_page_yields_the_original_error(gateway: Gateway, path: str) -> None:
    response = gateway.request(get(path))
    assert (response.status, problem(response)) == (502, "could not connect to any upstream endpoint")


def test_upstreams_error_is_replaced_only_on_request(gateway: Gateway) -> None:
    lines = "X-Status: 503 Unavailable", "X-Tell: Retry-After: 9"
    assert gateway.request(get("/passed", *lines)).body == b"from the app"
    response = gateway.request(get("/intercepted", *lines))
    assert (response.status, response.body, response["retry-after"]) == (503, PAGE, "9")
    assert gateway.request(get("/intercepted", "X-Status: 404 Not Found")).body == b"from the app"


def test_browser_gets_html_without_an_error_page(gateway: Gateway) -> None:
    response = gateway.request(get("/lost", "Accept: text/html,application/xhtml+xml,*/*;q=0.8"))
    assert (response.status, response["content-type"]) == (502, "text/html; charset=utf-8")
    assert b"<h1>502 Bad Gateway</h1>" in response.body


def test_fallback_may_be_a_route_that_forwards_the_whole_request(gateway: Gateway) -> None:
    assert gateway.request(get("/site/x/b.txt")).body == b"b"
    assert echoed(gateway.request(get("/site/shop?a=1"))).start == "GET /site/front.php?a=1 HTTP/1.1"
    request = echoed(gateway.request(get("/site/shop", "Content-Length: 2", method="POST") + b"ab"))
    assert (request.start, request["content-length"]) == ("POST /site/front.php HTTP/1.1", "2")


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ("error_pages: {200: /a}", "not an error"),
        ("error_pages: {502: 'https://a.test/'}", "give that route a `redirect`"),
        ("static: {directory: ., try_files: [/index.html]}", "use fallback for a fixed path"),
        ("static: {directory: ., try_files: ['{path}/../a']}", "optional suffix"),
        ("static: './{user}'", "only placeholder"),
    ],
)
def test_invalid_setting_is_rejected(tmp_path: Path, keys: str, message: str) -> None:
    text = f"upstreams: {{u: {{targets: 'a:1'}}}}\nroutes: [{{path: /, upstream: u, {keys}}}]"
    assert message in str(load_settings(str(tmp_path / "g.yaml"), text=text, environ={}).problems)
