"""One address gets a bounded share of a worker's memory, disk space and connections, and others are served."""

import base64
import contextlib
import os
import resource
import select
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.gateway.support import http2_frames as h2
from tests.gateway.support.process import HOOKS_DIRECTORY, Gateway
from tests.support.http1 import Wire, build_response, get
from tests.support.sanitizers.environment import ASAN
from tests.support.small_disk import SmallDisk
from tests.support.upstream import RawUpstream
from tests.support.waiting import eventually

MB = 1 << 20
TEXT = base64.b64encode(os.urandom(3 * MB // 4))
RESPONSE = build_response(TEXT, "Content-Type: text/plain")
ABUSER = "127.0.0.2"
SETTINGS = """
hooks: {directory: %(hooks)s}
upstreams: {u: {targets: ['%(upstream)s']}, stalled: {targets: ['%(stalled)s'], max_connections: 1, max_pending: 9999}}
routes:
  - {path: /static/, static: %(files)s}
  - {path: /compressed/, static: %(files)s, compress: true}
  - {path: /cached/, upstream: u, cache: {default_ttl: 1h}}
  - {path: /streamed/, upstream: u, buffering: false, compress: true}
  - {path: /hook/, upstream: u, hooks: {on_request: 'hook_functions:mark', request_body: 1MB}}
  - {path: /stalled/, upstream: stalled, buffering: false}
  - {path: /, upstream: u}
"""
# nghttp2 allocates twice the announced length of a Huffman-coded value, which is 32,000 bytes here.
UNFINISHED_BLOCK = (
    h2.PREFACE
    + h2.Client.bytes_of(h2.SETTINGS, 0, 0)
    + h2.Client.bytes_of(h2.HEADERS, 0, 1, b"\0\1a\xff\x81\xf9\1" + bytes(16_000))
    + h2.Client.bytes_of(h2.CONTINUATION, 0, 1, bytes(15_990))
)
Start = Callable[..., Gateway]


def send_text(wire: Wire) -> None:
    while True:
        wire.read_request()
        wire.send(RESPONSE)


@pytest.fixture
def start(start_gateway: Start, make_upstream: Callable[..., RawUpstream], tmp_path: Path) -> Start:
    (files := tmp_path / "files").mkdir()
    (files / "a.txt").write_bytes(TEXT)
    addresses = {"upstream": make_upstream().serve(send_text).address, "stalled": make_upstream().address}
    return lambda more="": start_gateway(SETTINGS % {"hooks": HOOKS_DIRECTORY, "files": files, **addresses} + more)


@pytest.fixture
def stack() -> Iterator[contextlib.ExitStack]:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, 65_536), hard))
    with contextlib.ExitStack() as stack:
        yield stack
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def leave_unread(wire: Wire, path: str, window: int = 0, *more: tuple[str, str]) -> None:
    client = h2.Client(wire, auto_window=False, settings={h2.INITIAL_WINDOW_SIZE: window})
    fields = [h2.request(f"{path}a.txt?{i}", ("accept-encoding", "br, gzip"), *more) for i in range(128)]
    wire.send(b"".join(client.head(client.new_stream(), each) for each in fields))
    for _ in fields:
        if client.until(lambda frame: frame.type in (h2.HEADERS, h2.RST_STREAM)).type == h2.RST_STREAM:
            break  # The share is used up, and the remaining refusals are delayed.


def leave_unfinished(wire: Wire, path: str) -> None:
    client = h2.Client(wire)
    client.until(lambda frame: frame.type == h2.SETTINGS)
    for _ in range(16):
        stream = client.send_request(h2.request(path, method="POST"), ends=False)
        for _ in range(4):
            client.data(stream, bytes(16_000))


ATTACKS: dict[str, tuple[int, Callable[[Wire], None]]] = {
    "static": (96, lambda wire: leave_unread(wire, "/static/")),
    "static with a window": (32, lambda wire: leave_unread(wire, "/static/", MB)),
    "compressed": (16, lambda wire: leave_unread(wire, "/compressed/")),
    "compressed with a window": (16, lambda wire: leave_unread(wire, "/compressed/", 1)),
    "cached": (8, lambda wire: leave_unread(wire, "/cached/")),
    "proxied": (8, lambda wire: leave_unread(wire, "/")),
    "streamed": (8, lambda wire: leave_unread(wire, "/streamed/")),
    "uploads": (300, lambda wire: leave_unfinished(wire, "/")),
    "uploads for a hook": (300, lambda wire: leave_unfinished(wire, "/hook/")),
    "uploads for a stalled upstream": (300, lambda wire: leave_unfinished(wire, "/stalled/")),
    "sessions": (8000, lambda wire: wire.send(h2.PREFACE + h2.Client.bytes_of(h2.SETTINGS, 0, 0))),
    "header blocks": (2700, lambda wire: wire.send(UNFINISHED_BLOCK)),
    "headers": (6000, lambda wire: wire.send(b"GET / HTTP/1.1\r\nCookie: " + b"a" * 32_000)),
}


def check_others_are_served(gateway: Gateway, *more: tuple[str, str]) -> None:
    with h2.Client(gateway.connect()) as client:
        paths = ("/static/a.txt", "/compressed/a.txt", "/cached/", "/hook/", "/")
        streams = [client.send_request(h2.request(path, ("cookie", "a" * 9000), *more)) for path in paths]
        streams.append(client.send_request(h2.request("/", *more, method="POST"), ends=False))
        client.body(streams[-1], TEXT)
        responses = [client.read_response(stream) for stream in streams]
        assert [(each.status, each.body == TEXT) for each in responses] == [(200, True)] * len(streams)


@pytest.mark.parametrize(
    "attack", [name if name == "compressed" else pytest.param(name, marks=pytest.mark.full) for name in ATTACKS]
)
def test_one_address_gets_a_fraction_of_the_default_memory_total(
    start: Start, stack: contextlib.ExitStack, attack: str
) -> None:
    gateway = start()
    (connections, abuse) = ATTACKS[attack]
    before = gateway.resident(gateway.worker)
    for _ in range(connections):
        with contextlib.suppress(ConnectionError):
            abuse(stack.enter_context(gateway.connect(ABUSER)))
    check_others_are_served(gateway)
    assert ASAN or gateway.resident(gateway.worker) - before < 200 * MB
    stack.close()
    gauges = ("spool_memory_bytes", "spool_disk_bytes", "spool_files")
    eventually(lambda: not any(map(gateway.metrics().get, gauges)), "empty budgets")


def synchronize(client: h2.Client) -> None:
    client.send(h2.PING, payload=bytes(8))
    client.until(lambda frame: frame.type == h2.PING)


def test_refused_streams_are_reset_late_so_that_retries_cannot_keep_the_worker_busy(
    start: Start, stack: contextlib.ExitStack
) -> None:
    gateway = start("buffering: {total_memory_bytes: 24MB}")
    client = h2.Client(stack.enter_context(gateway.connect(ABUSER)))
    while not gateway.metrics()["over_share_total"]:
        leave_unread(stack.enter_context(gateway.connect(ABUSER)), "/static/")
    for _ in range(8):  # Fill what the 503 responses have freed.
        leave_unread(stack.enter_context(gateway.connect(ABUSER)), "/static/")
    streams = [client.send_request(h2.request("/")) for _ in range(100)]
    resets = [client.until(lambda frame: frame.type == h2.RST_STREAM) for _ in streams]
    assert {frame.code for frame in resets} == {h2.REFUSED_STREAM}
    # Immediate resets would arrive in the order of the requests.
    assert sorted(order := [frame.stream for frame in resets]) == streams != order


@pytest.mark.full
def test_uploads_that_were_admitted_while_empty_cannot_outgrow_the_share(
    start: Start, stack: contextlib.ExitStack
) -> None:
    gateway = start()
    before = gateway.resident(gateway.worker)
    clients = [h2.Client(stack.enter_context(gateway.connect(ABUSER))) for _ in range(300)]
    head = h2.request("/stalled/", method="POST")
    streams = {client: [client.send_request(head, ends=False) for _ in range(16)] for client in clients}
    for client in clients:
        synchronize(client)
    for client in clients:
        for stream in streams[client] * 4:
            client.data(stream, bytes(16_000))
        synchronize(client)
    check_others_are_served(gateway)
    assert ASAN or gateway.resident(gateway.worker) - before < 250 * MB


@pytest.mark.full
def test_crowd_of_slow_readers_does_not_lock_out_others(start: Start, stack: contextlib.ExitStack) -> None:
    gateway = start()
    for address in range(2, 12):
        leave_unread(stack.enter_context(gateway.connect(f"127.0.0.{address}")), "/static/", MB)
    check_others_are_served(gateway)
    assert gateway.metrics()["over_share_total"] == 0


def test_client_behind_a_trusted_proxy_has_its_own_share(start: Start, stack: contextlib.ExitStack) -> None:
    gateway = start("trusted_proxies: [127.0.0.1]\nbuffering: {total_memory_bytes: 24MB}")
    for _ in range(3):
        leave_unread(stack.enter_context(gateway.connect()), "/static/", 0, ("x-forwarded-for", "192.0.2.1"))
    refused = gateway.request(get("/", "X-Forwarded-For: 192.0.2.1"))
    assert (refused.status, refused["retry-after"]) == (503, "1")
    check_others_are_served(gateway, ("x-forwarded-for", "192.0.2.2"))
    gateway.wait_log("refusing 192.0.2.1")
    assert gateway.metrics()["over_share_total"] > 0


@pytest.mark.parametrize("path", ["/static/a.txt", "/cached/"])
def test_stream_without_a_window_resumes_or_times_out(start: Start, path: str) -> None:
    gateway = start("timeouts: {write: 2s}")
    gateway.request(get(path))
    with h2.Client(gateway.connect(), settings={h2.INITIAL_WINDOW_SIZE: 0}) as client:
        assert client.get(path).reset is not None
        window = (65_535).to_bytes(4, "big")
        for by_setting in (False, True):
            stream = client.send_request(h2.request(path))
            client.until(lambda frame: frame.type == h2.HEADERS)
            if by_setting:
                client.send(h2.SETTINGS, payload=h2.INITIAL_WINDOW_SIZE.to_bytes(2, "big") + window)
            else:
                client.send(h2.WINDOW_UPDATE, 0, stream, window)
            assert client.read_response(stream).body == TEXT


def test_only_a_trusted_proxy_gets_more_than_its_share_of_connections(
    start: Start, stack: contextlib.ExitStack
) -> None:
    gateway = start("limits: {connections: 16}\ntrusted_proxies: [127.0.0.3]")

    def status(source: str) -> int:
        wire = stack.enter_context(gateway.connect(source))
        wire.send(get("/static/none"))
        return wire.read_response().status

    assert [status(ABUSER) for _ in range(13)] + [status("127.0.0.1")] == [404] * 12 + [503, 404]
    stack.close()
    assert {status("127.0.0.3") for _ in range(16)} == {404}


def announce(wire: Wire, length: int) -> int:
    wire.send(get("/", f"Content-Length: {length}", "Expect: 100-continue", method="POST"))
    return wire.read_head().status


def test_uploads_are_admitted_by_their_declared_length(start: Start, stack: contextlib.ExitStack) -> None:
    gateway = start("buffering: {total_disk_bytes: 40MB}")
    wires = [stack.enter_context(gateway.connect(ABUSER)) for _ in range(4)]
    assert list(map(announce, wires, [12 * MB] * 3 + [100 * MB + 1], strict=False)) == [100, 100, 503, 413]
    check_others_are_served(gateway)
    for wire in wires[:2] * 12:
        wire.send(TEXT)
    assert [wire.read_response().status for wire in wires[:2]] == [200, 200]


def test_upload_that_slows_to_a_trickle_times_out(start: Start) -> None:
    with start("timeouts: {body: 1s}").connect() as wire:
        wire.send(get("/", f"Content-Length: {MB + 100}", method="POST") + TEXT)
        while not select.select([wire.sock], [], [], 0.2)[0]:
            wire.send(b"x")
        assert wire.read_response().status == 408


@pytest.mark.full
@pytest.mark.parametrize("declared", [True, False])
def test_many_addresses_leave_free_disk_space(
    start: Start, stack: contextlib.ExitStack, tmp_path: Path, declared: bool
) -> None:
    with SmallDisk(tmp_path / "disk", 64 * MB) as disk:
        gateway = start(f"buffering: {{directory: {disk.path}}}")
        for address in range(2, 30):
            size = shutil.disk_usage(disk.path).free // 6
            framing = f"Content-Length: {size + 99}" if declared else "Transfer-Encoding: chunked"
            wire = stack.enter_context(gateway.connect(f"127.0.0.{address}"))
            wire.send(get("/", framing, method="POST") + b"%x\r\n" % size + bytes(size))
        gateway.wait_log("No space left on device")
        assert shutil.disk_usage(disk.path).free > 28 * MB
