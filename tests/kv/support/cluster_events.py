"""The events of the sharded drills. Each takes a healthy cluster, and undoes its fault before it returns."""

import contextlib
import os
import socket
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import redis

from tests.kv.support.drill_cluster import PATIENCE_SECONDS, DrillCluster, Node
from tests.kv.support.hosts import Machine, combine_faults, cut
from tests.kv.support.sharded_cluster import ShardedCluster
from tests.support.waiting import eventually

MB = 1 << 20
MILLION = 1_000_000
KEY = "z"
"""Most events hit the node that serves this key."""
FAULT_SECONDS = 22
"""Valkey takes 15 s to suspect a node, and a few more to replace it."""
SLOW_SYNC_SECONDS = 12
CRASH_SECONDS = 8
"""How long the nodes stay down after all were killed, which no failover ends. BullMQ reconnects after 6 s."""
TRIAL_SETS = 200
MAXMEMORY = 400 * MB
"""About a quarter more than one of our nodes needs for the bulk data."""

Cluster = DrillCluster[Any]
Event = Callable[[Cluster], None]


def machine_of(node: Node) -> Machine:
    assert node.machine, "network faults need an IsolatedCluster"
    return node.machine


def split_off(cluster: Cluster, node: Node) -> tuple[Machine, list[Machine]]:
    """Return the machine of `node`, and those of the other nodes."""
    return machine_of(node), [machine_of(other) for other in cluster.nodes if other is not node]


# --- planned changes ---


def restart_each_node(cluster: Cluster) -> None:
    cluster.restart_each_node()


def add_node(cluster: Cluster) -> None:
    cluster.add_node()


def drain_node(cluster: Cluster) -> None:
    cluster.remove_node(cluster.find_primary(KEY))


# --- lost nodes ---


def kill_node(cluster: Cluster) -> None:
    node = cluster.find_primary(KEY)
    with node.killed():
        cluster.wait_for_failover(node)


def replace_node(cluster: Cluster) -> None:
    cluster.replace_node(cluster.find_primary(KEY))


def replace_disk(cluster: Cluster) -> None:
    cluster.replace_disk(cluster.find_primary(KEY))


def kill_source_of_move(cluster: Cluster) -> None:
    with cluster.adding_node() as move, move.source.killed():
        cluster.wait_for_failover(move.source)


def kill_target_of_move(cluster: Cluster) -> None:
    with cluster.removing_node(cluster.find_primary(KEY)) as move, move.target.killed():
        cluster.wait_for_failover(move.target)


def kill_metadata_leader_during_move(cluster: Cluster) -> None:
    assert isinstance(cluster, ShardedCluster)
    with cluster.adding_node():
        leader = cluster.find_metadata_leader()
        with leader.killed():
            cluster.wait_for_failover(leader)


def stop_and_start_all_nodes(cluster: Cluster) -> None:
    with ThreadPoolExecutor(len(cluster.nodes)) as pool:
        list(pool.map(Node.stop, cluster.nodes))
    for node in cluster.nodes:
        node.start()


def kill_all_nodes(cluster: Cluster) -> None:
    with combine_faults(node.killed() for node in cluster.nodes):
        time.sleep(CRASH_SECONDS)


# --- the network; clients still reach all nodes, unless one is unplugged ---


def unplug_node(cluster: Cluster) -> None:
    with machine_of(cluster.find_primary(KEY)).unplugged():
        time.sleep(FAULT_SECONDS)


def isolate_node(cluster: Cluster) -> None:
    isolated, others = split_off(cluster, cluster.find_primary(KEY))
    with cut([isolated], others):
        time.sleep(FAULT_SECONDS)


def break_link(cluster: Cluster) -> None:
    first, second, *_ = cluster.list_primaries()
    with cut([machine_of(first)], [machine_of(second)]):
        time.sleep(FAULT_SECONDS)


def drop_outgoing_packets(cluster: Cluster) -> None:
    sender, others = split_off(cluster, cluster.find_primary(KEY))
    with sender.drop_packets_to(others):
        time.sleep(FAULT_SECONDS)


def drop_incoming_packets(cluster: Cluster) -> None:
    receiver, others = split_off(cluster, cluster.find_primary(KEY))
    with combine_faults(other.drop_packets_to([receiver]) for other in others):
        time.sleep(FAULT_SECONDS)


# --- slow disks ---


def delay_all_syncs(cluster: Cluster) -> None:
    with combine_faults(node.delayed_syncs(2) for node in cluster.nodes):
        time.sleep(SLOW_SYNC_SECONDS)


def delay_syncs_of_one_node(cluster: Cluster) -> None:
    with cluster.find_primary(KEY).delayed_syncs(200):
        time.sleep(SLOW_SYNC_SECONDS)


# --- large requests ---


def connect_to_cluster(cluster: Cluster) -> redis.RedisCluster:
    """Return a client that follows redirects, but reports every error."""
    node = cluster.nodes[0]
    never = redis.retry.Retry(redis.backoff.NoBackoff(), 0)
    return redis.RedisCluster(
        node.ip, node.port, password=node.password, protocol=2, socket_timeout=PATIENCE_SECONDS, retry=never
    )


def write_large_value(cluster: Cluster) -> None:
    value = os.urandom(100 * MB)
    with connect_to_cluster(cluster) as client:
        assert client.set(KEY, value)
        is_intact = client.getdel(KEY) == value
    assert is_intact


def write_and_delete_million_keys(cluster: Cluster) -> None:
    """Create the keys with one script, and delete them with one transaction."""
    with connect_to_cluster(cluster) as client:
        client.eval("for i = 1, ARGV[1] do redis.call('set', KEYS[1] .. i, i) end", 1, f"{{{KEY}}}", MILLION)
    cluster.wait_until_healthy()
    deletions = b"".join(b"DEL {%b}%d\r\n" % (KEY.encode(), number + 1) for number in range(MILLION))
    expected = b"+OK\r\n%b*%d\r\n%b" % (b"+QUEUED\r\n" * MILLION, MILLION, b":1\r\n" * MILLION)
    node = cluster.find_primary(KEY)
    with socket.create_connection((node.ip, node.port), PATIENCE_SECONDS) as sock, sock.makefile("rb") as replies:
        sock.sendall(f'AUTH "{node.password}"\r\n'.encode())
        assert replies.readline() == b"+OK\r\n"
        # Read meanwhile, because a node stops reading from a client whose replies pile up.
        threading.Thread(target=sock.sendall, args=(b"MULTI\r\n%bEXEC\r\n" % deletions,)).start()
        is_expected = replies.read(len(expected)) == expected
    assert is_expected


def run_ten_second_command(cluster: Cluster) -> None:
    """Calibrate by the server's own timing, so that both clusters are busy equally long, the trial included."""
    with cluster.find_primary(KEY).client() as client:
        client.zadd(KEY, {str(number): number for number in range(50_000)})
        client.zunion([KEY] * TRIAL_SETS)
        trial = next(entry for entry in client.slowlog_get() if entry["command"].startswith(b"ZUNION"))
        remaining_sets = TRIAL_SETS * 10 * MILLION // trial["duration"] - TRIAL_SETS
        assert len(client.zunion([KEY] * max(remaining_sets, 1))) == 50_000
    with connect_to_cluster(cluster) as client:
        client.delete(KEY)


# --- turnover ---


def configure_nodes(cluster: Cluster, maxmemory: int, policy: str) -> None:
    for node in cluster.nodes:
        with node.client() as client:
            client.config_set("maxmemory", maxmemory, "maxmemory-policy", policy)


@contextlib.contextmanager
def limited_memory(cluster: Cluster, maxmemory: int) -> Iterator[None]:
    configure_nodes(cluster, maxmemory, "volatile-lru")  # Neither the bulk data nor the counters have a TTL.
    try:
        yield
    finally:
        configure_nodes(cluster, 0, "noeviction")


def write_ten_times_maxmemory(cluster: Cluster) -> None:
    # Each of our nodes holds three times as many keys as one of Valkey's, which also needs room for its buffers.
    maxmemory = MAXMEMORY if isinstance(cluster, ShardedCluster) else MAXMEMORY // 2
    value = os.urandom(128 << 10)
    keys = [f"cached:{number}" for number in range(10 * MAXMEMORY // len(value))]
    with connect_to_cluster(cluster) as client:
        with limited_memory(cluster, maxmemory), ThreadPoolExecutor(4) as pool:
            assert all(pool.map(lambda key: client.set(key, value, ex=3600), keys))
            for node in cluster.list_primaries():
                with node.client() as own:
                    eventually(lambda own=own: own.info("memory")["used_memory"] < 1.1 * maxmemory, "eviction")
        client.delete(*keys)
