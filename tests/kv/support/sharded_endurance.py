"""Applies random faults to all nodes of a sharded cluster but one, and samples that survivor's resources."""

import contextlib
import itertools
import os
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from typing import NamedTuple
from unittest import mock

import redis

from tests.kv.support.cluster_drills import PRIMARIES, Outcome, run_drill, start_with_bulk_data
from tests.kv.support.cluster_events import connect_to_cluster, split_off
from tests.kv.support.hosts import cut
from tests.kv.support.sharded_cluster import ShardedCluster, ShardedNode
from tests.support.resource_usage import Usage, disk_megabytes, measure

CACHED_VALUE = Random(0).randbytes(32 << 10)
VISITS_PER_CLIENT = 100
VISIT_PAUSE_SECONDS = 0.02
"""With this pace, a node writes as much as it stores every six minutes, so its log is truncated often."""
FAULT_PAUSE_SECONDS = 10


class Endurance(NamedTuple):
    outcome: Outcome
    visits: int
    usage: list[Usage]
    """The survivor's resources after each fault."""
    disk_megabytes: list[float]


def start_on_build(cluster: ShardedCluster, build: str) -> None:
    """Start the nodes on the packages in the directory `build`, if there is one. A restart puts them on this clone's."""
    with mock.patch.dict(os.environ, {"PYTHONPATH": build} if build else {}):
        start_with_bulk_data(cluster)
    for node in cluster.nodes:
        assert any(build in Path(f"/proc/{pid}/maps").read_text() for pid in node.list_processes())


# --- turnover ---


def visit(client: redis.RedisCluster, name: str) -> None:
    """Use a key, a stream and a channel that are never used again."""
    client.set(name, CACHED_VALUE, ex=2)
    client.eval("redis.call('xadd', KEYS[1], '*', 'a', 1) redis.call('expire', KEYS[1], 2)", 1, f"{name}:events")
    client.spublish(name, "visited")


def visit_until(cluster: ShardedCluster, is_done: threading.Event) -> int:
    """Make visits with short-lived clients, and return how many succeeded."""
    numbers = itertools.count()
    succeeded = 0
    while not is_done.wait(VISIT_PAUSE_SECONDS):
        failures = contextlib.suppress(redis.RedisError, redis.RedisClusterException)
        with failures, connect_to_cluster(cluster) as client:
            for number in itertools.islice(numbers, VISITS_PER_CLIENT):
                visit(client, f"visit:{number}")
                succeeded += 1
                is_done.wait(VISIT_PAUSE_SECONDS)
    return succeeded


# --- faults ---


def kill(cluster: ShardedCluster, node: ShardedNode) -> None:
    with node.killed():
        cluster.wait_for_failover(node)


def restart(cluster: ShardedCluster, node: ShardedNode) -> None:
    node.stop()
    node.start()


def isolate(cluster: ShardedCluster, node: ShardedNode) -> None:
    isolated, others = split_off(cluster, node)
    with cut([isolated], others):
        cluster.wait_for_failover(node)


def join_and_drain(cluster: ShardedCluster, node: ShardedNode) -> None:
    cluster.add_node()
    cluster.remove_node(node)


FAULTS = [kill, restart, isolate, join_and_drain, ShardedCluster.replace_disk, ShardedCluster.replace_node]


def apply_faults(cluster: ShardedCluster, victims: Random, seconds: float) -> Iterator[str]:
    """Apply the FAULTS in turn, each at least once, and yield the name of each when the cluster has recovered."""
    deadline = time.monotonic() + seconds
    for count, fault in enumerate(itertools.cycle(FAULTS)):
        if count >= len(FAULTS) and time.monotonic() > deadline:
            return
        fault(cluster, victims.choice(cluster.nodes[1:]))
        cluster.wait_until_healthy()
        yield fault.__name__


def run_endurance(cluster: ShardedCluster, seed: int, seconds: float) -> Endurance:
    """Restart each node, and then apply faults to all but the first for `seconds`, under traffic and turnover."""
    survivor = cluster.nodes[0]
    usage: list[Usage] = []
    disk: list[float] = []

    def restart_and_apply_faults(_: object) -> None:
        cluster.restart_each_node()
        processes = survivor.list_processes()
        for fault in apply_faults(cluster, Random(seed), seconds):
            time.sleep(FAULT_PAUSE_SECONDS if seconds else 0)
            assert processes <= survivor.list_processes(), "a process of the survivor has ended, which hides leaks"
            usage.append(measure(survivor.list_processes()))
            disk.append(disk_megabytes(survivor.data))
            print(time.strftime("%X"), f"after {fault}: {usage[-1]}, {disk[-1]:.0f} MB on disk", file=sys.stderr)

    is_done = threading.Event()
    with ThreadPoolExecutor() as pool:
        visits = pool.submit(visit_until, cluster, is_done)
        try:
            outcome = run_drill(cluster, restart_and_apply_faults, PRIMARIES)
        finally:
            is_done.set()
    return Endurance(outcome, visits.result(), usage, disk)
