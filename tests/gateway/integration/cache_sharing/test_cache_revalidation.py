"""Revalidation of cached responses: conditional requests, 304 responses and the use of stale entries."""

import json
import time
from email.utils import formatdate

import pytest

from tests.gateway.support.cache_site import SHARED, Origin, Site, in_flight, is_hit
from tests.support.http1 import build_response


def not_modified(*lines: str) -> bytes:
    return "\r\n".join(("HTTP/1.1 304 Not Modified", SHARED, *lines, "", "")).encode()


def test_vary_added_by_304_applies_to_renewed_entry(site: Site, origin: Origin) -> None:
    origin.headers = ("Cache-Control: max-age=0", 'ETag: "1"')
    site.request("/x", "X-A: 1")
    origin.handler = lambda request: build_response(
        b"", SHARED, "Vary: X-A", status="304 Not Modified" if request["If-None-Match"] else "200 OK"
    )
    assert site.request("/x", "X-A: 1").status == 200
    assert site.hits("/x", "X-A: 1")
    origin.handler = None
    assert not site.hits("/x", "X-A: 2")


def test_304_with_fewer_vary_headers_does_not_share_entry_between_users(site: Site, origin: Origin) -> None:
    """Django's 304 lacks `Vary: Cookie` if only the view, which did not run, reads the session."""
    origin.headers = (SHARED, 'ETag: "1"', "Vary: Accept-Language, Cookie")
    for user in ("ann", "bob"):
        site.fill("/x", f"Cookie: {user}")
    origin.handler = lambda request: not_modified("Vary: Accept-Language")
    for _ in range(20):
        assert "stored" in str(site.request("/x", "Cookie: ann", "Cache-Control: no-cache")["Cache-Status"])
    origin.handler = None
    assert site.hits("/x", "Cookie: bob")
    for user in ("ann", "bob", "eve"):
        assert site.fill("/x", f"Cookie: {user}")["Cookie"] == user


def test_304_does_not_change_type_or_coding_of_stored_body(site: Site, origin: Origin) -> None:
    """Django's `HttpResponse(status=304)` has the default type, text/html."""
    origin.headers = (SHARED, 'ETag: "1"', "Content-Type: application/json")
    site.fill("/x")
    origin.handler = lambda request: not_modified("Content-Type: text/html", "Content-Encoding: gzip")
    for response in (site.request("/x", "Cache-Control: no-cache"), site.request("/x")):
        assert (response["Content-Type"], response["Content-Encoding"]) == ("application/json", None)


JANUARY = "Last-Modified: Mon, 01 Jan 2024 00:00:00 GMT"
FEBRUARY = "Last-Modified: Thu, 01 Feb 2024 00:00:00 GMT"


@pytest.mark.parametrize(
    ("stored", "validators", "body"),
    [
        (('ETag: "1"', JANUARY), ('ETag: "2"', JANUARY), b"new"),
        (('ETag: W/"1"',), ('ETag: W/"2"',), b"new"),
        ((JANUARY,), ('ETag: "2"',), b"new"),
        ((FEBRUARY,), (JANUARY,), b"new"),
        (('ETag: "1"', JANUARY), ('ETag: "1"', FEBRUARY), b"old"),
        (('ETag: "1"', JANUARY), (JANUARY,), b"old"),
        (('ETag: "1"', JANUARY), (), b"old"),
    ],
)
def test_304_renews_entry_only_if_its_validators_match(
    site: Site, origin: Origin, stored: tuple[str, ...], validators: tuple[str, ...], body: bytes
) -> None:
    """After a rollback, Django responds to If-Modified-Since with a 304 that has an earlier Last-Modified."""
    origin.handler = lambda request: build_response(b"old", SHARED, *stored)
    site.request("/x")
    origin.handler = lambda request: (
        not_modified(*validators)
        if request["If-None-Match"] or request["If-Modified-Since"]
        else build_response(b"new", SHARED)
    )
    assert site.request("/x", "Cache-Control: no-cache").body == body
    response = site.request("/x")
    assert (is_hit(response), response.body) == (True, body)


def test_304_does_not_make_weak_etag_strong(site: Site, origin: Origin) -> None:
    """nginx and Django weaken the ETag of a compressed 200, but not that of a 304."""
    origin.headers = (SHARED, 'ETag: W/"1"')
    site.fill("/x")
    origin.handler = lambda request: not_modified('ETag: "1"')
    assert site.request("/x", "Cache-Control: no-cache")["ETag"] == 'W/"1"'
    response = site.request("/x", "Range: bytes=1-", 'If-Range: "1"')
    assert (is_hit(response), response.status) == (True, 200)


@pytest.mark.parametrize("lines", [(), ("Cache-Control: no-store",)], ids=["storable", "unstorable"])
def test_entry_purged_during_revalidation_is_fetched_again(site: Site, origin: Origin, lines: tuple[str, ...]) -> None:
    origin.headers = ("Cache-Control: max-age=0", 'ETag: "1"')
    site.request("/x")
    with in_flight(site, origin, not_modified(*lines)) as received:
        site.purge(url=f"http://{site.host}/x")
        origin.handler = lambda request: build_response(b"new")
    assert received[0].body == b"new"


@pytest.mark.parametrize("tag", ["from-200", "from-304"])
def test_revalidated_entry_can_be_purged_by_a_cache_tag_from_the_original_response_or_from_the_304(
    site: Site, origin: Origin, tag: str
) -> None:
    origin.headers = (SHARED, 'ETag: "1"', "Cache-Tag: from-200")
    site.fill("/x")
    origin.handler = lambda request: not_modified("Cache-Tag: from-304")
    site.request("/x", "Cache-Control: no-cache")
    origin.handler = None
    assert site.hits("/x")
    site.purge(tag=tag)
    assert not site.hits("/x")


@pytest.mark.parametrize("lines", [(), ('If-None-Match: "1"',)], ids=["unconditional", "conditional"])
def test_set_cookie_in_a_304_is_sent_only_to_the_client_that_triggered_the_revalidation(
    site: Site, origin: Origin, lines: tuple[str, ...]
) -> None:
    origin.headers = ("Cache-Control: max-age=0", 'ETag: "1"')
    site.request("/x")
    origin.handler = lambda request: f"HTTP/1.1 304 Not Modified\r\n{SHARED}\r\nSet-Cookie: s=1\r\n\r\n".encode()
    assert site.request("/x", *lines)["Set-Cookie"] == "s=1"
    origin.handler = None
    assert site.request("/x")["Set-Cookie"] is None


@pytest.mark.parametrize("expired", ["Cache-Control: public, max-age=0", "Expires: -1"])
@pytest.mark.parametrize(
    ("path", "lines", "status"),
    [("/x", ("Cache-Control: max-stale",), 401), ("/stale", (), 503)],
    ids=["client", "route"],
)
def test_personalized_response_without_freshness_lifetime_is_never_served_stale(
    site: Site, origin: Origin, expired: str, path: str, lines: tuple[str, ...], status: int
) -> None:
    """Express sends files with `public, max-age=0`, also behind a login."""
    origin.headers = (expired, 'ETag: "1"')
    site.request(path, "Cookie: session=ann")
    origin.handler = lambda request: build_response(status=f"{status} Error")
    assert site.request(path, *lines).status == status


@pytest.mark.parametrize(
    "control",
    [
        "no-transform",  # This leaves the lifetime to the gateway, which must not guess one by default.
        "max-age=0",
        "public, no-cache",
        "max-age=0, stale-if-error=60",
        "s-maxage=0, stale-while-revalidate=60",
    ],
)
@pytest.mark.parametrize(("first", "second"), [("ann", "bob"), ("ann", None), (None, "bob")])
@pytest.mark.parametrize(("credential", "validator"), [("Cookie", JANUARY), ("Cookie", 'ETag: "1"'), ("X-Id", JANUARY)])
def test_response_without_freshness_lifetime_is_not_revalidated_for_another_user(
    site: Site, origin: Origin, control: str, first: str | None, second: str | None, credential: str, validator: str
) -> None:
    """A 304 may only mean that the second user's own document is no newer, or has the same version number."""
    origin.handler = lambda request: (
        not_modified()
        if request["If-Modified-Since"] or request["If-None-Match"]
        else build_response(str(request[credential]).encode(), f"Cache-Control: {control}", validator)
    )
    for user in (first, second):
        assert site.request("/x", *([f"{credential}: {user}"] if user else [])).body.decode() == str(user)


def test_response_that_has_expired_on_arrival_is_not_shared(site: Site, origin: Origin) -> None:
    """A server that caches its Date header, such as uvicorn, makes `Expires: <now>` look like a short lifetime."""
    date, expires = (formatdate(time.time() - seconds, usegmt=True) for seconds in (90, 30))
    origin.headers = (f"Date: {date}", f"Expires: {expires}", 'ETag: "1"')
    site.request("/x", "Cookie: session=ann")
    assert b"session=ann" not in site.request("/x", "Cache-Control: max-stale").body


def test_no_cache_response_is_revalidated_with_if_none_match_but_not_if_modified_since(
    site: Site, origin: Origin
) -> None:
    origin.headers = ("Cache-Control: no-cache", 'ETag: "1"', JANUARY)
    site.request("/x")
    forwarded = json.loads(site.request("/x").body)
    assert (forwarded["If-None-Match"], forwarded.get("If-Modified-Since")) == ('"1"', None)


@pytest.mark.parametrize("path", ["/host", "/session"])
def test_revalidation_sends_cached_validators_instead_of_client_conditional_headers(
    site: Site, origin: Origin, path: str
) -> None:
    origin.headers = ("Cache-Control: max-age=10", "Age: 20", 'ETag: "1"')
    site.request(path, "Cookie: session=ann")
    seen = json.loads(site.request(path, "Cookie: session=ann", 'If-None-Match: "0"', "Range: bytes=0-0").body)
    assert (seen["If-None-Match"], seen.get("Range")) == ('"1"', None)
    assert seen["Host"] == (origin.servers["a"].address if path == "/host" else site.host)


def test_if_match_is_evaluated_by_upstream(site: Site, origin: Origin) -> None:
    site.fill("/x")
    origin.handler = lambda request: build_response(status="412 Precondition Failed")
    assert site.request("/x", 'If-Match: "old"', "Range: bytes=1-").status == 412
    assert site.hits("/x")


def test_client_forced_refresh_does_not_wait_for_other_requests(site: Site) -> None:
    site.fill("/wait")
    assert not site.hits("/wait", "Cache-Control: no-cache")


def test_failed_refresh_does_not_make_next_request_wait(site: Site, origin: Origin) -> None:
    origin.headers = ("Cache-Control: max-age=1, stale-if-error=600", "Age: 5")
    site.request("/wait")
    origin.handler = lambda request: build_response(status="503 Service Unavailable")
    assert [site.request("/wait").status for _ in range(2)] == [200, 200]


def test_response_with_only_an_etag_is_not_shared_between_users(site: Site, origin: Origin) -> None:
    """The ETag may be a version number, which is the same in different tenants' documents."""
    origin.handler = lambda request: (
        not_modified() if request["If-None-Match"] else build_response(str(request["X-Tenant"]).encode(), 'ETag: "1"')
    )
    assert [site.request("/x", f"X-Tenant: {tenant}").body for tenant in "ab"] == [b"a", b"b"]


@pytest.mark.parametrize("control", ["Cache-Control: no-transform", "Cache-Control: public, max-age=0"])
@pytest.mark.parametrize(
    ("path", "lines", "status"),
    [("/x", ("Cache-Control: max-stale",), 403), ("/stale", (), 503)],
    ids=["client", "route"],
)
def test_response_without_freshness_lifetime_is_revalidated_even_if_client_or_route_allows_stale(
    site: Site, origin: Origin, control: str, path: str, lines: tuple[str, ...], status: int
) -> None:
    """nginx sends files with only an ETag, also where it restricts them to certain addresses."""
    origin.headers = (control, 'ETag: "1"')
    site.request(path)
    origin.handler = lambda request: build_response(status=f"{status} Error")
    assert site.request(path, *lines).status == status


def test_response_with_max_age_zero_is_served_stale_if_upstream_sent_stale_if_error(site: Site, origin: Origin) -> None:
    origin.headers = ("Cache-Control: max-age=0, stale-if-error=60", 'ETag: "1"')
    site.request("/x")
    origin.handler = lambda request: build_response(status="503 Service Unavailable")
    assert site.request("/x").status == 200


@pytest.mark.parametrize("path", ["/wait", "/background"])
def test_concurrent_requests_revalidate_a_max_age_zero_response_independently(
    site: Site, origin: Origin, path: str
) -> None:
    origin.handler = lambda request: build_response(b"ann", "Cache-Control: max-age=0", 'ETag: "ann"')
    site.request(path)
    with in_flight(site, origin, b"HTTP/1.1 304 Not Modified\r\n\r\n", path) as received:
        origin.handler = lambda request: build_response(b"bob", "Cache-Control: max-age=0", 'ETag: "bob"')
        assert site.request(path).body == b"bob"
    assert received[0].body == b"ann"


@pytest.mark.parametrize("status", ["404 Not Found", "301 Moved Permanently"])
@pytest.mark.parametrize("validator", ['ETag: "1"', JANUARY])
@pytest.mark.parametrize("control", ["no-transform", "no-cache", "max-age=10"])
def test_304_does_not_renew_cached_error_or_redirect(
    site: Site, origin: Origin, status: str, validator: str, control: str
) -> None:
    """With `error_page 404 /index.html`, nginx sends the same ETag in a 404 and in a 200."""
    origin.handler = lambda request: build_response(
        b"", f"Cache-Control: {control}", "Age: 20", validator, status=status
    )
    site.request("/x")
    origin.handler = lambda request: (
        not_modified(validator) if request["If-None-Match"] or request["If-Modified-Since"] else build_response()
    )
    assert site.request("/x").status == 200


def test_304_without_date_resets_the_age(site: Site, origin: Origin) -> None:
    origin.headers = (SHARED, 'ETag: "1"', f"Date: {formatdate(time.time() - 900, usegmt=True)}")
    site.request("/x")
    origin.handler = lambda request: not_modified()
    assert [site.hits("/x"), site.hits("/x")] == [False, True]


@pytest.mark.parametrize("control", ["no-store", "private"])
def test_304_that_forbids_storing_removes_a_fresh_entry(site: Site, origin: Origin, control: str) -> None:
    origin.headers = (SHARED, 'ETag: "1"')
    site.fill("/x")
    origin.handler = lambda request: not_modified(f"Cache-Control: {control}", "Content-MD5: wrong")
    response = site.request("/x", "Cache-Control: no-cache")
    origin.handler = None
    assert not site.hits("/x")
    assert (response.status, response["Content-MD5"]) == (200, None)


@pytest.mark.parametrize(
    "update",
    [
        "Cache-Control: no-cache",
        "Cache-Control: private;",
        "Vary: *",
        "Vary: Cookie\r\nSet-Cookie: a=b",
        "Cache-Tag: =?utf-8?q?a?=",
    ],
)
def test_304_that_cannot_be_stored_removes_a_fresh_entry(site: Site, origin: Origin, update: str) -> None:
    origin.headers = (SHARED, JANUARY)
    site.fill("/x")
    origin.handler = lambda request: not_modified(update)
    assert site.request("/x", "Cache-Control: no-cache").status == 200
    origin.handler = None
    assert not site.hits("/x")


@pytest.mark.parametrize(("line", "control"), [("Cache-Control: no-store", "public"), ("Cookie: a=b", "private")])
def test_304_that_is_not_stored_because_of_its_request_keeps_the_entry(
    site: Site, origin: Origin, line: str, control: str
) -> None:
    origin.headers = (SHARED, JANUARY)
    site.fill("/x")
    origin.handler = lambda request: not_modified(f"Cache-Control: {control}")
    site.request("/x", "Cache-Control: no-cache", line)
    assert site.hits("/x")


def test_304_with_too_many_headers_to_merge_does_not_renew_the_entry(site: Site, origin: Origin) -> None:
    origin.handler = lambda request: (
        not_modified(f"Date: {formatdate(usegmt=True)}", *["B: 1"] * 100, "Cache-Control: private")
        if request["If-None-Match"]
        else build_response(b"ok", "Cache-Control: max-age=0", 'ETag: "1"', *["A: 1"] * 200)
    )
    for _ in range(3):
        response = site.request("/x")
        assert (response.status, is_hit(response)) == (200, False)


def test_304_with_too_many_headers_to_merge_removes_a_fresh_entry(site: Site, origin: Origin) -> None:
    origin.headers = (SHARED, 'ETag: "1"', *["A: 1"] * 200)
    site.fill("/x")
    origin.handler = lambda request: (
        not_modified(*["B: 1"] * 100, "Cache-Control: private") if request["If-None-Match"] else build_response()
    )
    assert site.request("/x", "Cache-Control: no-cache").status == 200
    assert not site.hits("/x")


def test_slow_client_does_not_delay_the_removal_of_an_entry(site: Site, origin: Origin) -> None:
    body = bytes(7_000_000)
    origin.handler = lambda request: build_response(body, SHARED, 'ETag: "1"')
    site.request("/x")
    assert site.hits("/x")
    origin.handler = lambda request: not_modified("Cache-Control: private")
    with site.send("/x", "Cache-Control: no-cache") as slow:
        assert slow.read_head().status == 200
        origin.handler = None
        assert not site.hits("/x")
        assert slow.read(len(body)) == body


def test_entry_does_not_return_with_its_old_vary_after_a_304_extended_it(site: Site, origin: Origin) -> None:
    origin.headers = (SHARED, 'ETag: "1"', "Vary: X-A")
    site.fill("/x", "X-A: 1", "Cookie: ann")
    origin.handler = lambda request: not_modified("Vary: Cookie")
    assert site.request("/x", "X-A: 1", "Cookie: ann", "Cache-Control: no-cache").status == 200
    origin.handler = None
    site.fill("/x", "X-A: 2")
    assert site.fill("/x", "X-A: 1", "Cookie: eve")["Cookie"] == "eve"


def test_suffix_range_is_ignored_for_an_empty_entry(site: Site, origin: Origin) -> None:
    origin.handler = lambda request: build_response(b"", SHARED)
    site.request("/x")
    response = site.request("/x", "Range: bytes=-5")
    assert (response.status, is_hit(response)) == (200, True)


@pytest.mark.parametrize(
    ("age", "headers", "hits"),
    [
        (900, 'ETag: "1"\r\nContent-Length: 2', True),
        (900, "Content-Length: 2", False),
        (900, 'ETag: "1"\r\nSet-Cookie: a=b', False),
        (0, "Content-Length: 2", True),
        (0, 'ETag: "2"', False),
        (0, 'ETag: "1"\r\nContent-Length: 3', False),
    ],
)
def test_response_to_head_renews_a_matching_entry_and_expires_another(
    site: Site, origin: Origin, age: int, headers: str, hits: bool
) -> None:
    origin.handler = lambda request: (
        f"HTTP/1.1 200 OK\r\n{headers}\r\n\r\n".encode()
        if request.start.startswith("HEAD")
        else build_response(b"ok", SHARED, 'ETag: "1"', f"Age: {age}")
    )
    site.request("/x")
    assert site.request("/x", "Cache-Control: no-cache", method="HEAD").status == 200
    assert site.hits("/x") == hits
