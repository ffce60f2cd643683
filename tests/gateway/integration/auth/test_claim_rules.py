"""Claims in scopes, role rules, templates and rate limit keys, and API keys as bearer tokens."""

import hashlib
import json
import time

import pytest

from fastcore_services.gateway.config import load_settings
from tests.support.http1 import build_response, get
from tests.support.tokens import AUDIENCE, ISSUER, token
from tests.support.upstream import RawUpstream

SECRET = "s" * 32
KEYS = f"[{{sha256: {hashlib.sha256(b'key').hexdigest()}, subject: ann}}]"
PROVIDERS = f"""
auth:
  providers:
    jwt:
      forward: true
      jwt:
        issuer: {ISSUER}
        audience: {AUDIENCE}
        keys: [{{alg: HS256, key: {SECRET}}}]
        scopes: realm_access.roles
        subject: kubernetes.io.pod.name
    keys: {{api_keys: {{keys: {KEYS}}}}}
    bearer: {{api_keys: {{header: Authorization, keys: {KEYS}}}}}
rate_limits:
  per_org: {{rate: 1, period: 1h, by: ["claim:https://example.com/org.id"]}}
  per_user: {{rate: 1, period: 1h, by: user}}
"""
ROUTES = """
routes:
- {path: /edit, upstream: u, auth: {providers: jwt, claims: {realm_access.roles: [admin, editor], verified: true}}}
- {path: /team, upstream: u, auth: {providers: jwt, claims: {"https://example.com/team": red}}}
- {path: /org, upstream: u, auth: jwt, rate_limits: per_org}
- {path: /optional, upstream: u, auth: {providers: jwt, required: false}, rate_limits: per_user}
- {path: /template, upstream: u, auth: jwt, request_headers: {set: {X-Seen: "{user} {claim.kubernetes.io.namespace}"}}}
- {path: /jwt-first, upstream: u, auth: [jwt, keys]}
- {path: /keys-first, upstream: u, auth: [keys, jwt]}
- {path: /keys, upstream: u, auth: keys}
- {path: /bearer, upstream: u, auth: bearer}
""" + "".join(f"- {{path: /s{n}, upstream: u, auth: {{providers: jwt, scopes: s{n}}}}}\n" for n in range(200))


def echo(wire):
    while True:
        request = wire.read_request()
        wire.send(build_response((request["X-Seen"] or request["Authorization"] or "").encode()))


@pytest.fixture(scope="module")
def gateway(start_shared_gateway):
    upstream = RawUpstream().serve(echo)
    yield start_shared_gateway(f"{PROVIDERS}upstreams: {{u: {{targets: ['{upstream.address}']}}}}{ROUTES}")
    upstream.close()


def bearer(user="pod", roles=(), **claims):
    claims |= {"kubernetes.io": {"namespace": "shop", "pod": {"name": user}}, "realm_access": {"roles": list(roles)}}
    return f"Authorization: Bearer {token('HS256', SECRET.encode(), **{'exp': time.time() + 600} | claims).decode()}"


@pytest.mark.parametrize(
    ("path", "claims", "status"),
    [
        ("/edit", {"roles": ["editor"], "verified": True}, 200),
        ("/edit", {"roles": ["x", "admin"], "verified": True}, 200),
        ("/edit", {"roles": ["admin"], "verified": 1}, 403),
        ("/edit", {"roles": ["admin"]}, 403),
        ("/edit", {"roles": ["viewer"], "verified": True}, 403),
        ("/team", {"https://example.com/team": "red"}, 200),
        ("/team", {"https://example.com/team": "blue,red"}, 403),
        ("/team", {}, 403),
        ("/s99", {"roles": ["s99"]}, 200),
        ("/s99", {"roles": [f"s{n}" for n in range(200) if n != 99]}, 403),
    ],
)
def test_route_admits_only_credentials_that_meet_its_rules(gateway, path, claims, status):
    header = bearer(**claims)
    assert [gateway.request(get(path, header)).status for _ in range(2)] == [status, status]


def test_rule_tests_each_member_of_an_auth_services_header(start_gateway, make_upstream):
    def service(wire):
        while True:
            wire.send(build_response(b"", f"Remote-Groups: {wire.read_request()['Cookie']}"))

    url = f"http://{make_upstream().serve(service).address}/"
    gateway = start_gateway(f"""
auth: {{providers: {{sso: {{forward_auth: {{url: "{url}", response_headers: Remote-Groups}}}}}}}}
routes: [{{path: /, respond: {{status: 200}}, auth: {{providers: sso, claims: {{Remote-Groups: [admin, editor]}}}}}}]
""")
    statuses = [gateway.request(get("/", f"Cookie: {groups}")).status for groups in ("dev, editor", "dev,admins")]
    assert statuses == [200, 403]


def test_template_names_a_claim_by_its_path(gateway):
    assert gateway.request(get("/template", bearer())).body == b"pod shop"


def test_limit_counts_by_claim_and_by_user_if_the_claim_is_missing(gateway):
    def send(user, org=None):
        claims = {"https://example.com/org": {"id": org}} if org else {}
        return gateway.request(get("/org", bearer(user, **claims))).status

    assert [send("a", "one"), send("b", "one"), send("b", "two")] == [200, 429, 200]
    assert [send("one"), send("c"), send("c")] == [200, 200, 429]


def test_anonymous_requests_are_counted_by_address(gateway):
    def send(source):
        with gateway.connect(source) as client:
            client.send(get("/optional"))
            return client.read_response().status

    assert [send("127.0.0.2"), send("127.0.0.3"), send("127.0.0.2")] == [200, 200, 429]


@pytest.mark.parametrize("path", ["/jwt-first", "/keys-first", "/keys", "/bearer"])
def test_api_key_is_accepted_as_bearer_token_and_withheld(gateway, path):
    response = gateway.request(get(path, "Authorization: Bearer key"))
    assert (response.status, response.body) == (200, b"")
    refused = gateway.request(get(path, "Authorization: Bearer wrong"))
    assert (refused.status, json.loads(refused.body)["detail"]) == (401, "the API key is invalid")


@pytest.mark.parametrize("path", ["/jwt-first", "/keys-first"])
def test_token_on_a_route_with_api_keys_is_forwarded_and_gets_its_own_error(gateway, path):
    header = bearer()
    assert gateway.request(get(path, header)).body.decode() == header.removeprefix("Authorization: ")
    assert json.loads(gateway.request(get(path, bearer(exp=1))).body)["detail"] == "the credential has expired"


def test_cached_token_is_not_looked_up_as_an_api_key(gateway):
    header = bearer()
    gateway.request(get("/template", header))
    before = gateway.metrics()["auth_parked_total"]
    assert gateway.request(get("/keys-first", header)).status == 200
    assert gateway.metrics()["auth_parked_total"] == before


def test_upstreams_own_token_passes_beside_an_api_key(gateway):
    assert gateway.request(get("/keys", "X-API-Key: key", "Authorization: Bearer own")).body == b"Bearer own"


@pytest.mark.parametrize(
    ("route", "error"),
    [
        ("rate_limits: per_user", "counts by user, which requires `auth`"),
        ("rate_limits: per_org", "counts by claim:https://example.com/org.id, which requires `auth`"),
        ("auth: keys, rate_limits: per_org", "no provider of this route has the claim"),
        ("auth: keys, request_headers: {set: {X-A: '{claim.org}'}}", "no provider of this route has the claim 'org'"),
        ("auth: {providers: jwt, claims: {role: []}}", "at least one value"),
        ("auth: {providers: jwt, required: false, claims: {role: a}}", "required: false"),
    ],
)
def test_rule_that_cannot_work_is_a_configuration_error(route, error):
    text = f"{PROVIDERS}upstreams: {{u: {{targets: ['127.0.0.1:1']}}}}\nroutes: [{{path: /, upstream: u, {route}}}]"
    (problem,) = load_settings("g.yaml", text=text, environ={}).problems
    assert error in str(problem)
