"""Channels of several machines when Redis, or the way to it, is in trouble."""

import asyncio
import contextlib
import itertools
import os
import random
import signal
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.support.contracts.realtime_engine import say, texts
from tests.support.realtime.delivery_checker import CHANNELS, SOAK, Listener, check, publish
from tests.support.realtime.process import OPEN, Client, RealtimeProcess
from tests.support.redis_server import RedisServer
from tests.support.relay import Relay
from tests.support.waiting import eventually


class World(NamedTuple):
    redis: RedisServer
    """Keeps what it has over a restart, unless its files are removed."""
    relay: Relay
    near: RealtimeProcess
    """Reaches Redis by the relay."""
    far: RealtimeProcess


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    folder = tmp_path_factory.mktemp("world")
    with contextlib.ExitStack() as held:
        redis = held.enter_context(
            contextlib.closing(RedisServer(folder, {"appendonly": "yes", "appendfsync": "always"}))
        )
        relay = held.enter_context(contextlib.closing(Relay(redis.port)))
        machines = []
        for port in (relay.port, redis.port):
            settings = f"{OPEN}redis: {{urls: 'redis://127.0.0.1:{port}', detect_rollbacks: false}}\n"
            machines.append(RealtimeProcess(folder, settings, workers=1))
            held.callback(machines[-1].stop)
        yield World(redis, relay, *machines)


def data_of(client: Client, channel: str, count: int) -> list[Any]:
    return texts(list(itertools.islice(client.publications(channel), count)))


def test_a_restart_of_redis_is_not_noticed_by_clients(world: World) -> None:
    with world.near.connect() as near, world.far.connect() as far:
        for client in (near, far):
            client.subscribe("restart", recoverable=True)
        say(world.near, "restart", 1)
        world.redis.stop()
        with pytest.raises(OSError, match="Redis"):
            world.near.api("publish", channel="restart", data="refused, and said to be")
        assert near.ask("history", channel="restart", limit=1)["error"]["temporary"]
        world.redis.start()
        for data in (2, 3):
            say(world.far, "restart", data)
        assert data_of(near, "restart", 3) == data_of(far, "restart", 3) == [1, 2, 3]
        assert not near.pushes and not far.pushes


def test_a_redis_that_has_forgotten_all_begins_anew_and_clients_are_told(world: World) -> None:
    with world.near.connect() as client:
        begin = client.subscribe("forgotten", recoverable=True)
        client.subscribe("careless")
        say(world.far, "forgotten", 1)
        assert data_of(client, "forgotten", 1) == [1]
        world.redis.stop()
        for file in (world.redis.folder / "appendonlydir").iterdir():
            file.unlink()
        world.redis.start()
        told = {"code": 2500, "reason": "insufficient state"}
        assert client.push() == {"channel": "forgotten", "unsubscribe": told}
        again = client.subscribe("forgotten", recoverable=True, recover=True, offset=1, epoch=begin["epoch"])
        assert not again.get("recovered") and again["epoch"] != begin["epoch"] and "offset" not in again
        say(world.far, "careless", 1)  # who does not count on getting all stays
        assert say(world.far, "forgotten", 2)["offset"] == 1
        assert data_of(client, "careless", 1) == [1]
        assert data_of(client, "forgotten", 1) == [2]
        there = lambda: world.far.api("presence_stats", channel="forgotten")["num_clients"] == 1  # noqa: E731
        eventually(there, "Redis is told again who is there")


def test_scripts_that_somebody_has_flushed_are_there_again(world: World) -> None:
    with world.near.connect() as client:
        client.subscribe("flushed")
        world.redis.client().script_flush()
        for data in (1, 2):
            assert world.far.api("publish", channel="flushed", data=data)["offset"] == data
        assert data_of(client, "flushed", 2) == [1, 2]


def test_a_way_that_swallows_everything_is_noticed(world: World) -> None:
    with world.near.connect() as client:
        client.subscribe("swallowed", recoverable=True)
        say(world.far, "swallowed", 1)
        assert data_of(client, "swallowed", 1) == [1]
        world.relay.swallow()
        begin = time.monotonic()
        say(world.far, "swallowed", 2)
        assert data_of(client, "swallowed", 1) == [2]
        assert time.monotonic() - begin < 10
        say(world.far, "swallowed", 3)
        assert data_of(client, "swallowed", 1) == [3]
        assert not client.pushes


def test_who_was_with_a_dead_worker_is_gone(world: World) -> None:
    with world.near.connect() as ann, world.far.connect() as bob:
        ann.subscribe("room", join_leave=True)
        bob.subscribe("room")
        assert [ann.push()["join"]["info"]["client"] for _ in range(2)] == [ann.hello["client"], bob.hello["client"]]
        os.kill(min(world.far.workers()), signal.SIGKILL)
        assert ann.push()["leave"]["info"]["client"] == bob.hello["client"]
        assert world.near.api("presence_stats", channel="room")["num_clients"] == 1


def test_who_was_on_a_dead_machine_is_gone_when_his_time_is_over(world: World) -> None:
    ghost, info = "7d3f", b'{"user":"dan","client":"7d3f"}'
    with world.near.connect() as ann:
        ann.subscribe("house", join_leave=True)
        assert ann.push()["join"]
        redis = world.redis.client()
        redis.hset("fastcore{:house}:present", ghost, info)
        redis.zadd("fastcore{:house}:until", {ghost: time.time() * 1000 + 60_000})
        assert ghost in world.far.api("presence", channel="house")["presence"]
        redis.zadd("fastcore{:house}:until", {ghost: time.time() * 1000 - 1})
        assert ghost not in world.far.api("presence", channel="house")["presence"]
        with world.far.connect() as bob:
            bob.subscribe("house")
            told = [ann.push() for _ in range(2)]
        assert {push["leave"]["info"]["user"] for push in told if "leave" in push} == {"dan"}


def test_a_machine_that_stops_says_goodbye(world: World) -> None:
    with world.near.connect() as ann, world.far.connect() as bob:
        ann.subscribe("stop", join_leave=True)
        for number in range(100):  # all of which he leaves first
            bob.subscribe(f"other-{number}")
        bob.subscribe("stop")
        assert [next(iter(ann.push().keys() - {"channel"})) for _ in range(2)] == ["join", "join"]
        world.far.stop()
        assert ann.push()["leave"]["info"]["client"] == bob.hello["client"]
        assert world.near.api("presence_stats", channel="stop")["num_clients"] == 1
    world.far.start()


def test_exactly_once_and_in_order_while_redis_is_killed(world: World) -> None:
    sent: dict[str, list[int]] = {channel: [] for channel in CHANNELS}
    listeners = [Listener(number) for number in range(20)]

    def kill(until: float) -> None:
        dice = random.Random(1)
        while time.monotonic() < until:
            time.sleep(dice.uniform(0.5, 1.5))  # the time that it runs
            world.redis.stop()
            time.sleep(dice.uniform(0, 0.5))
            world.redis.start()

    async def run() -> None:
        over = asyncio.Event()
        machines = itertools.cycle([world.near, world.far])
        lives = [asyncio.create_task(one.life(next(machines).url, over)) for one in listeners]
        until = time.monotonic() + (SOAK or 4)
        await asyncio.gather(asyncio.to_thread(publish, world.far, sent, until), asyncio.to_thread(kill, until - 1))
        over.set()
        await asyncio.gather(*lives)

    asyncio.run(run())
    check(listeners, sent)


def test_it_begins_without_redis_and_goes_on_with_it(tmp_path: Path) -> None:
    with contextlib.closing(RedisServer(tmp_path)) as redis, contextlib.ExitStack() as held:
        redis.stop()
        machine = RealtimeProcess(tmp_path, f"{OPEN}redis: '{redis.url}'\n", workers=1)
        held.callback(machine.stop)
        with machine.connect() as client:
            assert client.ask("subscribe", channel="late")["error"]["temporary"]
            redis.start()
            eventually(lambda: "error" not in client.ask("subscribe", channel="late"), "subscribed")
            say(machine, "late", 1)
            assert data_of(client, "late", 1) == [1]
            eventually(lambda: len(machine.api("info")["nodes"]) == 1, "orders are heard")
