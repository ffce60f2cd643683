"""Per-user cache keys (G32): who shares an entry, what is stored, and how it is purged."""

import time
from collections.abc import Callable
from typing import Any

import pytest

from tests.gateway.support.cache_site import Origin, Site
from tests.gateway.support.cache_users import ANN, BOB
from tests.gateway.support.config_api import put
from tests.gateway.support.process import Gateway
from tests.support.tokens import AUDIENCE, ISSUER, SECRET, token

ROUTES = """\
    bearer: {jwt: JWT, headers: {X-Org: org}}
    passed: {jwt: JWT, forward: true}
routes:
  - {path: /passed, auth: passed, CACHED}}
  - {path: /assets, auth: users, CACHED, ignore_cookies: true}}
  - {path: /set, auth: users, request_headers: {set: {X-Who: "{header.X-Id}"}}, CACHED}}
  - {path: /hook, auth: users, hooks: {on_request: "hook_functions:exchange_token", timeout: 1m}, CACHED}}
  - {path: /, auth: {providers: [users, bearer], required: false}, CACHED}}
""".replace("CACHED", "upstream: a, cache: {per_user: true, default_ttl: 10m")


@pytest.fixture(scope="module")
def gateway(
    start_shared_gateway: Callable[..., Gateway], shared_origin: Origin, tmp_path_factory: pytest.TempPathFactory
) -> Gateway:
    key = tmp_path_factory.mktemp("jwt") / "key"
    key.write_bytes(SECRET)
    jwt = f"{{issuer: ['{ISSUER}', other], audience: {AUDIENCE}, keys: [{{alg: HS256, key: '${{file:{key}}}'}}]}}"
    return start_shared_gateway(shared_origin.settings(routes=ROUTES.replace("JWT", jwt)), token=True)


def bearer(**claims: Any) -> str:
    claims = {"sub": "ann", "exp": int(time.time()) + 3600, **claims}
    return f"Authorization: Bearer {token(**claims).decode()}"


@pytest.mark.parametrize("control", ["no-transform", "private", "private, max-age=600", "public, s-maxage=600"])
def test_each_user_has_a_separate_entry(site: Site, origin: Origin, control: str) -> None:
    origin.headers = (f"Cache-Control: {control}",)
    site.request("/x")
    assert site.fill("/x", ANN)["X-User"] == "ann"
    assert site.fill("/x", BOB)["X-User"] == "bob"
    assert b"X-User" not in site.request("/x", "X-User: ann").body
    assert site.hits("/x") == ("private" not in control)


@pytest.mark.parametrize(
    "header", ["Cache-Control: private, no-store", "Cache-Control: private; no-store", "Set-Cookie: a=b", "Vary: *"]
)
def test_uncacheable_response_is_not_stored_for_a_user(site: Site, origin: Origin, header: str) -> None:
    origin.headers = (header,)
    site.request("/x", ANN)
    assert not site.hits("/x", ANN)


def test_same_subject_with_another_provider_issuer_scope_or_claim_header_misses(site: Site) -> None:
    site.fill("/x", bearer())
    for other in (ANN, bearer(iss="other"), bearer(scope="admin"), bearer(org="b")):
        assert not site.hits("/x", other)


@pytest.mark.parametrize(("path", "hits"), [("/x", True), ("/passed", False)])
def test_renewed_token_hits_unless_it_is_forwarded(site: Site, path: str, hits: bool) -> None:
    site.fill(path, bearer(jti="1"))
    assert site.hits(path, bearer(jti="2")) == hits


@pytest.mark.parametrize(
    ("path", "lines"),
    [
        ("/assets", "Authorization: Basic {0}"),
        ("/x", "Cookie: session={0}"),
        ("/x", "X-Session: {0}"),
        ("/set", "X-Id: {0}"),
        ("/set", "X-Id: {0}\r\nX-Who: {0}"),
        ("/hook", "X-Token: {0}"),
        ("/hook", "X-Token: {0}\r\nX-Who: {0}"),
    ],
)
def test_people_behind_one_api_key_have_separate_entries(site: Site, origin: Origin, path: str, lines: str) -> None:
    origin.headers = ("Cache-Control: private",)
    site.fill(path, ANN, lines.format("carl"))
    assert not site.hits(path, ANN, lines.format("dora"))


def test_ignore_cookies_keeps_cookies_out_of_the_key(site: Site) -> None:
    site.fill("/assets", ANN, "Cookie: a=1")
    assert site.hits("/assets", ANN, "Cookie: a=2")


@pytest.mark.parametrize("how", ["url", "prefix", "write"])
def test_invalidation_reaches_all_users(site: Site, how: str) -> None:
    for user in (ANN, BOB):
        site.fill("/x/", user)
    if how == "write":
        site.request("/x/", ANN, method="DELETE")
    else:
        site.purge(**{how: f"http://{site.host}/x/"})
    assert not any(site.hits("/x/", user) for user in (ANN, BOB))


def test_per_user_without_auth_is_rejected(gateway: Gateway, origin: Origin) -> None:
    status, reply = put(gateway, origin.settings(routes="routes: [{path: /, upstream: a, cache: {per_user: true}}]\n"))
    assert status == 422
    assert "per_user requires `auth`" in str(reply)
