"""Clients who check that they get every message of their channels exactly once and in order, however often they are cut."""

import asyncio
import contextlib
import json
import os
import random
import threading
import time
from typing import Any

from websockets.asyncio.client import connect
from websockets.exceptions import ConnectionClosed, InvalidHandshake

from tests.support.realtime.process import RealtimeProcess

SOAK = float(os.environ.get("FASTCORE_SOAK_SECONDS", "0"))
CHANNELS = [f"c{i}" for i in range(10)]


class Plan:
    """How long it lasts, and how often what goes wrong."""

    seconds = SOAK or 8.0
    clients = 200 if SOAK else 40
    connected = 10.0 if SOAK else 1.0
    away = 2.0 if SOAK else 0.2
    kills_every = 60.0 if SOAK else 3.0
    messages_a_second = 100


class Listener:
    """Takes part in two channels, and remembers how far he is in each."""

    def __init__(self, number: int):
        self.channels = [CHANNELS[number % 10], CHANNELS[(number * 7 + 3) % 10]]
        self.positions: dict[str, tuple[str, int]] = {}
        self.got: dict[str, list[int]] = {channel: [] for channel in self.channels}
        self.recoveries = 0

    def subscribe(self, channel: str) -> dict[str, Any]:
        request = {"channel": channel, "recoverable": True}
        if channel in self.positions:
            epoch, offset = self.positions[channel]
            request |= {"recover": True, "epoch": epoch, "offset": offset}
        return request

    async def life(self, url: str, over: asyncio.Event) -> None:
        dice = random.Random(self.channels[0])
        while True:
            last = over.is_set()
            with contextlib.suppress(ConnectionClosed, InvalidHandshake, OSError, TimeoutError):
                async with connect(url, compression=None, open_timeout=10) as wire:
                    commands = [{"id": 1, "connect": {}}]
                    commands += [{"id": 2 + i, "subscribe": self.subscribe(c)} for i, c in enumerate(self.channels)]
                    await wire.send("\n".join(map(json.dumps, commands)))
                    if last:
                        return await self.catch_up(wire)
                    async with asyncio.timeout(dice.uniform(0.5, 1.5) * Plan.connected):
                        async for message in wire:
                            await self.hear(wire, message)
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(over.wait(), dice.uniform(0.5, 1.5) * Plan.away)

    async def catch_up(self, wire: Any) -> None:
        """Both answers have come: with them, all that he missed."""
        answered = 0
        while answered < len(self.channels):
            answered += await self.hear(wire, await asyncio.wait_for(wire.recv(), 10))

    async def hear(self, wire: Any, message: Any) -> int:
        answered = 0
        for line in message.split("\n"):
            if line == "{}":
                await wire.send("{}")
                continue
            told = json.loads(line)
            if told.get("error", {}).get("temporary"):
                raise ConnectionRefusedError("a little later")
            if told.get("id", 0) >= 2:
                self.enter(self.channels[told["id"] - 2], told["subscribe"])
                answered += 1
            elif "push" in told:
                assert "pub" in told["push"], told
                self.take(told["push"]["channel"], told["push"]["pub"])
        return answered

    def enter(self, channel: str, answer: dict[str, Any]) -> None:
        if channel not in self.positions:
            self.positions[channel] = (answer["epoch"], answer.get("offset", 0))
            return
        assert answer.get("recovered"), (channel, self.positions[channel], answer)
        self.recoveries += 1
        for publication in answer.get("publications", []):
            self.take(channel, publication)

    def take(self, channel: str, publication: dict[str, Any]) -> None:
        epoch, offset = self.positions[channel]
        assert publication["offset"] == offset + 1, (channel, offset, publication)
        self.positions[channel] = (epoch, offset + 1)
        self.got[channel].append(publication["data"])


def publish(backend: RealtimeProcess, sent: dict[str, list[int]], until: float) -> None:
    """What was answered has been published; without an answer it is sent again, under the same key."""
    number = 0
    while time.monotonic() < until:
        channel = CHANNELS[number % 10]
        while True:
            try:
                backend.api("publish", channel=channel, data=number, idempotency_key=str(number))
                break
            except OSError:
                assert backend.process.poll() is None
        sent[channel].append(number)
        number += 1
        threading.Event().wait(1 / Plan.messages_a_second)


def check(listeners: list[Listener], sent: dict[str, list[int]]) -> None:
    for listener in listeners:
        assert listener.recoveries
        for channel, got in listener.got.items():
            # Who came late begins later; from there on nothing is missing, and nothing came twice.
            assert got == sent[channel][len(sent[channel]) - len(got) :], channel
            assert got
