"""Checks that clients receive every publication exactly once and in order, or are told that recovery failed."""

import asyncio
import contextlib
import http.client
import json
import os
import random
import threading
import time
from typing import Any

from websockets.asyncio.client import connect
from websockets.exceptions import ConnectionClosed, InvalidHandshake

from tests.realtime.support.process import RealtimeProcess
from tests.support.seeds import SEED
from tests.support.waiting import SECONDS, eventually

SOAK = float(os.environ.get("FASTCORE_SOAK_SECONDS", "0"))
CHANNELS = [f"c{i}" for i in range(10)]


class Plan:
    """The test's duration and load, and the intervals between faults, in seconds."""

    seconds = SOAK or 8.0
    clients = 200 if SOAK else 40
    connected = 10.0 if SOAK else 1.0
    disconnected = 2.0 if SOAK else 0.2
    kill_interval = 60.0 if SOAK else 3.0
    messages_per_second = 100


class Listener:
    """A client that subscribes to two channels and tracks its position in each."""

    def __init__(self, number: int):
        self.channels = [CHANNELS[number % 10], CHANNELS[(number * 7 + 3) % 10]]
        self.positions: dict[str, tuple[str, int]] = {}
        self.received: dict[str, list[int]] = {channel: [] for channel in self.channels}
        self.recoveries = 0

    def subscribe(self, channel: str) -> dict[str, Any]:
        request = {"channel": channel, "recoverable": True}
        if channel in self.positions:
            epoch, offset = self.positions[channel]
            request |= {"recover": True, "epoch": epoch, "offset": offset}
        return request

    async def run(self, url: str, finished: asyncio.Event) -> None:
        rng = random.Random(self.channels[0])
        while True:
            last = finished.is_set()
            with contextlib.suppress(ConnectionClosed, InvalidHandshake, OSError, TimeoutError):
                async with connect(url, compression=None, open_timeout=10) as ws:
                    commands = [{"id": 1, "connect": {}}]
                    commands += [{"id": 2 + i, "subscribe": self.subscribe(c)} for i, c in enumerate(self.channels)]
                    await ws.send("\n".join(map(json.dumps, commands)))
                    if last:
                        return await self.catch_up(ws)
                    async with asyncio.timeout(rng.uniform(0.5, 1.5) * Plan.connected):
                        async for message in ws:
                            await self.handle_message(ws, message)
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(finished.wait(), rng.uniform(0.5, 1.5) * Plan.disconnected)

    async def catch_up(self, ws: Any) -> None:
        """Wait for both subscribe replies, which contain all missed publications."""
        replies = 0
        while replies < len(self.channels):
            replies += await self.handle_message(ws, await asyncio.wait_for(ws.recv(), 10))

    async def handle_message(self, ws: Any, message: Any) -> int:
        replies = 0
        for line in message.split("\n"):
            if line == "{}":
                await ws.send("{}")
                continue
            decoded = json.loads(line)
            if decoded.get("error", {}).get("temporary"):
                raise ConnectionRefusedError("temporary error; retrying")
            if decoded.get("id", 0) >= 2:
                self.on_subscribed(self.channels[decoded["id"] - 2], decoded["subscribe"])
                replies += 1
            elif "push" in decoded:
                assert "pub" in decoded["push"], decoded
                self.on_publication(decoded["push"]["channel"], decoded["push"]["pub"])
        return replies

    def on_subscribed(self, channel: str, reply: dict[str, Any]) -> None:
        if channel not in self.positions:
            self.positions[channel] = (reply["epoch"], reply.get("offset", 0))
            return
        assert reply.get("recovered"), (channel, self.positions[channel], reply)
        self.recoveries += 1
        for publication in reply.get("publications", []):
            self.on_publication(channel, publication)

    def on_publication(self, channel: str, publication: dict[str, Any]) -> None:
        epoch, offset = self.positions[channel]
        assert publication["offset"] == offset + 1, (channel, offset, publication)
        self.positions[channel] = (epoch, offset + 1)
        self.received[channel].append(publication["data"])


def publish(server: RealtimeProcess, sent: dict[str, list[int]], until: float) -> None:
    """Publish until the deadline, retrying failed requests with the same idempotency key."""
    number = 0
    while time.monotonic() < until:
        channel = CHANNELS[number % 10]
        while True:
            try:
                server.api("publish", channel=channel, data=number, idempotency_key=str(number))
                break
            except OSError:
                assert server.process.poll() is None
        sent[channel].append(number)
        number += 1
        threading.Event().wait(1 / Plan.messages_per_second)


class Publisher(threading.Thread):
    """Publishes increasing numbers to CHANNELS during a `with` block, and retries each until it is acknowledged.

    Successive requests go to different servers. `sent` maps each channel to its numbers, and each number to the Unix
    time at which it was first sent.
    """

    def __init__(self, servers: list[RealtimeProcess], per_second: int = Plan.messages_per_second):
        super().__init__(daemon=True)
        self.sent: dict[str, dict[int, float]] = {channel: {} for channel in CHANNELS}
        self._servers = servers
        self.count = 0
        self._stopping = threading.Event()
        self._interval = 1 / per_second

    def __enter__(self) -> Publisher:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self.join(SECONDS)

    def run(self) -> None:
        rng = random.Random(SEED)
        while not self._stopping.wait(self._interval):
            number = self.count
            channel = CHANNELS[self.count % len(CHANNELS)]
            self.sent[channel][number] = time.time()
            while True:
                with contextlib.suppress(OSError, http.client.HTTPException):
                    rng.choice(self._servers).api("publish", channel=channel, data=number, idempotency_key=str(number))
                    break
                if self._stopping.wait(0.05) and all(server.process.poll() is not None for server in self._servers):
                    return
            self.count += 1

    def wait_for_rounds(self, rounds: int) -> None:
        """Wait until each channel has had `rounds` more publications."""
        goal = self.count + rounds * len(CHANNELS)
        eventually(lambda: self.count >= goal, "publishing succeeds", 3 * SECONDS)


def check_subscriber(log: dict[str, Any], sent: dict[int, float]) -> None:
    """Check the log of a subscriber from npm/recording_clients.js, which subscribed before anything was `sent`.

    A subscriber that is told that recovery failed reloads its state, which makes up for all that it has missed before.
    From then on, it must receive every publication.
    """
    for run in log["runs"]:
        assert run == sorted(set(run)) and sent.keys() >= set(run), f"duplicated or out of order: {log}"
    last = log["runs"][-1]
    required = _required(log, sent)
    assert last == required, f"missed {sorted(set(required) - set(last))} without being told: {log}"


def _required(log: dict[str, Any], sent: dict[int, float]) -> list[int]:
    """Return the numbers that a subscriber must have received since its last failed recovery."""
    last = log["runs"][-1]
    return [number for number, at in sent.items() if at > log["failed_at"] or (last and number >= last[0])]


def count_deliveries(logs: list[dict[str, Any]], sent: dict[str, dict[int, float]]) -> tuple[int, int, int]:
    """Return the number of publications, of deliveries that were missed without notice, and of repeated deliveries."""
    missed = sum(len(set(_required(log, sent[log["channel"]])) - set(log["runs"][-1])) for log in logs)
    repeated = sum(len(run) - len(set(run)) for log in logs for run in log["runs"])
    return sum(map(len, sent.values())), missed, repeated


def check(listeners: list[Listener], sent: dict[str, list[int]]) -> None:
    for listener in listeners:
        assert listener.recoveries
        for channel, received in listener.received.items():
            # A client may subscribe late, but from then on it must see no gaps or duplicates.
            assert received == sent[channel][len(sent[channel]) - len(received) :], channel
            assert received
