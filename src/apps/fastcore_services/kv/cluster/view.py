"""What operators are shown of a cluster: nodes, groups, and what is on its way."""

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
    id: int
    address: str
    """For other nodes."""
    clients: str
    state: str
    """`up`; `silent`: nobody has heard of it lately; `failed`: given up, so that others get what it had; `draining`: it
    gives away what it has; `drained`: it has nothing left, and can be removed."""
    zone: str
    weight: float
    leads: int
    """Groups."""
    copies: int
    to_come: int
    """Copies that it is to get."""
    to_go: int
    """That it is to give away."""
    keys: int
    bytes: int
    lag: int
    """Entries of all logs that have been decided, and that it has not got yet."""
    load: int
    """In per cent of a processor."""
    stalled: bool
    """Its disk or its processor does not keep up, so it is to lead nothing."""
    available: int = 0
    """Keys that can always be written. They are in no group, and some may be here alone."""
    clock_offset: float = 0.0
    """Seconds that its clock is ahead of the cluster's median; negative if it is behind."""


class GroupView(Struct, frozen=True):
    number: int
    slots: tuple[int, int] | None
    """None: group 0, which keeps the cluster's document."""
    leader: int
    """0: nobody leads, so its keys can be neither read nor written."""
    voters: tuple[int, ...]
    learners: tuple[int, ...]
    goal: tuple[int, ...]
    """Who is to have it in the end."""
    keys: int
    lag: dict[int, int]
    """Entries that a copy lacks, by node."""
    checksums: dict[int, tuple[int, str]] = {}
    """The log index and the value of each node's latest checksum."""
    mismatch: Mismatch | None = None
    """Set while replicas are known to differ."""
    healthy: tuple[int, ...] = ()
    """The voters that are up and have caught up with the leader."""


class ClusterView(Struct, frozen=True):
    epoch: int
    """Of the document; each change of it is one more."""
    replicas: int
    node: int
    """Who has been asked."""
    leader: int
    """Of group 0: it decides what moves."""
    moves: int
    """Copies that are not yet where they belong."""
    trouble: str
    """Why this node has no part in the cluster."""
    nodes: list[NodeView]
    groups: list[GroupView]
    cluster_id: str = ""
    """Empty until the node has found or bootstrapped a cluster."""
    foreign: list[ForeignNode] = []
    """Nodes of other clusters that this node has recently refused."""
    refused_prefixes: list[str] = []
    """For each key prefix that this node refuses, how its `available` setting differs from the other nodes'."""


def view(agent: Agent, members: Mapping[int, Rumour], now: float) -> ClusterView:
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
    decided = max((copy.decided for copy in copies.values()), default=0)
    # who has just handed over knows to whom; the new leader says so himself a moment later
    successor = max((copy.leader for copy in copies.values()), default=0)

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
        max((copy.keys for copy in copies.values()), default=0),
        {node: decided - copy.decided for node, copy in copies.items()},
        checksums=reported(number, group.members, words),
        mismatch=mismatch,
        healthy=tuple(filter(is_healthy, group.voters)),
    )


def _node(
    cluster: Cluster,
    node: Node,
    groups: list[GroupView],
    words: Mapping[int, Word],
    rumour: Rumour | None,
    clock_offset: float,
) -> NodeView:
    word = words.get(node.id, Word())
    copies = [copy for number, copy in word.copies.items() if number != META]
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
        sum(copy.keys for copy in copies),
        sum(copy.bytes for copy in copies),
        sum(group.lag.get(node.id, 0) for group in groups),
        rumour.profile.load if rumour else 0,
        rumour.profile.stalled if rumour else False,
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
