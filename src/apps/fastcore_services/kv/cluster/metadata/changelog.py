"""Turns changes of the cluster metadata and of the nodes' liveness and clocks into log events."""

from collections.abc import Collection, Iterator, Mapping, Set
from logging import INFO, WARNING

from fastcore_client._shared.units import Address
from fastcore_services.kv.cluster.clock_skew import SKEW_MAX, describe_offset
from fastcore_services.kv.cluster.metadata.state import Cluster, Group, Node
from fastcore_services.kv.events import Event


def describe_metadata(old: Cluster | None, new: Cluster) -> Iterator[Event]:
    """Yield (log level, Raft group or None, message) for each change from the `old` cluster metadata to the `new`."""
    if old is None:
        yield INFO, None, f"the cluster has nodes {_ids(new.nodes)} and {len(new.groups) - 1} groups of keys"
        return
    if old.replicas != new.replicas:
        yield INFO, None, f"the number of replicas changed from {old.replicas} to {new.replicas}"
    for removed in old.nodes.keys() - new.nodes.keys():
        yield INFO, None, f"node {removed} was removed from the cluster"
    for node in new.nodes.values():
        yield from _describe_node(old.nodes.get(node.id), node)
    for number, group in new.groups.items():
        excluded = set(group.excluded) - set(old.groups[number].excluded)
        if excluded:
            yield WARNING, number, f"excluding node {_ids(excluded)}, which may have applied a skipped log entry"
        yield from ((INFO, number, text) for text in _describe_group(old.groups[number], group))


def describe_liveness(down_before: Collection[int], down: Collection[int], cluster: Cluster) -> Iterator[Event]:
    """Yield an event for each node of `cluster` that went down or came back."""
    for node in cluster.nodes:
        if node in down and node not in down_before:
            yield WARNING, None, f"node {node} is down"
        elif node in down_before and node not in down:
            yield INFO, None, f"node {node} is up"


def describe_links(broken_before: Set[frozenset[int]], broken: Set[frozenset[int]]) -> Iterator[Event]:
    """Yield an event for each link that has broken, or no longer counts as broken."""
    for link in broken - broken_before:
        yield WARNING, None, f"nodes {min(link)} and {max(link)} cannot reach each other"
    for link in broken_before - broken:
        yield INFO, None, f"the link between nodes {min(link)} and {max(link)} is no longer reported as broken"


def describe_skew(skewed: dict[int, float], offsets: Mapping[int, float]) -> Iterator[Event]:
    """Yield a log event when a node's clock drifts more than SKEW_MAX seconds from the median, and when it recovers.

    A clock that jumps from too far ahead to too far behind, or the reverse, is reported again.

    `skewed` maps each skewed node to the offset that was last logged, in seconds. This function updates it.
    """
    for node, offset in offsets.items():
        is_reported = node in skewed and (skewed[node] > 0) == (offset > 0)
        if abs(offset) > SKEW_MAX and not is_reported:
            skewed[node] = offset
            yield WARNING, None, f"clock skew: the clock of node {node} is {describe_offset(offset)}"
        elif node in skewed and abs(offset) < SKEW_MAX / 2:  # The lower threshold keeps the reports from flapping.
            del skewed[node]
            yield INFO, None, f"the clock of node {node} is synchronized again"


def _describe_node(old: Node | None, new: Node) -> Iterator[Event]:
    """Yield a log event for each change of a node's entry. `old` is None if the node has just joined."""
    address = Address(new.host, new.port)
    if old is None:
        alias = f"; its settings call it node {new.alias}" if new.alias else ""
        yield INFO, None, f"node {new.id} joined the cluster from {address}{alias}"
        return
    if (old.host, old.port) != (new.host, new.port):
        yield WARNING, None, f"node {new.id} changed its peer address from {Address(old.host, old.port)} to {address}"
    if old.clients and old.clients != new.clients:
        yield WARNING, None, f"node {new.id} changed its client address from {old.clients} to {new.clients}"
    if old.draining != new.draining:
        yield INFO, None, f"node {new.id} is {'draining' if new.draining else 'no longer draining'}"
    if new.failed and not old.failed:
        yield WARNING, None, f"node {new.id} was marked as failed; its replicas will be rebuilt on other nodes"
    if old.failed and not new.failed:
        yield INFO, None, f"node {new.id} is no longer marked as failed"


def _describe_group(old: Group, new: Group) -> Iterator[str]:
    if added := set(new.members) - set(old.members):
        yield f"adding a replica on node {_ids(added)}"
    if set(old.voters) != set(new.voters):
        yield f"changing the voters from {_ids(old.voters)} to {_ids(new.voters)}"
    if removed := set(old.members) - set(new.members):
        yield f"removing the replica on node {_ids(removed)}"


def _ids(nodes: Collection[int]) -> str:
    return ", ".join(map(str, sorted(nodes)))
