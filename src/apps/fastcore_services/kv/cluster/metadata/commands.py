"""Commands that change the cluster metadata. The leader of group 0 applies them; see writer.py.

Each command states the complete desired value and, where it matters, the version that it is based on. Duplicate and
delayed commands are therefore harmless.
"""

from typing import assert_never

from msgspec import Struct
from msgspec.structs import replace

from fastcore_services.kv.cluster.metadata.state import NODES_MAX, REPLICAS_MAX, Cluster, Group, Node, NodeId, Replicas


class CommandRejectedError(ValueError):
    """A command was rejected, and the cluster metadata is unchanged. The message is sent to the requester."""


class Join(Struct, tag=True, frozen=True):
    """Add a node, or update its addresses, zone and weight."""

    node: Node


class Drain(Struct, tag=True, frozen=True):
    """Move all data off a node. The node keeps serving until its replicas have moved."""

    node: NodeId


class Resume(Struct, tag=True, frozen=True):
    """Cancel the draining of a node."""

    node: NodeId


class Fail(Struct, tag=True, frozen=True):
    """Mark a node as failed, so that its replicas are rebuilt on other nodes.

    Only a Join command from the node itself, which proves that it is running, clears the mark.
    """

    node: NodeId


class Remove(Struct, tag=True, frozen=True):
    """Remove a node from the cluster. The node must no longer store a replica of any Raft group.

    Removing an unknown node succeeds, so the command can be retried.
    """

    node: NodeId


class Replicate(Struct, tag=True, frozen=True):
    """Set the replication factor, which takes effect as soon as there are enough nodes.

    Odd numbers are best, because 4 replicas tolerate no more failures than 3.
    """

    count: Replicas


class Assign(Struct, tag=True, frozen=True):
    """Set the nodes that should store each of the given groups."""

    epoch: int
    """The version of the cluster metadata from which `goals` was computed. The command is rejected if it is stale."""
    goals: dict[int, tuple[int, ...]]


class Move(Struct, tag=True, frozen=True):
    """Set the voters and learners of a group."""

    group: int
    version: int
    """The expected version of the group's membership. The command is rejected if the actual version differs."""
    voters: tuple[int, ...]
    learners: tuple[int, ...] = ()


class SkipEntry(Struct, tag=True, frozen=True):
    """Make all replicas of a Raft group skip a log entry that they cannot apply, so that the group can continue."""

    group: int
    index: int
    term: int
    requested_by: tuple[int, ...]
    """The IDs of the nodes that asked to skip the log entry.

    All other members of the Raft group must be marked as failed. They are excluded from the group, because they may
    have applied the entry.
    """


Command = Join | Drain | Resume | Fail | Remove | Replicate | Assign | Move | SkipEntry


def apply(cluster: Cluster, command: Command) -> Cluster:
    """Return the metadata after `command`, with the next epoch, or `cluster` itself if nothing changes.

    Raises:
        CommandRejectedError: The command is invalid for this metadata.
    """
    changed = _execute(cluster, command)
    if changed.replicated:
        changed = replace(changed, replicas=_count_full_replicas(changed))
    return cluster if changed == cluster else replace(changed, epoch=cluster.epoch + 1)


def _count_full_replicas(cluster: Cluster) -> int:
    """Return the number of replicas in replicated mode. A failed node keeps its replica, because it may return."""
    count = sum(not (node.draining or node.replaced) for node in cluster.nodes.values())
    if not 1 <= count <= REPLICAS_MAX:
        raise CommandRejectedError(f"a cluster in replicated mode must have 1 to {REPLICAS_MAX} nodes, not {count}")
    return count


def _execute(cluster: Cluster, command: Command) -> Cluster:
    """Return the metadata after `command`. Raises CommandRejectedError if it is not allowed."""
    match command:
        case Join(node):
            return _join(cluster, node)
        case Drain(number):
            node = _node(cluster, number)
            if node.usable and not cluster.replicated and len(cluster.usable()) <= cluster.replicas:
                raise CommandRejectedError(
                    f"cannot drain node {number}: too few nodes would remain to hold {cluster.replicas} replicas of "
                    "each key; add a node or lower the number of replicas first"
                )
            return _with_node(cluster, replace(node, draining=True))
        case Resume(number):
            return _with_node(cluster, replace(_node(cluster, number), draining=False))
        case Fail(number):
            return _with_node(cluster, replace(_node(cluster, number), failed=True))
        case Remove(number):
            if held := cluster.held_by(number):
                raise CommandRejectedError(
                    f"node {number} is still assigned to {len(held)} groups: drain it before removing it"
                )
            return _without_node(cluster, number)
        case Replicate(count):
            if cluster.replicated:
                raise CommandRejectedError("every node has a replica in replicated mode; add or remove nodes instead")
            return replace(cluster, replicas=count)
        case Assign(epoch, goals):
            return _assign(cluster, epoch, goals)
        case Move():
            return _move(cluster, command)
        case SkipEntry():
            return _skip_entry(cluster, command)
        case _:
            assert_never(command)


def _join(cluster: Cluster, node: Node) -> Cluster:
    """Return the metadata with `node` added or updated. Raises CommandRejectedError if it may not be a member."""
    known = cluster.nodes.get(node.id)
    if mismatch := cluster.explain_mode_mismatch(node.replicated):
        raise CommandRejectedError(mismatch)
    if not known and len(cluster.nodes) >= NODES_MAX:
        raise CommandRejectedError(f"a cluster must have at most {NODES_MAX} nodes")
    if known and known.directory_id != node.directory_id:
        raise CommandRejectedError(
            f"cannot join the cluster: node ID {node.id} is already registered by a node with another data "
            "directory. Start this node with its original directory, or with an empty one to join under a new "
            "ID"
        )
    if cluster.is_excluded(node.id):
        raise CommandRejectedError(
            f"node {node.id} may have applied a log entry that the other replicas skipped, so it cannot rejoin with "
            "its current data; stop the node and run `fastcore kv repair --replace`"
        )
    # The joining node is already a member, so only update its entry. Even if it now has another member's address, do
    # not mark that member as replaced, because both may simply have changed addresses.
    if known:
        return _with_node(cluster, replace(node, draining=known.draining))
    # A new node that reuses a member's configured number or address is probably that member with an empty disk. Mark
    # the old entry as failed and replaced. If the old member is in fact running, it clears both marks by sending Join
    # again.
    for other in list(cluster.nodes.values()):
        configured_number = other.alias or other.id  # `alias` is 0 while the ID is the configured number.
        has_same_number = node.alias == configured_number
        has_same_address = (node.host, node.port) == (other.host, other.port)
        if has_same_number or has_same_address:
            cluster = _with_node(cluster, replace(other, failed=True, replaced=True))
    return _with_node(cluster, node)


def _assign(cluster: Cluster, epoch: int, goals: dict[int, tuple[int, ...]]) -> Cluster:
    """Return the metadata with the groups' new `goals`, which must have been planned for the current epoch."""
    if epoch != cluster.epoch:
        raise CommandRejectedError(
            f"the replica assignment is out of date: it is based on epoch {epoch}, but the current epoch is "
            f"{cluster.epoch}"
        )
    groups = dict(cluster.groups)
    for number, goal in goals.items():
        _check_members(cluster, goal)
        groups[number] = replace(_group(cluster, number), goal=goal)
    return replace(cluster, groups=groups)


def _move(cluster: Cluster, move: Move) -> Cluster:
    """Apply one membership change to a group. Every node must pass through the learner role, in and out."""
    group = _group(cluster, move.group)
    if move.version != group.version:
        raise CommandRejectedError(
            f"group {move.group}: the membership change is out of date: the move is based on version "
            f"{move.version}, but the current version is {group.version}"
        )
    _check_members(cluster, move.voters, move.learners)
    if new := set(move.voters) - set(group.members):
        raise CommandRejectedError(f"group {move.group}: node {min(new)} must be a learner before it becomes a voter")
    removed = set(group.voters) - {*move.voters, *move.learners}
    if removed:
        raise CommandRejectedError(
            f"group {move.group}: voter {min(removed)} must be demoted to a learner before it is removed"
        )
    moved = replace(group, voters=move.voters, learners=move.learners, version=group.version + 1)
    return replace(cluster, groups={**cluster.groups, move.group: moved})


def _skip_entry(cluster: Cluster, skip: SkipEntry) -> Cluster:
    """Record that a group skips a log entry, and exclude the failed members, which may have applied it."""
    group = _group(cluster, skip.group)
    entry = (skip.index, skip.term)
    if entry in group.skipped:
        return cluster
    absent = set(group.members).difference(skip.requested_by)
    running = [number for number in absent if not cluster.nodes[number].failed]
    if running:
        raise CommandRejectedError(
            f"group {skip.group}: cannot skip log entry {skip.index} until every live replica requests it, "
            f"and node {min(running)} has not done so"
        )
    group = replace(group, skipped=(*group.skipped, entry), excluded=tuple(sorted(absent.union(group.excluded))))
    return replace(cluster, groups={**cluster.groups, skip.group: group})


def _check_members(cluster: Cluster, voters: tuple[int, ...], learners: tuple[int, ...] = ()) -> None:
    members = voters + learners
    if not voters or len(set(members)) < len(members):
        raise CommandRejectedError("a group must have at least one voter and no duplicate members")
    for number in members:
        _node(cluster, number)


def _node(cluster: Cluster, number: int) -> Node:
    if number not in cluster.nodes:
        raise CommandRejectedError(f"there is no node {number} in the cluster")
    return cluster.nodes[number]


def _group(cluster: Cluster, number: int) -> Group:
    if number not in cluster.groups:
        raise CommandRejectedError(f"there is no group {number} in the cluster")
    return cluster.groups[number]


def _with_node(cluster: Cluster, node: Node) -> Cluster:
    return replace(cluster, nodes={**cluster.nodes, node.id: node})


def _without_node(cluster: Cluster, number: int) -> Cluster:
    """Return the metadata without node `number`, which also leaves every group's list of excluded nodes."""
    nodes = {node_id: node for node_id, node in cluster.nodes.items() if node_id != number}
    groups = {}
    for group_number, group in cluster.groups.items():
        excluded = tuple(node for node in group.excluded if node != number)
        groups[group_number] = replace(group, excluded=excluded)
    return replace(cluster, nodes=nodes, groups=groups)
