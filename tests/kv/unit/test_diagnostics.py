"""What operators are told to do: nothing while all is well, and what matters most first."""

from msgspec.structs import replace

from fastcore_services.cli.kv.status import assess_health, format_status
from fastcore_services.kv.cluster.view import ClusterView, GroupView, NodeView
from fastcore_services.kv.control.diagnostics import diagnose_cluster, diagnose_node

WELL = {
    "error": 0,
    "leaderless_error": 0,
    "full": 0,
    "snapshot_error": 0,
    "bytes": 100,
    "clock_error_ms": 0,
    "clock_jump_ms": 0,
}


def node(number: int, state: str = "up", **others: int) -> NodeView:
    shown = NodeView(number, "h:1", "h:2", state, "", 1.0, 1, 2, 0, 0, 10, 1000, 0, 0, False)
    return replace(shown, **others)


def cluster(*nodes: NodeView, leader: int = 1, healthy: tuple[int, ...] = (1, 2, 3)) -> ClusterView:
    groups = [
        GroupView(0, None, 1, (1, 2, 3), (), (1, 2, 3), 1, {}, healthy=(1, 2, 3)),
        GroupView(1, (0, 16383), leader, (1, 2, 3), (), (1, 2, 3), 9, {}, healthy=healthy),
    ]
    return ClusterView(5, 3, 1, 1, 0, "", list(nodes), groups)


def said(shown: ClusterView) -> list[str]:
    return [membership_error.problem for membership_error in diagnose_cluster(shown)]


def test_nothing_is_said_while_all_is_well() -> None:
    shown = cluster(node(1), node(2), node(3))
    assert not said(shown) and assess_health(shown) == "healthy"
    assert not list(diagnose_node(WELL, 0)) and not list(diagnose_node(WELL, 200))


def test_a_node_that_is_away() -> None:
    shown = cluster(node(1), node(2), node(3, "down"), leader=0)
    first, second = diagnose_cluster(shown)
    assert first.severe and first.problem.startswith("100 % of the keys can be neither read nor written")
    assert second.problem == "Node 3 is down." and assess_health(shown) == "unavailable"
    shown = cluster(node(1), *(node(number, "failed", replicas=0) for number in range(2, 9)))
    assert said(shown)[0] == "Nodes 2, 3, 4, 5, 6 and 2 more have been marked as failed."
    assert said(shown)[1] == "There are only 1 usable node(s) for 3 replicas of each key."


def test_dead_node_or_lagging_replica_degrades_the_cluster() -> None:
    for shown in (cluster(node(1), node(2), node(3, "down")), cluster(node(1), node(2), node(3), healthy=(1, 2))):
        assert list(format_status(shown))[-1] == "The cluster is degraded."


def test_clock_skew_is_a_warning() -> None:
    shown = cluster(node(1), node(2), node(3, clock_offset=-86400))
    assert "Warning: Clock skew: the clock of node 3 is 86,400.0 s behind the cluster's median." in format_status(shown)
    assert assess_health(shown) == "healthy"


def test_who_leaves() -> None:
    nodes = [node(1), node(2), node(3)]
    assert said(cluster(*nodes, node(4, "draining", outgoing_replicas=2))) == []
    assert said(cluster(*nodes, node(4, "draining"))) == [
        "Node 4 cannot be drained, because no other node can take the replicas."
    ]
    assert said(cluster(*nodes, node(4, "drained"))) == ["Node 4 has been drained."]


def test_a_node_with_a_bad_disk() -> None:
    assert [one.severe for one in diagnose_node(WELL | {"error": -5, "full": 1, "snapshot_error": -5}, 0)] == [
        True,
        False,
    ]
    assert [one.severe for one in diagnose_node(WELL | {"leaderless_error": -5}, 0)] == [True]
    assert [one.problem for one in diagnose_node(WELL | {"full": 1}, 105)] == [
        "The disk is full: this node will soon reject all writes except deletions.",
        "Keys take 95% of limits.memory. At 100 % writes are refused.",
    ]
