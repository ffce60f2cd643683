"""The Redis engine during Redis outages, network failures and worker crashes."""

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

from tests.realtime.support.delivery_checker import CHANNELS, SOAK, Listener, check, publish
from tests.realtime.support.process import OPEN, Client, RealtimeProcess
from tests.realtime.support.tokens import ENVIRONMENT, TOKENS, signed
from tests.support.contracts.realtime_engine import closed_with, publish_with_retry, texts
from tests.support.redis_server import RedisServer
from tests.support.relay import Relay
from tests.support.waiting import eventually


class Deployment(NamedTuple):
    redis: RedisServer
    """Persists its data across restarts, unless its files are removed."""
    relay: Relay
    relayed: RealtimeProcess
    """Connects to Redis through the relay."""
    direct: RealtimeProcess


@pytest.fixture(scope="module")
def deployment(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Deployment]:
    directory = tmp_path_factory.mktemp("world")
    with contextlib.ExitStack() as stack:
        redis = stack.enter_context(
            contextlib.closing(RedisServer(directory, {"appendonly": "yes", "appendfsync": "always"}))
        )
        relay = stack.enter_context(contextlib.closing(Relay(redis.port)))
        machines = []
        for port in (relay.port, redis.port):
            settings = f"{TOKENS}{OPEN}redis: {{urls: 'redis://127.0.0.1:{port}', detect_rollbacks: false}}\n"
            machines.append(RealtimeProcess(directory, settings, workers=1, environment=ENVIRONMENT))
            stack.callback(machines[-1].stop)
        yield Deployment(redis, relay, *machines)


def data_of(client: Client, channel: str, count: int) -> list[Any]:
    return texts(list(itertools.islice(client.publications(channel), count)))


def test_subscriptions_survive_restart_of_persistent_redis(deployment: Deployment) -> None:
    with deployment.relayed.connect() as relayed, deployment.direct.connect() as direct:
        for client in (relayed, direct):
            client.subscribe("restart", recoverable=True)
        publish_with_retry(deployment.relayed, "restart", 1)
        deployment.redis.stop()
        with pytest.raises(OSError, match="Redis"):
            deployment.relayed.api("publish", channel="restart", data="rejected")
        assert relayed.command("history", channel="restart", limit=1)["error"]["temporary"]
        deployment.redis.start()
        for data in (2, 3):
            publish_with_retry(deployment.direct, "restart", data)
        assert data_of(relayed, "restart", 3) == data_of(direct, "restart", 3) == [1, 2, 3]
        assert not relayed.pushes and not direct.pushes


def test_redis_data_loss_starts_a_new_epoch_and_unsubscribes_clients_that_track_offsets(deployment: Deployment) -> None:
    with deployment.relayed.connect() as client:
        begin = client.subscribe("forgotten", recoverable=True)
        client.subscribe("unpositioned")
        publish_with_retry(deployment.direct, "forgotten", 1)
        assert data_of(client, "forgotten", 1) == [1]
        deployment.redis.stop()
        for file in (deployment.redis.directory / "appendonlydir").iterdir():
            file.unlink()
        deployment.redis.start()
        reason = {"code": 2500, "reason": "insufficient state"}
        assert client.push() == {"channel": "forgotten", "unsubscribe": reason}
        again = client.subscribe("forgotten", recoverable=True, recover=True, offset=1, epoch=begin["epoch"])
        assert not again.get("recovered") and again["epoch"] != begin["epoch"] and "offset" not in again
        publish_with_retry(deployment.direct, "unpositioned", 1)  # A subscription without positioning stays active.
        assert publish_with_retry(deployment.direct, "forgotten", 2)["offset"] == 1
        assert data_of(client, "unpositioned", 1) == [1]
        assert data_of(client, "forgotten", 1) == [2]
        is_present = lambda: deployment.direct.api("presence_stats", channel="forgotten")["num_clients"] == 1  # noqa: E731
        eventually(is_present, "presence is restored in Redis")


def test_lua_scripts_are_reloaded_after_script_flush(deployment: Deployment) -> None:
    with deployment.relayed.connect() as client:
        client.subscribe("flushed")
        deployment.redis.client().script_flush()
        for data in (1, 2):
            assert deployment.direct.api("publish", channel="flushed", data=data)["offset"] == data
        assert data_of(client, "flushed", 2) == [1, 2]


@pytest.mark.full
def test_blackholed_redis_connection_is_detected_and_messages_are_replayed(deployment: Deployment) -> None:
    with deployment.relayed.connect() as client:
        client.subscribe("swallowed", recoverable=True)
        publish_with_retry(deployment.direct, "swallowed", 1)
        assert data_of(client, "swallowed", 1) == [1]
        deployment.relay.blackhole()
        begin = time.monotonic()
        publish_with_retry(deployment.direct, "swallowed", 2)
        assert data_of(client, "swallowed", 1) == [2]
        assert time.monotonic() - begin < 10
        publish_with_retry(deployment.direct, "swallowed", 3)
        assert data_of(client, "swallowed", 1) == [3]
        assert not client.pushes
    # Redis still counts the abandoned connection as a worker, so the first commands wait for its confirmation in vain.
    call = deployment.direct.call
    eventually(lambda: "error" not in call("disconnect", {"user": "absent"}), "commands succeed again")
    deployment.relay.close_blackholed()


def test_worker_executes_the_api_commands_that_it_missed_before_it_delivers_publications(
    deployment: Deployment,
) -> None:
    with deployment.relayed.connect() as banned, deployment.relayed.connect() as revoked:
        selector = {"client": revoked.connect_result["client"]}
        deployment.direct.api("subscribe", channel="once", **selector)
        assert "subscribe" in revoked.push()
        revoked.command("unsubscribe", channel="once")
        for channel in ("secret", "public"):
            revoked.subscribe(channel, recoverable=True)
        deployment.relay.cut()
        try:
            for _ in range(20):  # More than one page.
                deployment.direct.api("disconnect", user="absent")
            deployment.direct.api("disconnect", client=banned.connect_result["client"])
            deployment.direct.api("unsubscribe", channel="secret", **selector)
            for channel in ("secret", "public"):
                deployment.direct.api("publish", channel=channel, data=1)
        finally:
            deployment.relay.restore()
        assert closed_with(banned) == 3503
        pushes = {(push.pop("channel"), *push) for push in (revoked.push(), revoked.push())}
        assert pushes == {("secret", "unsubscribe"), ("public", "pub")}
        assert "error" not in revoked.command("subscribe", channel="once"), "no command may be executed twice"


@pytest.mark.full
def test_missed_api_command_does_not_apply_to_a_client_that_connected_after_it(deployment: Deployment) -> None:
    with contextlib.ExitStack() as stack:
        older = stack.enter_context(deployment.relayed.connect(token=signed(sub="ann")))
        deployment.relay.cut()
        try:
            deployment.direct.api("disconnect", user="ann")
            # Connection times are whole seconds, and the worker's estimate of the command's time can be slightly late.
            latest_estimate = time.time() + 1
            eventually(lambda: int(time.time()) > latest_estimate, "a new connection counts as later than the command")
            newer = stack.enter_context(deployment.relayed.connect(token=signed(sub="ann")))
        finally:
            deployment.relay.restore()
        assert closed_with(older) == 3503
        assert "error" not in newer.command("subscribe", channel="later")


def test_api_disconnects_a_client_while_redis_is_out_of_memory(deployment: Deployment) -> None:
    redis = deployment.redis.client()
    with deployment.relayed.connect() as client:
        redis.config_set("maxmemory", 1)
        try:
            deployment.direct.api("disconnect", client=client.connect_result["client"])
        finally:
            redis.config_set("maxmemory", 0)
        assert closed_with(client) == 3503


def test_clients_of_killed_worker_are_removed_from_presence(deployment: Deployment) -> None:
    with deployment.relayed.connect() as ann, deployment.direct.connect() as bob:
        ann.subscribe("room", join_leave=True)
        bob.subscribe("room")
        assert [ann.push()["join"]["info"]["client"] for _ in range(2)] == [
            ann.connect_result["client"],
            bob.connect_result["client"],
        ]
        os.kill(min(deployment.direct.workers()), signal.SIGKILL)
        assert ann.push()["leave"]["info"]["client"] == bob.connect_result["client"]
        assert deployment.relayed.api("presence_stats", channel="room")["num_clients"] == 1


def test_presence_entries_of_dead_machine_expire(deployment: Deployment) -> None:
    ghost = "7d3f"
    info = b'{"user":"dan","client":"7d3f"}'
    with deployment.relayed.connect() as ann:
        ann.subscribe("house", join_leave=True)
        assert ann.push()["join"]
        redis = deployment.redis.client()
        redis.hset("fastcore{:house}:present", ghost, info)
        redis.zadd("fastcore{:house}:until", {ghost: time.time() * 1000 + 60_000})
        assert ghost in deployment.direct.api("presence", channel="house")["presence"]
        redis.zadd("fastcore{:house}:until", {ghost: time.time() * 1000 - 1})
        assert ghost not in deployment.direct.api("presence", channel="house")["presence"]
        with deployment.direct.connect() as bob:
            bob.subscribe("house")
            pushes = [ann.push() for _ in range(2)]
        assert {push["leave"]["info"]["user"] for push in pushes if "leave" in push} == {"dan"}


@pytest.mark.full
def test_graceful_shutdown_publishes_leave_events(deployment: Deployment) -> None:
    with deployment.relayed.connect() as ann, deployment.direct.connect() as bob:
        ann.subscribe("stop", join_leave=True)
        for number in range(100):  # The server must end these subscriptions first, which delays the leave event.
            bob.subscribe(f"other-{number}")
        bob.subscribe("stop")
        assert [next(iter(ann.push().keys() - {"channel"})) for _ in range(2)] == ["join", "join"]
        deployment.direct.stop()
        assert ann.push()["leave"]["info"]["client"] == bob.connect_result["client"]
        assert deployment.relayed.api("presence_stats", channel="stop")["num_clients"] == 1
    deployment.direct.start()


@pytest.mark.full
def test_delivery_is_exactly_once_and_ordered_despite_redis_restarts(deployment: Deployment) -> None:
    sent: dict[str, list[int]] = {channel: [] for channel in CHANNELS}
    listeners = [Listener(number) for number in range(20)]

    def kill(until: float) -> None:
        rng = random.Random(1)
        while time.monotonic() < until:
            time.sleep(rng.uniform(0.5, 1.5))  # Redis's uptime between restarts.
            deployment.redis.stop()
            time.sleep(rng.uniform(0, 0.5))
            deployment.redis.start()

    async def run() -> None:
        finished = asyncio.Event()
        machines = itertools.cycle([deployment.relayed, deployment.direct])
        tasks = [asyncio.create_task(item.run(next(machines).url, finished)) for item in listeners]
        until = time.monotonic() + (SOAK or 4)
        await asyncio.gather(
            asyncio.to_thread(publish, deployment.direct, sent, until), asyncio.to_thread(kill, until - 1)
        )
        finished.set()
        await asyncio.gather(*tasks)

    asyncio.run(run())
    check(listeners, sent)


@pytest.mark.full
def test_server_starts_without_redis_and_connects_later(tmp_path: Path) -> None:
    with contextlib.closing(RedisServer(tmp_path)) as redis, contextlib.ExitStack() as stack:
        redis.stop()
        machine = RealtimeProcess(tmp_path, f"{OPEN}redis: '{redis.url}'\n", workers=1, start=False)
        machine.launch()
        stack.callback(machine.stop)
        eventually(lambda: machine.readiness()[0] == 503, "the server runs, but is not ready")
        with machine.connect() as client:
            assert client.command("subscribe", channel="late")["error"]["temporary"]
            redis.start()
            eventually(lambda: "error" not in client.command("subscribe", channel="late"), "subscribed")
            publish_with_retry(machine, "late", 1)
            assert data_of(client, "late", 1) == [1]
            eventually(lambda: len(machine.api("info")["nodes"]) == 1, "control commands are delivered")
            eventually(machine.ready, "ready")


def test_subscriptions_that_keep_failing_do_not_delay_the_restoration_of_others(tmp_path: Path) -> None:
    with contextlib.closing(RedisServer(tmp_path)) as redis, contextlib.ExitStack() as stack:
        machine = RealtimeProcess(tmp_path, f"{OPEN}redis: {{url: '{redis.url}', timeout: 60s}}\n", workers=1)
        stack.callback(machine.stop)
        client = stack.enter_context(machine.connect())
        admin = redis.client()
        for number in range(20):
            client.subscribe(f"failing-{number}")
            client.subscribe(f"working-{number}")
            admin.set(f"fastcore{{:failing-{number}}}:meta", "of the wrong type")
        admin.client_kill_filter(_type="pubsub")
        for number in range(20):
            publish_with_retry(machine, f"working-{number}", number)
        assert sorted(client.push()["pub"]["data"] for _ in range(20)) == list(range(20))
