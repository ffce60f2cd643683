"""The Redis engine on Sentinel, on a Cluster with several seeds, and over TLS."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.realtime.support.process import RealtimeProcess
from tests.support.contracts.realtime_engine import ENVIRONMENT, SETTINGS, closed_with, publish_with_retry
from tests.support.redis_deployments import KINDS, RedisSentinel, deployment
from tests.support.redis_server import RedisServer

pytestmark = pytest.mark.full


@contextlib.contextmanager
def running(directory: Path, redis: dict[str, Any]) -> Iterator[RealtimeProcess]:
    machine = RealtimeProcess(directory, f"{SETTINGS}redis: {json.dumps(redis)}\n", workers=1, environment=ENVIRONMENT)
    try:
        yield machine
    finally:
        machine.stop()


def check_delivery(machine: RealtimeProcess, channel: str) -> None:
    publish_with_retry(machine, channel, 1)
    with machine.connect() as client:
        client.subscribe(channel, recoverable=True)
        publish_with_retry(machine, channel, 2)
        assert client.push()["pub"] == {"data": 2, "offset": 2}


@pytest.mark.parametrize("kind", KINDS)
def test_publications_are_delivered_on_each_kind_of_deployment(tmp_path: Path, kind: str) -> None:
    with deployment(kind, tmp_path) as redis, running(tmp_path, redis) as machine:
        for channel in "abcd":
            check_delivery(machine, channel)


@pytest.mark.parametrize("crash", [True, False])
def test_subscribers_follow_a_sentinel_failover(tmp_path: Path, crash: bool) -> None:
    with (
        contextlib.closing(RedisSentinel(tmp_path)) as redis,
        running(tmp_path, redis.settings) as machine,
        machine.connect() as client,
    ):
        publish_with_retry(machine, "before", 1)
        client.subscribe("before", recoverable=True)
        redis.fail_over(crash=crash)
        assert client.push()["unsubscribe"]["code"] == 2500, "the client must learn that publications may be lost"
        check_delivery(machine, "after")
        assert redis.replica.client().exists("fastcore{:after}:history")


def test_subscribers_are_told_of_a_publication_that_a_replaced_primary_has_acknowledged(tmp_path: Path) -> None:
    (tmp_path / "new").mkdir()
    with (
        contextlib.closing(RedisSentinel(tmp_path)) as old,
        contextlib.closing(RedisServer(tmp_path / "new")) as new,
        running(tmp_path, old.settings) as late,
        running(tmp_path, {"url": new.url}) as early,
        early.connect() as client,
    ):
        position = client.subscribe("news", recoverable=True)
        publish_with_retry(late, "news", "lost")
        sentinel = old.sentinel.client()
        sentinel.execute_command("SENTINEL", "REMOVE", "main")
        sentinel.execute_command("SENTINEL", "MONITOR", "main", "127.0.0.1", new.port, 1)
        assert client.push()["unsubscribe"]["code"] == 2500
        again = client.subscribe("news", recoverable=True, recover=True, epoch=position["epoch"])
        assert not again.get("recovered")


def test_disconnect_reaches_a_node_that_uses_the_other_primary_during_a_failover(tmp_path: Path) -> None:
    (tmp_path / "new").mkdir()
    with (
        contextlib.closing(RedisSentinel(tmp_path)) as old,
        contextlib.closing(RedisServer(tmp_path / "new")) as new,
        running(tmp_path, old.settings) as late,
        running(tmp_path, {"url": new.url}) as early,
        late.connect() as late_client,
        late.connect() as witness,
        early.connect() as early_client,
    ):
        early.api("disconnect", client=late_client.connect_result["client"])
        for client in (early_client, witness):
            late.api("disconnect", client=client.connect_result["client"])
        assert closed_with(witness) == 3503
        sentinel = old.sentinel.client()
        sentinel.execute_command("SENTINEL", "REMOVE", "main")
        sentinel.execute_command("SENTINEL", "MONITOR", "main", "127.0.0.1", new.port, 1)
        assert closed_with(late_client) == 3503
        assert closed_with(early_client) == 3503
