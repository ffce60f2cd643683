"""A broadcast to 100,000 channels, and a million short-lived ones, beside a steady conversation. Default settings."""

import contextlib
import itertools
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.realtime.support.process import ALLOWED, OPEN, Client, RealtimeProcess
from tests.support.abuse import peak_megabytes, shipped_megabytes
from tests.support.chaos_report import FaultCounts, Report
from tests.support.redis_server import RedisServer
from tests.support.waiting import SECONDS

JOBS = f"namespaces: {{job: {{{ALLOWED.replace('5m', '1s')}, history_meta_ttl: 1m}}}}\n"

Rig = tuple[RealtimeProcess, RedisServer]
pytestmark = pytest.mark.timeout(600)


@pytest.fixture(params=["embedded", "redis"])
def rig(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Rig]:
    with contextlib.closing(RedisServer(tmp_path)) as redis:
        server = RealtimeProcess(tmp_path, OPEN + JOBS + f"redis: {redis.url}" * (request.param == "redis"), workers=1)
        yield server, redis
        server.stop()


def beside_a_conversation(server: RealtimeProcess, event: Callable[[], None], name: str, report: Report) -> None:
    """Run `event`, during which each message of another channel must arrive, and remain recoverable."""
    waits: list[float] = []
    is_done = threading.Event()

    def converse() -> None:
        with server.connect() as client:
            client.subscribe("talk", recoverable=True)
            while not is_done.wait(0.05):
                began = time.monotonic()
                server.api("publish", channel="talk", data=len(waits), idempotency_key=f"{len(waits)}")
                assert client.push()["pub"] == {"data": len(waits), "offset": len(waits) + 1}
                waits.append(time.monotonic() - began)

    with ThreadPoolExecutor(1) as pool:
        conversation = pool.submit(converse)
        try:
            event()
        finally:
            is_done.set()
        conversation.result()
    recent = min(len(waits), 10)
    assert len(server.api("history", channel="talk", limit=recent, reverse=True)["publications"]) == recent
    assert "ERROR" not in server.log_text() and peak_megabytes(server) < shipped_megabytes("realtime")
    report(FaultCounts("realtime", f"{name}: slowest other message {max(waits):.2f} s", 1, len(waits), 0, 0))


def read_offsets(client: Client, count: int) -> list[int]:
    """Return the offsets of the next publications, however long they take. Closing the client ends the wait."""
    offsets: list[int] = []
    while len(offsets) < count:
        with contextlib.suppress(TimeoutError):
            offsets.append(client.push()["pub"]["offset"])
    return offsets


def test_broadcasts_to_100_000_channels(rig: Rig, report: Report, request: pytest.FixtureRequest) -> None:
    server, _ = rig
    channels = [f"user-{number}" for number in range(100_000)]

    def broadcast() -> None:
        with ThreadPoolExecutor(1) as pool, server.connect() as member:
            member.subscribe(channels[-1], recoverable=True)
            offsets = pool.submit(read_offsets, member, 3)  # A client answers pings only while it reads.
            for number in (1, 2, 2, 3):
                reply = server.api("broadcast", channels=channels, data="x" * 300, idempotency_key=f"{number}")
                assert all("result" in response for response in reply["responses"])
            assert offsets.result(SECONDS) == [1, 2, 3]

    beside_a_conversation(server, broadcast, f"broadcasts to 100,000 channels, {request.node.callspec.id}", report)


def test_a_million_short_lived_channels(rig: Rig, report: Report, request: pytest.FixtureRequest) -> None:
    server, redis = rig
    names = (f"job:{number}" for number in itertools.count())

    def run_jobs(count: int) -> None:
        """Publish to new channels, of which one in a hundred has a subscriber for a moment."""
        for _ in range(count // 10_000):
            channels = list(itertools.islice(names, 10_000))
            with server.connect() as client:
                for channel in channels[:100]:
                    client.subscribe(channel, recoverable=True)
                reply = server.call("batch", {"commands": [{"publish": {"channel": c, "data": 1}} for c in channels]})
                assert all(each["publish"]["offset"] == 1 for each in reply["replies"])
                assert [client.push()["channel"] for _ in range(100)] == channels[:100]

    def turn_over() -> None:
        run_jobs(500_000)
        halfway = peak_megabytes(server)
        run_jobs(500_000)
        assert peak_megabytes(server) < 1.2 * halfway

    beside_a_conversation(server, turn_over, f"a million short-lived channels, {request.node.callspec.id}", report)
    store = redis.client()
    assert all(store.ttl(key) in (-2, *range(61)) for key in itertools.islice(store.scan_iter("*job:*", 1000), 5000))
