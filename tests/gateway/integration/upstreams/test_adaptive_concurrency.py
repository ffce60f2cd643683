"""Adaptive concurrency limits: load shedding by importance, permit release, and reaction to latency.

perf/load/gateway/overload.py measures the behaviour under real overload.
"""

import contextlib
import threading
from collections.abc import Callable, Iterator

import pytest

from tests.gateway.support.process import Gateway
from tests.support.http1 import Wire, build_response, get
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS, eventually

SETTINGS = """\
access_log: "-"
defaults: {{timeouts: {{first_byte: 30s}}}}
# constant: health.Adaptive.WINDOW_SECONDS = 0.02
upstreams:
  four: {{targets: ['{address}'], retries: {{attempts: 0}}, adaptive: {{maximum: 4}}}}
  free: {{targets: ['{address}'], adaptive: {{maximum: 22}}}}
routes:
  - {{path: /low, upstream: four, importance: low}}
  - {{path: /normal, upstream: four}}
  - {{path: /high, upstream: four, importance: high}}
  - {{path: /short, upstream: four, importance: high, timeouts: {{total: 200ms}}}}
  - {{path: /free, upstream: free, importance: high}}
"""


class BlockingTarget:
    """An upstream that delays its responses until `released` is set."""

    def __init__(self) -> None:
        self.released = threading.Event()
        self.in_flight = 0
        self.immediate = False
        self.max_delay = SECONDS
        self.upstream = RawUpstream().serve(self._serve)

    def _serve(self, wire: Wire) -> None:
        while True:
            request = wire.read_request()
            if request["upgrade"]:
                wire.send(b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
                wire.sock.recv(1)
                return
            if not self.immediate:
                self.in_flight += 1
                self.released.wait(self.max_delay)
                self.in_flight -= 1
            with contextlib.suppress(OSError):
                wire.send(build_response())


@pytest.fixture
def backend() -> Iterator[BlockingTarget]:
    backend = BlockingTarget()
    yield backend
    backend.released.set()
    backend.upstream.close()


@pytest.fixture
def gateway(start_gateway: Callable[..., Gateway], backend: BlockingTarget) -> Gateway:
    return start_gateway(SETTINGS.format(address=backend.upstream.address))


def adaptive_state(gateway: Gateway, name: str = "four") -> dict[str, int]:
    found: dict[str, int] = next(u for u in gateway.get("/upstreams")[1] if u["name"] == name)["adaptive"]
    return found


def test_lowest_priority_requests_are_shed_first(gateway: Gateway, backend: BlockingTarget) -> None:
    with contextlib.ExitStack() as stack:

        def send(path: str) -> Wire:
            wire = stack.enter_context(gateway.connect())
            wire.send(get(path))
            return wire

        waiting = [send("/low"), send("/low")]  # Low importance may use 60% of the limit of 4.
        eventually(lambda: backend.in_flight == 2)
        refused = send("/low").read_response()
        assert (refused.status, refused["retry-after"]) == (503, "1")
        assert refused.problem["type"] == "urn:fastcore:problem:overloaded"
        assert gateway.access_of("/low")["error"] == "shed"
        waiting.append(send("/normal"))  # Normal importance may use 85%.
        eventually(lambda: backend.in_flight == 3)
        assert send("/normal").read_response().status == 503
        waiting.append(send("/high"))
        eventually(lambda: backend.in_flight == 4)
        assert send("/high").read_response().status == 503
        assert adaptive_state(gateway) == {"limit": 4, "in_flight": 4, "shed": 3}
        backend.released.set()
        assert [wire.read_response().status for wire in waiting] == [200] * 4
    eventually(lambda: adaptive_state(gateway)["in_flight"] == 0)
    assert gateway.request(get("/low")).status == 200
    metrics = gateway.metrics()
    assert (metrics['upstream_shed_total{upstream="four"}'], metrics['upstream_limit{upstream="four"}']) == (3, 4)


@pytest.mark.parametrize("end", ["client", "timeout", "upstream", "tunnel"])
def test_concurrency_permit_is_released_however_the_request_ends(
    gateway: Gateway, backend: BlockingTarget, end: str
) -> None:
    with gateway.connect() as wire:
        if end == "tunnel":
            wire.send(get("/high", "Connection: Upgrade", "Upgrade: websocket"))
            assert wire.read_response().status == 101
        elif end == "timeout":
            wire.send(get("/short"))
        else:
            wire.send(get("/high"))
            eventually(lambda: backend.in_flight == 1)
        if end == "client":
            wire.reset()  # A FIN alone would be a half-close from a client that still reads.
        elif end == "timeout":
            assert wire.read_response().status == 504
        elif end == "upstream":
            for target in backend.upstream.wires:
                target.close()
            assert wire.read_response().status == 502
        eventually(lambda: adaptive_state(gateway)["in_flight"] == 0)


def test_concurrency_limit_falls_when_latency_rises(gateway: Gateway, backend: BlockingTarget) -> None:
    """Fast responses first establish the baseline latency."""
    backend.immediate = True
    stop = threading.Event()
    responses = [0] * 16

    def send_requests(index: int) -> None:
        with gateway.connect() as wire:
            while not stop.is_set():
                wire.send(get("/free"))
                wire.read_response()
                responses[index] += 1

    threads = [threading.Thread(target=send_requests, args=(index,)) for index in range(16)]
    for thread in threads:
        thread.start()
    try:
        eventually(lambda: adaptive_state(gateway, "free")["limit"] == 22)
        eventually(lambda: sum(responses) > 2000)
        # This delay is well above the jitter of sixteen Python threads, and well below the time in which the baseline
        # adapts.
        backend.max_delay = 0.2
        backend.immediate = False
        eventually(lambda: adaptive_state(gateway, "free")["limit"] < 20)
    finally:
        stop.set()
        backend.immediate = True
        backend.released.set()
        for thread in threads:
            thread.join(SECONDS)
