"""Unmodified Redis Cluster clients and tools work with a cluster."""

import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from redis import Redis, ResponseError
from redis.cluster import RedisCluster

from tests.kv.support.cluster import KvCluster
from tests.kv.support.redis_programs import run
from tests.support import node
from tests.support.waiting import SECONDS, eventually


@pytest.fixture(scope="module")
def port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    """Start three nodes that each lead some groups, and yield the port of one. Clients discover the others."""
    cluster = KvCluster(tmp_path_factory.mktemp("kv"), groups=8)
    cluster.wait_until_balanced()
    with cluster.nodes[1].client() as client:
        eventually(lambda: sum("master" in node["flags"] for node in client.cluster("NODES").values()) == 3, "masters")
    yield cluster.nodes[1].port
    cluster.stop()


@pytest.fixture(params=[2, 3])
def client(port: int, request: pytest.FixtureRequest) -> Iterator[RedisCluster]:
    with RedisCluster(host="127.0.0.1", port=port, protocol=request.param, decode_responses=True) as client:
        client.flushall(target_nodes=RedisCluster.PRIMARIES)
        yield client


def test_redis_py_runs_pipelines_scans_scripts_and_locks_on_a_cluster(client: RedisCluster) -> None:
    pipe = client.pipeline()
    for n in range(200):
        pipe.set(f"k{n}", n)
        pipe.get(f"k{n}")
    assert pipe.execute() == [reply for n in range(200) for reply in (True, str(n))]
    assert client.mget_nonatomic([f"k{n}" for n in range(200)]) == [str(n) for n in range(200)]
    assert len(set(client.scan_iter("k*"))) == 200
    assert client.register_script("return redis.call('INCR', KEYS[1])")(keys=["k7"]) == 8
    with client.lock("lock", timeout=SECONDS) as lock:
        assert lock.owned() and not client.lock("lock").acquire(blocking=False)


def test_library_that_redis_py_loads_on_every_primary_serves_every_slot(client: RedisCluster) -> None:
    library = "#!lua name=l\nredis.register_function('f', function(keys) return redis.call('incr', keys[1]) end)"
    client.function_load(library)
    assert [client.fcall("f", 1, f"k{n}") for n in range(100)] == [1] * 100
    with pytest.raises(ResponseError, match="Library 'l' already exists"):
        client.function_load(library)
    client.function_flush()
    for n in range(20):
        with pytest.raises(ResponseError, match="Function not found"):
            client.fcall("f", 1, f"k{n}")


def test_redis_py_runs_a_transaction_within_one_slot(client: RedisCluster) -> None:
    client.set("{a}n", 1)
    assert client.transaction(lambda pipe: (pipe.multi(), pipe.incr("{a}n"), pipe.get("{a}n")), "{a}n") == [2, "2"]


def test_redis_py_receives_global_and_sharded_pubsub_messages(client: RedisCluster) -> None:
    with client.pubsub(ignore_subscribe_messages=True) as listener:
        listener.subscribe("news")
        listener.get_message(timeout=SECONDS)
        client.publish("news", "to all")
        assert listener.get_message(timeout=SECONDS)["data"] == "to all"
        listener.ssubscribe("shard")
        listener.get_sharded_message(timeout=SECONDS)
        client.spublish("shard", "to some")
        assert listener.get_sharded_message(timeout=SECONDS)["data"] == "to some"


def test_keys_in_a_slot_can_be_counted_and_listed(client: RedisCluster) -> None:
    client.mset_nonatomic({"{a}1": 1, "{a}2": 2, "b": 3})
    slot = client.keyslot("a")
    assert client.cluster_countkeysinslot(slot) == 2
    assert sorted(client.cluster_get_keys_in_slot(slot, 10)) == ["{a}1", "{a}2"]


def test_writes_wake_cluster_clients_blocked_in_xread_and_blpop(port: int, client: RedisCluster) -> None:
    with RedisCluster(host="127.0.0.1", port=port, decode_responses=True) as other, ThreadPoolExecutor(2) as pool:
        client.xadd("s", {"n": 1})
        entry = pool.submit(other.xread, {"s": "$"}, block=int(SECONDS * 1000))
        eventually(lambda: count_blocked(client, "s") == 1, "the client to block")
        added = client.xadd("s", {"n": 2})
        assert added in str(entry.result())
        item = pool.submit(other.blpop, "{s}q", SECONDS)
        eventually(lambda: count_blocked(client, "s") == 1, "the client to block")
        client.rpush("{s}q", "x")
        assert list(item.result()) == ["{s}q", "x"]


def count_blocked(client: RedisCluster, key: str) -> int:
    """Return the number of blocked clients on the node that serves `key`."""
    count = client.info("clients", target_nodes=client.get_node_from_key(key))["blocked_clients"]
    assert isinstance(count, int)
    return count


def test_redis_cli_follows_redirects_and_passes_cluster_check(port: int) -> None:
    address = f"127.0.0.1:{port}"
    assert run("redis-cli", port, "-c", "set", "a", "1") == "OK\n"
    assert run("redis-cli", port, "-c", "get", "a") == "1\n"
    checked = run("redis-cli", port, "--cluster", "check", address)
    assert "All nodes agree about slots configuration" in checked and "All 16384 slots covered" in checked
    assert run("redis-cli", port, "--cluster", "call", address, "ping").count("PONG") == 3


def test_redis_benchmark_runs_in_cluster_mode_without_errors(port: int) -> None:
    output = run("redis-benchmark", port, "--cluster", "-n", "200", "-c", "6", "-q", "-t", "set,get,incr,mset")
    assert "rror" not in output and output.count(" requests per second") == 4, output


@pytest.mark.parametrize("library", ["ioredis", "node-redis"])
def test_nodejs_clients_work_in_cluster_mode(port: int, library: str) -> None:
    with RedisCluster(host="127.0.0.1", port=port) as client:
        client.flushall(target_nodes=RedisCluster.PRIMARIES)
    command = node.command("redis_clients.js", library, "cluster", str(port))
    done = subprocess.run(command, env=node.environment(), capture_output=True, text=True, timeout=SECONDS)
    assert done.returncode == 0, done.stderr


def test_every_node_has_a_shard_id(port: int) -> None:
    with Redis(port=port) as client:
        assert len(client.execute_command("CLUSTER", "MYSHARDID")) == 40
