"""How the health endpoints and reloads treat an unreachable or misconfigured backbone."""

import contextlib
import json
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.realtime.support.backbones import url
from tests.realtime.support.process import OPEN, RealtimeProcess
from tests.support.contracts.realtime_engine import closed_with
from tests.support.ports import free_ports
from tests.support.redis_cluster import RedisCluster
from tests.support.redis_deployments import RedisSentinel
from tests.support.redis_server import RedisServer
from tests.support.waiting import eventually


@contextlib.contextmanager
def launched(directory: Path, redis: object) -> Iterator[RealtimeProcess]:
    server = RealtimeProcess(directory, f"{OPEN}redis: {json.dumps(redis)}\n", workers=1, start=False)
    server.launch()
    try:
        yield server
    finally:
        server.stop()


def wait_for_condition(server: RealtimeProcess, text: str) -> None:
    eventually(lambda: any(text in condition["summary"] for condition in server.get("/conditions")), text)


def wait_for_state(server: RealtimeProcess, state: str) -> None:
    line = f'fastcore_realtime_backbone_workers{{state="{state}"}} 1\n'
    eventually(lambda: server.readiness()[0] and line in server.get("/metrics"), f"the backbone is {state}")


@pytest.mark.full
def test_outage_degrades_readiness_then_fails_it_and_does_not_affect_liveness(tmp_path: Path) -> None:
    with contextlib.closing(RedisServer(tmp_path)) as redis, launched(tmp_path, redis.url) as server:
        wait_for_state(server, "up")
        assert server.readiness() == (200, {"status": "ready"})
        redis.stop()
        eventually(lambda: server.readiness()[0] == 503, "not ready")
        wait_for_state(server, "down")
        assert server.get("/livez") == {"status": "alive"}
        assert server.get("/status")["backbone"] == "down"
        wait_for_condition(server, f"Redis at 127.0.0.1:{redis.port}")
        redis.start()
        eventually(lambda: server.readiness() == (200, {"status": "ready"}), "ready")
        eventually(lambda: [worker["backbone"] for worker in server.get("/status")["workers"]] == ["up"], "the status")


def test_worker_that_only_listens_notices_that_its_primary_has_been_demoted(tmp_path: Path) -> None:
    with contextlib.closing(RedisServer(tmp_path)) as redis, launched(tmp_path, redis.url) as server:
        wait_for_state(server, "up")
        redis.client().replicaof("127.0.0.1", *free_ports(1))
        wait_for_state(server, "down")
        wait_for_condition(server, "the server is a replica")


@pytest.mark.full
@pytest.mark.parametrize(("full_coverage", "state"), [("yes", "down"), ("no", "degraded")])
def test_state_after_the_loss_of_a_shard_depends_on_whether_the_others_serve(
    tmp_path: Path, full_coverage: str, state: str
) -> None:
    settings = {"cluster-node-timeout": "2000", "cluster-require-full-coverage": full_coverage}
    with (
        contextlib.closing(RedisCluster(tmp_path, 3, settings)) as cluster,
        launched(tmp_path, {"url": cluster.url, "cluster": True}) as server,
    ):
        wait_for_state(server, "up")
        cluster.nodes[-1].stop()
        wait_for_state(server, state)
        wait_for_condition(server, f"127.0.0.1:{cluster.nodes[-1].port}")


@pytest.mark.full
def test_reload_is_refused_if_only_the_old_workers_can_use_redis(tmp_path: Path) -> None:
    with contextlib.closing(RedisServer(tmp_path)) as redis, launched(tmp_path, redis.url) as server:
        wait_for_state(server, "up")
        server.file.write_text(server.file.read_text().replace(str(redis.port), str(*free_ports(1))))
        with server.connect() as client:
            client.subscribe("news")
            server.process.send_signal(signal.SIGHUP)
            server.wait_log("reload refused")
            assert "their replacement cannot: no connection to Redis" in server.log_text()
            server.api("publish", channel="news", data=1)
            assert next(client.publications("news"))["data"] == 1


@pytest.mark.full
def test_reload_proceeds_if_the_old_workers_cannot_use_redis_either(tmp_path: Path) -> None:
    with launched(tmp_path, f"redis://127.0.0.1:{free_ports(1)[0]}") as server:
        wait_for_state(server, "down")
        with server.connect() as client:
            server.process.send_signal(signal.SIGHUP)
            assert closed_with(client) == 3001


@pytest.fixture(scope="module")
def misconfigurations(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, tuple[Any, str]]]:
    """Yield wrong `redis` settings, and the advice that each must produce."""
    with (
        contextlib.closing(RedisSentinel(tmp_path_factory.mktemp("sentinel"))) as sentinel,
        contextlib.closing(RedisCluster(tmp_path_factory.mktemp("cluster"))) as cluster,
    ):
        primary = url(sentinel.primary)

        def without(name: str, rule: str) -> tuple[str, str]:
            sentinel.primary.client().execute_command("ACL", "SETUSER", name, "on", ">x", "~*", "&*", "+@all", rule)
            return primary.replace("//", f"//{name}:x@"), "grant the user in redis.url"

        yield {
            "cluster": (cluster.url, "set redis.cluster: true"),
            "no cluster": ({"url": primary, "cluster": True}, "remove redis.cluster"),
            "sentinel": (sentinel.sentinel.url, "set redis.sentinel"),
            "no sentinel": ({"url": primary, "sentinel": "main"}, "redis.url must list the Sentinels"),
            "master name": ({**sentinel.settings, "sentinel": "other"}, "'other' (redis.sentinel.master)"),
            "replica": (url(sentinel.replica), "the server is a replica"),
            "password": (primary.replace("//", "//nobody:x@"), "password in redis.url"),
            "channels": without("a", "resetchannels"),
            "scripts": without("b", "-script"),
            "command in a script": without("c", "-xadd"),
        }


@pytest.mark.parametrize(
    "mistake",
    [
        "cluster",
        *(
            pytest.param(name, marks=pytest.mark.full)
            for name in (
                "no cluster",
                "sentinel",
                "no sentinel",
                "master name",
                "replica",
                "password",
                "channels",
                "scripts",
                "command in a script",
            )
        ),
    ],
)
def test_misconfiguration_fails_readiness_and_names_the_setting(
    tmp_path: Path, misconfigurations: dict[str, tuple[Any, str]], mistake: str
) -> None:
    settings, advice = misconfigurations[mistake]
    with launched(tmp_path, settings) as server:
        server.wait_log(advice)
        eventually(lambda: server.readiness()[0] == 503, "not ready")
        wait_for_condition(server, advice)
