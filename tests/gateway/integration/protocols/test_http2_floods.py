"""HTTP/2 denial-of-service attacks: the attacker is disconnected at bounded cost while other clients are served.

See RFC 9113, section 10.5; CVE-2019-9511 to 9518; CVE-2023-44487 (rapid reset); CVE-2024-27316 (CONTINUATION flood);
and CVE-2025-8671 (provoked resets).
"""

import contextlib
import itertools
import os
import struct
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.gateway.support.http2_frames import (
    CANCEL,
    CONTINUATION,
    DATA,
    ENHANCE_YOUR_CALM,
    GOAWAY,
    HEADERS,
    NO_ERROR,
    PING,
    PRIORITY,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    Client,
    request,
)
from tests.gateway.support.process import Gateway
from tests.support.http1 import EndOfStreamError
from tests.support.upstream import RawUpstream, respond_ok_forever
from tests.support.waiting import SECONDS, eventually

BURST = 1000  # Control frames that a client may send at once. It may send another 100 per second.
FRAMES = 50_000


@pytest.fixture(scope="module")
def upstream() -> Iterator[RawUpstream]:
    upstream = RawUpstream().serve(respond_ok_forever)
    yield upstream
    upstream.close()


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], upstream: RawUpstream) -> Gateway:
    return start_shared_gateway(
        f"upstreams: {{u: {{targets: ['{upstream.address}']}}}}\nroutes: [{{path: /, upstream: u}}]\n"
    )


def frames(client: Client, kind: str) -> Iterator[bytes]:
    """Yield the frames of the given kind of flood indefinitely."""
    make = client.bytes_of
    cancelled = struct.pack(">L", CANCEL)
    for number in itertools.count():
        stream = 2 * number + 1
        match kind:
            case "rapid reset":
                yield client.head(stream, request("/reset")) + make(RST_STREAM, 0, stream, cancelled)
            case "provoked resets":  # A zero window increment is a stream error (RFC 9113, section 6.9).
                yield client.head(stream, request("/made"), ends=False) + make(WINDOW_UPDATE, 0, stream, bytes(4))
            case "malformed requests":
                yield client.head(stream, [*request("/bad"), ("connection", "close")])
            case "PING":
                yield make(PING, 0, 0, bytes(8))
            case "SETTINGS":
                yield make(SETTINGS, 0, 0, struct.pack(">HL", 4, 65_535))
            case "empty SETTINGS":
                yield make(SETTINGS, 0, 0)
            case "PRIORITY":
                yield make(PRIORITY, 0, stream, bytes((0, 0, 0, 0, 1)))
            case "empty DATA":
                yield (client.head(1, request("/data", method="POST"), ends=False) if number == 0 else b"") + make(
                    DATA, 0, 1
                )
            case "CONTINUATION":
                yield make(HEADERS, 0x1, 1, client.block(request())) if number == 0 else make(CONTINUATION, 0, 1)
            case "CONTINUATION with fields":
                block = client.block([("a", "x" * 1000)])
                yield make(HEADERS, 0x1, 1, client.block(request())) if number == 0 else make(CONTINUATION, 0, 1, block)
            case _:
                raise AssertionError(kind)


KINDS = (
    "rapid reset",
    "provoked resets",
    "malformed requests",
    "PING",
    "SETTINGS",
    "empty SETTINGS",
    "PRIORITY",
    "empty DATA",
    "CONTINUATION",
    "CONTINUATION with fields",
)


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


@pytest.mark.parametrize("kind", KINDS)
def test_client_that_floods_http2_frames_is_disconnected_before_it_uses_much_cpu_time(
    gateway: Gateway, upstream: RawUpstream, kind: str
) -> None:
    failed = gateway.metrics()["http2_failures_total"]
    requests_before = gateway.metrics()["requests_total"]
    cpu_before = cpu_seconds(gateway.worker)
    sent = 0
    with Client(gateway.connect()) as client, Client(gateway.connect()) as innocent:
        try:
            for frame in itertools.islice(frames(client, kind), FRAMES):
                client.wire.send(frame)
                sent += 1
        except BrokenPipeError, ConnectionResetError:
            pass
        else:
            raise AssertionError("the gateway did not disconnect the flooding client")
        assert innocent.get("/innocent").status == 200
    eventually(lambda: gateway.metrics()["http2_failures_total"] == failed + 1, "the connection counted as failed")
    gateway.wait_idle()
    # The margin covers requests that were already in the read buffer.
    assert gateway.metrics()["requests_total"] - requests_before <= BURST + 200
    assert cpu_seconds(gateway.worker) - cpu_before < 5


def test_flooding_client_gets_goaway_enhance_your_calm(gateway: Gateway) -> None:
    with Client(gateway.connect()) as client:
        client.wire.send(b"".join(itertools.islice(frames(client, "PING"), BURST + 10)))
        assert client.until(lambda f: f.type == GOAWAY).code == ENHANCE_YOUR_CALM
        assert client.ended()


def test_occasional_stream_resets_are_tolerated(gateway: Gateway) -> None:
    """Browsers reset streams when they navigate to another page."""
    with Client(gateway.connect()) as client:
        for _ in range(BURST // 2):
            stream = client.send_request(request("/page"))
            client.send(RST_STREAM, 0, stream, struct.pack(">L", CANCEL))
        assert client.get("/next").status == 200


def test_memory_is_bounded_when_client_does_not_read_settings_acks(gateway: Gateway) -> None:
    before = gateway.resident(gateway.worker)
    with Client(gateway.connect(receive_buffer=4096)) as client:
        client.wire.sock.settimeout(1)
        try:
            for frame in itertools.islice(frames(client, "SETTINGS"), FRAMES):
                client.wire.send(frame)
        except OSError:
            client.wire.sock.settimeout(SECONDS)
        assert gateway.resident(gateway.worker) - before < 8 << 20


def test_hpack_bomb_gets_431_with_bounded_memory(gateway: Gateway) -> None:
    """An HPACK bomb is a small header block that decodes to very large headers."""
    before = gateway.resident(gateway.worker)
    with Client(gateway.connect()) as client:
        plain = client.block(request())
        insert = b"\x40\x01a\x7f\xa1\x1e" + b"x" * 4000  # literal with indexing, 4,000 bytes
        for _ in range(20):
            stream = client.new_stream()
            block = plain + (insert if stream == 1 else b"") + b"\xbe" * 5000  # 5,000 references to the entry: 20 MB.
            client.send(HEADERS, 0x5, stream, block)
            assert client.read_response(stream).status == 431
        assert client.get("/after").status == 200
    assert gateway.resident(gateway.worker) - before < 4 << 20


def test_gateway_survives_garbage_after_preface(gateway: Gateway) -> None:
    for seed in range(50):
        with gateway.connect() as wire:
            wire.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes((seed * 7 + i * i) % 256 for i in range(500)))
            wire.finish()
            with contextlib.suppress(EndOfStreamError, ConnectionResetError):
                wire.read_rest()
    with Client(gateway.connect()) as client:
        assert client.get().status == 200
        client.send(GOAWAY, 0, 0, struct.pack(">LL", 0, NO_ERROR))
        assert client.ended()  # No streams are open, so GOAWAY closes the connection.
