"""Background revalidation (G24), and collapsed requests whose leader leaves or stalls."""

import contextlib
import gzip
import os
import re
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import trustme

from tests.gateway.support.cache_site import SHARED, Site, is_hit
from tests.gateway.support.cache_users import ANN, AUTH, BOB
from tests.gateway.support.config_api import put
from tests.gateway.support.process import Gateway
from tests.support.http1 import Message, Wire, build_response, get
from tests.support.ports import free_ports
from tests.support.processes import children
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS, eventually

STALE = ("Cache-Control: max-age=600, stale-while-revalidate=6000", "Age: 700", 'ETag: "1"')
NEW = build_response(b"new", SHARED, "Connection: close")
NOT_MODIFIED = b"HTTP/1.1 304 Not Modified\r\nConnection: close\r\n%s\r\n"
ROUTES = """\
access_log: "-"
cache: {memory: 256MB}
routes:
  - {path: /user, upstream: u, auth: users, cache: {per_user: true}, rewrite: {host: upstream}}
  - {path: /total, upstream: u, cache: true, timeouts: {total: 2s}}
# constant: cache.RouteCache.WAIT_SECONDS = 3600
  - {path: /wait, upstream: u, cache: {max_body: 16MB}}
  - {path: /, upstream: u, cache: true, compress: true}
"""


class ManualUpstream:
    """An upstream that hands each request to the test. Its responses must have `Connection: close`."""

    def __init__(self) -> None:
        self.server = RawUpstream()
        self.settings = f"{AUTH}{ROUTES}upstreams: {{u: {{targets: ['{self.server.address}']}}}}\n"

    @contextlib.contextmanager
    def request(self) -> Iterator[tuple[Wire, Message]]:
        with self.server.accept() as wire:
            yield wire, wire.read_request()

    def respond(self, response: bytes) -> Message:
        with self.request() as (wire, request):
            finish(wire, response)
        return request

    def fill(self, site: Site, target: str = "/x", *lines: str) -> None:
        """Store a stale response."""
        with site.send(target, *lines) as client:
            self.respond(build_response(b"old", *STALE, "Vary: X-A", "Connection: close"))
            client.read_response()

    @contextlib.contextmanager
    def refresh(self, site: Site, target: str = "/x") -> Iterator[Wire]:
        """Start the refresh of a stale response, and yield its upstream connection."""
        self.fill(site, target)
        assert site.request(target).body == b"old"
        with self.request() as (wire, _):
            yield wire


def finish(wire: Wire, response: bytes) -> None:
    """Send the response, and wait until the gateway has closed the connection."""
    with contextlib.suppress(ConnectionError):
        wire.send(response)
        assert wire.ended()


def cached(site: Site, target: str = "/x", *lines: str) -> bytes | None:
    response = site.request(target, "Cache-Control: only-if-cached", *lines)
    return response.body if is_hit(response) else None


@pytest.fixture(scope="module")
def manual() -> Iterator[ManualUpstream]:
    manual = ManualUpstream()
    yield manual
    manual.server.close()


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], manual: ManualUpstream) -> Gateway:
    return start_shared_gateway(manual.settings, token=True)


def test_stale_response_is_immediate_and_one_refresh_outlives_the_client(site: Site, manual: ManualUpstream) -> None:
    manual.fill(site)
    with site.send("/x") as client:
        for _ in range(5):
            stale = client.read_response()
            assert stale.body == b"old"
            assert re.fullmatch(r"fastcore; hit; ttl=-\d+", stale["Cache-Status"] or "")
            client.send(get("/x", f"Host: {site.host}"))
        client.reset()
    manual.respond(NEW)
    assert site.request("/x").body == b"new"
    assert manual.server.no_pending_connection()


def test_s_maxage_yields_to_the_origins_permission_to_serve_stale(site: Site, manual: ManualUpstream) -> None:
    with site.send("/x") as client:
        control = "Cache-Control: s-maxage=3, stale-while-revalidate=600"
        manual.respond(build_response(b"old", control, "Age: 5", "Connection: close"))
        client.read_response()
    assert site.request("/x").body == b"old"
    manual.respond(build_response(b"new", "Cache-Control: s-maxage=60, stale-while-revalidate", "Connection: close"))
    assert cached(site) == b"new"


def test_refresh_has_the_identity_and_variant_but_not_the_conditions_of_its_client(
    site: Site, manual: ManualUpstream
) -> None:
    for user in (ANN, BOB):
        manual.fill(site, "/user", user, "X-A: 1")
    assert site.request("/user", ANN, "X-A: 1", "Range: bytes=0-0", 'If-None-Match: "0"').body == b"o"
    for response, condition in ((NOT_MODIFIED % b'ETag: "other"\r\n', '"1"'), (NEW, None)):
        seen = manual.respond(response)
        assert (seen["X-User"], seen["X-A"], seen["Host"]) == ("ann", "1", manual.server.address)
        assert (seen["X-Key"], seen["Range"], seen["If-None-Match"]) == (None, None, condition)
    assert [cached(site, "/user", user, "X-A: 1") for user in (ANN, BOB)] == [b"new", b"old"]


def test_304_makes_the_entry_fresh(site: Site, manual: ManualUpstream) -> None:
    with manual.refresh(site) as wire:
        finish(wire, NOT_MODIFIED % b"")
    assert re.fullmatch(r"fastcore; hit; ttl=\d+", site.request("/x")["Cache-Status"] or "")


def test_large_compressed_response_is_stored(site: Site, manual: ManualUpstream) -> None:
    body = os.urandom(900_000)
    with manual.refresh(site) as wire:
        finish(wire, build_response(gzip.compress(body), SHARED, "Content-Encoding: gzip", "Connection: close"))
    assert gzip.decompress(cached(site, "/x", "Accept-Encoding: gzip") or b"") == body


@pytest.mark.parametrize(
    ("name", "response"),
    [
        ("503", NEW.replace(b"200", b"503")),
        ("429", NEW.replace(b"200", b"429")),
        ("cut", NEW[:-1]),
        ("junk", b"?\r\n\r\n"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_failed_refresh_keeps_the_entry_and_is_reported(
    site: Site, manual: ManualUpstream, name: str, response: bytes
) -> None:
    gateway = site.gateway
    path = f"/{name}"
    before = gateway.metrics()["cache_refreshes_failed_total"]
    with manual.refresh(site, path) as wire:
        wire.send(response)
    assert [gateway.access_of(path)["cache"] for _ in range(3)] == ["miss", "stale", "refresh"]
    assert gateway.metrics()["cache_refreshes_failed_total"] == before + 1
    assert site.request(path).body == b"old"
    manual.respond(NEW)
    assert cached(site, path) == b"new"


@pytest.mark.parametrize(
    "response",
    [
        b"HTTP/1.1 404 Not Found\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nCache-Control: private\r\n\r\n",
        NOT_MODIFIED % b"Cache-Control: no-store\r\n",
        f"HTTP/1.1 200 OK\r\n{SHARED}\r\n\r\n".encode() + bytes(2 << 20),
    ],
    ids=["gone", "private", "no-store", "endless"],
)
def test_uncacheable_response_ends_the_refresh_and_removes_the_entry(
    site: Site, manual: ManualUpstream, response: bytes
) -> None:
    with manual.refresh(site) as wire:
        finish(wire, response)
    assert cached(site) is None


@pytest.mark.parametrize("response", [NEW, NOT_MODIFIED % b""], ids=["200", "304"])
def test_refresh_does_not_undo_a_purge(site: Site, manual: ManualUpstream, response: bytes) -> None:
    with manual.refresh(site) as wire:
        site.purge(url=f"http://{site.host}/x")
        finish(wire, response.replace(b"\r\n", b"\r\nVary: X-A\r\n", 1))
    assert cached(site) is None


@pytest.mark.parametrize("sent", [0, -1])
def test_refresh_does_not_replace_a_newer_response(site: Site, manual: ManualUpstream, sent: int) -> None:
    with manual.refresh(site) as wire:
        wire.send(NEW[:sent])
        with site.send("/x", "Cache-Control: no-cache"):
            manual.respond(NEW.replace(b"new", b"top"))
        finish(wire, NEW[sent:])
    assert cached(site) == b"top"


def test_number_of_refreshes_is_limited(site: Site, manual: ManualUpstream) -> None:
    with contextlib.ExitStack() as stack:
        wires = [stack.enter_context(manual.refresh(site, f"/x{number}")) for number in range(64)]
        manual.fill(site)
        assert "detail=refresh-skipped" in (site.request("/x")["Cache-Status"] or "")
        for wire in wires:
            finish(wire, NEW)
    assert site.hits("/x")
    manual.respond(NEW)


def test_refresh_finishes_across_a_reload(site: Site, manual: ManualUpstream) -> None:
    with manual.refresh(site) as wire:
        assert put(site.gateway, manual.settings.replace("total: 2s", "total: 3s"))[0] == 200
        finish(wire, NEW)
    assert cached(site) == b"new"


@pytest.mark.full
def test_refresh_works_with_http2_and_tls_on_both_sides(
    start_gateway: Callable[..., Gateway], manual: ManualUpstream, tmp_path: Path
) -> None:
    """The gateway is its own HTTP/2 upstream."""
    authority = trustme.CA()
    (port,) = free_ports(1)
    ca = tmp_path / "ca.pem"
    pem = tmp_path / "server.pem"
    authority.cert_pem.write_to_path(ca)
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pem)
    gateway = start_gateway(f"""\
tls: {{listen: ['127.0.0.1:{port}'], certificates: [{{file: {pem}, key: {pem}}}]}}
upstreams:
  itself: {{targets: ['127.0.0.1:{port}'], http2: true, tls: {{ca_file: {ca}}}}}
  u: {{targets: ['{manual.server.address}']}}
routes: [{{path: /x, upstream: itself, cache: true, rewrite: {{path: /inner}}}}, {{path: /inner, upstream: u}}]
""")

    def fetch() -> bytes:
        command = ["curl", "-s", "--noproxy", "*", "--cacert", str(ca), "-w", " %{http_version}"]
        return subprocess.check_output([*command, f"https://127.0.0.1:{port}/x"], timeout=SECONDS)

    threading.Thread(target=manual.respond, args=(build_response(b"old", *STALE, "Connection: close"),)).start()
    assert [fetch(), fetch()] == [b"old 2", b"old 2"]
    manual.respond(NEW)
    gateway.wait_idle()
    assert fetch() == b"new 2"


@pytest.mark.full
def test_refresh_ends_at_the_total_timeout(site: Site, manual: ManualUpstream) -> None:
    with manual.refresh(site, "/total") as wire:
        finish(wire, NEW[:-1])
    assert cached(site, "/total") == b"old"


@pytest.mark.full
def test_slow_refresh_stays_the_only_one_until_its_worker_is_killed(
    start_gateway: Callable[..., Gateway], manual: ManualUpstream
) -> None:
    site = Site(start_gateway(manual.settings, workers=2))
    with manual.refresh(site) as wire:
        deadline = time.monotonic() + 6  # Longer than a claim that is not extended.
        eventually(lambda: site.hits("/x") and time.monotonic() > deadline, "the first claim has expired")
        assert manual.server.no_pending_connection()
        for worker in children(site.gateway.process.pid):
            os.kill(worker, signal.SIGKILL)
        finish(wire, b"")
    eventually(lambda: site.hits("/x") and not manual.server.no_pending_connection(), "another refresh starts")
    with manual.server.wires[-1]:
        assert site.gateway.stop() == 0  # Shutdown does not wait for the refresh.


@contextlib.contextmanager
def waiting(site: Site) -> Iterator[list[Wire]]:
    """Send three requests that wait for another one's response."""
    before = site.gateway.metrics()["cache_collapsed_total"]
    with contextlib.ExitStack() as stack:
        wires = [stack.enter_context(site.send("/wait")) for _ in range(3)]
        eventually(lambda: site.gateway.metrics()["cache_collapsed_total"] == before + 3, "the requests wait")
        yield wires
    assert site.hits("/wait")


@pytest.mark.parametrize("started", [False, True])
def test_one_waiting_request_takes_over_when_the_leader_leaves(
    site: Site, manual: ManualUpstream, started: bool
) -> None:
    with site.send("/wait") as leader, manual.request() as (wire, _):
        if started:
            wire.send(build_response(b"cut", SHARED, "Vary: X-A")[:-1])
            leader.read_head()
        with waiting(site) as waiters:
            leader.close()
            manual.respond(NEW)
            assert [waiter.read_response().body for waiter in waiters] == [b"new"] * 3


def test_one_waiting_request_takes_over_when_an_unbuffered_leader_stalls(site: Site, manual: ManualUpstream) -> None:
    body = bytes(15 << 20)
    with site.send("/wait") as leader, manual.request() as (wire, _), waiting(site) as waiters:
        sender = threading.Thread(
            target=finish, args=(wire, build_response(body, SHARED, "Connection: close", "X-Accel-Buffering: no"))
        )
        sender.start()
        manual.respond(NEW)
        assert [waiter.read_response().body for waiter in waiters] == [b"new"] * 3
        assert leader.read_response().body == body
        sender.join(SECONDS)


def test_waiting_requests_share_the_buffered_response_of_a_stalled_leader(site: Site, manual: ManualUpstream) -> None:
    body = bytes(15 << 20)
    with site.send("/wait") as leader, manual.request() as (wire, _), waiting(site) as waiters:
        finish(wire, build_response(body, SHARED, "Connection: close"))
        assert all(client.read_response().body == body for client in [*waiters, leader])
    assert manual.server.no_pending_connection()
