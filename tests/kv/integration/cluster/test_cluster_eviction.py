"""Leaders choose the keys to evict, and all replicas delete the same ones."""

import contextlib
from pathlib import Path

import pytest
import redis

from tests.support.kv.cluster import KvCluster
from tests.support.kv.process import KvProcess
from tests.support.waiting import eventually

LIMIT = 500_000
SETTINGS = f"limits: {{memory: {LIMIT}}}\neviction: {{policy: allkeys-lru}}\n"
VALUE = "v" * 1000


def fill(client: "redis.Redis | redis.RedisCluster", prefix: str, count: int) -> None:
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


def test_keys_that_are_read_only_on_a_follower_are_not_evicted_as_idle(tmp_path: Path) -> None:
    cluster = KvCluster(tmp_path, settings=SETTINGS, replicated=True)
    hot = [f"hot{i}" for i in range(10)]
    try:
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
    finally:
        cluster.kill()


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
