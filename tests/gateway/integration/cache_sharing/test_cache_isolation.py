"""A cache hit must be indistinguishable from a response of the upstream: keys, variants, access checks and purges."""

import contextlib
import json
import signal
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.gateway.support.cache_site import PROXY, ROUTES, SHARED, Origin, Site, in_flight, is_hit
from tests.gateway.support.cache_users import ANN, BOB
from tests.gateway.support.config_api import post, put
from tests.gateway.support.process import Gateway
from tests.support.http1 import Message, Wire, build_response
from tests.support.tokens import AUDIENCE, ISSUER, SECRET, token
from tests.support.waiting import eventually

# --- Variants ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("control", ["s-maxage=600", "max-age=600, must-revalidate"])
@pytest.mark.parametrize(("path", "header"), [("/auth", "X-User"), ("/set", "X-Who")])
def test_users_get_separate_entries_when_vary_names_a_header_that_the_gateway_sets(
    site: Site, origin: Origin, control: str, path: str, header: str
) -> None:
    origin.headers = (f"Cache-Control: {control}", f"Vary: {header}")
    assert site.fill(path, ANN)[header] == "ann"
    assert site.fill(path, BOB)[header] == "bob"
    assert site.fill(path, BOB, f"{header}: ann")[header] == "bob"
    assert b"ann" not in site.request(path, f"{header}: ann").body


@pytest.mark.parametrize(
    ("path", "line", "received_as"),
    [
        ("/auth", "X-Key: key-of-{}", "X-User"),
        ("/session", "Cookie: session={}", "X-Session"),
        ("/exchange", "X-Token: {}", "X-Who"),
        ("/copied", "X-Id: {}", "X-Who"),
        ("/renamed", "X-Tenant: {}", "X-Who"),
    ],
)
def test_users_get_separate_cache_entries_when_vary_names_a_header_that_is_converted_to_another(
    site: Site, origin: Origin, path: str, line: str, received_as: str
) -> None:
    origin.headers = (SHARED, f"Vary: {line.partition(':')[0]}")
    for user in ("ann", "bob"):
        assert site.fill(path, line.format(user))[received_as] == user
    assert not site.hits(path)


def test_users_get_separate_entries_with_vary_authorization_even_if_token_is_not_forwarded(
    start_gateway: Callable[..., Gateway], origin: Origin, tmp_path: Path
) -> None:
    (tmp_path / "key").write_bytes(SECRET)
    jwt = f"{{issuer: '{ISSUER}', audience: {AUDIENCE}, keys: [{{alg: HS256, key: '${{file:{tmp_path}/key}}'}}]}}"
    provider = f"    bearer: {{jwt: {jwt}, headers: {{X-User: sub}}}}\n"
    routes = "routes: [{path: /, upstream: a, cache: true, auth: {providers: bearer, required: false}}]\n"
    site = Site(start_gateway(origin.settings(routes=provider + routes)))
    origin.headers = (SHARED, "Vary: Authorization")
    for user in ("ann", "bob"):
        credential = token(sub=user, exp=int(time.time()) + 3600).decode()
        seen = site.fill("/x", f"Authorization: Bearer {credential}")
        assert (seen["X-User"], seen.get("Authorization")) == (user, None)
    assert "X-User" not in site.fill("/x")


@pytest.mark.parametrize(("path", "name"), [("/static", "Cookie"), ("/whole", "Range")])
def test_vary_on_a_header_that_the_gateway_removes_stores_a_single_variant(
    site: Site, origin: Origin, path: str, name: str
) -> None:
    origin.headers = (SHARED, f"Vary: {name}")
    site.fill(path, f"{name}: a=1")
    assert site.hits(path, f"{name}: a=2")


def test_header_named_in_connection_header_does_not_poison_cached_variant(site: Site, origin: Origin) -> None:
    origin.headers = (SHARED, "Vary: Accept-Language")
    assert "Accept-Language" not in site.fill("/x", "Accept-Language: de", "Connection: Accept-Language")
    assert site.fill("/x", "Accept-Language: de")["Accept-Language"] == "de"
    assert site.hits("/x")


def test_cached_variant_is_not_reused_after_the_upstream_changes_its_vary_header(site: Site, origin: Origin) -> None:
    origin.headers = (SHARED, "Vary: X-A")
    site.fill("/x", "X-A: 1")
    origin.headers = (SHARED, "Vary: X-B")
    site.fill("/x", "X-B: 2")
    assert site.fill("/x", "X-B: 1")["X-B"] == "1"


@pytest.mark.parametrize("path", ["/x", "/renamed"])
@pytest.mark.parametrize("name", ["X-HTTP-Method-Override", "X-HTTP-Method", "X-Method-Override"])
def test_request_with_method_override_bypasses_cache(site: Site, path: str, name: str) -> None:
    site.request(path, f"{name}: HEAD")
    assert name not in site.fill(path)
    assert not site.hits(path, f"{name}: DELETE")


def test_uppercase_host_copied_into_a_request_header_does_not_poison_the_cache_for_lowercase_host(site: Site) -> None:
    host = site.host
    site.host = host.upper()
    site.fill("/site")
    site.host = host
    assert site.fill("/site")["X-Site"] == host


@pytest.mark.parametrize("path", ["/x", "/renamed"])
def test_letter_case_of_host_does_not_poison_entry(site: Site, path: str) -> None:
    host = site.host
    site.host = host.upper()
    site.fill(path)
    site.fill(path, f"X-Forwarded-Host: {host.upper()}", source=PROXY)
    site.host = host
    for seen in (site.fill(path), site.fill(path, f"X-Forwarded-Host: {host}", source=PROXY)):
        assert (seen["Host"], seen["X-Forwarded-Host"]) == (host, host)


def test_range_header_removed_by_transform_is_not_applied_to_cached_response(site: Site) -> None:
    site.fill("/whole")
    assert site.request("/whole", "Range: bytes=0-0").status == 200


def test_cache_hit_uses_request_id_of_trusted_proxy(site: Site) -> None:
    site.fill("/id", source=PROXY)
    response = site.request("/id", "X-Request-Id: mine", source=PROXY)
    assert (is_hit(response), response["X-Id"]) == (True, "mine")


# --- Keys -------------------------------------------------------------------------------------------------------------


def test_routes_for_one_url_do_not_share_cache_entries(site: Site) -> None:
    assert site.fill("/version", "X-Version: 2", ANN)["upstream"] == "b"
    assert site.fill("/version")["upstream"] == "a"


def test_upstreams_of_a_traffic_split_do_not_share_cache_entries(site: Site) -> None:
    assert {site.fill("/split", f"X-Group: {group}")["upstream"] for group in range(12)} == {"a", "b"}


def test_request_target_set_by_transform_or_hook_is_part_of_cache_key(site: Site) -> None:
    for name, key in (("ann", ANN), ("bob", BOB)):
        assert site.fill("/query", key)["target"] == f"/query?who={name}"
        assert site.fill("/tenant", f"X-Tenant: {name}")["target"] == f"/{name}/tenant"


@pytest.mark.parametrize(
    ("name", "values"),
    [
        ("X-Forwarded-Proto", ("http", "https")),
        ("X-Forwarded-Host", ("evil.test", "good.test")),
        ("X-Forwarded-Port", ("8443", "443")),
        ("X-Forwarded-Ssl", ("on", "off")),
        ("X-Forwarded-Prefix", ("/a", "/A")),
        ("Forwarded", ("for=192.0.2.1;proto=http", "for=192.0.2.1;proto=https")),
    ],
)
def test_url_reported_by_trusted_proxy_is_part_of_cache_key(site: Site, name: str, values: tuple[str, str]) -> None:
    site.fill("/x", f"{name}: {values[0]}", f"Connection: {name}", source=PROXY)
    for value in values:
        assert site.fill("/x", f"{name}: {value}", source=PROXY)[name] == value


@pytest.mark.parametrize("path", ["/x", "/whole"], ids=["plain", "transformed"])
@pytest.mark.parametrize("source", [PROXY, ""], ids=["trusted", "untrusted"])
@pytest.mark.parametrize("line", ["X-Forwarded-Port: 1", "X-Forwarded-Ssl: on", "X-Forwarded-Prefix: /evil"])
def test_response_to_a_request_with_a_proxy_forwarding_header_is_not_served_to_requests_without_it(
    site: Site, path: str, source: str, line: str
) -> None:
    site.fill(path, line, source=source)
    for other in (PROXY, ""):
        assert line.partition(":")[0] not in site.fill(path, source=other)


def test_client_address_is_not_part_of_cache_key(site: Site) -> None:
    site.fill("/x", "X-Forwarded-For: 192.0.2.1", "Forwarded: for=192.0.2.1;proto=https", source=PROXY)
    assert site.hits("/x", "X-Forwarded-For: 192.0.2.2", "Forwarded: for=192.0.2.2;proto=https", source=PROXY)


def test_cache_entries_survive_reload_only_if_route_is_unchanged(
    start_gateway: Callable[..., Gateway], origin: Origin
) -> None:
    site = Site(start_gateway(origin.settings(), token=True))
    for path in ("/x", "/set"):
        site.fill(path, ANN)
    routes = ROUTES.replace("routes:\n", "routes:\n  - {path: /new, upstream: b}\n").replace("{user}", "user-{user}")
    assert put(site.gateway, origin.settings(routes=routes))[0] == 200
    assert site.hits("/x")
    assert site.fill("/set", ANN)["X-Who"] == "user-ann"
    assert put(site.gateway, origin.settings("b", routes))[0] == 200
    assert site.fill("/x")["upstream"] == "b"
    old = site.gateway.worker
    site.gateway.process.send_signal(signal.SIGHUP)
    eventually(lambda: site.gateway.worker != old, "a new worker")
    assert site.hits("/x")


@pytest.mark.full
def test_cached_url_can_be_purged_after_a_reload_makes_its_query_parameter_carry_api_keys(
    start_gateway: Callable[..., Gateway], origin: Origin
) -> None:
    site = Site(start_gateway(origin.settings()))
    site.fill("/x?code=1")
    site.gateway.write(origin.settings().replace("query: key", "query: code"))
    old = site.gateway.worker
    site.gateway.process.send_signal(signal.SIGHUP)
    eventually(lambda: site.gateway.worker != old, "a new worker")
    site.purge(url=f"http://{site.host}/x?code=1")
    assert not site.hits("/x?code=1")


# --- Access checks and personal responses -----------------------------------------------------------------------------


def test_request_hook_runs_before_cache_lookup(site: Site, origin: Origin) -> None:
    origin.headers = ("Cache-Control: max-age=600", "Vary: X-Session")
    assert site.request("/session").status == 401
    for name in ("ann", "bob"):
        assert site.fill("/session", f"Cookie: session={name}")["X-Session"] == name
    origin.headers = ("Cache-Control: max-age=600",)
    site.fill("/session/shared", "Cookie: session=ann")
    for method, lines in (("GET", ()), ("HEAD", ()), ("GET", ("Range: bytes=0-9",)), ("GET", ("If-None-Match: *",))):
        assert site.request("/session/shared", *lines, method=method).status == 401


def test_authorization_set_by_transform_prevents_caching(site: Site, origin: Origin) -> None:
    origin.headers = ("Cache-Control: max-age=600",)
    site.request("/token", "X-Token: ann")
    assert json.loads(site.request("/token", "X-Token: bob").body)["Authorization"] == "Bearer bob"


@pytest.mark.parametrize(
    ("path", "headers"),
    [
        ("/ttl", ()),
        ("/session", ()),
        ("/heuristic", ("Last-Modified: Sun, 06 Nov 1994 08:49:37 GMT",)),
        ("/x", ('ETag: "1"',)),
    ],
)
def test_response_without_explicit_lifetime_is_not_shared_between_different_cookies(
    site: Site, origin: Origin, path: str, headers: tuple[str, ...]
) -> None:
    origin.headers = headers
    site.request(path, "Cookie: session=ann")
    assert b"ann" not in site.request(path, "Cookie: session=bob", "Cache-Control: max-stale").body
    assert b"bob" not in site.request(path, "Cache-Control: max-stale").body


@pytest.mark.parametrize("credential", ["Cookie: session=ann", "Authorization: Basic YTpi"])
def test_entry_cached_by_default_ttl_is_not_served_to_request_with_cookie_or_credential(
    site: Site, origin: Origin, credential: str
) -> None:
    origin.headers = ()
    site.fill("/ttl")
    assert not site.hits("/ttl", credential)
    assert site.hits("/ttl")


@pytest.mark.parametrize(
    ("path", "name"),
    [
        *(("/heuristic", name) for name in ("X-API-Key", "apikey", "Private-Token", "X-Auth-User", "X-Session-Id")),
        ("/identify", "X-Id"),
    ],
)
def test_response_without_explicit_lifetime_is_not_shared_if_the_request_has_a_custom_auth_header(
    site: Site, origin: Origin, path: str, name: str
) -> None:
    origin.headers = ("Last-Modified: Sun, 06 Nov 1994 08:49:37 GMT",)
    site.request(path, f"{name}: user-ann")
    assert "user-ann" not in site.fill(path).values()
    assert b"user-bob" in site.request(path, f"{name}: user-bob").body


def test_response_is_still_cached_heuristically_if_the_request_hook_changes_no_header(
    site: Site, origin: Origin
) -> None:
    origin.headers = ("Last-Modified: Sun, 06 Nov 1994 08:49:37 GMT",)
    site.fill("/tenant", "x-tenant: 1", "Accept: a/b", "Accept: c/d", "X-Empty:")


def test_ignore_cookies_option_lets_users_share_an_entry_cached_by_default_ttl(site: Site, origin: Origin) -> None:
    origin.headers = ()
    site.fill("/assets", "Cookie: a=1")
    assert site.hits("/assets", "Cookie: a=2")


@pytest.mark.parametrize(
    "value",
    [
        *("max-age=10000, &&&&&", 'max-age="10000"', "max-age=100,", "max-age =100", "max-age= 100", "MAX-AGE=100"),
        *("max-age=100.0", "max-age=-1", "max-age", "max-age=1234567890123456", 'max-age=100, a="', "max-age=100;"),
        *("max-age=100, a=(1,2)", "max-age=100, a=?2", "max-age=100 a", "max-age=100\r\nCDN-Cache-Control: &", ""),
    ],
)
def test_invalid_cdn_cache_control_is_ignored(site: Site, origin: Origin, value: str) -> None:
    origin.headers = ("Cache-Control: no-store", f"CDN-Cache-Control: {value}")
    assert site.request("/x")["Cache-Status"] == "fastcore; fwd=uri-miss; detail=no-store"
    origin.headers = (SHARED, f"CDN-Cache-Control: {value}")
    site.fill("/y")


@pytest.mark.parametrize(
    ("value", "stored"),
    [
        ('max-age=600;p=1, a=(1 "x\\"" b;c), d=:YQ==:,\te=1.5, f=*t/k', True),
        ("max-age=0, max-age=600", True),
        ("max-age=600, no-store=?0", True),
        ('max-age=600, private="Set-Cookie"', False),
        ("max-age=600\r\nCDN-Cache-Control: no-store", False),
    ],
)
def test_valid_cdn_cache_control_overrides_cache_control(site: Site, origin: Origin, value: str, stored: bool) -> None:
    origin.headers = ("Cache-Control: no-store" if stored else SHARED, f"CDN-Cache-Control: {value}")
    site.request("/x")
    assert site.hits("/x") == stored


# --- Purging ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("number", [0, 7, 99, 199])
def test_entry_can_be_purged_by_any_of_its_cache_tags(site: Site, origin: Origin, number: int) -> None:
    tags = [f"{site.host}-{i}" for i in range(200)]
    origin.headers = (SHARED, f"Cache-Tag: {', '.join(tags[:100])}", f"Cache-Tag: {','.join(tags[100:])}")
    site.fill("/x")
    site.purge(tag=tags[number])
    assert not site.hits("/x")


def test_entry_with_many_tags_survives_purges_of_other_tags_except_for_hash_collisions(
    site: Site, origin: Origin
) -> None:
    """One tag in 1,300 shares a hash slot with one of the entry's. Three in 10 do so once in 18 million runs."""
    origin.headers = (SHARED, f"Cache-Tag: {','.join(map(str, range(200)))}")
    survived = 0
    for number in range(10):
        site.fill(f"/{number}")
        site.purge(tag=f"unrelated-{number}")
        survived += site.hits(f"/{number}")
    assert survived >= 8


def test_response_is_not_cached_if_some_of_its_tags_cannot_be_stored(site: Site, origin: Origin) -> None:
    assert site.request("/d" * 33)["Cache-Status"] == "fastcore; fwd=uri-miss; detail=url"
    origin.headers = (SHARED, f"Cache-Tag: {','.join(map(str, range(300)))}")
    assert site.request("/x")["Cache-Status"] == "fastcore; fwd=uri-miss; detail=too-many-tags"


@pytest.mark.parametrize("tag", ["caf\xe9", "caf\xe9s", "=?utf-8?b?YSzmnbHkuqw=?="])
def test_response_is_not_cached_if_its_cache_tag_has_an_unsupported_encoding(
    site: Site, origin: Origin, tag: str
) -> None:
    """Django sends header values in Latin-1, or else as a MIME encoded word."""
    origin.headers = (SHARED, f"Cache-Tag: {tag}")
    assert site.request("/x")["Cache-Status"] == "fastcore; fwd=uri-miss; detail=tag-encoding"


def test_entry_can_be_purged_by_a_utf8_tag(site: Site, origin: Origin) -> None:
    origin.headers = (SHARED, "Cache-Tag: caf\xc3\xa9")
    site.fill("/x")
    site.purge(tag="caf\xe9")
    assert not site.hits("/x")


def test_entry_can_be_purged_by_a_prefix_with_many_path_segments(site: Site) -> None:
    site.fill("/d" * 32)
    site.purge(prefix=f"http://{site.host}{'/d' * 31}/")
    assert not site.hits("/d" * 32)


@pytest.mark.parametrize(
    "lines",
    [("X-Forwarded-Proto: https",), ("X-Forwarded-Proto: https, http",), ('Forwarded: for=_a;proto="https"',)],
)
@pytest.mark.parametrize("scheme", ["https", "http"])
def test_purge_removes_entry_requested_through_a_tls_terminating_proxy(
    site: Site, lines: tuple[str, ...], scheme: str
) -> None:
    site.fill("/x", *lines, source=PROXY)
    site.purge(url=f"{scheme}://{site.host}/x")
    assert not site.hits("/x", *lines, source=PROXY)


@pytest.mark.parametrize(
    ("lines", "source", "public"),
    [
        (("X-Forwarded-Port: 8443",), PROXY, "http://{}:8443/"),
        (("X-Forwarded-Ssl: on",), PROXY, "https://{}/"),
        (("X-Forwarded-Proto: https",), "", "https://{}/"),
        (("X-Forwarded-Prefix: /app",), PROXY, "https://{}/app/"),
        (("X-Forwarded-Prefix: /app/",), PROXY, "https://{}/app/"),
    ],
)
@pytest.mark.parametrize(("kind", "rest"), [("url", "x"), ("prefix", "")])
def test_purge_by_client_facing_url_removes_entry_requested_through_a_front_proxy(
    site: Site, lines: tuple[str, ...], source: str, public: str, kind: str, rest: str
) -> None:
    def survives_purge_of(host: str) -> bool:
        site.fill("/x", *lines, source=source)
        site.purge(**{kind: public.format(host) + rest})
        return site.hits("/x", *lines, source=source)

    # A purge removes an unrelated entry if their tags share a hash slot, so one host alone would fail occasionally.
    assert survives_purge_of(f"other.{site.host}") or survives_purge_of(f"another.{site.host}")
    site.purge(**{kind: public.format(site.host) + rest})
    assert not site.hits("/x", *lines, source=source)


def test_purge_by_the_forwarded_host_name_removes_the_entry(site: Site) -> None:
    line = f"X-Forwarded-Host: xn--bcher-kva.{site.host}"
    for host in (f"bücher.{site.host}", site.host):
        site.fill("/x", line, source=PROXY)
        site.purge(prefix=f"http://{host}/")
        assert not site.hits("/x", line, source=PROXY)


@pytest.mark.parametrize(
    ("target", "url"),
    [
        ("/x", "HTTP://{HOST}:80/x"),
        ("/x", "http://{host}./%78"),
        ("/%78?%61=b+c", "http://{host}/x?a=b%20c"),
        ("/caf%c3%a9", "http://{host}/café"),
        ("/c++", "http://{host}/c%2B%2B"),
        ("/c%2b%2b", "http://{host}/c++"),
        ("/a//b", "http://{host}/a//b"),
        ("/b", "http://{host}/a/../b"),
        ("/", "http://{host}"),
        ("/link?key=key-of-ann&a=1", "http://{host}/link?a=1"),
    ],
)
def test_purge_accepts_equivalent_spelling_of_url(site: Site, target: str, url: str) -> None:
    site.fill(target)
    site.purge(url=url.format(host=site.host, HOST=site.host.upper()))
    assert not site.hits(target)


@pytest.mark.parametrize("selector", [{"url": "http://a.test/x\n"}, {"url": "http://a.test/x "}, {"tag": "a\r\nb"}])
def test_purge_with_stray_whitespace_is_rejected(site: Site, selector: dict[str, str]) -> None:
    assert post(site.gateway, "/cache/purge", **selector)[0] == 400


@pytest.mark.parametrize("by", ["purge", "POST"])
def test_invalidating_a_url_removes_its_cache_entries_on_every_route(site: Site, by: str) -> None:
    requests = [("/version",), ("/version", "X-Version: 2", ANN)]
    for request in requests:
        site.fill(*request)
    if by == "purge":
        site.purge(url=f"http://{site.host}/version")
    else:
        site.request("/%76ersion", "Content-Length: 0", method="POST")
    assert not any(site.hits(*request) for request in requests)


@pytest.mark.parametrize(("method", "invalidates"), [("DELETE", True), ("put", True), ("get", False), ("", False)])
def test_get_with_unsafe_method_override_invalidates_cached_entry(site: Site, method: str, invalidates: bool) -> None:
    site.fill("/x")
    assert site.request("/x", f"X-HTTP-Method-Override: {method}").status == 200
    assert site.hits("/x") != invalidates


@pytest.mark.parametrize("location", ["/written/2", "2#top", "//{host}:80/written/%32"])
def test_post_to_a_route_without_caching_invalidates_cached_responses_for_its_url_and_location(
    site: Site, origin: Origin, location: str
) -> None:
    for number in range(1, 4):
        site.fill(f"/written/{number}")
    origin.headers = (f"Location: {location.format(host=site.host)}",)
    site.request("/written/1", "Content-Length: 0", method="POST")
    assert [site.hits(f"/written/{number}") for number in range(1, 4)] == [False, False, True]


@pytest.mark.parametrize("soft", [False, True])
def test_tag_purge_applies_to_response_in_flight(site: Site, origin: Origin, soft: bool) -> None:
    with in_flight(site, origin, build_response(b"old", SHARED, f"Cache-Tag: {site.host}")):
        site.purge(tag=site.host, soft=soft)
    assert not site.hits("/x")
    assert site.hits("/x")


def test_purged_entry_is_not_served_when_upstream_fails(site: Site, origin: Origin) -> None:
    origin.headers = ("Cache-Control: max-age=1, stale-if-error=600", "Age: 5")
    site.request("/x")
    with in_flight(site, origin, build_response(status="503 Service Unavailable")) as received:
        site.purge(url=f"http://{site.host}/x")
    assert received[0].status == 503


# --- Slow downloads ---------------------------------------------------------------------------------------------------

#: More than the kernel's socket buffers hold.
LARGE = 7_000_000


def serve_large(origin: Origin) -> bytes:
    body = bytes(range(251)) * (LARGE // 251)
    origin.handler = lambda request: build_response(body, SHARED)
    return body


@pytest.mark.parametrize("event", ["replaced", "purged", "evicted"])
def test_download_finishes_after_its_cache_entry_is_removed(site: Site, origin: Origin, event: str) -> None:
    body = serve_large(origin)
    site.purge(all=True)
    site.request("/x")
    with site.send("/x") as whole, site.send("/x", "Range: bytes=70000-") as part:
        heads = whole.read_head(), part.read_head()
        assert all(map(is_hit, heads))
        origin.handler = lambda request: build_response(bytes(1_000_000), SHARED)
        if event == "purged":
            site.purge(all=True)
        elif event == "evicted":
            for number in range(120):
                site.request(f"/other/{number}")
                site.request(f"/other/{number}", method="HEAD")
        assert not site.hits("/x", *(["Cache-Control: no-cache"] if event == "replaced" else []))
        assert whole.read_body(heads[0], to_close=False).body == body
        assert part.read_body(heads[1], to_close=False).body == body[70000:]


def test_large_responses_bypass_the_cache_once_slow_downloads_occupy_all_memory_for_sending_hits(
    site: Site, origin: Origin
) -> None:
    def start_download() -> Message:
        wires.append(stack.enter_context(site.send("/x")))
        return wires[-1].read_head()

    wires: list[Wire] = []
    site.fill("/small")
    with contextlib.ExitStack() as stack:
        body = serve_large(origin)
        site.request("/x")
        assert all(is_hit(start_download()) for _ in range(15))
        for _ in range(15):
            site.request("/x", "Cache-Control: no-cache")
            if not is_hit(head := start_download()):
                break
        assert not is_hit(head)
        assert wires[-1].read_body(head, to_close=False).body == body
        assert site.hits("/small")
    site.gateway.wait_idle()
    assert site.hits("/x")
