"""Half of an even number of voters is not a quorum, in each decision that the control plane makes."""

from types import SimpleNamespace

import pytest

from fastcore_client._shared.exits import CommandError
from fastcore_services.cli.kv.remove import _check_majority_remains
from fastcore_services.kv.cluster.entry_skipping import agreed_skips
from fastcore_services.kv.cluster.messages import NodeStatus
from fastcore_services.kv.cluster.metadata.state import Cluster, Group, Node
from fastcore_services.kv.cluster.placement.planner import Report, next_move

SIZES = [(2, 1, False), (2, 2, True), (3, 1, False), (3, 2, True), (4, 2, False), (4, 3, True), (5, 3, True)]
each_size = pytest.mark.parametrize(("voters", "up", "is_quorum"), SIZES)


def first(count: int) -> tuple[int, ...]:
    return tuple(range(1, count + 1))


@each_size
def test_planner_removes_a_voter_only_if_a_quorum_of_the_rest_is_up(voters: int, up: int, is_quorum: bool) -> None:
    leaving = voters + 1
    group = Group(voters=first(leaving), goal=first(voters))
    report = Report(leader=1, term=1, version=0, up=(*first(up), leaving))
    assert (next_move(1, group, report, first(up)) is not None) == is_quorum


@each_size
def test_log_entry_is_skipped_only_at_the_request_of_a_quorum(voters: int, up: int, is_quorum: bool) -> None:
    nodes = {number: Node(number, f"host{number}", 6382, failed=number > up) for number in first(voters)}
    cluster = Cluster(1, voters, nodes, {1: Group(voters=first(voters), goal=first(voters))})
    statuses = {number: NodeStatus(unappliable=((1, 70, 2),)) for number in first(up)}
    assert bool(list(agreed_skips(cluster, statuses))) == is_quorum


@each_size
def test_node_is_removed_only_if_a_quorum_of_the_rest_is_up(voters: int, up: int, is_quorum: bool) -> None:
    others = [SimpleNamespace(id=i, replicas=1, state="up" if i <= up else "down") for i in first(voters)]
    leaving = SimpleNamespace(id=voters + 1, replicas=1, state="up")
    cluster = SimpleNamespace(nodes=[*others, leaving])
    if is_quorum:
        _check_majority_remains(cluster, leaving)
    else:
        with pytest.raises(CommandError, match="would have no majority"):
            _check_majority_remains(cluster, leaving)
