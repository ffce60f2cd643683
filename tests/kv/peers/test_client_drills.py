"""A rolling restart, a join and a drain give the Go and Java clients no more errors than they get on Valkey Cluster."""

import contextlib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.kv.support.cluster_traffic import Client, steady_cluster_traffic, wait_for_traffic
from tests.kv.support.drill_cluster import DrillCluster
from tests.kv.support.peer_clients import LIBRARIES, REDISSON_LOCK, find_program
from tests.kv.support.sharded_cluster import ShardedCluster
from tests.kv.support.valkey_cluster import ValkeyCluster
from tests.support.chaos_report import Report

pytestmark = pytest.mark.timeout(900)

EVENTS: dict[str, tuple[int, Callable[[DrillCluster[Any]], None]]] = {
    "rolling restart": (3, lambda cluster: cluster.restart_each_node()),
    "join": (3, lambda cluster: cluster.add_node()),
    "drain": (4, lambda cluster: cluster.remove_node(cluster.list_primaries()[1])),
}
"""The initial number of primaries, and the change."""
REDISSON_WAIT_SECONDS = 1.0
"""The timeout of the `WAIT` that Redisson sends after it has taken a lock, if the node has reported replicas."""


def run_drill(kind: type[DrillCluster[Any]], event: str, directory: Path) -> list[Client]:
    primaries, change = EVENTS[event]
    programs = {library: find_program("traffic", library) for library in LIBRARIES}
    directory.mkdir()
    with contextlib.closing(kind(directory)) as cluster:
        cluster.start(primaries)
        with steady_cluster_traffic(programs, cluster.addresses) as clients:
            change(cluster)
    return clients


@pytest.mark.parametrize("event", EVENTS)
def test_clients_get_no_more_errors_than_on_valkey(event: str, tmp_path: Path, report: Report) -> None:
    ours = run_drill(ShardedCluster, event, tmp_path / "ours")
    controls = run_drill(ValkeyCluster, event, tmp_path / "valkey")
    worse = {}
    for client, control in zip(ours, controls, strict=True):
        report(client.summarize(f"{event}, sharded", faults=1))
        report(control.summarize(f"{event}, Valkey", faults=1))
        print(f"{client.name}: {dict(client.errors)}; on Valkey: {dict(control.errors)}")
        if client.errors.total() > control.errors.total():
            worse[client.name] = client.errors
    assert worse == {}
    assert [error for client in ours for error in client.errors if "TRYAGAIN" in error] == []
    assert [client.name for client in ours if client.lost or client.duplicated] == []


def test_redisson_locks_neither_throw_nor_stay_taken_in_a_rolling_restart(tmp_path: Path, report: Report) -> None:
    programs = {REDISSON_LOCK: find_program("traffic", REDISSON_LOCK)}
    with contextlib.closing(ShardedCluster(tmp_path)) as cluster:
        cluster.start(3)
        with steady_cluster_traffic(programs, cluster.addresses) as (client,):
            cluster.restart_each_node()
            wait_for_traffic([client])
            report(client.summarize("rolling restart, sharded", faults=1))
            # Until now, Redisson's own pauses before it retries a closed connection would hide a slow WAIT.
            client.longest_seconds = 0.0
            wait_for_traffic([client], 300)
    assert client.errors == {}
    assert not client.lost
    assert not client.duplicated
    assert client.longest_seconds < REDISSON_WAIT_SECONDS
