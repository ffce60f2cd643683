"""BullMQ's workers resume after each fault of a sharded cluster. Valkey Cluster is the control."""

import contextlib
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.kv.support import cluster_events as events
from tests.kv.support.bullmq_drills import WORKERS, JobOutcome, run_job_drill, start_cluster
from tests.kv.support.isolated_cluster import IsolatedCluster
from tests.kv.support.sharded_cluster import ShardedCluster
from tests.kv.support.valkey_cluster import ValkeyCluster, find_valkey
from tests.support import node
from tests.support.chaos_report import FaultCounts, Report

RUNS = int(os.environ.get("FASTCORE_SOAK_RUNS", "1"))
EVENTS = {
    "all nodes restart": events.stop_and_start_all_nodes,
    "all nodes are killed": events.kill_all_nodes,
    "the leader is cut off from the other nodes": events.isolate_node,
    "the leader is cut off from everything": events.unplug_node,
    "the leader is killed": events.kill_node,
    "rolling restart": events.restart_each_node,
}

pytestmark = pytest.mark.timeout(400 * RUNS)


@pytest.fixture(scope="module")
def clusters(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[IsolatedCluster]]:
    """Return our cluster and Valkey's."""
    find_valkey()  # These two may install packages, which is impossible inside the namespaces.
    node.environment()
    with contextlib.ExitStack() as stack:
        both = []
        for kind in (ShardedCluster, ValkeyCluster):
            cluster = IsolatedCluster(kind, tmp_path_factory.mktemp(kind.name))
            stack.callback(cluster.close)
            cluster.call(start_cluster)
            both.append(cluster)
        yield both


@pytest.mark.parametrize("name", EVENTS, ids=[event.__name__ for event in EVENTS.values()])
def test_workers_resume_and_no_job_is_lost(name: str, clusters: list[IsolatedCluster], report: Report) -> None:
    def apply(cluster: IsolatedCluster) -> list[JobOutcome]:
        outcomes = []
        for _ in range(RUNS):
            one = cluster.call(run_job_drill, EVENTS[name])
            scenario = (
                f"BullMQ, {name}, {cluster.name}: {one.stalled_workers} of {WORKERS} workers stalled, "
                f"waited {one.resume_seconds:.0f} s"
            )
            report(FaultCounts("kv", scenario, 1, one.accepted, one.lost, one.repeated))
            outcomes.append(one)
        return outcomes

    with ThreadPoolExecutor() as pool:
        ours, _ = pool.map(apply, clusters)
    assert [outcome for outcome in ours if outcome.stalled_workers or outcome.lost] == []
