"""A command that a cluster client sends to every node covers each key exactly once, or fails."""

import contextlib
import itertools
import os
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import redis
from redis.cluster import LoadBalancingStrategy, RedisCluster

from tests.kv.support.cluster import KvCluster, repeat_until_accepted
from tests.kv.support.drills import make_slow_union
from tests.kv.support.process import KvProcess, frozen
from tests.kv.support.scripts import Pending
from tests.support.waiting import eventually

GROUPS = 12
PARTS_APART_SECONDS = 5
"""How long the nodes wait for the rest of a command."""
NAMES = sorted(f"key:{number}" for number in range(2000))


def connect(node: KvProcess, **options: Any) -> RedisCluster:
    return RedisCluster(host="127.0.0.1", port=node.port, decode_responses=True, **options)


def count_keys(client: RedisCluster) -> int:
    return int(client.dbsize(target_nodes=RedisCluster.PRIMARIES))


@pytest.fixture(scope="module")
def loaded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvCluster]:
    cluster = KvCluster(tmp_path_factory.mktemp("kv"), groups=GROUPS)
    cluster.wait_until_balanced()
    with connect(cluster.nodes[1]) as client:
        client.mset_nonatomic(dict.fromkeys(NAMES, 1))
    yield cluster
    cluster.kill()


@pytest.fixture
def cluster(loaded: KvCluster) -> KvCluster:
    """Return the cluster with all nodes running, once the changes of earlier tests no longer cause refusals."""
    loaded.start()
    loaded.wait_until_balanced()
    with connect(loaded.nodes[1]) as client:
        assert repeat_until_accepted(lambda: count_keys(client)) == len(NAMES)
    return loaded


def test_client_that_asks_for_replicas_sees_each_key_once(cluster: KvCluster) -> None:
    with connect(cluster.nodes[1], load_balancing_strategy=LoadBalancingStrategy.ROUND_ROBIN) as client:
        assert count_keys(client) == len(NAMES)
        assert sorted(client.scan_iter(count=100)) == NAMES
        assert client.get(NAMES[0]) == "1"


@pytest.mark.parametrize(
    "call", ["'keys', '*'", "'keys', 'key:*'", "'keys', '*{a}*'", "'scan', 0", "'dbsize'", "'scan', 0, 'match', '{a*'"]
)
def test_script_cannot_list_a_part_of_the_keyspace_as_if_it_were_all(cluster: KvCluster, call: str) -> None:
    with connect(cluster.nodes[1]) as client, pytest.raises(redis.ResponseError, match="whole keyspace"):
        client.eval(f"return redis.call({call})", 1, "{a}")


def test_script_lists_the_keys_of_its_hash_tag(cluster: KvCluster) -> None:
    script = """
        redis.call('set', KEYS[1], 1)
        local found = {redis.call('keys', 'q:{a}:*'), redis.call('scan', 0, 'count', 9999, 'match', 'q:{a}*')[2]}
        redis.call('del', KEYS[1])
        return found"""
    with connect(cluster.nodes[1]) as client:
        assert client.eval(script, 1, "q:{a}:1") == [["q:{a}:1"], ["q:{a}:1"]]
        with pytest.raises(redis.ResponseError, match="whole keyspace"):
            client.eval("return redis.call('keys', '{b}*')", 1, "{a}")


def test_scan_fails_when_leaders_change_and_so_does_the_rest_of_a_command_that_has_begun(cluster: KvCluster) -> None:
    first, second, leaving = cluster.nodes.values()
    with first.client() as on_first, second.client() as on_second:
        cursor, _ = on_first.scan()
        leaving.stop()
        # The first node now has groups that it has not counted, so the second must not complete the count.
        for command in ("DBSIZE", "KEYS *", "SCAN 0", "FLUSHALL", "FUNCTION FLUSH"):
            with pytest.raises(redis.ResponseError, match="has just changed its leader"):
                on_second.execute_command(*command.split())
        with pytest.raises(redis.ResponseError, match="changed its leader during the scan"):
            on_first.scan(cursor)


@pytest.mark.full
@pytest.mark.parametrize("other_client_counts", [False, True])
def test_scan_that_has_paused_between_two_pages_still_fails_when_leaders_change(
    cluster: KvCluster, other_client_counts: bool
) -> None:
    first, second, leaving = cluster.nodes.values()
    with first.client() as on_first, second.client() as on_second, connect(first) as other:
        cursor, _ = on_first.scan()
        time.sleep(PARTS_APART_SECONDS + 0.5)
        if other_client_counts:
            assert count_keys(other) == len(NAMES)
        while cursor:
            cursor, _ = on_first.scan(cursor, count=1000)
        leaving.stop()
        with pytest.raises(redis.ResponseError, match="has just changed its leader"):
            on_second.scan()


@pytest.mark.full
def test_earlier_scan_of_one_node_does_not_complete_a_later_scan_of_the_others(cluster: KvCluster) -> None:
    first, second, last = cluster.nodes.values()
    with last.client() as on_last:
        assert list(on_last.scan_iter(count=100))
        time.sleep(PARTS_APART_SECONDS + 0.5)
        for node in (first, second):
            with node.client() as client:
                assert list(client.scan_iter(count=100))
        first.stop()
        with pytest.raises(redis.ResponseError, match="has just changed its leader"):
            on_last.scan()


@pytest.mark.full
def test_change_of_leaders_between_two_commands_fails_neither(tmp_path: Path) -> None:
    cluster = KvCluster(tmp_path, groups=GROUPS)
    try:
        cluster.wait_until_balanced()
        with connect(cluster.nodes[1]) as client:
            client.mset_nonatomic(dict.fromkeys(NAMES, 1))
            assert sorted(client.scan_iter(count=100)) == NAMES
        cluster.nodes[3].stop()
        cluster.wait_until_balanced()  # The others may then even out its groups, which must not be during the scan.
        with connect(cluster.nodes[1]) as client:
            assert sorted(client.scan_iter(count=100)) == NAMES
    finally:
        cluster.kill()


@pytest.mark.full
def test_scan_of_redis_py_does_not_end_early_when_a_node_restarts(cluster: KvCluster) -> None:
    with connect(cluster.nodes[1]) as client:
        keys = client.scan_iter()
        assert len(list(itertools.islice(keys, 300))) == 300
        cluster.nodes[3].stop()
        cluster.start()
        with pytest.raises(redis.ResponseError, match="changed its leader during the scan"):
            list(keys)
        cluster.wait_until_balanced()
        assert repeat_until_accepted(lambda: sorted(client.scan_iter())) == NAMES


@pytest.mark.full
@pytest.mark.parametrize("reconnects", [False, True])
def test_client_that_has_not_heard_of_a_returned_node_does_not_miss_its_keys(
    cluster: KvCluster, reconnects: bool
) -> None:
    cluster.nodes[3].kill()
    eventually(lambda: sum(node.get("/status")["led_groups"] for node in cluster.running) == GROUPS, "new leaders")
    with connect(cluster.nodes[1]) as client:
        assert repeat_until_accepted(lambda: count_keys(client)) == len(NAMES)
        assert len(client.get_primaries()) == 2
        cluster.start()
        cluster.wait_until_balanced()
        if reconnects:
            client.disconnect_connection_pools()
        else:  # Another client on this host has the current list.
            for node in cluster.running:
                connect(node).close()
        assert repeat_until_accepted(lambda: count_keys(client)) == len(NAMES)


@pytest.mark.full
def test_client_that_was_idle_for_the_rest_of_a_rolling_restart_does_not_miss_the_first_node(
    cluster: KvCluster,
) -> None:
    first, *others = cluster.nodes.values()
    first.stop()
    with connect(others[0]) as client:
        assert len(client.get_primaries()) == 2
        first.start()
        cluster.wait_until_balanced()
        for node in others:
            node.stop()
            node.start()
            cluster.wait_until_balanced()
        assert repeat_until_accepted(lambda: count_keys(client)) == len(NAMES)


@pytest.mark.full
def test_node_that_leads_all_groups_needs_no_current_list_of_nodes(tmp_path: Path) -> None:
    cluster = KvCluster(tmp_path, groups=1)
    try:
        connect(cluster.leader()).close()
        for _ in range(2):  # The last leader has then seen another node become a primary since that client's list.
            cluster.start()
            cluster.wait_until_balanced()
            cluster.leader().stop()
        with cluster.leader().client() as client:
            assert client.dbsize() == 0
    finally:
        cluster.kill()


@pytest.mark.full
def test_new_connection_is_refused_whichever_node_has_sent_the_old_list(cluster: KvCluster) -> None:
    """coredis opens a connection for each scan."""
    first, second, returning = cluster.nodes.values()
    returning.kill()
    eventually(lambda: sum(node.get("/status")["led_groups"] for node in cluster.running) == GROUPS, "new leaders")
    with Pending(second, ("CLUSTER", "SLOTS")) as connection:
        connection.reply()
    cluster.start()
    cluster.wait_until_balanced()

    def is_refused_as_outdated() -> bool:
        with Pending(first, ("DBSIZE",)) as connection:
            return "joined or returned" in connection.error()

    eventually(is_refused_as_outdated, "the refusals after the change of leaders to end")


@pytest.mark.full
def test_connection_is_refused_until_its_client_can_know_the_returned_node(cluster: KvCluster) -> None:
    """ioredis and node-redis do not refresh their list after CLUSTERDOWN, and valkey-glide retries with the old one."""
    first, second, returning = cluster.nodes.values()
    returning.kill()
    eventually(lambda: sum(node.get("/status")["led_groups"] for node in cluster.running) == GROUPS, "new leaders")
    with Pending(first, ("CLUSTER", "SLOTS")) as idle, Pending(first, ("PING",)) as busy:
        assert idle.reply() and busy.reply()
        cluster.start()
        cluster.wait_until_balanced()
        connect(second).close()  # Another client on this host has the current list.
        with first.client() as client:
            repeat_until_accepted(client.dbsize)

        def count_on(connection: Pending) -> bool:
            connection.send(("DBSIZE",))
            kind, _ = connection.reply()
            return kind == ":"

        for name in NAMES[:100]:
            busy.send(("GET", name))
            busy.reply()
        assert count_on(busy)

        assert not count_on(idle)
        connect(first).close()  # Another library refreshes its own list.
        assert not any(count_on(idle) for _ in range(3))
        with Pending(second, ("CLUSTER", "SLOTS")) as refresher:
            refresher.reply()
        eventually(lambda: count_on(idle), "the first node to hear of the refresh")


@pytest.mark.full
def test_node_that_was_paused_does_not_count_the_groups_that_it_has_lost(cluster: KvCluster) -> None:
    paused, *others = cluster.nodes.values()
    with Pending(paused, ("PING",)) as pending:
        pending.reply()
        os.killpg(paused.process.pid, signal.SIGSTOP)
        pending.send(("DBSIZE",))
        eventually(lambda: sum(node.get("/status")["led_groups"] for node in others) == GROUPS, "new leaders")
        os.killpg(paused.process.pid, signal.SIGCONT)
        kind, value = pending.reply()
    assert kind == "-" or int(value) == 0


@pytest.mark.full
def test_command_that_begins_just_after_a_node_has_frozen_does_not_miss_its_keys(cluster: KvCluster) -> None:
    """After a timeout, redis-py refreshes its list, and keeps the replies of the nodes that it has already asked."""
    with connect(cluster.nodes[1], socket_timeout=4) as client:
        last_port = client.get_primaries()[-1].port
        (last,) = (node for node in cluster.nodes.values() if node.port == last_port)
        with frozen(last), contextlib.suppress(redis.ResponseError):
            assert count_keys(client) == len(NAMES)


@pytest.mark.full
def test_command_does_not_wait_forever_for_a_node_that_keeps_its_groups_without_answering(tmp_path: Path) -> None:
    cluster = KvCluster(tmp_path, groups=GROUPS)
    try:
        cluster.wait_until_balanced()
        with connect(cluster.nodes[1]) as client:
            busy_port = client.get_node_from_key("z").port
        busy, other, _ = sorted(cluster.nodes.values(), key=lambda node: node.port != busy_port)
        with busy.client() as client:
            arguments = make_slow_union(client, seconds=120)
        with (
            other.client(socket_timeout=60) as client,
            Pending(busy, ("ZUNION", *map(str, arguments))),
            pytest.raises(redis.ResponseError, match="Another primary has not responded"),
        ):
            eventually(lambda: client.dbsize() is None, "a refusal")  # The first may precede the union.
    finally:
        cluster.kill()


@pytest.mark.full
def test_refused_command_does_not_complete_the_next_one(cluster: KvCluster) -> None:
    first, second, returning = cluster.nodes.values()
    returning.kill()
    eventually(lambda: sum(node.get("/status")["led_groups"] for node in cluster.running) == GROUPS, "new leaders")
    with Pending(first, ("CLUSTER", "SLOTS")) as outdated:
        outdated.reply()
        cluster.start()
        cluster.wait_until_balanced()
        with second.client() as on_second, returning.client() as on_returning, first.client() as on_first:
            repeat_until_accepted(on_second.dbsize)
            outdated.send(("DBSIZE",))
            assert "joined or returned" in outdated.error()
            # The client starts again with a new list, which has the nodes in another order.
            repeat_until_accepted(on_first.dbsize)
            repeat_until_accepted(on_returning.dbsize)
            first.stop()
            with pytest.raises(redis.ResponseError, match="has just changed its leader"):
                on_second.dbsize()


@pytest.mark.full
def test_last_node_does_not_doubt_the_list_of_a_client_that_has_asked_all_others(cluster: KvCluster) -> None:
    """redis-py would refresh its list, and return the other replies as the result if this node had left meanwhile."""
    first, second, returning = cluster.nodes.values()
    returning.kill()
    eventually(lambda: sum(node.get("/status")["led_groups"] for node in cluster.running) == GROUPS, "new leaders")
    with Pending(first, ("CLUSTER", "SLOTS")) as old_connection:
        old_connection.reply()
        cluster.start()
        cluster.wait_until_balanced()
        connect(second).close()
        with second.client() as on_second, returning.client() as on_returning:
            counted = on_second.dbsize() + on_returning.dbsize()
        old_connection.send(("DBSIZE",))
        kind, value = old_connection.reply()
    assert kind == ":" and counted + int(value) == len(NAMES)


@pytest.mark.full
def test_command_fails_while_a_group_has_no_majority(cluster: KvCluster) -> None:
    survivor, *others = cluster.nodes.values()
    for node in others:
        node.kill()
    with survivor.client() as client, pytest.raises(redis.exceptions.ClusterDownError, match="no leader"):
        client.dbsize()


@pytest.mark.full
def test_every_result_during_a_rolling_restart_is_exact(cluster: KvCluster) -> None:
    def restart_all() -> None:
        for node in cluster.nodes.values():
            node.stop()
            node.start()
            cluster.wait_until_balanced()

    def scan_node_by_node(client: RedisCluster) -> list[str]:
        nodes = client.get_primaries()
        return sorted(key for node in nodes for key in client.get_redis_connection(node).scan_iter(count=100))

    with connect(cluster.nodes[1]) as client, ThreadPoolExecutor(1) as pool:
        restarts = pool.submit(restart_all)
        while not restarts.done():
            with contextlib.suppress(redis.RedisError, redis.exceptions.RedisClusterException):
                assert count_keys(client) == len(NAMES)
                assert scan_node_by_node(client) == NAMES
                assert sorted(client.keys(target_nodes=RedisCluster.PRIMARIES)) == NAMES
        restarts.result()
        assert repeat_until_accepted(lambda: count_keys(client)) == len(NAMES)
