"""Validation and effects of the commands that change the cluster metadata."""

import msgspec
import pytest

from fastcore_services.kv.cluster import messages
from fastcore_services.kv.cluster.metadata.commands import (
    Assign,
    CommandRejectedError,
    Drain,
    Fail,
    Join,
    Move,
    Remove,
    SkipEntry,
    apply,
)
from fastcore_services.kv.cluster.metadata.state import SLOTS, Cluster, Group, Node
from fastcore_services.kv.cluster.placement.targets import initial_metadata

NODES = [Node(i, f"10.0.0.{i}", 6382, directory_id=f"disk{i}") for i in (1, 2, 3)]


def small_cluster() -> Cluster:
    """Return a cluster with two data groups on nodes 1 and 2, and no replicas on node 3."""
    groups = {0: Group((1, 2), (1, 2)), 1: Group((1, 2), (1, 2), (0, 99)), 2: Group((1, 2), (1, 2), (100, SLOTS - 1))}
    return Cluster(7, 2, {node.id: node for node in NODES}, groups)


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        (
            Join(Node(3, "10.0.0.3", 6382, directory_id="new")),
            "node ID 3 is already registered by a node with another data directory",
        ),
        (Drain(9), "there is no node 9"),
        (Remove(1), "node 1 is still assigned to 3 groups"),
        (Assign(6, {1: (1, 3)}), "based on epoch 6, but the current epoch is 7"),
        (Assign(7, {1: (1, 1)}), "no duplicate members"),
        (Assign(7, {5: (1, 2)}), "there is no group 5"),
        (Move(1, 3, (1, 2)), "based on version 3, but the current version is 0"),
        (Move(1, 0, (1, 3), (2,)), "node 3 must be a learner before it becomes a voter"),
        (Move(1, 0, (1,)), "voter 2 must be demoted to a learner before it is removed"),
        (Move(1, 0, (), (1, 2)), "at least one voter"),
        (SkipEntry(1, 9, 2, (1,)), "until every live replica requests it, and node 2 has not done so"),
    ],
)
def test_invalid_metadata_command_is_rejected_with_a_reason(command, reason):
    with pytest.raises(CommandRejectedError, match=reason):
        apply(small_cluster(), messages.decode(messages.encode(messages.CommandRequest(1, command))).command)


@pytest.mark.parametrize(
    "new", [Node(4, "10.0.0.1", 6382), Node(4, "10.0.0.4", 6382, alias=1)], ids=["address", "number"]
)
def test_joining_node_replaces_an_existing_node_with_the_same_address_or_node_number(new):
    cluster = apply(small_cluster(), Join(new))
    assert [node.id for node in cluster.nodes.values() if node.failed and node.replaced] == [1]
    assert apply(cluster, Join(NODES[0])).nodes[1] == NODES[0]


def test_drain_is_rejected_if_fewer_nodes_than_replicas_would_remain():
    drained = apply(small_cluster(), Drain(3))
    with pytest.raises(CommandRejectedError, match="too few nodes would remain to hold 2 replicas"):
        apply(drained, Drain(2))


def test_rejoining_node_keeps_its_draining_state():
    cluster = apply(apply(small_cluster(), Drain(3)), Fail(3))
    rejoined = apply(cluster, Join(msgspec.structs.replace(NODES[2], host="10.0.0.9", weight=2)))
    assert (rejoined.epoch, rejoined.nodes[3]) == (
        10,
        Node(3, "10.0.0.9", 6382, directory_id="disk3", weight=2, draining=True),
    )
    assert apply(rejoined, Join(rejoined.nodes[3])) is rejoined, "a join that changes nothing must not create an epoch"
    assert apply(rejoined, Remove(7)) is rejoined, "removing an unknown node must have no effect"


@pytest.mark.parametrize("host", ["", "a b", "a\n", "x" * 254])
def test_join_with_an_invalid_host_name_is_rejected(host):
    with pytest.raises(msgspec.ValidationError, match=r"\$\[2\]\.node\.host"):
        messages.decode(messages.encode(messages.CommandRequest(1, Join(Node(4, host, 1)))))


def test_every_hash_slot_belongs_to_exactly_one_group():
    cluster = initial_metadata(NODES, groups=100)
    ranges = sorted(group.slots for group in cluster.groups.values() if group.slots)
    assert [slot for first, last in ranges for slot in range(first, last + 1)] == list(range(SLOTS))


def test_failed_node_cannot_rejoin_if_it_may_have_applied_a_log_entry_that_other_replicas_skipped():
    cluster = small_cluster()
    for command in Move(1, 0, (1, 2), (3,)), Fail(3), SkipEntry(1, 9, 2, (1, 2)), Move(1, 1, (1, 2)):
        cluster = apply(cluster, command)
    assert apply(cluster, SkipEntry(1, 9, 2, ())) is cluster
    with pytest.raises(CommandRejectedError, match="node 3 may have applied"):
        apply(cluster, Join(NODES[2]))
    assert not apply(cluster, Remove(3)).is_excluded(3)
