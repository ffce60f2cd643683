"""The cluster state as `/cluster` and `fastcore kv status` show it."""

from collections.abc import Mapping

from msgspec import Struct

from fastcore_services.common.config.units import Address
from fastcore_services.kv.cluster.agent import Agent
from fastcore_services.kv.cluster.checksums import Mismatch, reported
from fastcore_services.kv.cluster.foreign_nodes import ForeignNode
from fastcore_services.kv.cluster.gossip.updates import Rumour
from fastcore_services.kv.cluster.messages import Lead, Word
from fastcore_services.kv.cluster.metadata.state import META, Cluster, Group, Node
from fastcore_services.kv.cluster.prefixes import reconcile_prefixes

LAG_MAX = 256
"""Log entries that a healthy replica may lack."""


class NodeView(Struct, frozen=True):
    """The state of one node."""

    id: int
    address: str
    """The address for connections from other nodes."""
    clients: str
    state: str
    """One of `up`, `down` (not responding), `failed` (its replicas are rebuilt elsewhere), `draining` (its data is
    moving to other nodes) and `drained` (empty and ready for removal).
    """
    zone: str
    weight: float
    leads: int
    """The number of groups that the node leads."""
    copies: int
    to_come: int
    """The number of replicas that will move to the node."""
    to_go: int
    """The number of replicas that will move off the node."""
    keys: int
    bytes: int
    lag: int
    """The number of committed log entries that the node lacks, summed over its groups."""
    load: int
    """CPU usage as a percentage of one core."""
    stalled: bool
    """Whether the node's disk or CPU is overloaded, so that it should not lead groups."""
    available: int = 0
    """The number of leaderless keys on the node. They belong to no group, and some may have no other replica."""
    clock_offset: float = 0.0
    """Seconds that its clock is ahead of the cluster's median; negative if it is behind."""


class GroupView(Struct, frozen=True):
    """The state of one Raft group."""

    number: int
    slots: tuple[int, int] | None
    """The first and last hash slot. None for group 0, which stores the cluster metadata."""
    leader: int
    """The leader's node ID. 0 means no leader, so the group's keys can be neither read nor written."""
    voters: tuple[int, ...]
    learners: tuple[int, ...]
    goal: tuple[int, ...]
    """The nodes that will store the group when rebalancing has finished."""
    keys: int
    lag: dict[int, int]
    """The number of committed log entries that each node's replica lacks."""
    checksums: dict[int, tuple[int, str]] = {}
    """The log index and the value of each node's latest checksum."""
    mismatch: Mismatch | None = None
    """Set while replicas are known to differ."""
    healthy: tuple[int, ...] = ()
    """The voters that are up and have caught up with the leader."""


class ClusterView(Struct, frozen=True):
    """The state of the cluster according to one node."""

    epoch: int
    """The version of the cluster metadata. Each change increments it."""
    replicas: int
    node: int
    """The ID of the node that produced this view."""
    leader: int
    """The leader of group 0, which plans replica moves."""
    moves: int
    """The number of replicas that still have to move."""
    trouble: str
    """Why this node is not a working cluster member, or "" if it is one."""
    nodes: list[NodeView]
    groups: list[GroupView]
    cluster_id: str = ""
    """Empty until the node has found or bootstrapped a cluster."""
    foreign: list[ForeignNode] = []
    """Nodes of other clusters that this node has recently refused."""
    refused_prefixes: list[str] = []
    """For each key prefix that this node refuses, how its `available` setting differs from the other nodes'."""


def view(agent: Agent, members: Mapping[int, Rumour], now: float) -> ClusterView:
    """Build the cluster view from the agent's metadata, the nodes' status messages and the gossip state."""
    cluster, words = agent.cluster, agent.heard.words(now)
    if cluster is None:
        return ClusterView(0, 0, agent.me.id, 0, 0, agent.trouble(), [], [], agent.record.cluster_id)
    # A closed connection shows that a node is down seconds before its last status message expires.
    words = {node: word for node, word in words.items() if agent.is_reachable(node)}
    leaders, offsets = agent.heard.leaders(now), agent.clocks.estimate_offsets(words)
    groups = [
        _group(number, group, leaders.get(number), words, agent.checksums.mismatches.get(number))
        for number, group in cluster.groups.items()
    ]
    return ClusterView(
        cluster.epoch,
        cluster.replicas,
        agent.me.id,
        leaders[META][0] if META in leaders else 0,
        sum(len(set(group.goal) - set(group.voters)) for group in cluster.groups.values()),
        agent.trouble(),
        [
            _node(cluster, node, groups, words, members.get(node.id), offsets.get(node.id, 0))
            for node in cluster.nodes.values()
        ],
        groups,
        agent.record.cluster_id,
        agent.foreign.list_recent(now),
        [policy.refusal for policy in reconcile_prefixes(cluster, agent.me) if policy.refusal],
    )


def find_degraded_groups(cluster: ClusterView) -> list[GroupView]:
    """Return the groups that have an unhealthy voter, or fewer voters than the number of nodes allows."""
    wanted = min(cluster.replicas, sum(node.state not in ("draining", "drained") for node in cluster.nodes))
    return [group for group in cluster.groups if len(group.healthy) < max(wanted, len(group.voters))]


def _group(
    number: int, group: Group, report: tuple[int, Lead] | None, words: Mapping[int, Word], mismatch: Mismatch | None
) -> GroupView:
    leader, lead = report or (0, None)
    copies = {
        node: words[node].copies[number] for node in group.members if node in words and number in words[node].copies
    }
    decided = max((replica.decided for replica in copies.values()), default=0)
    # After a leadership transfer, the old leader reports its successor slightly before the successor does.
    successor = max((replica.leader for replica in copies.values()), default=0)

    def is_healthy(node: int) -> bool:
        """Accept the leader's report or the replica's own, because either can be a second out of date."""
        if node not in words or (lead and node not in lead.voters):
            return False
        if lead and node in lead.ready:
            return True
        if node not in copies or (lead and not copies[node].leader):
            return False
        return decided - copies[node].decided <= LAG_MAX

    return GroupView(
        number,
        group.slots,
        leader or successor,
        group.voters,
        group.learners,
        group.goal,
        max((replica.keys for replica in copies.values()), default=0),
        {node: decided - replica.decided for node, replica in copies.items()},
        checksums=reported(number, group.members, words),
        mismatch=mismatch,
        healthy=tuple(filter(is_healthy, group.voters)),
    )


def _node(
    cluster: Cluster,
    node: Node,
    groups: list[GroupView],
    words: Mapping[int, Word],
    member: Rumour | None,
    clock_offset: float,
) -> NodeView:
    word = words.get(node.id, Word())
    copies = [replica for number, replica in word.copies.items() if number != META]
    held = [group for group in groups if node.id in group.voters or node.id in group.learners]
    return NodeView(
        node.id,
        str(Address(node.host, node.port)),
        node.clients,
        _state(cluster, node, words.get(node.id)),
        node.zone,
        node.weight,
        sum(group.leader == node.id for group in groups),
        len(held),
        sum(node.id in group.goal and node.id not in group.voters for group in groups),
        sum(node.id not in group.goal for group in held),
        sum(replica.keys for replica in copies),
        sum(replica.bytes for replica in copies),
        sum(group.lag.get(node.id, 0) for group in groups),
        member.profile.load if member else 0,
        member.profile.stalled if member else False,
        word.available,
        clock_offset,
    )


def _state(cluster: Cluster, node: Node, word: Word | None) -> str:
    if node.failed:
        return "failed"
    if word is None:
        return "silent"
    if node.draining:
        return "draining" if cluster.held_by(node.id) or word.available else "drained"
    return "up"
