"""The response cache: hits, variants, revalidation, stale responses, request collapsing, purging and size limits."""

import contextlib
import http.client
import json
import os
import re
import signal
import threading
from collections.abc import Callable, Iterator
from email.utils import parsedate_to_datetime
from typing import Any

import pytest

from tests.gateway.support.process import Gateway
from tests.support.http1 import Message, Wire
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS, eventually

SETTINGS = """\
access_log: "-"
cache: {{memory: 8MB}}
upstreams: {{u: {{targets: ["{address}"], retries: {{attempts: 0}}}}}}
# constant: cache.RouteCache.WAIT_SECONDS = 3
routes:
  - {{path: /small, upstream: u, cache: {{max_body: 100KB}}}}
  - {{path: /edited, upstream: u, cache: true, response_headers: {{set: {{X-Id: "{{request.id}}"}}}},
      cors: {{origins: ["https://a.test", "https://b.test"]}}}}
  - {{path: /plain, upstream: u}}
  - {{path: /, upstream: u, cache: {{max_body: 500KB}}}}
"""


class Origin:
    """An upstream that sends the response configured for each path and records its requests."""

    def __init__(self) -> None:
        self.handlers: dict[str, Callable[[Message], bytes]] = {}
        self.requests: list[Message] = []
        self.upstream = RawUpstream().serve(self._serve)

    def _serve(self, wire: Wire) -> None:
        while True:
            request = wire.read_request()
            self.requests.append(request)
            response = self.handlers[request.target.partition("?")[0]](request)
            wire.send(response)
            if b"Connection: close" in response or not response:
                wire.close()
                return

    def set_response(self, path: str, *lines: str, body: bytes = b"body", status: int = 200) -> None:
        head = "".join(f"{line}\r\n" for line in lines)
        response = f"HTTP/1.1 {status} OK\r\n{head}Content-Length: {len(body)}\r\n\r\n".encode() + body
        self.handlers[path] = lambda request: response

    def request_count(self, path: str) -> int:
        return sum(request.target.partition("?")[0] == path for request in self.requests)


@pytest.fixture(scope="module")
def origin() -> Iterator[Origin]:
    origin = Origin()
    yield origin
    origin.upstream.close()


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], origin: Origin) -> Gateway:
    return start_shared_gateway(SETTINGS.format(address=origin.upstream.address), workers=2)


def fetch(gateway: Gateway, target: str, method: str = "GET", host: str = "a.test", **fields: str) -> Message:
    lines = "".join(f"{name.replace('_', '-')}: {value}\r\n" for name, value in fields.items())
    with gateway.connect() as wire:
        wire.send(f"{method} {target} HTTP/1.1\r\nHost: {host}\r\n{lines}\r\n".encode())
        return wire.read_response(method)


def post(gateway: Gateway, path: str, **document: Any) -> tuple[int, Any]:
    connection = http.client.HTTPConnection("127.0.0.1", gateway.control, timeout=SECONDS)
    with contextlib.closing(connection):
        connection.request("POST", path, body=json.dumps(document), headers={"Content-Type": "application/json"})
        response = connection.getresponse()
        return response.status, json.loads(response.read())


def hold_first_response(origin: Origin, path: str) -> tuple[threading.Event, threading.Event]:
    """Make the origin delay its first response for `path`.

    Returns:
        An event that is set when the first request arrives, and an event that the caller sets to release the response.
    """
    began = threading.Event()
    release = threading.Event()

    def respond(request: Message) -> bytes:
        if not began.is_set():
            began.set()
            release.wait(SECONDS)
        return b"HTTP/1.1 200 OK\r\nCache-Control: max-age=100\r\nContent-Length: 2\r\n\r\nok"

    origin.handlers[path] = respond
    return began, release


def test_cached_response_is_served_as_a_hit_by_every_worker(gateway: Gateway, origin: Origin) -> None:
    origin.set_response("/hit", "Cache-Control: max-age=100", "X-Kept: yes", "Connection: X-Hop", "X-Hop: 1", "Age: 7")
    first = fetch(gateway, "/hit")
    assert first["Cache-Status"] == "fastcore; fwd=uri-miss; stored"
    hits = [fetch(gateway, "/hit") for _ in range(20)]
    (stored_date,) = hits[0].fields.all("Date")
    (first_date,) = first.fields.all("Date")
    # The gateway reads the clock separately for the entry and for the first response, and a second can end in between.
    assert abs(parsedate_to_datetime(first_date) - parsedate_to_datetime(stored_date)).total_seconds() <= 1
    for again in hits:
        assert again.body == b"body"
        assert re.fullmatch(r"fastcore; hit; ttl=\d+", again["Cache-Status"] or "")
        assert 7 <= int(again["Age"] or "") <= 60
        assert again["X-Kept"] == "yes"
        assert again["X-Hop"] is None
        assert again["Via"] == "1.1 fastcore"
        assert again.fields.all("Date") == [stored_date]
    assert origin.request_count("/hit") == 1
    # Each worker flushes its own access log buffer, so the lines can arrive in any order.
    assert sorted(gateway.access_of("/hit")["cache"] for _ in range(21)) == ["hit"] * 20 + ["miss"]
    metrics = gateway.metrics()
    assert metrics["cache_hits_total"] >= 20
    assert metrics["cache_stored_total"] >= 1


def test_cache_key_includes_host_port_and_query(gateway: Gateway, origin: Origin) -> None:
    """A response for one host must never be served for another (CVE-2026-2836)."""
    origin.handlers["/key"] = lambda request: (
        b"HTTP/1.1 200 OK\r\nCache-Control: max-age=100\r\nContent-Length: %d\r\n\r\n%s"
        % (len(request["Host"] or ""), (request["Host"] or "").encode())
    )
    assert fetch(gateway, "/key", host="a.test").body == b"a.test"
    assert fetch(gateway, "/key", host="b.test").body == b"b.test"
    assert fetch(gateway, "/key", host="a.test:81").body == b"a.test:81"
    assert fetch(gateway, "/key", host="A.test").body == b"a.test", "hosts must be compared case-insensitively"
    assert fetch(gateway, "/key?x", host="a.test").body == b"a.test"
    assert origin.request_count("/key") == 4
    fetch(gateway, "/key", host="c.test", X_Forwarded_Host="a.test", X_Forwarded_Scheme="https")
    assert fetch(gateway, "/key", host="c.test").body == b"c.test"


def test_bodies_up_to_max_body_are_cached_and_support_ranges(gateway: Gateway, origin: Origin) -> None:
    for size in (0, 1, 2047, 2048, 2049, 60_000, 65_536, 200_000, 499_000):
        body = bytes(i % 251 for i in range(size))
        origin.set_response(f"/size/{size}", "Cache-Control: max-age=100", body=body)
        for _ in range(3):
            assert fetch(gateway, f"/size/{size}").body == body
        assert origin.request_count(f"/size/{size}") == 1, size
        part = fetch(gateway, f"/size/{size}", Range="bytes=10-99999")
        if size > 10:
            assert part.status == 206
            assert part.body == body[10:100_000]
            assert part["Content-Range"] == f"bytes 10-{min(size, 100_000) - 1}/{size}"
        else:
            assert part.status == 416
    origin.set_response("/size/large", "Cache-Control: max-age=100", body=b"x" * 600_000)
    assert len(fetch(gateway, "/size/large").body) == 600_000
    assert fetch(gateway, "/size/large")["Cache-Status"] == "fastcore; fwd=uri-miss; detail=too-large"


def test_response_of_unknown_length_is_stored_only_if_complete_and_within_max_body(
    gateway: Gateway, origin: Origin
) -> None:
    chunks = b"".join(b"%x\r\n%s\r\n" % (n, b"c" * n) for n in (1, 5000, 70_000, 3))
    head = b"HTTP/1.1 200 OK\r\nCache-Control: max-age=100\r\n"
    origin.handlers["/chunked"] = lambda request: head + b"Transfer-Encoding: chunked\r\n\r\n" + chunks + b"0\r\n\r\n"
    origin.handlers["/closed"] = lambda request: head + b"Connection: close\r\n\r\n" + b"z" * 30_000
    for path, size in (("/chunked", 75_004), ("/closed", 30_000)):
        assert len(fetch(gateway, path).body) == size
        again = fetch(gateway, path)
        assert (len(again.body), again["Content-Length"]) == (size, str(size))
        assert origin.request_count(path) == 1
    origin.handlers["/cut"] = lambda request: head + b"Content-Length: 100\r\nConnection: close\r\n\r\n" + b"half"
    for count in (1, 2):
        with gateway.connect() as wire:
            wire.send(b"GET /cut HTTP/1.1\r\nHost: a.test\r\n\r\n")
            with pytest.raises((AssertionError, ConnectionResetError)):
                wire.read_response()
        assert origin.request_count("/cut") == count
    origin.handlers["/grows"] = lambda request: (
        head + b"Transfer-Encoding: chunked\r\n\r\n" + b"ffff\r\n%s\r\n" % (b"g" * 0xFFFF) * 9 + b"0\r\n\r\n"
    )
    for _ in range(2):
        assert len(fetch(gateway, "/grows").body) == 9 * 0xFFFF
    assert origin.request_count("/grows") == 2, "a chunked body that grows beyond max_body must not be stored"


def test_slow_client_receives_complete_large_cached_body(gateway: Gateway, origin: Origin) -> None:
    body = bytes(i % 253 for i in range(490_000))
    origin.set_response("/slow", "Cache-Control: max-age=100", body=body)
    origin.set_response("/hit2", "Cache-Control: max-age=100")
    fetch(gateway, "/slow")
    with gateway.connect(receive_buffer=4096) as wire:
        wire.send(b"GET /slow HTTP/1.1\r\nHost: a.test\r\n\r\nGET /hit2 HTTP/1.1\r\nHost: a.test\r\n\r\n")
        assert wire.read_response().body == body
        assert wire.read_response().body == b"body"
    assert origin.request_count("/slow") == 1


# --- Variants ---------------------------------------------------------------------------------------------------------


def test_vary_stores_one_variant_per_header_combination(gateway: Gateway, origin: Origin) -> None:
    def respond(request: Message) -> bytes:
        text = f"{request['Accept-Language']}/{request['X-Two']}".encode()
        return (
            b"HTTP/1.1 200 OK\r\nCache-Control: max-age=100\r\nVary: Accept-Language, x-two\r\nContent-Length: %d\r\n\r\n%s"
            % (
                len(text),
                text,
            )
        )

    origin.handlers["/vary"] = respond
    for _ in range(3):
        assert fetch(gateway, "/vary", Accept_Language="de").body == b"de/None"
        assert fetch(gateway, "/vary", Accept_Language="en").body == b"en/None"
        assert fetch(gateway, "/vary", Accept_Language="de", X_Two="2").body == b"de/2"
        assert fetch(gateway, "/vary").body == b"None/None"
    assert origin.request_count("/vary") == 4
    assert fetch(gateway, "/vary", Accept_Language="fr")["Cache-Status"] == "fastcore; fwd=vary-miss; stored"
    assert post(gateway, "/cache/purge", url="http://a.test/vary")[0] == 200
    assert fetch(gateway, "/vary", Accept_Language="de").body == b"de/None"
    assert fetch(gateway, "/vary", Accept_Language="en").body == b"en/None"
    assert origin.request_count("/vary") == 7, "the purge must remove all variants of the URL"


def test_header_transforms_and_cors_are_applied_per_request_on_hits(gateway: Gateway, origin: Origin) -> None:
    origin.set_response("/edited", "Cache-Control: max-age=100")
    ids = set()
    for name in ("a", "b", "c"):
        response = fetch(gateway, "/edited", Origin=f"https://{name}.test")
        ids.add(response["X-Id"])
        assert response["Access-Control-Allow-Origin"] == (None if name == "c" else f"https://{name}.test")
    assert len(ids) == 3
    assert origin.request_count("/edited") == 1


# --- Revalidation and stale responses ---------------------------------------------------------------------------------


def test_stale_entry_is_revalidated_and_updated_by_304(gateway: Gateway, origin: Origin) -> None:
    def respond(request: Message) -> bytes:
        if request["If-None-Match"] == '"v1"':
            return b'HTTP/1.1 304 Not Modified\r\nCache-Control: max-age=100\r\nX-New: 1\r\nETag: "v1"\r\n\r\n'
        return b'HTTP/1.1 200 OK\r\nCache-Control: max-age=0\r\nX-New: 0\r\nETag: "v1"\r\nContent-Length: 3\r\n\r\nold'

    origin.handlers["/valid"] = respond
    assert fetch(gateway, "/valid")["X-New"] == "0"
    second = fetch(gateway, "/valid", If_None_Match='"other"')
    assert (second.status, second.body, second["X-New"]) == (200, b"old", "1")
    assert second["Cache-Status"] == "fastcore; fwd=stale; fwd-status=304; stored"
    third = fetch(gateway, "/valid")
    assert (third.body, third["X-New"]) == (b"old", "1")
    assert third["Cache-Status"] is not None
    assert "hit" in third["Cache-Status"]
    assert origin.request_count("/valid") == 2
    assert fetch(gateway, "/valid", If_None_Match='W/"v1"').status == 304
    assert origin.request_count("/valid") == 2


@pytest.mark.parametrize("failure", ["status", "connection"])
def test_stale_if_error_serves_stale_entry_unless_must_revalidate(
    gateway: Gateway, origin: Origin, failure: str
) -> None:
    path = f"/sie/{failure}"
    origin.set_response(path, "Cache-Control: max-age=10, stale-if-error=100", "Age: 20")
    assert fetch(gateway, path).status == 200
    bad = b"HTTP/1.1 503 No\r\nContent-Length: 3\r\n\r\nbad" if failure == "status" else b""
    origin.handlers[path] = lambda request: bad
    stale = fetch(gateway, path)
    assert (stale.status, stale.body) == (200, b"body")
    assert "detail=stale-if-error" in (stale["Cache-Status"] or "")
    origin.set_response(path + "/none", "Cache-Control: max-age=10, must-revalidate, stale-if-error=100", "Age: 20")
    assert fetch(gateway, path + "/none").status == 200
    origin.handlers[path + "/none"] = lambda request: bad
    assert fetch(gateway, path + "/none").status in (502, 503)


# --- Collapsing -------------------------------------------------------------------------------------------------------


def test_concurrent_misses_are_collapsed_into_one_fetch(gateway: Gateway, origin: Origin) -> None:
    release = threading.Event()

    def respond(request: Message) -> bytes:
        release.wait(SECONDS)
        return b"HTTP/1.1 200 OK\r\nCache-Control: max-age=100\r\nContent-Length: 3\r\n\r\none"

    origin.handlers["/many"] = respond
    before = gateway.metrics()["cache_collapsed_total"]
    responses: list[Message] = []
    threads = [threading.Thread(target=lambda: responses.append(fetch(gateway, "/many"))) for _ in range(12)]
    for thread in threads:
        thread.start()
    eventually(lambda: gateway.metrics()["cache_collapsed_total"] - before == 11, "eleven requests are waiting")
    release.set()
    for thread in threads:
        thread.join(SECONDS)
    assert [respond.body for respond in responses] == [b"one"] * 12
    assert origin.request_count("/many") == 1
    assert sum("collapsed" in (respond["Cache-Status"] or "") for respond in responses) == 11


def test_requests_for_uncacheable_url_are_not_collapsed(gateway: Gateway, origin: Origin) -> None:
    origin.set_response("/private", "Cache-Control: private")
    assert fetch(gateway, "/private")["Cache-Status"] == "fastcore; fwd=uri-miss; detail=private"
    release = threading.Event()
    held = [0]

    def respond(request: Message) -> bytes:
        held[0] += 1
        release.wait(SECONDS)
        return b"HTTP/1.1 200 OK\r\nCache-Control: private\r\nContent-Length: 0\r\n\r\n"

    origin.handlers["/private"] = respond
    threads = [threading.Thread(target=lambda: fetch(gateway, "/private")) for _ in range(6)]
    for thread in threads:
        thread.start()
    assert eventually(lambda: held[0] == 6, "all six requests have reached the origin")
    release.set()
    for thread in threads:
        thread.join(SECONDS)


def test_client_disconnect_during_cache_fill_does_not_block_next_request(gateway: Gateway, origin: Origin) -> None:
    began, release = hold_first_response(origin, "/leaves")
    with gateway.connect() as wire:
        wire.send(b"GET /leaves HTTP/1.1\r\nHost: a.test\r\n\r\n")
        assert began.wait(SECONDS)
        wire.reset()
    assert fetch(gateway, "/leaves").body == b"ok"
    release.set()


def test_worker_killed_during_cache_fill_does_not_block_next_request(
    start_gateway: Callable[..., Gateway], origin: Origin
) -> None:
    gateway = start_gateway(
        SETTINGS.format(address=origin.upstream.address).replace("WAIT_SECONDS = 3", "WAIT_SECONDS = 1"), workers=1
    )
    began, release = hold_first_response(origin, "/killed")
    with gateway.connect() as wire:
        wire.send(b"GET /killed HTTP/1.1\r\nHost: a.test\r\n\r\n")
        assert began.wait(SECONDS)
        os.kill(gateway.worker, signal.SIGKILL)
        assert wire.ended()
    assert eventually(lambda: try_get(gateway, "/killed"), "the replacement worker responds") == b"ok"
    release.set()


def try_get(gateway: Gateway, path: str) -> bytes | None:
    try:
        return fetch(gateway, path).body
    except OSError, AssertionError:  # The replacement worker has not started yet.
        return None


# --- Purging ----------------------------------------------------------------------------------------------------------


def test_purge_by_url_prefix_or_tag_removes_only_matching_entries(gateway: Gateway, origin: Origin) -> None:
    paths = ("/shop/a", "/shop/b/c", "/shop", "/other")
    for path in paths:
        origin.set_response(
            path, "Cache-Control: max-age=100, stale-while-revalidate=100", f"Cache-Tag: t{path[-1]}, all-of-them"
        )

    def fetched(**purge: Any) -> list[str]:
        """Purge, request every path, and return the paths that reached the origin."""
        status, response = post(gateway, "/cache/purge", **purge)
        assert status == 200, response
        before = {path: origin.request_count(path) for path in paths}
        for path in paths:
            assert fetch(gateway, path).status == 200
        gateway.wait_idle()
        return [path for path in paths if origin.request_count(path) > before[path]]

    fetched(all=True)
    assert fetched(url="http://a.test/nowhere") == []
    assert fetched(url="http://a.test/shop/a") == ["/shop/a"]
    assert fetched(url="https://a.test:8443/shop/a") == ["/shop/a"]
    assert fetched(url="http://b.test/shop/a") == []
    assert fetched(prefix="http://a.test/shop/") == ["/shop/a", "/shop/b/c"]
    assert fetched(prefix="http://A.test/shop/b/") == ["/shop/b/c"]
    assert fetched(tag="tc") == ["/shop/b/c"]
    assert fetched(tag="all-of-them") == list(paths)
    assert fetched(prefix="http://a.test/") == list(paths)
    assert fetched(all=True) == list(paths)
    count = origin.request_count("/shop/a")
    assert set(fetched(url="http://a.test/shop/a", soft=True)) <= {"/shop/a"}
    eventually(lambda: origin.request_count("/shop/a") == count + 1, "the background refresh")
    for bad in (
        {},
        {"url": "nowhere"},
        {"url": "http://a.test/", "tag": "x"},
        {"prefix": "http://a.test/shop"},
        {"x": 1},
        {"all": "false"},
    ):
        assert post(gateway, "/cache/purge", **bad)[0] == 400, bad
    status, stats = gateway.get("/cache")
    assert status == 200
    assert stats["bytes"] <= stats["capacity"]


def test_response_in_flight_during_purge_is_not_stored(gateway: Gateway, origin: Origin) -> None:
    began = threading.Event()
    release = threading.Event()

    def respond(request: Message) -> bytes:
        began.set()
        release.wait(SECONDS)
        return b"HTTP/1.1 200 OK\r\nCache-Control: max-age=100\r\nContent-Length: 3\r\n\r\nold"

    origin.handlers["/race"] = respond
    thread = threading.Thread(target=lambda: fetch(gateway, "/race"))
    thread.start()
    assert began.wait(SECONDS)
    assert post(gateway, "/cache/purge", url="http://a.test/race")[0] == 200
    release.set()
    thread.join(SECONDS)
    origin.set_response("/race", "Cache-Control: max-age=100", body=b"new")
    assert fetch(gateway, "/race").body == b"new"


def test_successful_post_invalidates_its_url_and_same_origin_locations(gateway: Gateway, origin: Origin) -> None:
    for path in ("/thing", "/thing/1", "/thing/2"):
        origin.set_response(path, "Cache-Control: max-age=100")

    def change(status: int, *lines: str) -> None:
        get = origin.handlers["/thing"]
        origin.set_response("/thing", *lines, body=b"", status=status)
        assert fetch(gateway, "/thing", method="POST", Content_Length="0").status == status
        origin.handlers["/thing"] = get

    def cached(path: str) -> bool:
        before = origin.request_count(path)
        fetch(gateway, path)
        return origin.request_count(path) == before

    for path in ("/thing", "/thing/1", "/thing/2"):
        cached(path)
    assert cached("/thing")
    change(500)
    assert cached("/thing"), "an error response must not invalidate the entry (RFC 9111, section 4.4)"
    change(200)
    assert not cached("/thing")
    change(201, "Location: /thing/1", "Content-Location: http://a.test/thing/2")
    assert not cached("/thing")
    assert not cached("/thing/1")
    assert not cached("/thing/2")
    change(303, "Location: http://b.test/thing/1")
    assert cached("/thing/1"), "a Location on another origin must not invalidate the entry"


def test_full_cache_evicts_entries_to_stay_within_capacity(gateway: Gateway, origin: Origin) -> None:
    for n in range(150):
        origin.set_response(f"/fill/{n}", "Cache-Control: max-age=1000", body=b"f" * 100_000)
        assert fetch(gateway, f"/fill/{n}").status == 200
    stats = gateway.get("/cache")[1]
    assert stats["bytes"] <= stats["capacity"]
    assert stats["evictions"] > 0
    assert fetch(gateway, "/fill/149")["Cache-Status"] != "fastcore; fwd=uri-miss; stored"


def test_cache_tags_survive_revalidation(gateway: Gateway, origin: Origin) -> None:
    def respond(request: Message) -> bytes:
        if request["If-None-Match"]:
            return b"HTTP/1.1 304 Not Modified\r\nCache-Control: max-age=100\r\n\r\n"
        return b'HTTP/1.1 200 OK\r\nCache-Control: max-age=0\r\nETag: "v"\r\nCache-Tag: kept\r\nContent-Length: 2\r\n\r\nok'

    origin.handlers["/kept"] = respond
    for _ in range(3):
        assert fetch(gateway, "/kept").body == b"ok"
    assert origin.request_count("/kept") == 2
    assert post(gateway, "/cache/purge", tag="kept")[0] == 200
    assert fetch(gateway, "/kept")["Cache-Status"] == "fastcore; fwd=uri-miss; stored"


def test_304_with_no_store_does_not_refresh_entry(gateway: Gateway, origin: Origin) -> None:
    def respond(request: Message) -> bytes:
        if request["If-None-Match"]:
            return b"HTTP/1.1 304 Not Modified\r\nCache-Control: no-store\r\n\r\n"
        return b'HTTP/1.1 200 OK\r\nCache-Control: max-age=0\r\nETag: "v"\r\nContent-Length: 2\r\n\r\nok'

    origin.handlers["/forbids"] = respond
    for count in (1, 2, 3):
        assert fetch(gateway, "/forbids").body == b"ok"
        assert origin.request_count("/forbids") == count


def test_reload_adds_a_cache_but_refuses_to_resize_it(start_gateway: Callable[..., Gateway], origin: Origin) -> None:
    text = f'upstreams: {{u: {{targets: ["{origin.upstream.address}"]}}}}\nroutes: [{{path: /, upstream: u%s}}]\n'
    gateway = start_gateway(text % "")
    origin.set_response("/late", "Cache-Control: max-age=100")
    gateway.write(text % ", cache: true")
    gateway.wait_log("configuration 2 is active")
    gateway.write(text % ", cache: {max_body: 4MB}")
    gateway.wait_log("raising cache.max_body above")
    gateway.write("cache: {memory: 2GB}\n" + text % ", cache: true")
    gateway.wait_log("changing cache.memory needs a restart")
    for _ in range(2):
        assert fetch(gateway, "/late").status == 200
    assert origin.request_count("/late") == 1


def test_route_without_cache_always_forwards_to_the_upstream(gateway: Gateway, origin: Origin) -> None:
    origin.set_response("/plain", "Cache-Control: max-age=100")
    for _ in range(2):
        assert fetch(gateway, "/plain")["Cache-Status"] is None
    assert origin.request_count("/plain") == 2
