"""Leaders choose the keys to evict, and all replicas delete the same ones."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from fastcore_services.cli.main import main
from tests.kv.support.cluster import KvCluster, sharded_node
from tests.kv.support.process import KvProcess
from tests.support.waiting import eventually

LIMIT = 500_000
SETTINGS = f"limits: {{memory: {LIMIT}}}\neviction: {{policy: allkeys-lru}}\n"
VALUE = "v" * 1000


def fill(client: redis.Redis | redis.RedisCluster, prefix: str, count: int) -> None:
    pipeline = client.pipeline(transaction=False)
    for i in range(count):
        pipeline.set(f"{prefix}{i}", VALUE)
    pipeline.execute()


def is_near_limit(node: KvProcess) -> bool:
    with node.client() as client:
        return bool(0.7 * LIMIT < client.info("memory")["used_memory"] <= LIMIT)


def wait_until_replicas_agree(cluster: KvCluster) -> None:
    def usage() -> set[tuple[int, int]]:
        with contextlib.ExitStack() as stack:
            reports = [stack.enter_context(node.client()).info() for node in cluster.running]
        return {(report["db0"]["keys"], report["evicted_keys"]) for report in reports}

    eventually(lambda: all(map(is_near_limit, cluster.running)) and len(usage()) == 1, "equal replicas")


@pytest.fixture(scope="module")
def replicated(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvCluster]:
    cluster = KvCluster(tmp_path_factory.mktemp("kv"), settings=SETTINGS, replicated=True)
    yield cluster
    cluster.kill()


@pytest.fixture
def cluster(replicated: KvCluster) -> KvCluster:
    with replicated.leader().client() as client:
        client.flushall()
        client.config_set("maxmemory-policy", "allkeys-lru")
    return replicated


def test_keys_that_are_read_only_on_a_follower_are_not_evicted_as_idle(cluster: KvCluster) -> None:
    hot = [f"hot{i}" for i in range(10)]
    with cluster.leader().client() as leader, cluster.followers()[0].client() as follower:
        fill(follower, "hot", len(hot))
        fill(follower, "idle", 400)

        def leader_sees_reads() -> bool:
            follower.mget(hot)
            return bool(leader.object("idletime", "idle399") >= 1 > max(leader.object("idletime", k) for k in hot))

        eventually(leader_sees_reads, "the follower's report of its reads")
        fill(follower, "new", 200)
        assert follower.exists(*hot) == len(hot) and follower.dbsize() < 600
        fill(follower, "more", 2000)
        for i in range(50):
            follower.eval("redis.call('set', KEYS[1], string.rep('v', 20000))", 1, f"script{i}")
    wait_until_replicas_agree(cluster)


def test_follower_rejects_writes_if_only_stored_replies_of_once_have_a_ttl(cluster: KvCluster) -> None:
    with cluster.followers()[0].client() as follower:
        follower.config_set("maxmemory-policy", "volatile-lru")
        follower.execute_command("ONCE", "token", 600_000, "SET", "key", 1)
        with pytest.raises(redis.OutOfMemoryError):
            for i in range(20):
                fill(follower, f"key{i}:", 100)
        follower.expire("key0:0", 3600)
        eventually(lambda: not follower.exists("key0:0"), "the eviction of the only key with a TTL")
        follower.delete(*follower.keys("key*"))
        fill(follower, "new", 10)


@pytest.mark.full
def test_groups_with_different_leaders_share_the_limit(tmp_path: Path) -> None:
    cluster = KvCluster(tmp_path, settings=SETTINGS, groups=6)
    try:
        cluster.wait_until_balanced()
        with redis.RedisCluster("127.0.0.1", cluster.running[0].port) as client:
            fill(client, "key", 3000)
            fill(client, "{one group}", 2000)
        wait_until_replicas_agree(cluster)
    finally:
        cluster.kill()


def test_status_is_degraded_while_writes_are_refused_for_lack_of_memory(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    node = sharded_node(tmp_path, "limits: {request: 1MB, memory: 4MB}\n")
    status = ["kv", "status", "-c", str(node.file)]
    try:
        with node.client() as client:
            eventually(lambda: main(status) == 0, "a healthy cluster")
            with pytest.raises(redis.OutOfMemoryError):
                for number in range(10_000):
                    client.set(str(number), "x" * 20_000)
            eventually(lambda: main(status) == 1, "a degraded cluster")
            assert "Node 1 has reached the memory limit" in capsys.readouterr().out
            client.config_set("maxmemory-policy", "allkeys-lru")
            for number in range(50):
                client.set(f"cached:{number}", "x" * 20_000)
            eventually(lambda: main(status) == 0, "a healthy cache")
    finally:
        node.kill()
