"""Deploys and stops of the real-time backend: clients leave little by little, come back to the new workers, and miss
nothing."""

import asyncio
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

from tests.support.realtime.process import RealtimeProcess
from tests.support.waiting import SECONDS, eventually

CLIENTS = 120


class Member:
    """Stays in one channel; who closes him says when, and with which code."""

    def __init__(self) -> None:
        self.epoch, self.offset = "", 0
        self.got: list[int] = []
        self.farewells: list[tuple[float, int]] = []
        self.is_in = asyncio.Event()

    async def stay(self, url: str, until: Callable[[], bool]) -> None:
        while not until():
            async with connect(url, compression=None, open_timeout=SECONDS) as wire:
                back = {"recover": True, "epoch": self.epoch, "offset": self.offset} if self.epoch else {}
                subscribe = {"channel": "news", "recoverable": True, **back}
                await wire.send(f'{{"id":1,"connect":{{}}}}\n{json.dumps({"id": 2, "subscribe": subscribe})}')
                try:
                    while not until():
                        try:
                            message = await asyncio.wait_for(wire.recv(), 0.1)
                        except TimeoutError:
                            continue
                        for line in message.split("\n"):
                            self.hear(json.loads(line))
                except ConnectionClosed as closed:
                    assert closed.rcvd is not None
                    self.farewells.append((time.monotonic(), closed.rcvd.code))

    def hear(self, told: dict[str, Any]) -> None:
        if answer := told.get("subscribe"):
            assert not self.epoch or answer["recovered"]
            if not self.epoch:
                self.epoch, self.offset = answer["epoch"], answer.get("offset", 0)
                self.is_in.set()
            for publication in answer.get("publications", ()):
                self.take(publication)
        elif push := told.get("push"):
            self.take(push["pub"])

    def take(self, publication: dict[str, Any]) -> None:
        assert publication["offset"] == self.offset + 1
        self.offset += 1
        self.got.append(publication["data"])


def through(backend: RealtimeProcess, happens: Callable[[], None]) -> list[Member]:
    """Members of a channel that is published to all the time, while something happens to the backend."""
    members = [Member() for _ in range(CLIENTS)]
    over = threading.Event()
    sent = 0

    def publish() -> None:
        nonlocal sent
        while not over.wait(0.01):
            backend.api("publish", channel="news", data=sent)
            sent += 1

    def have_all() -> bool:
        return over.is_set() and all(member.got[-1:] == [sent - 1] for member in members)

    async def run() -> None:
        lives = [asyncio.create_task(member.stay(backend.url, have_all)) for member in members]
        async with asyncio.timeout(SECONDS):
            await asyncio.gather(*(member.is_in.wait() for member in members))
        publishing = threading.Thread(target=publish)
        publishing.start()
        try:
            await asyncio.to_thread(happens)
        finally:
            over.set()
            await asyncio.to_thread(publishing.join)
        async with asyncio.timeout(SECONDS):
            await asyncio.gather(*lives)

    asyncio.run(run())
    for member in members:
        assert member.got == list(range(sent))
    return members


@pytest.fixture(scope="module")
def backend(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    running = RealtimeProcess(tmp_path_factory.mktemp("reload"))
    yield running
    running.kill()


def spread(members: list[Member]) -> float:
    """Seconds from the first who was sent away to the last."""
    times = [at for member in members for at, _ in member.farewells]
    return max(times) - min(times)


def test_wrong_settings_disturb_nobody(backend: RealtimeProcess) -> None:
    with backend.connect() as client:
        client.subscribe("news")
        right = backend.file.read_text()
        backend.file.write_text("worker: 3\n")
        backend.process.send_signal(signal.SIGHUP)
        eventually(lambda: any("did you mean workers?" in line for line in backend.log), "the reason in the log")
        backend.api("publish", channel="news", data=1)
        assert next(client.publications("news"))["data"] == 1
    backend.file.write_text(right)


def test_new_settings_reach_all_and_no_message_is_lost(backend: RealtimeProcess) -> None:
    old = backend.workers()

    def reload() -> None:
        settings = backend.file.read_text()
        backend.file.write_text(f"{settings}namespaces: {{added: {{}}}}\n")
        backend.process.send_signal(signal.SIGHUP)
        eventually(lambda: len(backend.workers() - old) == 2 and not backend.workers() & old, "new workers alone")

    members = through(backend, reload)
    assert {code for member in members for _, code in member.farewells} == {3001}
    moves = sum(len(member.farewells) for member in members)
    assert CLIENTS <= moves < 1.2 * CLIENTS, (
        "hardly anybody goes to a worker that is leaving and has not heard of it yet"
    )
    assert spread(members) > 0.1
    backend.api("publish", channel="added:x", data=1)


def test_few_clients_do_not_keep_it_from_stopping(backend: RealtimeProcess) -> None:
    """The last test of this backend."""
    with backend.connect() as client:
        begin = time.monotonic()
        backend.process.send_signal(signal.SIGTERM)
        with pytest.raises(ConnectionClosed) as closed:
            client.push()
        assert closed.value.rcvd is not None and closed.value.rcvd.code == 3001
        assert backend.process.wait(SECONDS) == 0
        assert time.monotonic() - begin < 5, "of the 30 s there are for many"


def test_a_new_version_takes_over(tmp_path: Path) -> None:
    """USR2: a second master with workers of its own, which share channels and histories with the first."""
    backend = RealtimeProcess(tmp_path)

    def upgrade() -> None:
        backend.process.send_signal(signal.SIGUSR2)
        eventually(lambda: len(backend.api("info")["nodes"]) == 4, "both generations")
        backend.process.send_signal(signal.SIGTERM)
        backend.process.wait(SECONDS)

    try:
        members = through(backend, upgrade)
        assert {code for member in members for _, code in member.farewells} == {3001}
        assert len(backend.api("info")["nodes"]) == 2
    finally:
        backend.kill()
