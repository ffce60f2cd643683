"""Reconciles this node's `leaderless` setting with those of the other nodes, which the cluster metadata records.

Nodes that disagree on whether a prefix is leaderless, or on its kind or `n`, would keep its keys in different places. A
node therefore serves a prefix only if most nodes define it in the same way. During a rolling change, the old definition
is served while it has the majority, and the new one once all nodes have it and have synchronized their replicas.
Nodes that differ only in `r` and `w` all use the largest values.
"""

from collections.abc import Iterator
from typing import NamedTuple

from fastcore_services.kv.cluster.metadata.state import Cluster, Leaderless, Node


class PrefixPolicy(NamedTuple):
    """This node's read and write quorums for the leaderless keys with `prefix`, or its reason for rejecting them."""

    prefix: str
    r: int = 0
    w: int = 0
    refusal: str = ""
    """Why this node must not serve the prefix, or "" if it may."""


def reconcile_prefixes(cluster: Cluster | None, me: Node) -> Iterator[PrefixPolicy]:
    """Yield the policy that node `me` must apply to each prefix of leaderless (quorum-replicated) keys.

    If a majority of the nodes configure the prefix as `me` does, the policy holds the read and write quorums. Otherwise
    it holds the error with which commands on those keys are rejected.
    """
    others = cluster.nodes.values() if cluster else ()
    nodes = [me, *(node for node in others if node.id != me.id and not node.failed)]
    settings = {}
    for member in nodes:
        settings[member.id] = {entry.prefix: entry for entry in member.leaderless}
    prefixes: set[str] = set().union(*settings.values())
    for prefix in sorted(prefixes):
        definitions = {node: setting.get(prefix) for node, setting in settings.items()}
        own = _describe(definitions[me.id])
        differing = [node for node, entry in definitions.items() if _describe(entry) != own]
        # The nodes that agree with `me`, including `me`, must be a majority.
        if 2 * len(differing) >= len(nodes):
            refusal = (
                f"the setting `leaderless` must be the same on all nodes: prefix {prefix!r} is {own} on node {me.id}, "
                f"but {_describe(definitions[differing[0]])} on node {differing[0]}"
            )
            yield PrefixPolicy(prefix, refusal=refusal)
            continue
        # `_describe` compares only `kind` and `n`. The quorums may differ between nodes, and the strictest apply.
        matching = [entry for node, entry in definitions.items() if entry and node not in differing]
        if matching:
            yield PrefixPolicy(prefix, max(entry.r for entry in matching), max(entry.w for entry in matching))


def _describe(definition: Leaderless | None) -> str:
    return f"{{kind: {definition.kind}, n: {definition.n}}}" if definition else "not listed"
