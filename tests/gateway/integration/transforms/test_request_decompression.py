"""Decompression of request bodies before they are forwarded."""

import gzip
import os
import socket
import subprocess
import tempfile
import threading
from collections.abc import Callable, Iterator
from typing import Any

import brotli
import pytest

from tests.gateway.support.process import Gateway
from tests.support.http1 import Message, Wire, build_response, get
from tests.support.ports import free_ports
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS, eventually

TEXT = (b"All work and no play makes Jack a dull boy. " * 400)[:16_000]

SETTINGS = """\
access_log: "-"
defaults: {{buffering: {{requests: false}}}}
upstreams: {{u: {{targets: ['{address}']}}}}
routes:
  - {{path: /off, upstream: u}}
  - {{path: /small, upstream: u, limits: {{body_bytes: 20000}}, compress: {{decompress_requests: true}}}}
  - {{path: /, upstream: u, compress: {{decompress_requests: true}}}}
"""


class Target:
    """An upstream that records its requests."""

    def __init__(self) -> None:
        self.requests: list[Message] = []
        self.raw = RawUpstream().serve(self._serve)

    def _serve(self, wire: Wire) -> None:
        while True:
            self.requests.append(wire.read_request())
            wire.send(build_response())


@pytest.fixture(scope="module")
def target() -> Iterator[Target]:
    target = Target()
    yield target
    target.raw.close()


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], target: Target) -> Gateway:
    return start_shared_gateway(SETTINGS.format(address=target.raw.address))


def compress(coding: str, data: bytes) -> bytes:
    return gzip.compress(data) if coding == "gzip" else bytes(brotli.compress(data))


def post(path: str, body: bytes, *lines: str, chunked: bool = False, version: str = "1.1") -> bytes:
    if not chunked:
        return get(path, *lines, f"Content-Length: {len(body)}", method="POST", version=version) + body
    pieces = [body[at : at + 30_000] for at in range(0, len(body), 30_000)]
    return get(path, *lines, "Transfer-Encoding: chunked", method="POST") + b"".join(
        b"%x\r\n%s\r\n" % (len(piece), piece) for piece in [*pieces, b""]
    )


@pytest.mark.parametrize("size", [1, 1024, 16_383, 3_000_000])
@pytest.mark.parametrize("chunked", [False, True])
@pytest.mark.parametrize("coding", ["gzip", "br"])
def test_target_receives_decompressed_body(
    gateway: Gateway, target: Target, size: int, chunked: bool, coding: str
) -> None:
    text = (os.urandom(1000).hex().encode() * (size // 2000 + 1))[:size]
    with gateway.connect() as wire:
        for _ in range(2):
            lines = [f"Content-Encoding: {coding}", "Content-Digest: sha-256=:x:", "X-Kept: 1"]
            wire.send(post("/", compress(coding, text), *lines, chunked=chunked))
            assert wire.read_response().status == 200
            forwarded = target.requests.pop()
            assert forwarded.body == text
            assert (forwarded["transfer-encoding"], forwarded["content-length"], forwarded["x-kept"]) == (
                "chunked",
                None,
                "1",
            )
            assert forwarded["content-encoding"] is forwarded["content-digest"] is None


def test_request_is_decompressed_for_http10_http11_and_http2_clients(gateway: Gateway, target: Target) -> None:
    with gateway.connect() as wire:
        wire.send(post("/", gzip.compress(TEXT), "Content-Encoding: x-gzip", version="1.0"))
        assert wire.read_response().status == 200
    assert target.requests.pop().body == TEXT
    url = f"http://127.0.0.1:{gateway.port}/"
    for version in ("--http1.1", "--http2-prior-knowledge"):
        done = subprocess.run(
            [
                "curl",
                "-sf",
                version,
                "-H",
                "Content-Encoding: gzip",
                "-H",
                "Expect: 100-continue",
                "--data-binary",
                "@-",
                url,
            ],
            input=gzip.compress(TEXT),
            check=True,
            capture_output=True,
        )
        assert done.stdout == b"ok"
        assert target.requests.pop().body == TEXT


def test_body_is_unchanged_if_decompression_is_off_or_coding_is_unsupported(gateway: Gateway, target: Target) -> None:
    compressed = gzip.compress(TEXT)
    for path, lines in [
        ("/off", ["Content-Encoding: gzip"]),
        ("/", ["Content-Encoding: zstd"]),
        ("/", ["Content-Encoding: gzip, gzip"]),
        ("/", ["Content-Encoding: gzip", "Content-Encoding: gzip"]),
        ("/", []),
    ]:
        assert gateway.request(post(path, compressed, *lines)).status == 200
        forwarded = target.requests.pop()
        assert (forwarded.body, forwarded["content-length"]) == (compressed, str(len(compressed)))
        assert len(forwarded.fields.all("content-encoding")) == len(lines)
    assert gateway.request(get("/", "Content-Encoding: gzip")).status == 200
    assert target.requests.pop()["transfer-encoding"] is None


@pytest.mark.parametrize(
    "body",
    [gzip.compress(TEXT)[:-5], b"plain " * 1000, gzip.compress(TEXT) + b"what is this?", gzip.compress(TEXT)[:7]],
    ids=["truncated", "uncompressed", "trailing data", "partial header"],
)
@pytest.mark.parametrize("chunked", [False, True])
def test_corrupt_compressed_body_gets_400(gateway: Gateway, target: Target, body: bytes, chunked: bool) -> None:
    """The target must never receive a partial body as a complete request."""
    with gateway.connect() as wire:
        wire.send(post("/bad", body, "Content-Encoding: gzip", chunked=chunked))
        response = wire.read_response()
    assert response.status == 400 and "Content-Encoding" in response.problem["detail"]
    assert gateway.access_of("/bad")["error"] == "bad_request"
    assert target.requests == []


def test_body_limit_applies_to_decompressed_size(gateway: Gateway, target: Target) -> None:
    assert gateway.request(post("/small", gzip.compress(TEXT), "Content-Encoding: gzip")).status == 200
    assert target.requests.pop().body == TEXT
    response = gateway.request(post("/small", gzip.compress(bytes(10_000_000)), "Content-Encoding: gzip"))
    assert response.status == 413 and "decompressed request body is larger" in response.problem["detail"]
    assert target.requests == []


@pytest.mark.full
@pytest.mark.parametrize("coding", ["gzip", "br"])
def test_slow_target_applies_backpressure_to_decompression(
    start_gateway: Callable[..., Gateway], make_upstream: Any, coding: str
) -> None:
    size = 300_000_000
    compressor = brotli.Compressor(quality=5)
    body = gzip.compress(bytes(size), 1) if coding == "gzip" else compressor.process(bytes(size)) + compressor.finish()
    upstream = make_upstream()
    gateway = start_gateway(
        f"defaults: {{buffering: false, limits: {{body_bytes: 1GB}}}}\nupstreams: {{u: {{targets: ['{upstream.address}']}}}}\n"
        "routes: [{path: /ok, respond: fine}, {path: /, upstream: u, compress: {decompress_requests: true}}]\n"
    )
    gateway.request(get("/ok"))
    before = gateway.resident(gateway.worker)
    with gateway.connect() as wire, gateway.connect() as other:
        sender = threading.Thread(target=wire.send, args=[post("/", body, f"Content-Encoding: {coding}")])
        sender.start()
        slow = upstream.accept()
        assert slow.read_head()["content-encoding"] is None
        other.send(get("/ok"))
        assert other.read_response().body == b"fine"
        assert gateway.resident(gateway.worker) - before < 24 << 20
        received = 0
        while piece := int(slow.read_until(b"\r\n"), 16):
            received += slow.read(piece).count(0)
            slow.read(2)
            slow.discard_read()
        slow.read(2)
        assert received == size
        slow.send(build_response(b"thanks"))
        assert wire.read_response().body == b"thanks"
        sender.join()
        assert gateway.resident(gateway.worker) - before < 24 << 20
    assert gateway.metrics()["decompressed_requests_total"] == 1


def test_request_decompression_stops_if_the_target_responds_or_resets_during_the_upload(
    start_gateway: Callable[..., Gateway], make_upstream: Any
) -> None:
    upstream = make_upstream()
    gateway = start_gateway(
        f"defaults: {{limits: {{body_bytes: 1GB}}}}\nupstreams: {{u: {{targets: ['{upstream.address}']}}}}\n"
        "routes: [{path: /, upstream: u, compress: {decompress_requests: true}}]\n"
    )
    body = gzip.compress(bytes(100_000_000), 1)
    for status, dies in ((413, False), (502, True)):
        with gateway.connect() as wire:
            wire.send(post("/", body, "Content-Encoding: gzip"))
            busy = upstream.accept()
            busy.read_head()
            if dies:
                busy.reset()
            else:
                busy.send(build_response(b"too much", "Connection: close", status="413 Too Large"))
            assert wire.read_response().status == status
            busy.close()
    gateway.wait_idle()


def test_mirror_receives_decompressed_body(start_gateway: Callable[..., Gateway], make_upstream: Any) -> None:
    first, shadow = Target(), Target()
    gateway = start_gateway(
        f"upstreams: {{u: {{targets: ['{first.raw.address}']}}, s: {{targets: ['{shadow.raw.address}']}}}}\n"
        "routes: [{path: /, upstream: u, mirror: s, compress: {decompress_requests: true}}]\n"
    )
    assert gateway.request(post("/", gzip.compress(TEXT), "Content-Encoding: gzip")).status == 200
    eventually(lambda: shadow.requests)
    assert first.requests.pop().body == shadow.requests.pop().body == TEXT
    first.raw.close()
    shadow.raw.close()


def test_retry_after_connect_failure_sends_whole_decompressed_body(
    start_gateway: Callable[..., Gateway], target: Target
) -> None:
    [closed_port] = free_ports(1)
    gateway = start_gateway(
        f"upstreams: {{u: {{targets: ['127.0.0.1:{closed_port}', '{target.raw.address}']}}}}\n"
        "routes: [{path: /, upstream: u, compress: {decompress_requests: true}}]\n"
    )
    for _ in range(4):
        assert gateway.request(post("/", gzip.compress(TEXT), "Content-Encoding: gzip")).status == 200
        assert target.requests.pop().body == TEXT


def test_target_reset_during_decompression_gives_502_not_400(
    start_gateway: Callable[..., Gateway], make_upstream: Any
) -> None:
    """The test repeats many times, because the reset must arrive while the gateway is writing to the target."""
    upstream = make_upstream()
    gateway = start_gateway(
        SETTINGS.format(address=upstream.address).replace("defaults: {", "defaults: {limits: {body_bytes: 1GB}, ")
    )
    request = post("/", gzip.compress(bytes(12_000_000)), "Content-Encoding: gzip")
    for _ in range(200):
        with gateway.connect() as wire:
            wire.send(request)
            dying = upstream.accept()
            dying.read_head()
            dying.reset()
            assert wire.read_response().status == 502


def test_terminating_chunk_of_a_decompressed_request_is_sent_only_once_to_a_target_that_reads_slowly(
    start_gateway: Callable[..., Gateway],
) -> None:
    """A Unix socket has a small, fixed buffer. For one of the sizes, the body's last block is the one that fills it."""
    with tempfile.TemporaryDirectory() as directory, socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"{directory}/s")
        listener.listen()
        listener.settimeout(SECONDS)
        settings = SETTINGS.format(address=f"unix:{directory}/s") + "  - {path: /ok, respond: fine}\n"
        gateway = start_gateway(settings)
        for size in range(132_000, 524_000, 8000):  # The gateway itself queues 128 KB.
            with gateway.connect() as wire:
                wire.send(post("/", gzip.compress(bytes(size)), "Content-Encoding: gzip"))
                with Wire(listener.accept()[0]) as slow:
                    gateway.request(get("/ok"))  # Let the worker fill the socket before the target reads.
                    assert slow.read_request().body == bytes(size)
                    slow.send(build_response(b"ok", "Connection: close"))
                    assert wire.read_response().status == 200
                    assert slow.read_rest() == b""
