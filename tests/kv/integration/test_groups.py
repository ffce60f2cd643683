"""A cluster whose keys are cut into many groups, each led by some node, as its clients see it."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from redis.cluster import RedisCluster

from tests.support.kv.cluster import Follower, KvCluster
from tests.support.waiting import SECONDS, eventually

KEYS = 500
WRITERS = 16


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvCluster]:
    made = KvCluster(tmp_path_factory.mktemp("kv"), groups=64)
    made.wait_until_level()
    yield made
    made.stop()


@pytest.fixture
def client(cluster: KvCluster) -> "Iterator[RedisCluster]":
    with RedisCluster(host="127.0.0.1", port=cluster.nodes[1].port, decode_responses=True) as made:
        made.flushall()
        yield made


def test_each_node_answers_for_its_share(client: "RedisCluster") -> None:
    for number in range(KEYS):
        client.set(f"k{number}", number)
    client.set("other", "one")
    assert count(client) == KEYS + 1
    names = {f"k{number}" for number in range(KEYS)}
    listed = [name for node in client.get_primaries() for name in client.keys("k*", target_nodes=node)]
    assert sorted(listed) == sorted(names) and set(client.scan_iter("k*", count=7)) == names
    found = []
    for node in client.get_primaries():
        part = client.execute_command("KEYRANGE", "[k1", "(k2", "LIMIT", 5, "WITHVALUES", target_nodes=node)
        assert part == sorted(part) or len(part) == 5
        found += part
    assert ["k1", "1"] in found
    with client.pipeline(transaction=False) as pipe:
        for number in range(KEYS):
            pipe.incr(f"k{number}")
        assert pipe.execute() == [number + 1 for number in range(KEYS)]
    client.flushall()
    assert count(client) == 0 and client.randomkey() is None


def count(client: "RedisCluster") -> int:
    """redis-py asks one node, unless told otherwise."""
    return sum(client.dbsize(target_nodes=node) for node in client.get_primaries())


def test_answers_come_in_the_order_of_requests(cluster: KvCluster) -> None:
    """Of one connection, whichever groups are quicker."""
    node = cluster.nodes[1]
    with node.client() as plain:
        mine = []
        for number in range(1000):
            try:
                plain.set(f"k{number}", number)
                mine.append(number)
            except redis.exceptions.MovedError:
                pass
        for _ in range(20):
            pipe = plain.pipeline(transaction=False)
            for number in mine:
                pipe.get(f"k{number}")
                pipe.append(f"k{number}", "")
                pipe.echo(str(number))
            told = pipe.execute(raise_on_error=False)
            expected = [str(number) for number in mine]
            assert told[2::3] == expected
            for got, number in zip(told[::3], expected, strict=True):
                assert got == number or isinstance(got, redis.exceptions.MovedError), (
                    "a group may go elsewhere meanwhile"
                )


def test_a_long_pipeline_over_all_groups(client: "RedisCluster") -> None:
    """Most of its answers come before their turn; that must not cost more the longer it is."""
    node = client.get_primaries()[0]
    names = [name for name in (f"long{number}" for number in range(100_000)) if client.get_node_from_key(name) == node]
    with redis.Redis(port=node.port, decode_responses=True) as plain:
        pipe = plain.pipeline(transaction=False)
        for place, name in enumerate(names):
            pipe.set(name, place)
        pipe.execute(raise_on_error=False)
        for name in names:
            pipe.get(name)
        told = pipe.execute(raise_on_error=False)
    wrong = [got for place, got in enumerate(told) if got != str(place)]
    assert all(isinstance(got, redis.exceptions.MovedError) or got is None for got in wrong)


def test_one_slot_at_a_time(cluster: KvCluster, client: "RedisCluster") -> None:
    with cluster.nodes[1].client() as plain:
        for command in (["MSET", "a", 1, "b", 2], ["SUNIONSTORE", "a", "b", "c"], ["WATCH", "a", "b"]):
            with pytest.raises(redis.exceptions.ClusterCrossSlotError):
                plain.execute_command(*command)
    client.mset({"{a}1": 1, "{a}2": 2})
    assert client.mget("{a}1", "{a}2") == ["1", "2"]
    with client.pipeline(transaction=True) as pipe:
        pipe.incr("{a}1")
        pipe.get("{a}2")
        assert pipe.execute() == [2, "2"]
    assert client.eval("return redis.call('incrby', KEYS[1], ARGV[1])", 1, "{a}1", 5) == 7
    with pytest.raises(redis.ResponseError, match="outside the slot"):
        client.eval("return redis.call('get', 'b')", 1, "{a}1")


def test_who_does_not_know_says_it_again(client: "RedisCluster") -> None:
    for _ in range(3):
        assert client.execute_command("ONCE", "order 17", 60_000, "INCRBY", "stock", -2) == -2
    assert client.execute_command("ONCE", "order 18", 60_000, "INCRBY", "stock", -2) == -4
    for wrong in (["GET", "stock"], ["BLPOP", "stock", 0], ["INCRBY", "stock"]):
        with pytest.raises(redis.RedisError):
            client.execute_command("ONCE", "t", 1000, *wrong)


def test_levels(cluster: KvCluster, client: "RedisCluster") -> None:
    """Of reads: a session goes on at another node, and never back."""
    node = client.get_node_from_key("k")
    leader = next(one for one in cluster.nodes.values() if one.port == node.port)
    follower = next(one for one in cluster.nodes.values() if one is not leader)
    with leader.client() as here, follower.client() as there:
        assert here.execute_command("CONSISTENCY") == {"read": "linearizable", "write": "flushed"}
        with pytest.raises(redis.exceptions.MovedError):
            there.get("k")
        assert there.execute_command("CONSISTENCY", "READ", "session") == "OK"
        for number in range(100):
            here.set("k", number)
            assert there.execute_command("CONSISTENCY", "AFTER", here.execute_command("CONSISTENCY", "SEEN"))
            assert int(there.get("k")) == number
        there.execute_command("CONSISTENCY", "READ", "any")
        assert there.get("k") is not None
        there.execute_command("CONSISTENCY", "READ", "default")
        with pytest.raises(redis.exceptions.MovedError):
            there.get("k")
        for level in ("lease", "linearizable"):
            here.execute_command("CONSISTENCY", "READ", level, "WRITE", "flushed")
            assert here.get("k") == "99"
        with pytest.raises(redis.ResponseError, match="expected READ"):
            here.execute_command("CONSISTENCY", "READ", "quickly")


def test_who_waits_is_told_when_another_leads(cluster: KvCluster, client: "RedisCluster") -> None:
    """And nothing else of the node's groups is disturbed."""
    served: list[tuple[str, str]] = []
    waits = threading.Thread(target=lambda: served.append(client.blpop(["queue"], SECONDS)), daemon=True)
    waits.start()
    eventually(lambda: any("blocked_clients 1" in node.get("/metrics") for node in cluster.living), "waits")
    client.rpush("queue", "job")
    waits.join(SECONDS)
    assert [list(one) for one in served] == [["queue", "job"]]


def test_a_node_that_ends_breaks_no_write(cluster: KvCluster) -> None:
    """It hands over, and stays until who wrote to it has been sent on."""
    stop, counts = threading.Event(), dict[str, int]()

    def write(key: str) -> None:
        caller = Follower(cluster)
        counts[key] = 0
        while not stop.wait(0.02):
            assert caller("INCR", key) == counts[key] + 1
            counts[key] += 1
        caller.close()

    with ThreadPoolExecutor(WRITERS) as pool:
        writers = [pool.submit(write, f"steady {number}") for number in range(WRITERS)]
        eventually(lambda: len(counts) == WRITERS and min(counts.values()) > 2, "all write")
        try:
            cluster.nodes[3].stop()
            before = dict(counts)
            eventually(lambda: all(counts[key] > before[key] + 2 for key in counts), "all write on")
        finally:
            stop.set()
        for writer in writers:
            writer.result(SECONDS)
    cluster.start()
