"""Reloads, upgrades and shutdown: clients are disconnected gradually, reconnect, and miss no publications."""

import asyncio
import contextlib
import json
import signal
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from websockets.asyncio.client import connect
from websockets.exceptions import ConnectionClosed

from tests.realtime.support.process import OPEN, RealtimeProcess
from tests.support.waiting import SECONDS, eventually

CLIENTS = 120
SHORT_DRAIN = OPEN + "timeouts: {drain: 5s}\n"


class Member:
    """A client that stays subscribed to one channel and records the time and code of each disconnect."""

    def __init__(self) -> None:
        self.epoch = ""
        self.offset = 0
        self.received: list[int] = []
        self.disconnects: list[tuple[float, int]] = []
        self.is_subscribed = asyncio.Event()

    async def run(self, url: str, until: Callable[[], bool]) -> None:
        while not until():
            async with connect(url, compression=None, open_timeout=SECONDS) as ws:
                recovery = {"recover": True, "epoch": self.epoch, "offset": self.offset} if self.epoch else {}
                subscribe = {"channel": "news", "recoverable": True, **recovery}
                await ws.send(f'{{"id":1,"connect":{{}}}}\n{json.dumps({"id": 2, "subscribe": subscribe})}')
                try:
                    while not until():
                        try:
                            message = await asyncio.wait_for(ws.recv(), 0.1)
                        except TimeoutError:
                            continue
                        for line in message.split("\n"):
                            self.handle_message(json.loads(line))
                except ConnectionClosed as closed:
                    assert closed.rcvd is not None
                    self.disconnects.append((time.monotonic(), closed.rcvd.code))

    def handle_message(self, decoded: dict[str, Any]) -> None:
        if reply := decoded.get("subscribe"):
            assert not self.epoch or reply["recovered"]
            if not self.epoch:
                self.epoch = reply["epoch"]
                self.offset = reply.get("offset", 0)
                self.is_subscribed.set()
            for publication in reply.get("publications", ()):
                self.on_publication(publication)
        elif push := decoded.get("push"):
            self.on_publication(push["pub"])

    def on_publication(self, publication: dict[str, Any]) -> None:
        assert publication["offset"] == self.offset + 1
        self.offset += 1
        self.received.append(publication["data"])


def run_under_load(server: RealtimeProcess, action: Callable[[], None]) -> list[Member]:
    """Run `action` while publishing continuously, check that no subscriber missed anything, and return them."""
    members = [Member() for _ in range(CLIENTS)]
    finished = threading.Event()
    is_counted = threading.Event()
    sent = 0

    def publish() -> None:
        nonlocal sent
        while not finished.wait(0.01):
            server.api("publish", channel="news", data=sent)
            sent += 1
        is_counted.set()

    def have_all() -> bool:
        return is_counted.is_set() and all(member.received[-1:] == [sent - 1] for member in members)

    async def run() -> None:
        tasks = [asyncio.create_task(member.run(server.url, have_all)) for member in members]
        async with asyncio.timeout(SECONDS):
            await asyncio.gather(*(member.is_subscribed.wait() for member in members))
        publishing = threading.Thread(target=publish)
        publishing.start()
        try:
            await asyncio.to_thread(action)
        finally:
            finished.set()
            await asyncio.to_thread(publishing.join)
        async with asyncio.timeout(SECONDS):
            await asyncio.gather(*tasks)

    asyncio.run(run())
    for member in members:
        assert member.received == list(range(sent))
    return members


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    running = RealtimeProcess(tmp_path_factory.mktemp("reload"), SHORT_DRAIN)
    yield running
    running.kill()


def spread(members: list[Member]) -> float:
    """Return the seconds between the first and the last disconnect."""
    times = [at for member in members for at, _ in member.disconnects]
    return max(times) - min(times)


def test_reload_with_invalid_settings_keeps_clients_connected(server: RealtimeProcess) -> None:
    with server.connect() as client:
        client.subscribe("news")
        original = server.file.read_text()
        server.file.write_text("worker: 3\n")
        server.process.send_signal(signal.SIGHUP)
        eventually(lambda: any("did you mean workers?" in line for line in server.log), "the reason in the log")
        server.api("publish", channel="news", data=1)
        assert next(client.publications("news"))["data"] == 1
    server.file.write_text(original)


def test_reload_applies_new_settings_without_losing_messages(server: RealtimeProcess) -> None:
    old = server.workers()

    def reload() -> None:
        settings = server.file.read_text()
        server.file.write_text(f"{settings}namespaces: {{added: {{}}}}\n")
        server.process.send_signal(signal.SIGHUP)
        eventually(
            lambda: len(server.workers() - old) == 2 and not server.workers() & old, "only new workers are running"
        )

    members = run_under_load(server, reload)
    assert {code for member in members for _, code in member.disconnects} == {3001}
    moves = sum(len(member.disconnects) for member in members)
    assert CLIENTS <= moves < 1.2 * CLIENTS, "too many clients reconnected to a worker that was about to shut down"
    assert spread(members) > 1
    server.api("publish", channel="added:x", data=1)


def test_shutdown_with_few_clients_does_not_wait_for_drain_timeout(tmp_path: Path) -> None:
    server = RealtimeProcess(tmp_path)
    with contextlib.ExitStack() as stack, server.connect() as client:
        stack.callback(server.kill)
        begin = time.monotonic()
        server.process.send_signal(signal.SIGTERM)
        with pytest.raises(ConnectionClosed) as closed:
            client.push()
        assert closed.value.rcvd is not None and closed.value.rcvd.code == 3001
        assert server.process.wait(SECONDS) == 0
        assert time.monotonic() - begin < 5, "shutdown must not use the whole 30 s drain timeout"


def test_binary_upgrade_loses_no_messages(tmp_path: Path) -> None:
    """SIGUSR2 starts a second master, whose workers share channels and history with those of the first."""
    server = RealtimeProcess(tmp_path, SHORT_DRAIN)

    def upgrade() -> None:
        server.process.send_signal(signal.SIGUSR2)
        eventually(lambda: len(server.api("info")["nodes"]) == 4, "both generations")
        server.process.send_signal(signal.SIGTERM)
        server.process.wait(SECONDS)

    try:
        members = run_under_load(server, upgrade)
        assert {code for member in members for _, code in member.disconnects} == {3001}
        assert len(server.api("info")["nodes"]) == 2
    finally:
        server.kill()


def test_lone_server_stops_at_once_however_long_the_drain_may_take(tmp_path: Path) -> None:
    server = RealtimeProcess(tmp_path, OPEN + "timeouts: {drain: 1h}")
    with contextlib.ExitStack() as stack:
        stack.callback(server.kill)
        for _ in range(10):
            stack.enter_context(server.connect())
        server.process.send_signal(signal.SIGTERM)
        assert server.process.wait(SECONDS) == 0
