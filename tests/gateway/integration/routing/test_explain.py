"""`fastcore gateway explain` agrees with a running gateway, and contacts nothing."""

import re

import pytest

from fastcore_client._shared.exits import CommandError
from fastcore_services.cli.main import parser
from tests.support.http1 import build_response, get
from tests.support.tutorial import Tutorial

ROUTES = """
upstreams: {app: {targets: ["127.0.0.1:PORT"]}}
routes:
  - {name: hosted, host: b.test, methods: [PUT], path: /api, upstream: app}
  - {name: beta, path: /api, headers: {X-Beta: "on"}, upstream: app}
  - name: api
    template: /api/{id}
    rewrite: {path: "/v2/{id}", host: upstream}
    request_query: {remove: [debug]}
    request_headers: {set: {X-Tenant: "t-{param.id}"}}
    cache: {key_headers: [Accept]}
    upstream: app
  - {name: office, path: /office, ip_filter: {allow: [10.0.0.0/8, "fd00::/8"]}, access_log: false, upstream: app}
  - {name: old, path: /old, methods: [GET], redirect: /new}
"""


@pytest.fixture
def explain(tmp_path, upstream, capsys):
    """Return a function that runs the command, and returns the lines of its output by section."""

    def run(*arguments, settings=ROUTES):
        (tmp_path / "explained.yaml").write_text(settings.replace("PORT", str(upstream.port)))
        line = ["gateway", "-c", str(tmp_path / "explained.yaml"), "explain", *arguments]
        parsed = parser(line).parse_args(line)
        assert parsed.run(parsed) == 0
        output = re.sub(r" \(\S+explained.yaml:\d+:\d+\)", "", capsys.readouterr().out)
        sections = re.findall(r"^(\w.*):\n((?:  .*\n)*)", output, re.MULTILINE)
        return {title: [line.strip() for line in text.splitlines()] for title, text in sections}

    return run


@pytest.fixture
def upstream(make_upstream):
    return make_upstream()


def test_discovered_upstream_is_explained_with_the_name_of_its_service(explain):
    settings = ROUTES.replace("127.0.0.1:PORT", "srv:_http._tcp.web.test")
    sections = explain("GET", "http://a.test/api/1", settings=settings)
    assert any("Host: web.test" in lines for lines in sections.values())


def test_cost_follows_authentication_and_plans_are_mentioned(explain):
    settings = """
plans: {free: {quota: 10/day}}
auth: {providers: {keys: {api_keys: {consumers: true}}}}
routes: [{path: /, respond: ok, auth: keys, cost: 3}]
"""
    sections = explain("GET", "/", settings=settings)
    (policies,) = (lines for title, lines in sections.items() if title.startswith("Policies"))
    assert [line.partition(":")[0] for line in policies] == ["auth", "cost", "respond"]
    assert any("its rate limits and quota also apply" in line for line in sections["Notes"])


def test_temporary_directory_may_be_longer_than_a_socket_address(explain, tmp_path, monkeypatch):
    (directory := tmp_path / ("x" * 200)).mkdir()
    monkeypatch.setattr("tempfile.tempdir", str(directory))
    assert explain("GET", "/api/1")["Request to upstream app"][0] == "GET /v2/1 HTTP/1.1"


def test_documented_example(tmp_path):
    Tutorial("docs/gateway/explain.md", tmp_path, {}, {}).run({})


def test_request_and_statuses_equal_those_of_a_running_gateway(explain, start_gateway, upstream):
    gateway = start_gateway(ROUTES.replace("PORT", str(upstream.port)))
    target = "/x/../api/a%20b?d%65bug=1&q=2"
    headers = ["X_Tenant: evil", "Content-Length: 2", "X-Forwarded-For: ::1"]
    shown = explain("POST", f"http://a.test{target}", *(f"-H{line}" for line in headers))["Request to upstream app"]
    with gateway.connect() as client:
        client.send(get(target, *headers, method="POST") + b"hi")
        with upstream.accept() as server:
            request = server.read_request()
            server.send(build_response())
    received = [request.start, *map(": ".join, request.fields)]
    assert {line.partition(":")[0] for line in set(shown) ^ set(received)} == {"X-Request-Id"}
    for method, path in [
        ("GET", "/office"),
        ("GET", "/old"),
        ("PUT", "/old"),
        ("GET", "/x"),
        ("GET", "/%00"),
        ("TRACE", "/"),
    ]:
        assert explain(method, path)["Response"][0] == gateway.request(get(path, method=method)).start


def test_each_unmet_condition_is_named(explain):
    assert explain("GET", "/api/7", "-H", "X-Beta: off")["Routes not selected"] == [
        "hosted: does not match host [b.test], methods [PUT]",
        "beta: does not match headers {X-Beta: {equals: **********}}",
    ]


@pytest.mark.parametrize("client", ["10.1.2.3", "fd00::1"])
def test_client_address_reaches_the_filter_and_the_forwarded_headers(explain, client):
    assert f"X-Forwarded-For: {client}" in explain("GET", "/office", "--client", client)["Request to upstream app"]


def test_cache_key_is_shown_only_if_the_request_uses_the_cache(explain):
    assert explain("GET", "https://a.test/api/7")["Cache key"][0] == "https a.test /v2/7"
    assert "plus the request header Accept" in explain("GET", "/api/7")["Cache key"]
    assert explain("DELETE", "/api/7")["Cache key"] == ["none: this request bypasses the cache"]


def test_port_selects_the_listener(explain, tmp_path):
    settings = (
        f"listen: [':80', {{address: ':9000', name: ops}}]\nroutes: [{{path: /, listeners: ops, static: {tmp_path}}}]"
    )
    assert explain("GET", "http://a.test:9000/explained.yaml", settings=settings)["Response"][0] == "HTTP/1.1 200 OK"
    assert explain("GET", "/", settings=settings)["Routes not selected"] == ["#0: does not match listeners [ops]"]


def test_peer_of_a_unix_listener_has_no_ip_address(explain):
    settings = "listen: ['unix:/tmp/explained.sock']" + ROUTES.replace("10.0.0.0/8", "127.0.0.1")
    assert "X-Forwarded-For: unix" in explain("GET", "/api/7", settings=settings)["Request to upstream app"]
    assert explain("GET", "/office", settings=settings)["Response"][0] == "HTTP/1.1 403 Forbidden"
    with pytest.raises(CommandError, match="no IP address"):
        explain("GET", "/", "--client", "10.0.0.1", settings=settings)


@pytest.mark.parametrize(
    "listen", ["'unix:/tmp/a.sock', ':9000'", "{address: 'unix:/tmp/a.sock', proxy_protocol: true}"]
)
def test_client_address_applies_to_tcp_and_proxy_protocol_listeners(explain, listen):
    sections = explain("GET", "/office", "--client", "10.0.0.1", settings=f"listen: [{listen}]" + ROUTES)
    assert "X-Forwarded-For: 10.0.0.1" in sections["Request to upstream app"]


def test_listener_behind_tls_makes_the_scheme_https(explain):
    settings = "listen: [{address: ':80', behind_tls: true}]\nhttps_redirect: true" + ROUTES
    assert "X-Forwarded-Proto: https" in explain("GET", "/api/7", settings=settings)["Request to upstream app"]


def test_acme_challenge_is_answered_before_routing(explain, tmp_path):
    acme = f"{{domains: [a.test], email: a@a.test, agree_to_terms: true, storage: {tmp_path}/acme}}"
    settings = f"tls: {{listen: [':443'], acme: {acme}}}" + ROUTES
    sections = explain("GET", "http://a.test/.well-known/acme-challenge/abc", settings=settings)
    assert sections["Response"][0] == "HTTP/1.1 200 OK"
    assert "Routes not selected" not in sections


def test_zone_of_the_client_address_is_ignored(explain):
    assert "X-Forwarded-For: fe80::1" in explain("GET", "/api/7", "--client", "fe80::1%eth0")["Request to upstream app"]


def test_header_of_only_placeholders_is_not_masked(explain):
    settings = ROUTES.replace('X-Tenant: "t-', 'X-Author: "')
    assert "X-Author: 7" in explain("GET", "/api/7", settings=settings)["Request to upstream app"]


def test_no_server_is_contacted_and_no_secret_is_printed(explain, upstream, monkeypatch):
    monkeypatch.setenv("VALUE", "CANARY")
    settings = """
redis: {url: "redis://:CANARY@127.0.0.1:PORT"}
auth: {providers: {sso: {forward_auth: {url: "http://127.0.0.1:PORT/", response_headers: [X-User]}}}}
store: postgresql://user:CANARY@127.0.0.1:PORT/gateway
rate_limits: {all: {rate: 1, shared: true}}
defaults:
  rate_limits: [all]
upstreams: {a: &target {targets: ["127.0.0.1:PORT"], health_check: {}}, b: *target}
routes:
  - path: /
    auth: sso
    split: [a]
    mirror: b
    cache: true
    request_json: {remove: [/a]}
    request_headers: {set: {X-A: "${VALUE}", Authorization: CANARY}}
    request_query: {set: {api_key: CANARY}}
"""
    sections = explain("GET", "/", settings=settings)
    assert "X-User: <X-User>" in sections["Request to upstream a"]
    assert "CANARY" not in str(sections)
    assert upstream.no_pending_connection()


def test_header_names_from_variables_are_removed_and_renamed(explain, monkeypatch):
    monkeypatch.setenv("REMOVED", "X-A")
    monkeypatch.setenv("RENAMED", "X-C")
    headers = "{remove: ['${REMOVED}'], rename: {X-B: '${RENAMED}'}}"
    settings = f"upstreams: {{a: {{targets: 'a:1'}}}}\nroutes: [{{path: /, upstream: a, request_headers: {headers}}}]"
    request = explain("GET", "/", "-H", "X-A: 1", "-H", "X-B: 2", settings=settings)["Request to upstream a"]
    assert "X-A: 1" not in request and "X-C: 2" in request


def test_body_of_an_error_is_shown_but_never_that_of_a_file(explain, tmp_path):
    (tmp_path / "private.txt").write_text("CANARY")
    echo = '{set: {X-Echo: "{header.x-echo}"}}'
    settings = f"routes: [{{path: /, static: {tmp_path}, response_headers: {echo}}}]"
    found = explain("GET", "/private.txt", "-H", "X-Echo: application/problem+json", settings=settings)["Response"]
    assert found[0] == "HTTP/1.1 200 OK" and "CANARY" not in found
    assert '"status":404' in explain("GET", "/missing.txt", settings=settings)["Response"][-1]


def test_request_under_the_prefix_of_a_group_is_explained_with_the_checks_of_the_group(explain):
    settings = """
upstreams: {app: {targets: ["127.0.0.1:PORT"]}}
routes:
  - {path: /admin, ip_filter: {allow: 10.0.0.0/8}, routes: [{path: /users, upstream: app}]}
  - {path: /, upstream: app}
"""
    refused = explain("GET", "http://a.test/admin/export", "--client", "192.0.2.1", settings=settings)
    assert refused["Response"][0] == "HTTP/1.1 403 Forbidden"
    admitted = explain("GET", "http://a.test/admin/export", "--client", "10.0.0.1", settings=settings)
    assert admitted["Response"][0] == "HTTP/1.1 404 Not Found"
    assert "matches no member" in admitted["Notes"][0]
