"""What changes the document of state.py: asked of the leader of group 0, who writes the document that follows
(register.py).

A command says what is to be, in full, and for which document it was thought out, if that matters. So one that is asked
twice, or late, does no harm.
"""

from typing import assert_never

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from fastcore_services.kv.cluster.metadata.state import NODES_MAX, Cluster, Group, Node, NodeId, Replicas


class Refused(ValueError):
    """The document stays as it is. The text is for whoever asked, and the same on every node."""


class Join(Struct, tag=True, frozen=True):
    """A node is there, with this address, zone and weight; said whenever the document has others."""

    node: Node


class Drain(Struct, tag=True, frozen=True):
    """The node is to hold nothing. It serves until others have what it has."""

    node: NodeId


class Resume(Struct, tag=True, frozen=True):
    """Drain is taken back."""

    node: NodeId


class Fail(Struct, tag=True, frozen=True):
    """Rebuild the node's replicas elsewhere. Only the node's own Join, which proves it is running, undoes this."""

    node: NodeId


class Remove(Struct, tag=True, frozen=True):
    """Forget a node that holds nothing. One that is not there has been: who asks again gets the same answer."""

    node: NodeId


class Replicate(Struct, tag=True, frozen=True):
    """How many copies of each group there are to be, as soon as there are as many nodes. Odd numbers are best: of 4
    copies no more may fail than of 3."""

    count: Replicas


class Assign(Struct, tag=True, frozen=True):
    """Who is to hold these groups."""

    epoch: int
    """Of the document that this was made for."""
    goals: dict[int, tuple[int, ...]]


class Move(Struct, tag=True, frozen=True):
    """A group's voters and learners from now on."""

    group: int
    version: int
    """Of those it has now."""
    voters: tuple[int, ...]
    learners: tuple[int, ...] = ()


class SkipEntry(Struct, tag=True, frozen=True):
    """All replicas of a group are to ignore a log entry; see skipping.py."""

    group: int
    index: int
    term: int
    requested_by: tuple[int, ...]
    """The nodes that have not applied it. All other members must have failed, and are excluded."""


Command = Join | Drain | Resume | Fail | Remove | Replicate | Assign | Move | SkipEntry

encode = msgspec.json.Encoder().encode
decode = msgspec.json.Decoder(Command).decode
"""Raises msgspec.DecodeError, which tells the place."""


def apply(cluster: Cluster, command: Command) -> Cluster:
    """The document that follows, with the next epoch; the same object when nothing changes. Raises Refused."""
    changed = _changed(cluster, command)
    return cluster if changed == cluster else replace(changed, epoch=cluster.epoch + 1)


def _changed(cluster: Cluster, command: Command) -> Cluster:
    match command:
        case Join(node):
            return _join(cluster, node)
        case Drain(number):
            node = _node(cluster, number)
            if node.usable and len(cluster.usable()) <= cluster.replicas:
                raise Refused(f"{cluster.replicas} nodes are needed for as many copies: add one first, or keep fewer")
            return _with_node(cluster, replace(node, draining=True))
        case Resume(number):
            return _with_node(cluster, replace(_node(cluster, number), draining=False))
        case Fail(number):
            return _with_node(cluster, replace(_node(cluster, number), failed=True))
        case Remove(number):
            if held := cluster.held_by(number):
                raise Refused(f"node {number} has to do with {len(held)} groups: drain it, and wait until it has none")
            return _without_node(cluster, number)
        case Replicate(count):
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
    known = cluster.nodes.get(node.id)
    if not known and len(cluster.nodes) >= NODES_MAX:
        raise Refused(f"at most {NODES_MAX} nodes")
    if known and known.home != node.home:
        raise Refused(f"node ID {node.id} belongs to another data directory")
    if cluster.is_excluded(node.id):
        raise Refused(f"node {node.id} may have applied a log entry that the other replicas skipped")
    if known:  # Its new address may be one that another node has not yet reported leaving.
        return _with_node(cluster, replace(node, draining=known.draining))
    # A new node in the place of an old one means that the old disk is lost. If it is not, its own Join undoes this.
    for other in list(cluster.nodes.values()):
        if node.alias == (other.alias or other.id) or (node.host, node.port) == (other.host, other.port):
            cluster = _with_node(cluster, replace(other, failed=True, replaced=True))
    return _with_node(cluster, node)


def _assign(cluster: Cluster, epoch: int, goals: dict[int, tuple[int, ...]]) -> Cluster:
    if epoch != cluster.epoch:
        raise Refused(f"made for epoch {epoch}, and this is {cluster.epoch}")
    groups = dict(cluster.groups)
    for number, goal in goals.items():
        _check_members(cluster, goal)
        groups[number] = replace(_group(cluster, number), goal=goal)
    return replace(cluster, groups=groups)


def _move(cluster: Cluster, move: Move) -> Cluster:
    group = _group(cluster, move.group)
    if move.version != group.version:
        raise Refused(f"group {move.group}: made for version {move.version}, and this is {group.version}")
    _check_members(cluster, move.voters, move.learners)
    if new := set(move.voters) - set(group.members):
        raise Refused(f"group {move.group}: node {min(new)} must learn before it votes")
    if gone := set(group.voters) - {*move.voters, *move.learners}:
        raise Refused(f"group {move.group}: node {min(gone)} votes, and must be a learner before it goes")
    moved = replace(group, voters=move.voters, learners=move.learners, version=group.version + 1)
    return replace(cluster, groups={**cluster.groups, move.group: moved})


def _skip_entry(cluster: Cluster, skip: SkipEntry) -> Cluster:
    group, entry = _group(cluster, skip.group), (skip.index, skip.term)
    if entry in group.skipped:
        return cluster
    absent = set(group.members).difference(skip.requested_by)
    if running := [number for number in absent if not cluster.nodes[number].failed]:
        raise Refused(f"group {skip.group}: node {min(running)} has not requested to skip the entry")
    group = replace(group, skipped=(*group.skipped, entry), excluded=tuple(sorted(absent.union(group.excluded))))
    return replace(cluster, groups={**cluster.groups, skip.group: group})


def _check_members(cluster: Cluster, voters: tuple[int, ...], learners: tuple[int, ...] = ()) -> None:
    members = voters + learners
    if not voters or len(set(members)) < len(members):
        raise Refused("at least one voter, and no node twice")
    for number in members:
        _node(cluster, number)


def _node(cluster: Cluster, number: int) -> Node:
    if number not in cluster.nodes:
        raise Refused(f"there is no node {number}")
    return cluster.nodes[number]


def _group(cluster: Cluster, number: int) -> Group:
    if number not in cluster.groups:
        raise Refused(f"there is no group {number}")
    return cluster.groups[number]


def _with_node(cluster: Cluster, node: Node) -> Cluster:
    return replace(cluster, nodes={**cluster.nodes, node.id: node})


def _without_node(cluster: Cluster, number: int) -> Cluster:
    nodes = {i: node for i, node in cluster.nodes.items() if i != number}
    groups = {
        i: replace(group, excluded=tuple(node for node in group.excluded if node != number))
        for i, group in cluster.groups.items()
    }
    return replace(cluster, nodes=nodes, groups=groups)
