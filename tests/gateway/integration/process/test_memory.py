"""Memory use with large bodies, many idle connections and connection churn.

The tests measure the single worker's anonymous resident memory, which excludes only the shared metrics region.
FASTCORE_TEST_TRANSFER_MB sets the size of each large body (default 256; a full run uses 1024).
"""

import contextlib
import os
import resource
import threading
from collections.abc import Callable, Iterator

import pytest

from tests.gateway.support.process import Gateway
from tests.support.http1 import Wire, get
from tests.support.sanitizers.environment import ASAN
from tests.support.upstream import RawUpstream, respond_ok_forever
from tests.support.waiting import SECONDS, eventually

MB = 1 << 20
SIZE = int(os.environ.get("FASTCORE_TEST_TRANSFER_MB", "256")) * MB
GROWTH_MAX = 4 * MB
PER_CONNECTION_MAX = 2048
LEAK_MAX = 2 * MB
BURST = 8 * MB

pytestmark = pytest.mark.skipif(ASAN, reason="the sanitizer's own memory would be measured")


@pytest.fixture(scope="module")
def bulk() -> Iterator[RawUpstream]:
    upstream = RawUpstream()
    yield upstream
    upstream.close()


@pytest.fixture(scope="module")
def small() -> Iterator[RawUpstream]:
    upstream = RawUpstream().serve(respond_ok_forever)
    yield upstream
    upstream.close()


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], bulk: RawUpstream, small: RawUpstream) -> Gateway:
    gateway = start_shared_gateway(
        f"""
limits: {{connections: 20000}}
defaults: {{limits: {{body_bytes: 0}}}}
timeouts: {{idle: 10m, header: 10m}}
upstreams:
  bulk: {{targets: ['{bulk.address}'], keepalive: 0}}
  small: {{targets: ['{small.address}']}}
routes:
  - {{path: /bulk, upstream: bulk}}
  - {{path: /, upstream: small}}
"""
    )
    for _ in range(50):
        assert gateway.request(get()).body == b"ok"
    return gateway


class BurstReader(Wire):
    """A connection that reads in bursts with pauses and discards the data."""

    def discard(self, size: int) -> None:
        pause = threading.Event()
        buffer = bytearray(MB)
        while size:
            burst = min(size, BURST)
            size -= burst
            while burst:
                received = self.sock.recv_into(buffer, min(burst, len(buffer)))
                assert received, "the connection closed early"
                burst -= received
            pause.wait(0.01)


def send_bytes(wire: Wire, size: int) -> None:
    block = memoryview(bytes(range(256)) * 4096)
    while size:
        part = block[: min(size, len(block))]
        wire.sock.sendall(part)
        size -= len(part)


class MemoryMonitor:
    """Tracks the worker's peak memory while sending requests on another connection."""

    def __init__(self, gateway: Gateway):
        self.gateway = gateway
        self.worker = gateway.worker
        self.before = gateway.resident(self.worker)
        self.peak = self.before
        self.served = 0

    def peak_growth_until(self, done: threading.Thread) -> int:
        """Sample until the thread `done` exits, and return the peak growth in bytes."""
        with self.gateway.connect() as other:
            while done.is_alive():
                other.send(get())
                assert other.read_response().body == b"ok"
                self.served += 1
                self.peak = max(self.peak, self.gateway.resident(self.worker))
                done.join(0.01)
        return self.peak - self.before


@pytest.mark.parametrize("framing", ["length", "chunked", "close"])
def test_memory_is_bounded_during_download_to_slow_client(gateway: Gateway, bulk: RawUpstream, framing: str) -> None:
    size = SIZE if framing == "length" else SIZE // 4
    head = f"Content-Length: {size}\r\n" if framing == "length" else ""
    chunk = b"%x\r\n" % MB + bytes(MB) + b"\r\n"

    def produce() -> None:
        with bulk.accept() as target:
            target.read_request()
            if framing == "chunked":
                target.send(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
                for _ in range(size // MB):
                    target.send(chunk)
                target.send(b"0\r\n\r\n")
            else:
                target.send(f"HTTP/1.1 200 OK\r\n{head}\r\n".encode())
                send_bytes(target, size)

    def consume() -> None:
        with gateway.connect() as client:
            client.send(get("/bulk", version="1.1" if framing == "length" else "1.0"))
            client.read_head()
            reader = BurstReader(client.sock)
            reader.discard(size - (len(client.received) - client.received.index(b"\r\n\r\n") - 4))
            finished.append(True)

    finished: list[bool] = []
    threads = [threading.Thread(target=target, daemon=True) for target in (produce, consume)]
    monitor = MemoryMonitor(gateway)
    for thread in threads:
        thread.start()
    growth = monitor.peak_growth_until(threads[1])
    threads[0].join(SECONDS)
    assert finished
    assert growth < GROWTH_MAX, f"{growth / MB:.1f} MB for {size / MB:.0f} MB"
    assert monitor.served, "other clients must be served during the transfer"


def test_memory_is_bounded_during_upload_to_slow_target(gateway: Gateway, bulk: RawUpstream) -> None:
    statuses: list[int] = []

    def consume() -> None:
        with bulk.accept() as target:
            head = target.read_head()
            assert head["content-length"] == str(SIZE)
            already = len(target.received) - target.received.index(b"\r\n\r\n") - 4
            BurstReader(target.sock).discard(SIZE - already)
            target.send(b"HTTP/1.1 204 No Content\r\n\r\n")

    def produce() -> None:
        with gateway.connect() as client:
            client.send(f"PUT /bulk HTTP/1.1\r\nHost: a\r\nContent-Length: {SIZE}\r\n\r\n".encode())
            send_bytes(client, SIZE)
            statuses.append(client.read_response().status)

    threads = [threading.Thread(target=target, daemon=True) for target in (consume, produce)]
    monitor = MemoryMonitor(gateway)
    for thread in threads:
        thread.start()
    growth = monitor.peak_growth_until(threads[1])
    threads[0].join(SECONDS)
    assert statuses == [204]
    assert growth < GROWTH_MAX, f"{growth / MB:.1f} MB for {SIZE / MB:.0f} MB"
    assert monitor.served, "other clients must be served during the transfer"


@pytest.mark.full
def test_idle_connection_uses_less_than_2_kib(gateway: Gateway) -> None:
    """Uses 10,000 keep-alive connections, or as many as the descriptor limit allows (at least 2,000)."""
    limit, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    count = 10_000 if hard == resource.RLIM_INFINITY else min(10_000, hard * 3 // 4 - 1_000)
    if count < 2_000:
        pytest.skip(f"the descriptor limit is {hard}")
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(limit, count + 1_000), hard))
    worker = gateway.worker
    before = gateway.resident(worker)
    with contextlib.ExitStack() as held:
        clients = [held.enter_context(gateway.connect()) for _ in range(count)]
        for client in clients:
            client.send(get())
            assert client.read_response().body == b"ok"
        eventually(lambda: gateway.metrics()["idle_connections"] >= count)
        each = (settled_memory(gateway, worker) - before) / count
        assert each < PER_CONNECTION_MAX, each
        clients[-1].send(get())
        assert clients[-1].read_response().body == b"ok"
    eventually(lambda: gateway.metrics()["connections"] == 0)


def settled_memory(gateway: Gateway, worker: int) -> int:
    """Return the minimum resident memory over three seconds. Spare buffers are freed after two idle seconds."""
    pause = threading.Event()
    return min(gateway.resident(worker) for _ in range(6) if not pause.wait(0.5))


@pytest.mark.full
def test_connection_churn_does_not_leak_memory(gateway: Gateway) -> None:
    worker = gateway.worker

    def wave() -> None:
        with contextlib.ExitStack() as held:
            clients = [held.enter_context(gateway.connect()) for _ in range(300)]
            for number, client in enumerate(clients):
                client.send(get() if number % 3 else b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\n1234")
            for number, client in enumerate(clients):
                if number % 3:
                    assert client.read_response().body == b"ok"

    for _ in range(4):
        wave()
    eventually(lambda: gateway.metrics()["connections"] == 0)
    before = settled_memory(gateway, worker)
    for _ in range(10):
        wave()
    eventually(lambda: gateway.metrics()["connections"] == 0)
    gateway.wait_idle()
    after = settled_memory(gateway, worker)
    assert after - before < LEAK_MAX, f"{(after - before) / MB:.1f} MB"
