"""No spelling of a method, host, header name or query name escapes the rule that names it."""

import hashlib
from collections.abc import Callable, Iterator

import pytest

from fastcore_services.gateway.config import load_settings
from tests.gateway.support import http2_frames
from tests.gateway.support.process import HOOKS_DIRECTORY, Gateway
from tests.support.http1 import Message, Wire, get
from tests.support.upstream import OK_RESPONSE, RawUpstream

TRUSTED = "127.0.0.2"
SETTINGS = """\
access_log: "off"
defaults: {{buffering: {{requests: false}}}}
trusted_proxies: [{trusted}]
hooks: {{directory: "{hooks}"}}
auth:
  providers:
    header_key: {{api_keys: {{header: api_key, keys: [{key}]}}, forward: true}}
    query_key: {{api_keys: {{query: key, keys: [{key}]}}, forward: false}}
    service: {{forward_auth: {{url: "http://{address}/", response_headers: [X-Auth-User]}}}}
rate_limits:
  header: {{rate: 1000, by: ["header:X-Quota", "header:account_id"]}}
  query: {{rate: 2, period: 1h, by: ["query:k"]}}
  cookie: {{rate: 2, period: 1h, by: ["cookie:k"]}}
  host: {{rate: 2, period: 1h, by: [host]}}
upstreams:
  u: {{targets: ["{address}"]}}
  hashed: {{targets: ["{address}"], balance: consistent_hash, hash_on: "header:X-Shard"}}
routes:
  - path: /headers
    upstream: u
    request_headers:
      set: {{X-Tenant: good}}
      remove: [X-Internal]
      rename: {{legacy_token: X-Token}}
      default: {{X-Default: ours, X-Checked: ""}}
      add: {{X-Added: "{{header.X-Source}}"}}
  - path: /forwarding
    upstream: u
    request_headers:
      set: {{X-Real-IP: "{{client.ip}}", X-Forwarded-Prefix: /app, X-Forwarded-Port: "443", X-Forwarded-Proto: https}}
      remove: [X-Forwarded-For]
  - path: /query
    upstream: u
    request_query: {{set: {{tenant: good}}, remove: [debug, "a[b]"], rename: {{q: query}}, default: {{page: "1"}}}}
  - {{path: /hook, upstream: u, hooks: {{on_request: "hook_functions:set_tenant"}}}}
  - {{path: /role, headers: {{X-Role: admin}}, upstream: u, auth: header_key}}
  - {{path: /many, headers: {{A: a, B: b, C: c, D: d, E: e, F: f, G: g}}, upstream: u, auth: header_key}}
  - {{path: /header-key, upstream: u, auth: header_key}}
  - {{path: /query-key, upstream: u, auth: query_key}}
  - {{path: /limit/query, upstream: u, rate_limits: [query]}}
  - {{path: /limit/cookie, upstream: u, rate_limits: [cookie]}}
  - {{path: /limit/host, upstream: u, rate_limits: [host]}}
  - {{path: /limit/header, upstream: u, rate_limits: [header]}}
  - {{path: /split, split: {{by: "header:X-Group", shares: [u, hashed]}}}}
  - {{path: /forward-auth, upstream: u, auth: service}}
  - {{path: /version, headers: {{X-Version: evil}}, upstream: hashed}}
  - {{path: /wide, headers: {{A: a, B: b, C: c, D: d, E: e, F: f, X-G: evil}}, upstream: hashed}}
  - {{path: /, upstream: u}}
"""


class Proxy:
    """A gateway, and the requests that reach its upstream."""

    def __init__(self, start: Callable[..., Gateway]):
        self.requests: list[Message] = []
        self.upstream = RawUpstream().serve(self._record)
        key = f"{{sha256: {hashlib.sha256(b'secret').hexdigest()}, subject: ann}}"
        values = {"trusted": TRUSTED, "hooks": HOOKS_DIRECTORY, "key": key, "address": self.upstream.address}
        self.gateway = start(SETTINGS.format(**values))

    def _record(self, wire: Wire) -> None:
        while True:
            self.requests.append(wire.read_request())
            wire.send(OK_RESPONSE)

    def forward(self, request: bytes, source: str = "") -> Message:
        """Send a request and return it as the upstream received it."""
        with self.gateway.connect(source) as client:
            client.send(request)
            assert client.read_response().status == 200
        return self.requests[-1]


@pytest.fixture(scope="module")
def proxy(start_shared_gateway: Callable[..., Gateway]) -> Iterator[Proxy]:
    proxy = Proxy(start_shared_gateway)
    yield proxy
    proxy.upstream.close()


def forged(request: Message) -> list[str]:
    return [name for name, value in (*request.fields, *request.trailers) if "evil" in value]


@pytest.mark.parametrize("method", ["delete", "Get", "pURGE", "trace"])
def test_method_with_lower_case_letters_is_rejected(proxy: Proxy, method: str) -> None:
    assert proxy.gateway.request(get("/", method=method)).status == 400


@pytest.mark.parametrize(
    "host", ["priv.test..", "priv.test..:80", ".priv.test", "priv..test", "x,priv.test", "a;b", "a." * 130 + "test"]
)
def test_malformed_host_is_rejected(proxy: Proxy, host: str) -> None:
    assert proxy.gateway.request(get("/", f"Host: {host}")).status == 400
    assert proxy.gateway.request(get(f"http://{host}/")).status == 400
    with http2_frames.Client(proxy.gateway.connect()) as client:
        assert client.read_response(client.send_request(http2_frames.request(authority=host))).status == 400


@pytest.mark.parametrize("host", ["A.test.", "a.test.:80", "my_service:8000", "[::1]:80", "10.0.0.1"])
def test_valid_host_is_forwarded(proxy: Proxy, host: str) -> None:
    assert proxy.forward(get("/", f"Host: {host}"))["host"] == host


def forward_in_both_versions(proxy: Proxy, path: str, *fields: tuple[str, str]) -> list[Message]:
    """Send a request over HTTP/1.1 and over HTTP/2, and return both as the upstream received them."""
    first = proxy.forward(get(path, *map(": ".join, fields)))
    with http2_frames.Client(proxy.gateway.connect()) as client:
        assert client.get(path, *((name.lower(), value) for name, value in fields)).status == 200
    return [first, proxy.requests[-1]]


@pytest.mark.parametrize("path", ["/", "/headers", "/hook", "/many"])
def test_header_name_with_punctuation_is_forwarded_if_it_imitates_no_other(proxy: Proxy, path: str) -> None:
    names = ["x-amz-meta-user_id", "tenant_id", "X.Custom", "X~Other", "X_Quota"]
    conditions = [(name, name) for name in "abcdef"]  # The route /many tests more names than the router records.
    for request in forward_in_both_versions(proxy, path, *conditions, *((name, "7") for name in names)):
        assert [request[name] for name in names] == ["7"] * len(names)


@pytest.mark.parametrize(
    ("path", "name"),
    [
        ("/", "X_Auth_User"),
        ("/headers", "X_Default"),
        ("/headers", "X_Checked"),
        ("/headers", "X_Added"),
        ("/headers", "X_Token"),
        ("/headers", "X_Source"),
        ("/limit/header", "X_Quota"),
        ("/limit/header", "account-id"),
        ("/split", "X_Group"),
        ("/split", "X_Shard"),
        ("/forward-auth", "X_Auth_User"),
    ],
)
def test_other_spelling_of_a_header_that_the_route_sets_or_reads_is_dropped(proxy: Proxy, path: str, name: str) -> None:
    for request in forward_in_both_versions(proxy, path, (name, "evil")):
        assert forged(request) == []


def test_other_spelling_of_an_api_key_header_is_not_forwarded(proxy: Proxy) -> None:
    assert proxy.forward(get("/header-key", "api.key: secret"))["api.key"] is None


@pytest.mark.parametrize(("path", "name"), [("/version", "X_Version"), ("/wide", "X_G")])
def test_other_spelling_of_a_header_that_selects_another_route_is_dropped(proxy: Proxy, path: str, name: str) -> None:
    conditions = [(letter, letter) for letter in "abcdef"]
    for request in forward_in_both_versions(proxy, path, *conditions, (name, "evil")):
        assert forged(request) == []


@pytest.mark.parametrize(
    "name",
    ["If_None_Match", "Cache_Control", "Content_Encoding", "X_HTTP_Method_Override", "grpc_timeout", "Keep_Alive"],
)
def test_other_spelling_of_a_header_that_the_gateway_interprets_is_dropped(proxy: Proxy, name: str) -> None:
    assert proxy.forward(get("/", f"{name}: GET"))[name] is None


@pytest.mark.parametrize("path", ["/", "/hook", "/forward-auth"])
def test_header_is_dropped_if_the_request_also_has_its_name_with_hyphens(proxy: Proxy, path: str) -> None:
    """A proxy in front may have set the one with hyphens, and a WSGI server would join the two."""
    proxy.requests.clear()
    forward_in_both_versions(proxy, path, ("X_Client_Id", "evil"), ("X-Client-Id", "good"), ("x.client.id", "evil"))
    for request in proxy.requests:  # These include the requests to the auth service.
        assert (forged(request), request["x-client-id"]) == ([], "good")


def test_spelling_in_the_configuration_wins_over_the_one_with_hyphens(proxy: Proxy) -> None:
    request = proxy.forward(get("/limit/header", "account-id: evil", "account_id: good"))
    assert (forged(request), request["account_id"]) == ([], "good")


def test_removed_underscores_setting_is_rejected_with_advice() -> None:
    (problem,) = load_settings(text="underscores_in_headers: true", environ={}).problems
    assert "has been removed; delete it" in str(problem)


def test_header_with_underscore_is_forwarded_if_the_route_config_names_it(proxy: Proxy) -> None:
    assert proxy.forward(get("/headers", "Legacy_Token: t"))["x-token"] == "t"
    assert proxy.forward(get("/header-key", "api_key: secret"))["api_key"] == "secret"


def test_cgi_variables_and_spoofed_proxy_headers_are_dropped(proxy: Proxy) -> None:
    names = ["X_Custom", "SCRIPT_NAME", "PATH_INFO", "X_Forwarded_For", "X_Forwarded_Ssl", "X.Real.IP", "X_Request_Id"]
    for source in ("", TRUSTED):
        assert forged(proxy.forward(get("/", *(f"{name}: evil" for name in names)), source)) == ["X_Custom"]


@pytest.mark.parametrize(
    "name", ["Transfer_Encoding", "Content_Length", "Transfer--Encoding", "content---length", "Content.Length_"]
)
def test_content_length_or_transfer_encoding_header_spelled_with_other_punctuation_gets_400(
    proxy: Proxy, name: str
) -> None:
    assert proxy.gateway.request(get("/", f"{name}: 5")).status == 400


@pytest.mark.parametrize("path", ["/headers", "/hook"])
def test_setting_or_removing_a_header_also_drops_its_case_and_punctuation_variants(proxy: Proxy, path: str) -> None:
    names = ["X-Tenant", "X_Tenant", "x.tenant", "X--Tenant", "X-Internal", "X_Internal", "X-Internal-"]
    request = proxy.forward(get(path, *(f"{name}: evil" for name in names)))
    assert (forged(request), request["x-tenant"]) == ([], "good")


def test_connection_header_cannot_remove_headers_that_the_gateway_sets(proxy: Proxy) -> None:
    request = proxy.forward(get("/headers", "X-Default: evil", "Connection: X-Tenant, X-Default, X-Forwarded-For"))
    assert (request["x-tenant"], request["x-default"], request["x-forwarded-for"]) == ("good", "ours", "127.0.0.1")


def test_trailer_names_are_filtered_like_header_names(proxy: Proxy) -> None:
    names = ["X-Tenant", "X-Internal", "X_Custom", "X-Forwarded-Prefix", "Proxy", "X-Request-Id", "Content--Length"]
    trailers = "".join(f"{name}: evil\r\n" for name in names) + "X-Checksum: 1\r\n"
    request = get("/headers", "Transfer-Encoding: chunked", method="POST") + f"0\r\n{trailers}\r\n".encode()
    for source in ("", TRUSTED):
        assert proxy.forward(request, source).trailers == [("X-Checksum", "1")]


@pytest.mark.parametrize(
    ("path", "trailer"), [("/hook", "X-Tenant: evil"), ("/role", "X-Role: admin"), ("/", "X-HTTP-Method-Override: PUT")]
)
def test_request_trailer_is_dropped_if_it_could_spoof_a_header_used_by_hooks_or_routing(
    proxy: Proxy, path: str, trailer: str
) -> None:
    """uvicorn adds trailers to the request's headers."""
    request = get(path, "Transfer-Encoding: chunked", method="POST") + f"0\r\n{trailer}\r\n\r\n".encode()
    assert proxy.forward(request).trailers == []


@pytest.mark.parametrize("suffix", ["Prefix", "Ssl", "Scheme", "Protocol", "Client-Cert", "Port", "Anything-Else"])
def test_forwarding_header_is_accepted_from_trusted_proxies_only(proxy: Proxy, suffix: str) -> None:
    name = f"X-Forwarded-{suffix}"
    assert forged(proxy.forward(get("/", f"{name}: evil"))) == []
    assert proxy.forward(get("/", f"{name}: 1", f"Connection: {name}"), TRUSTED)[name] == "1"


@pytest.mark.parametrize("name", ["Proxy", "X-Original-URL", "X-Rewrite-URL"])
def test_proxy_and_url_override_headers_are_never_forwarded(proxy: Proxy, name: str) -> None:
    for source in ("", TRUSTED):
        assert forged(proxy.forward(get("/", f"{name}: evil"), source)) == []


def test_route_can_set_and_remove_forwarding_headers(proxy: Proxy) -> None:
    names = ["X-Real-IP", "X-Forwarded-Prefix", "X-Forwarded-Port", "X-Forwarded-Proto", "X-Forwarded-For"]
    request = proxy.forward(get("/forwarding", *(f"{name}: evil" for name in names)), TRUSTED)
    assert [request[name] for name in names] == [TRUSTED, "/app", "443", "https", None]


@pytest.mark.parametrize(
    ("transform", "message"),
    [
        ("add: {X-Forwarded-For: a}", "must be changed with set or remove"),
        ("rename: {X-A: Forwarded}", "must be changed with set or remove"),
        ("set: {Content_Length: '1'}", "is managed by the gateway"),
    ],
)
def test_config_that_would_duplicate_a_forwarding_or_content_length_header_is_rejected(
    transform: str, message: str
) -> None:
    text = (
        f"upstreams: {{u: {{targets: ['a:1']}}}}\nroutes: [{{path: /, upstream: u, request_headers: {{{transform}}}}}]"
    )
    assert message in str(*load_settings(text=text, environ={}).problems)


def test_query_transforms_compare_decoded_names(proxy: Proxy) -> None:
    request = proxy.forward(get("/query?%74enant=evil&d%65bug=1&debu%67&a%5Bb%5d=1&%71=x&p%61ge=2&%2574enant=%41"))
    assert request.target == "/query?query=x&p%61ge=2&%2574enant=%41&tenant=good"


def test_api_key_under_an_encoded_name_is_found_and_not_forwarded(proxy: Proxy) -> None:
    assert proxy.forward(get("/query-key?%6bey=secret&a=1")).target == "/query-key?a=1"
    assert proxy.gateway.request(get("/query-key?key=secret&%6bey=other")).status == 400


LONG = "v" * 5000


@pytest.mark.parametrize(
    "requests",
    [
        [get(f"/limit/query?k={n}&{second}") for n, second in enumerate(["%6b=victim", "%6B=victim", "k", "%6b"])],
        [get(f"/limit/query?{query}") for query in ("k=a+b", "%6b=a%20b", "k=%61+b", "%6B=a+%62")],
        [get(f"/limit/query?k={LONG[:n]}%76{LONG[n:]}") for n in range(4)],
        [get("/limit/cookie", f"Cookie: {cookie}") for cookie in ("k=v", 'k="v"', "k = v ; a=1", "k=%76")],
        [get("/limit/cookie", f"Cookie: k={n}; k =victim") for n in range(4)],
        [get("/limit/host", f"Host: {host}") for host in ("b.test", "b.test.", "B.test:1", "B.TEST.:2")],
    ],
    ids=["repeated name", "encoded value", "long value", "cookie value", "repeated cookie", "host"],
)
def test_equivalent_spellings_of_a_rate_limit_key_share_one_quota(proxy: Proxy, requests: list[bytes]) -> None:
    assert [proxy.gateway.request(request).status for request in requests] == [200, 200, 429, 429]


def test_all_request_trailers_are_dropped_if_a_route_uses_too_many_headers_to_check_for_spoofing(proxy: Proxy) -> None:
    lines = [f"{name.upper()}: {name}" for name in "abcdef"]
    request = get("/many", *lines, "Transfer-Encoding: chunked", method="POST") + b"0\r\nG: g\r\n\r\n"
    assert proxy.forward(request).trailers == []
