"""The cache key is the request as the upstream receives it, and purges still find entries by the client's URL."""

import contextlib
from collections.abc import Callable, Iterator

import pytest

from tests.gateway.support.cache_site import Origin, Site
from tests.gateway.support.process import Gateway
from tests.support.http1 import Wire, build_response
from tests.support.upstream import RawUpstream

ROUTES = """\
routes:
  - {path: /clean, upstream: a, cache: true, request_query: {remove: [fbclid], set: {v: "1"}}}
  - {path: /list, upstream: a, cache: true, request_query: {rename: {q: query}, default: {page: "1"}}}
  - {template: "/items/{id}/{slug}", upstream: a, cache: true, rewrite: {path: "/item/{id}"}}
  - {path: /hook, upstream: a, cache: true, hooks: {on_request: "hook_functions:drop_tracking", timeout: 1m}}
  - {path: /lang/hook, upstream: a, cache: true, hooks: {on_request: "hook_functions:move_language", timeout: 1m}}
  - path: /lang/query
    upstream: a
    cache: true
    request_query: {remove: [lang, fbclid]}
    request_headers: {set: {X-Lang: "{query.lang}"}}
  - template: "/lang/path/{lang}"
    upstream: a
    cache: true
    rewrite: {path: /page}
    request_headers: {set: {X-Lang: "{param.lang}"}}
  - {path: /lang/auth, upstream: a, cache: true, auth: service, request_query: {remove: [lang]}}
  - {path: /link, upstream: a, cache: true, auth: links, request_query: {remove: [fbclid]}}
  - {path: /open, upstream: a, cache: true, rewrite: {path: /page}}
  - {path: /other, upstream: a, cache: true, rewrite: {path: /page}, ip_filter: {allow: [127.0.0.1]}}
  - {path: /accept, upstream: a, cache: {key_headers: [Accept, X-Device]}}
  - {path: /who, upstream: a, cache: {key_headers: X-User}, auth: users}
"""
# Each pair of URLs reaches the upstream as the same request.
ALIASES = [
    ("/clean?id=1&fbclid=a", "/clean?fbclid=b&id=1&v=7"),
    ("/clean?fbclid=a", "/clean"),
    ("/list?q=a", "/list?query=a&page=1"),
    ("/items/1/old-title", "/items/1/new-title"),
    ("/hook?id=1&utm_source=a", "/hook?id=1"),
    ("/hook?id=1", "/hook?id=1&utm_source=b"),
]


def name_language(wire: Wire) -> None:
    """Act as an auth service that derives a header for the upstream from the URL."""
    while True:
        uri = wire.read_request()["X-Original-URI"] or ""
        wire.send(build_response(b"", f"X-Locale: {uri.partition('lang=')[2]}"))


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], shared_origin: Origin) -> Iterator[Gateway]:
    with contextlib.closing(RawUpstream().serve(name_language)) as service:
        # The routes directly follow the providers, so this line adds one.
        provider = (
            f"    service: {{forward_auth: {{url: 'http://{service.address}/', response_headers: [X-Locale]}}}}\n"
        )
        yield start_shared_gateway(shared_origin.settings(routes=provider + ROUTES))


@pytest.mark.parametrize(("first", "second"), ALIASES)
def test_urls_that_reach_the_upstream_as_one_share_an_entry(site: Site, first: str, second: str) -> None:
    site.fill(first)
    assert site.hits(second)


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("/clean?id=1", "/clean?id=2"),
        ("/list?page=2", "/list"),
        ("/items/1/a", "/items/2/a"),
        ("/hook?id=1", "/hook?id=2"),
        ("/lang/query?lang=de", "/lang/query?lang=fr"),
        ("/lang/path/de", "/lang/path/fr"),
        ("/lang/hook?lang=de", "/lang/hook?lang=fr"),
        ("/lang/auth?lang=de", "/lang/auth?lang=fr"),
        ("/link?key=key-of-ann", "/link?key=key-of-bob"),
        ("/other", "/open"),
    ],
)
def test_urls_that_the_upstream_or_an_access_rule_can_tell_apart_share_nothing(
    site: Site, first: str, second: str
) -> None:
    site.fill(first)
    assert not site.hits(second)


def test_client_cannot_poison_an_entry_by_sending_the_header_that_the_hook_would_set(site: Site) -> None:
    site.fill("/lang/hook?lang=evil", "X-Lang: evil")
    assert "X-Lang" not in site.fill("/lang/hook")


@pytest.mark.parametrize("target", ["/lang/query?lang=de", "/link?key=key-of-ann"])
def test_removed_parameter_that_nothing_reads_is_not_part_of_the_key(site: Site, target: str) -> None:
    site.fill(f"{target}&fbclid=a")
    assert site.hits(f"{target}&fbclid=b")


@pytest.mark.parametrize("soft", [False, True])
@pytest.mark.parametrize(("first", "second"), ALIASES)
def test_purged_url_is_not_served_from_the_entry_of_another(site: Site, first: str, second: str, soft: bool) -> None:
    site.fill(first)
    site.purge(url=f"http://{site.host}{second}", soft=soft)
    assert [site.hits(second), site.hits(second), site.hits(first)] == [False, True, True]


@pytest.mark.parametrize(
    ("stored", "purged"),
    [
        ("/clean?fbclid=a", "/clean"),
        ("/clean?fbclid=a", "/clean?fbclid=b"),
        ("/list?q=a", "/list?query=a&page=1"),
        ("/hook?utm_source=a", "/hook"),
    ],
)
def test_purge_covers_the_other_queries_that_share_the_entry(site: Site, stored: str, purged: str) -> None:
    site.fill(stored)
    site.purge(url=f"http://{site.host}{purged}")
    assert not site.hits(stored)


@pytest.mark.parametrize(
    ("stored", "purged"),
    [("/clean?id=1", "/clean?id=2"), ("/list?q=a", "/list?q=b"), ("/list?page=2", "/list"), ("/hook?id=1", "/hook")],
)
def test_purge_spares_the_entries_of_other_queries(site: Site, stored: str, purged: str) -> None:
    site.fill(stored)
    site.purge(url=f"http://{site.host}{purged}")
    assert site.hits(stored)


def test_url_under_a_purged_prefix_is_not_served_from_an_entry_outside_it(site: Site) -> None:
    site.fill("/open/a/1")
    site.purge(prefix=f"http://{site.host}/open/b/")
    assert not site.hits("/open/b/1")


@pytest.mark.parametrize(("first", "second"), ALIASES)
def test_write_to_one_url_invalidates_the_entry_that_it_shares(site: Site, first: str, second: str) -> None:
    site.fill(first)
    assert site.request(second, method="DELETE").status == 200
    assert not site.hits(first)


def test_key_headers_separate_entries_without_vary(site: Site) -> None:
    variants = [(), ("Accept: text/html",), ("Accept: application/activity+json",), ("X-Device: text/html",)]
    for lines in variants:
        assert not site.hits("/accept", *lines)
    for lines in variants:
        assert site.hits("/accept", "X-Other: 1", *lines)
    site.purge(url=f"http://{site.host}/accept")
    assert not any(site.hits("/accept", *lines) for lines in variants)


@pytest.mark.parametrize("lines", [("X_Device: evil",), ("X-Device: evil", "Connection: X-Device")])
def test_key_header_cannot_reach_the_upstream_without_being_in_the_key(site: Site, lines: tuple[str, ...]) -> None:
    assert "evil" not in site.fill("/accept", *lines).values()
    assert not site.hits("/accept", "X-Device: evil")


def test_key_header_may_be_one_that_the_gateway_sets(site: Site) -> None:
    for user in ("ann", "bob"):
        assert site.fill("/who", f"X-Key: key-of-{user}")["X-User"] == user
