"""Runs the engine contract against the embedded engine, Redis, Redis Cluster, Sentinel and fastcore KV."""

import contextlib
import itertools
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from fastcore.hashing import crc16_slot
from tests.kv.support.process import KvProcess
from tests.realtime.support import backbones
from tests.realtime.support.process import RealtimeProcess
from tests.support.contracts.realtime_engine import (
    ENVIRONMENT,
    SETTINGS,
    EngineContract,
    Machines,
    publish_with_retry,
    texts,
)
from tests.support.redis_cluster import RedisCluster
from tests.support.redis_server import RedisServer


@contextlib.contextmanager
def running(
    tmp_path_factory: pytest.TempPathFactory, count: int, settings: str = "", workers: int = 1
) -> Iterator[Machines]:
    def start(directory: Path) -> RealtimeProcess:
        return RealtimeProcess(directory, SETTINGS + settings, workers=workers, environment=ENVIRONMENT)

    with ThreadPoolExecutor(count) as pool, contextlib.ExitStack() as stack:
        starting = [pool.submit(start, tmp_path_factory.mktemp("realtime")) for _ in range(count)]
        for machine in starting:
            stack.callback(lambda machine=machine: machine.result().stop())
        yield [machine.result() for machine in starting]


class TestMemory(EngineContract):
    @pytest.fixture(scope="class")
    @classmethod
    def machines(cls, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
        with running(tmp_path_factory, 1, workers=2) as machines:
            yield machines


class TestRedis(EngineContract):
    @pytest.fixture(scope="class")
    @classmethod
    def machines(cls, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
        with (
            contextlib.closing(RedisServer(tmp_path_factory.mktemp("redis"))) as server,
            running(tmp_path_factory, 2, f"redis: '{server.url}'\n") as machines,
        ):
            yield machines


@pytest.mark.full
class TestOtherBackbones(EngineContract):
    @pytest.fixture(scope="class", params=["sentinel", "kv", "kv-follower", "kv-sentinel", "kv-sharded"])
    @classmethod
    def machines(cls, request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
        directory = tmp_path_factory.mktemp("backbone")
        with contextlib.ExitStack() as stack:
            if request.param == "kv":
                node = KvProcess(directory)
                stack.callback(node.stop)
                settings = f"redis: {backbones.url(node)}\n"
            else:
                settings = stack.enter_context(backbones.start(request.param, directory)).yaml
            yield stack.enter_context(running(tmp_path_factory, 2, settings))


class TestCluster(EngineContract):
    @pytest.fixture(scope="class")
    @classmethod
    def cluster(cls, tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisCluster]:
        with contextlib.closing(RedisCluster(tmp_path_factory.mktemp("cluster"))) as cluster:
            yield cluster

    @pytest.fixture(scope="class")
    @classmethod
    def machines(cls, cluster: RedisCluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
        with running(tmp_path_factory, 2, f"redis: {{urls: '{cluster.url}', cluster: true}}\n") as machines:
            yield machines

    def test_redis_slot_migration_starts_a_new_channel_epoch(self, cluster: RedisCluster, machines: Machines) -> None:
        with machines[0].connect() as client:
            client.subscribe("migrated", recoverable=True)
            before = publish_with_retry(machines[1], "migrated", 1)
            assert client.push()["pub"]["data"] == 1
            cluster.move(crc16_slot("fastcore{:migrated}"), 0)
            assert client.push()["unsubscribe"]["code"] == 2500
            assert not client.subscribe("migrated", recoverable=True, recover=True, **before).get("recovered")
            publish_with_retry(machines[1], "migrated", 2)
            assert client.push()["pub"] == {"data": 2, "offset": 1}

    @pytest.mark.full
    def test_redis_slot_migration_loses_no_publications_if_data_loss_detection_is_off(
        self, cluster: RedisCluster, tmp_path_factory: pytest.TempPathFactory
    ) -> None:
        settings = f"redis: {{urls: '{cluster.url}', cluster: true, detect_rollbacks: false}}\n"
        with (
            running(tmp_path_factory, 2, settings) as machines,
            machines[0].connect() as client,
            ThreadPoolExecutor(1) as pool,
        ):
            client.subscribe("moved", recoverable=True)
            publish_with_retry(machines[1], "moved", -1)
            moving = pool.submit(cluster.move, crc16_slot("fastcore{:moved}"), 0.1)
            sent = [-1]
            while not moving.done() or len(sent) < 10:
                machines[1].api("publish", channel="moved", data=len(sent))
                sent.append(len(sent))
            assert texts(list(itertools.islice(client.publications("moved"), len(sent)))) == sent
