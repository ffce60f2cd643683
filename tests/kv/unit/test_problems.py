"""The problems that a node and `fastcore kv status` report, and their order."""

from unittest.mock import Mock

from msgspec.structs import replace

from fastcore_services.cli.kv.status import assess_health, format_status
from fastcore_services.common.problems.conditions import Observation
from fastcore_services.kv.cluster.view import ClusterView, GroupView, NodeView, Shortage
from fastcore_services.kv.problems.cluster import observe_cluster
from fastcore_services.kv.problems.monitor import ClusterCheck
from fastcore_services.kv.problems.node import observe_expiry, observe_memory, observe_storage

HEALTHY_STATS = {
    "error": 0,
    "leaderless_error": 0,
    "full": 0,
    "disk_free": 0,
    "disk_reserved": 0,
    "snapshot_error": 0,
    "bytes": 100,
    "memory_max": 1000,
    "output_max": 1000,
    "clients": 1,
    "clients_max": 100,
    "evicts": 0,
    "clock_error_ms": 0,
    "clock_jump_ms": 0,
    "expiry_pause_ms": 0,
}


def node(number: int, state: str = "up", **changes: int) -> NodeView:
    view = NodeView(number, "h:1", "h:2", state, "", 1.0, 1, 2, 0, 0, 10, 1000, 0, 0, False)
    return replace(view, **changes)


def cluster(*nodes: NodeView, leader: int = 1, healthy: tuple[int, ...] = (1, 2, 3)) -> ClusterView:
    groups = [
        GroupView(0, None, 1, (1, 2, 3), (), (1, 2, 3), 1, {}, healthy=(1, 2, 3)),
        GroupView(1, (0, 16383), leader, (1, 2, 3), (), (1, 2, 3), 9, {}, healthy=healthy),
    ]
    return ClusterView(5, 3, 1, 1, 0, "", list(nodes), groups)


def problems(view: ClusterView) -> list[str]:
    return [observation.summary for observation in observe_cluster(view)]


def node_problems(changes: dict[str, int], refusals: int = 0) -> list[Observation]:
    stats = HEALTHY_STATS | changes
    limit = f"{stats['memory_max']}B, from limits.memory"
    return [*observe_storage(stats, "/proc"), *observe_memory(stats, limit, refusals), *observe_expiry(stats)]


def names(observations: list[Observation]) -> list[str]:
    return [observation.condition.name for observation in observations]


def test_node_that_has_just_run_a_long_command_does_not_report_the_cluster_as_down() -> None:
    """All status messages have then expired, including its own."""
    runtime = Mock()
    runtime.view.return_value = cluster(node(1, "down"), node(2, "down"), node(3, "down"), leader=0)
    assert not list(ClusterCheck(runtime).observe())
    runtime.view.return_value = cluster(node(1), node(2, "down"), node(3, "down"), leader=0)
    assert "KvGroupsWithoutLeader" in names(list(ClusterCheck(runtime).observe()))


def test_healthy_cluster_reports_no_problems() -> None:
    view = cluster(node(1), node(2), node(3))
    assert not problems(view) and assess_health(view) == "healthy"
    assert not node_problems({"memory_max": 200})


def test_down_and_failed_nodes_are_reported_with_the_most_severe_problem_first() -> None:
    view = cluster(node(1), node(2), node(3, "down"), leader=0)
    first, second = observe_cluster(view)
    assert first.condition.severity == "critical"
    assert first.summary.startswith("100 % of the keys can be neither read nor written")
    assert second.summary.startswith("Node 3 is down.") and assess_health(view) == "unavailable"
    view = cluster(node(1), *(node(number, "failed", replicas=0) for number in range(2, 9)))
    assert problems(view)[0].startswith("Node 2 has been marked as failed.")
    assert problems(view)[7] == "There are only 1 usable node(s) for 3 replicas of each key."


def test_rebuilding_is_announced_only_if_a_node_could_take_the_replicas() -> None:
    def advise(*nodes: NodeView) -> str:
        return next(observe_cluster(cluster(*nodes))).advice

    assert "rebuilt" not in advise(node(1), node(2), node(3, "down"))
    assert "rebuilt" in advise(node(1), node(2), node(3, "down"), node(4))


def test_dead_node_or_lagging_replica_degrades_the_cluster() -> None:
    for view in (cluster(node(1), node(2), node(3, "down")), cluster(node(1), node(2), node(3), healthy=(1, 2))):
        assert list(format_status(view))[-1] == "The cluster is degraded."


def test_clock_skew_is_reported_as_a_warning_and_the_cluster_stays_healthy() -> None:
    view = cluster(node(1), node(2), node(3, clock_offset=-86400))
    assert "Warning: Clock skew: the clock of node 3 is 86,400.0 s behind the cluster's median." in format_status(view)
    assert assess_health(view) == "healthy"


def test_draining_node_is_reported_only_when_draining_is_blocked_or_finished() -> None:
    nodes = [node(1), node(2), node(3)]
    assert problems(cluster(*nodes, node(4, "draining", outgoing_replicas=2))) == []
    assert problems(cluster(*nodes, node(4, "draining"))) == [
        "Node 4 cannot be drained, because no other node can take the replicas."
    ]
    assert problems(cluster(*nodes, node(4, "drained"))) == ["Node 4 has been drained."]


def test_loss_that_could_not_be_absorbed_is_only_a_warning() -> None:
    small = node(2, memory_max=1100, disk_free=5000)
    view = cluster(replace(node(1), shortage_if_lost=Shortage(replicas=2, bytes=700)), small, node(3, disk_full=True))
    assert problems(view)[-1] == (
        "If node 1 is lost, the cluster stays degraded until it is replaced. Without node 1, there is no room for "
        "2 replica(s) of 700B in all (node 2 uses 0.977KB of 1.07KB of memory and has 4.88KB of free disk; node 3 uses "
        "0.977KB of memory and has a full disk)."
    )
    assert assess_health(replace(view, nodes=[view.nodes[0], small, node(3)])) == "healthy"


def test_disk_errors_and_high_memory_use_are_reported() -> None:
    assert not node_problems({"memory_max": 100, "evicts": 1})
    assert names(node_problems({"error": -5, "full": 1, "snapshot_error": -5})) == ["KvReadOnly", "KvSnapshotFailed"]
    assert names(node_problems({"leaderless_error": -5})) == ["KvReadOnly"]
    observations = node_problems({"full": 1, "disk_reserved": 5 << 20, "memory_max": 105})
    assert [observation.summary for observation in observations] == [
        "The disk is full, so this key-value node rejects writes that add data: 0B are free, and the next snapshot "
        "needs up to 5MB.",
        "Keys take 95% of their limit of 105B, from limits.memory. At 100 % writes are refused.",
    ]


def test_store_counts_as_full_once_it_refuses_writes_and_until_keys_are_deleted() -> None:
    assert names(node_problems({"memory_max": 105}, refusals=1)) == ["KvMemoryFull"]
    assert names(node_problems({"memory_max": 100})) == ["KvMemoryFull"]
    assert not node_problems({"memory_max": 200}, refusals=1)
