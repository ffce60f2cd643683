"""Tokens in cookies and queries, large claims, tokens without an issuer (G30), and OIDC discovery (G32)."""

import contextlib
import hashlib
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.gateway.support.echo import echo_requests, echoed
from tests.gateway.support.process import Gateway
from tests.support.http1 import get
from tests.support.issuers import Issuer, bearer, make_token, revoke
from tests.support.upstream import RawUpstream
from tests.support.waiting import eventually


@pytest.fixture(scope="module")
def issuer() -> Iterator[Issuer]:
    with contextlib.closing(Issuer()) as issuer:
        yield issuer


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], issuer: Issuer) -> Iterator[Gateway]:
    jwt = f"{{issuer: [], audience: api, jwks_url: '{issuer.url}', cookie: t, query: t}}"
    with contextlib.closing(RawUpstream().serve(echo_requests)) as upstream:
        yield start_shared_gateway(f"""
access_log: '-'
auth:
  providers:
    main: {{jwt: {jwt}, headers: {{X-User: sub, X-Groups: groups}}}}
    kept: {{jwt: {jwt}, forward: true}}
    named: {{jwt: {jwt.replace(": t", ": my_t")}, forward: true}}
    keys: {{api_keys: {{query: my_t, keys: [{{sha256: {hashlib.sha256(b"key").hexdigest()}, subject: a}}]}}, forward: true}}
    opaque: {{introspection: {{url: '{issuer.url}', client_id: a, client_secret: '${{PATH}}', cookie: t, query: t}}}}
upstreams: {{u: {{targets: ['{upstream.address}']}}}}
routes:
- {{path: /main, upstream: u, auth: main}}
- {{path: /kept, upstream: u, auth: kept}}
- {{path: /named, upstream: u, auth: named}}
- {{path: /keys, upstream: u, auth: keys}}
- {{path: /maybe-kept, upstream: u, auth: {{providers: [kept, keys], required: false}}}}
- {{path: /opaque, upstream: u, auth: opaque}}
- {{path: /cached, upstream: u, auth: main, cache: {{default_ttl: 1h, ignore_cookies: true}}}}
- {{path: /maybe, upstream: u, auth: {{providers: main, required: false}}, cache: true}}
- {{path: /moved, redirect: /new, auth: kept}}
- {{path: /files, static: '{Path(__file__).parents[1]}', auth: main}}
- {{path: /slash/, upstream: u, auth: main}}
- {{path: /edit, upstream: u, auth: main, request_headers: {{rename: {{Cookie: C}}, set: {{Q: '{{request.query}}'}}}}}}
- {{path: /, upstream: u}}
""")


@pytest.mark.parametrize("count", [60, 280])
def test_long_group_list_is_forwarded_and_cached(gateway: Gateway, count: int) -> None:
    groups = [str(uuid.UUID(int=number)) for number in range(count)]
    request = get("/main", bearer(make_token(groups=groups)))
    hits = gateway.metrics()["auth_cache_hits_total"]
    for _ in range(2):
        assert echoed(gateway.request(request))["x-groups"] == ",".join(groups)
    assert gateway.metrics()["auth_cache_hits_total"] == hits + 1


def test_oversized_claim_is_reported_as_too_large(gateway: Gateway) -> None:
    assert "too large" in gateway.request(get("/main", bearer(make_token(groups="%" * 6000)))).problem["detail"]


def test_token_without_issuer_is_accepted_if_issuer_list_is_empty(gateway: Gateway) -> None:
    assert gateway.request(get("/main", bearer(make_token(iss=None)))).status == 200


@pytest.mark.parametrize(
    ("sent", "left"),
    [("t=@", None), ("t=@; a=1", "a=1"), ("a=1; t=@", "a=1"), ('a; t = "@" ; tt=2', "a; tt=2")],
)
def test_token_cookie_is_removed_unless_forwarded(gateway: Gateway, sent: str, left: str | None) -> None:
    cookies = sent.replace("@", make_token())
    for path, name, expected in ("/main", "cookie", left), ("/edit", "c", left), ("/kept", "cookie", cookies):
        assert echoed(gateway.request(get(path, f"Cookie: {cookies}")))[name] == expected


@pytest.mark.parametrize("name", ["t", "%74"])
def test_query_token_is_not_forwarded_logged_or_redirected(gateway: Gateway, name: str) -> None:
    query = f"?a=1&{name}={make_token()}&b=%20"
    assert echoed(gateway.request(get(f"/main/q{query}"))).target == "/main/q?a=1&b=%20"
    assert gateway.access_of("/main/q")["query"] == f"a=1&{name}=***&b=%20"
    assert echoed(gateway.request(get(f"/edit{query}")))["q"] == "a=1&b=%20"
    assert echoed(gateway.request(get(f"/kept{query}"))).target == f"/kept{query}"
    assert gateway.request(get(f"/moved{query}"))["location"] == "/new?a=1&b=%20"
    assert gateway.request(get(f"/slash{query}"))["location"] == "/slash/?a=1&b=%20"
    assert gateway.request(get(f"/files{query}"))["location"] == "/files/?a=1&b=%20"


@pytest.mark.parametrize(
    ("target", "lines", "status"),
    [
        ("/main?t=@&%74=x", [], 400),
        ("/main?t=x", [bearer("@")], 400),
        ("/main?t=%0a", [], 400),
        ("/main", ["Cookie: t=@", "Cookie: t=x"], 400),
        ("/main", ["Cookie: t=; t=@"], 400),
        ("/main", ["Cookie: %74=@"], 400),
        ("/main", ["Cookie: t="], 401),
        ("/main", ["Cookie: t=@", bearer("x")], 401),
        ("/main", ["Cookie: t=x", bearer("@")], 200),
        ("/kept", ["Cookie: t=x", bearer("@")], 400),
        ("/kept", ["Cookie: t=@", "Authorization: Bearer\tx"], 400),
        ("/kept?t=@", ["Authorization: JWT x"], 400),
        ("/kept?t=@", ["Authorization: Basic x.y.z"], 400),
        ("/kept?t=@", ["Authorization: Basic YTpi"], 200),
        ("/kept", ["Cookie: t=@; a=1 t=x"], 400),
        ("/kept", ["Cookie: a=1,t =x", bearer("@")], 400),
        ("/kept", ["Cookie: t=@; T=x"], 400),
        ("/kept?T=x&t=@", [], 400),
        ("/kept?t=@&a=1;t=x", [], 400),
        ("/kept?%54=x", [bearer("@")], 400),
        ("/kept?t=@&tt=1;at=2&a=t=3;t", [], 200),
        ("/main?t=@&T=x", [], 200),
        ("/kept", ["Cookie: t=@; at=1; a=t=1&t=2, tt=3 t"], 200),
        ("/main", ["Cookie: t=@; a=1 t=x"], 200),
        ("/maybe", ["Authorization: Bearer\tx"], 400),
        ("/main?t=@", ["Authorization: JWT x"], 200),
        ("/kept?t=@", ["Cookie: t=@", bearer("@")], 200),
    ],
)
def test_conflicting_tokens_never_reach_upstream(gateway: Gateway, target: str, lines: list[str], status: int) -> None:
    assert gateway.request(get(target, *lines).replace(b"@", make_token().encode())).status == status


@pytest.mark.parametrize(
    "name",
    ["MY_T", "a=1;my_t", "my.t", "my+t", "my%20t", "my[t", "+my_t", "my_t%00a", "my_t[]", "%5Bmy_t%5D", "[my_t]x"],
)
def test_parameter_that_resembles_forwarded_credential_is_rejected(gateway: Gateway, name: str) -> None:
    for target in f"/named?my_t={make_token()}", "/keys?my_t=key", "/maybe-kept?a":
        assert gateway.request(get(f"{target}&_my_t=1&my-t=2&my_t_=3&a[my_t]=4")).status == 200
        assert gateway.request(get(f"{target}&{name}=forged")).status == 400


@pytest.mark.parametrize("name", [b"my.t", b"my t", b"my[t", b"my_t[a]", b"%4Dy_t", b"\xc2\xa0my_t", b"my_t\xc2\xa0"])
def test_cookie_that_resembles_forwarded_token_is_rejected(gateway: Gateway, name: bytes) -> None:
    request = get("/named", f"Cookie: my_t={make_token()}; _my_t=1; my_t.sig=2; a=[1,my_t]; @=forged")
    assert gateway.request(request).status == 200
    assert gateway.request(request.replace(b"@", name)).status == 400


@pytest.mark.parametrize(
    ("value", "status"), [(b"JWT x", 400), (b"Bearer\xa0x", 400), (b"Basic YTpi", 200), (b"", 200)]
)
def test_anonymous_request_cannot_forward_unverified_token(gateway: Gateway, value: bytes, status: int) -> None:
    assert gateway.request(get("/maybe-kept", "Authorization: @").replace(b"@", value)).status == status
    assert echoed(gateway.request(get("/maybe", "Authorization: @").replace(b"@", value)))["authorization"] is None


def test_encoded_token_is_decoded_for_introspection_and_revocation(gateway: Gateway, issuer: Issuer) -> None:
    spellings = get("/opaque?t=a%2Bb%2F%3D"), get("/opaque", "Cookie: t=%61+b/=")
    assert [gateway.request(each).status for each in spellings] == [200, 200]
    assert [form.split(b"&")[0] for _, form in issuer.introspection_requests] == [b"token=a%2Bb%2F%3D"]
    revoke(gateway, token="a+b/=")
    assert [gateway.request(each).status for each in spellings] == [401, 401]


@pytest.mark.parametrize(
    ("control", "vary"), [("max-age=60", "Accept"), ("s-maxage=60", "Authorization"), ("s-maxage=60", "Cookie")]
)
def test_cookie_users_do_not_share_cached_responses(gateway: Gateway, control: str, vary: str) -> None:
    for user in "ann", "bob":
        lines = f"Cookie: t={make_token(sub=user)}", f"X-Reply: Cache-Control: {control}", f"X-Reply: Vary: {vary}"
        assert echoed(gateway.request(get(f"/cached/{vary}", *lines)))["x-user"] == user


def test_background_refresh_is_stored_for_its_own_user(gateway: Gateway) -> None:
    reply = "Cache-Control: public, max-age=1, stale-while-revalidate=600", "Vary: Authorization"
    request = get("/maybe", f"Cookie: t={make_token()}", *(f"X-Reply: {line}" for line in reply))
    stored = gateway.metrics()["cache_stored_total"]
    eventually(lambda: gateway.request(request) and gateway.metrics()["cache_stored_total"] >= stored + 2)
    assert echoed(gateway.request(get("/maybe")))["x-user"] is None


def test_discovery_recovers_once_issuer_serves_trustworthy_metadata(start_gateway: Callable[..., Gateway]) -> None:
    with contextlib.closing(Issuer()) as issuer:
        issuer.mode = "fail"
        good = issuer.metadata
        gateway = start_gateway(f"""
auth: {{providers: {{p: {{jwt: {{issuer: '{good["issuer"]}', discovery: true, audience: api, jwks_refresh: 3s}}}}}}}}
routes: [{{path: /, respond: ok, auth: p}}]
""")
        request = get("/", bearer(make_token(iss=good["issuer"])))
        assert gateway.request(request).status == 503
        for change, error in [
            ({"issuer": "https://other.test"}, "discovered issuer must be"),
            ({"jwks_uri": "http://other.test/keys"}, "must use https"),
            ({"jwks_uri": "file:///etc/passwd"}, "must have the form"),
        ]:
            issuer.metadata = good | change
            issuer.mode = "ok"
            eventually(lambda error=error: error in str(gateway.get("/auth")[1]))
            assert gateway.request(request).status == 503
        issuer.metadata = good
        eventually(lambda: gateway.request(request).status == 200)
        assert gateway.request(get("/", bearer(make_token()))).status == 401
