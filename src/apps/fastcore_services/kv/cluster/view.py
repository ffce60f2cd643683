"""The cluster state as `/cluster` and `fastcore kv status` show it."""

from collections.abc import Mapping

from msgspec import Struct

from fastcore_client._shared.units import Address
from fastcore_services.common.runtime.progress import readable_bytes
from fastcore_services.kv.cluster.agent import Agent
from fastcore_services.kv.cluster.checksums import Mismatch, reported_checksums
from fastcore_services.kv.cluster.foreign_nodes import ForeignNode
from fastcore_services.kv.cluster.gossip.updates import MemberUpdate
from fastcore_services.kv.cluster.messages import LeaderStatus, NodeStatus
from fastcore_services.kv.cluster.metadata.state import META, Cluster, Group, Node
from fastcore_services.kv.cluster.placement.room import DISK_COPIES, MEMORY_FILL_MAX, MEMORY_FILL_STRETCH, Space
from fastcore_services.kv.cluster.placement.targets import find_unplaced
from fastcore_services.kv.cluster.prefixes import reconcile_prefixes

LAG_MAX = 256
"""Maximum number of committed log entries by which a healthy replica may lag while no leader reports on it."""
DESCRIBED_MAX = 5
"""Maximum number of nodes whose room is described."""
MAKE_ROOM = (
    f"The replicas must fit in {MEMORY_FILL_MAX + MEMORY_FILL_STRETCH:.0%} of the memory limits, and need "
    f"{DISK_COPIES} times their size on disk. Add a node, raise limits.memory or maxmemory, free disk space or "
    "delete keys."
)


class Shortage(Struct, frozen=True):
    """Replicas for which no node has room."""

    replicas: int
    bytes: int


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
    led_groups: int
    """The number of groups that the node leads."""
    replicas: int
    incoming_replicas: int
    """The number of replicas that will move to the node."""
    outgoing_replicas: int
    """The number of replicas that will move off the node."""
    keys: int
    bytes: int
    lag: int
    """The number of committed log entries that the node lacks, summed over its groups."""
    load: int
    """CPU usage as a percentage of one core."""
    stalled: bool
    """Whether the node's disk or CPU is overloaded, so that it should not lead groups."""
    leaderless_keys: int = 0
    """The number of leaderless (quorum-replicated) keys on the node. Some of them may exist only on this node."""
    clock_offset: float = 0.0
    """Seconds by which the node's clock is ahead of the cluster's median; negative if it is behind."""
    disk_full: bool = False
    """Whether the node's disk has no space for another segment of the log."""
    disk_free: int | None = None
    """The free bytes on the node's disk, or None if they are unknown."""
    memory_max: int = 0
    """The limit of `bytes`, or 0 if none is known."""
    memory_full: bool = False
    """Whether the node's keys exceed that limit and none can be evicted, so that it refuses writes that add data."""
    applying: bool = False
    """Whether the node is behind with applying its log, as after a restart. It is given no leadership meanwhile."""
    shortage_if_lost: Shortage | None = None
    """The node's replicas for which the other nodes have no room, or None if they could take over all."""
    protections: tuple[str, ...] | None = None
    """The access control in the node's settings, or None if it is unknown: `password`, `acl_file`, and `default_user`
    if they keep clients from being the default user without a password.
    """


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
    """The conflicting checksums if the group's replicas have different data, or None."""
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
    """The ID of the node that leads the metadata Raft group and plans replica moves, or 0 if it is unknown."""
    pending_moves: int
    """The number of replicas that still have to move."""
    membership_error: str
    """Why this node is not a working cluster member, or "" if it is one."""
    nodes: list[NodeView]
    groups: list[GroupView]
    cluster_id: str = ""
    """The cluster's ID. It is empty until the node has discovered or created a cluster."""
    foreign: list[ForeignNode] = []
    """Nodes of other clusters that this node has recently refused."""
    refused_prefixes: list[str] = []
    """An error message for each key prefix that this node rejects because its `leaderless` setting differs from other
    nodes'.
    """
    replicated: bool = False
    """Whether the cluster is in replicated mode, in which every node has a replica of the only data group."""
    shortage: Shortage | None = None
    """The replicas that cannot be rebuilt, moved off a draining node or added until a node has room, or None."""
    broken_links: list[tuple[int, int]] = []
    """The pairs of running nodes that cannot reach each other."""

    @property
    def data_groups(self) -> list[GroupView]:
        """The groups that store keys."""
        return [group for group in self.groups if group.slots]


def build_view(agent: Agent, members: Mapping[int, MemberUpdate], now: float) -> ClusterView:
    """Build the cluster view from the agent's metadata, the nodes' status messages and the gossip state.

    `NodeView.shortage_if_lost` is left unset, because it is expensive; see `ClusterRuntime.view`.
    """
    cluster = agent.cluster
    if cluster is None:
        return ClusterView(
            epoch=0,
            replicas=0,
            node=agent.me.id,
            leader=0,
            pending_moves=0,
            membership_error=agent.membership_error(),
            nodes=[],
            groups=[],
            cluster_id=agent.record.cluster_id,
        )
    statuses = agent.live_statuses(now)
    leaders = agent.status_table.leaders(now)
    offsets = agent.clocks.estimate_offsets(statuses)
    groups = [
        _group(number, group, leaders.get(number), statuses, agent.checksums.mismatches.get(number))
        for number, group in cluster.groups.items()
    ]
    nodes = [
        _node(cluster, node, groups, statuses, members.get(node.id), offsets.get(node.id, 0))
        for node in cluster.nodes.values()
    ]
    metadata_leader, _ = leaders.get(META, (0, None))
    return ClusterView(
        epoch=cluster.epoch,
        replicas=cluster.replicas,
        node=agent.me.id,
        leader=metadata_leader,
        pending_moves=sum(len(set(group.goal) - set(group.voters)) for group in cluster.groups.values()),
        membership_error=agent.membership_error(),
        nodes=nodes,
        groups=groups,
        cluster_id=agent.record.cluster_id,
        foreign=agent.foreign.list_recent(),
        refused_prefixes=[policy.refusal for policy in reconcile_prefixes(cluster, agent.me) if policy.refusal],
        replicated=cluster.replicated,
        shortage=find_shortage(cluster, agent.status_table.measure_space(now)),
        broken_links=sorted((min(link), max(link)) for link in agent.links.broken if link <= statuses.keys()),
    )


def find_shortage(cluster: Cluster, space: Space, without: int = 0, is_down: bool = False) -> Shortage | None:
    """Return the replicas for which no node has room, or None if all fit. See `find_unplaced` for the arguments."""
    unplaced = find_unplaced(cluster, space, without, is_down)
    if not unplaced:
        return None
    return Shortage(len(unplaced), sum(space.sizes.get(number, 0) for number in unplaced))


def describe_shortage(cluster: ClusterView, shortage: Shortage, without: int = 0) -> str:
    """Return the size of a shortage, followed by the room of the nodes, except `without`, that could take replicas."""
    nodes = [node for node in cluster.nodes if node.state == "up" and node.id != without]
    nodes.sort(key=lambda node: node.replicas)  # Those with the fewest replicas are the likeliest targets.
    rooms = "; ".join(_describe_room(node) for node in nodes[:DESCRIBED_MAX])
    return f"{shortage.replicas} replica(s) of {readable_bytes(shortage.bytes)} in all ({rooms})"


def explain_lack_of_room(cluster: ClusterView, number: int) -> str:
    """Return why the replicas of node `number` do not fit on the other nodes and what to do, or "" if they fit."""
    [shortage] = [node.shortage_if_lost for node in cluster.nodes if node.id == number]
    if shortage is None:
        return ""
    return f"the other nodes have no room for {describe_shortage(cluster, shortage, without=number)}. {MAKE_ROOM}"


def _describe_room(node: NodeView) -> str:
    text = f"node {node.id} uses {readable_bytes(node.bytes)}"
    if node.memory_max:
        text += f" of {readable_bytes(node.memory_max)}"
    text += " of memory"
    if node.disk_full:
        text += " and has a full disk"
    elif node.disk_free is not None:
        text += f" and has {readable_bytes(node.disk_free)} of free disk"
    return text


def find_degraded_groups(cluster: ClusterView) -> list[GroupView]:
    """Return the Raft groups that have an unhealthy voter, or fewer voters than the replication factor.

    The replication factor is capped at the number of nodes that are not draining or drained.
    """
    wanted = min(cluster.replicas, sum(node.state not in ("draining", "drained") for node in cluster.nodes))
    return [group for group in cluster.groups if len(group.healthy) < max(wanted, len(group.voters))]


def _group(
    number: int,
    group: Group,
    report: tuple[int, LeaderStatus] | None,
    statuses: Mapping[int, NodeStatus],
    mismatch: Mismatch | None,
) -> GroupView:
    """Describe a group from its replicas' statuses. `report` is the ID and the status of its leader, if any."""
    leader, leader_status = report or (0, None)  # The node ID 0 means that no leader is known.
    replicas = {
        node: statuses[node].replicas[number]
        for node in group.members
        if node in statuses and number in statuses[node].replicas
    }
    commit_index = max((replica.commit_index for replica in replicas.values()), default=0)
    # Just after a leadership transfer, the new leader has not yet reported that it leads. In that case, use the leader
    # that the other replicas name.
    successor = max((replica.leader for replica in replicas.values()), default=0)

    def is_healthy(node: int) -> bool:
        """Return whether the replica on `node` is a Raft voter that has caught up with the log and applied it.

        Status messages can be a second old, so it is enough that either the leader or the replica reports it as caught
        up.
        """
        if node not in statuses or statuses[node].applying:
            return False
        if leader_status and node not in leader_status.voters:
            return False
        if leader_status and node in leader_status.ready:
            return True
        # If the group has a leader and this replica knows of none, the replica is cut off.
        if node not in replicas or (leader_status and not replicas[node].leader):
            return False
        # A few entries can take long to receive and apply, so only a replica that lacks none overrules its leader.
        lag_max = 0 if leader_status else LAG_MAX
        return commit_index - replicas[node].commit_index <= lag_max

    return GroupView(
        number=number,
        slots=group.slots,
        leader=leader or successor,
        voters=group.voters,
        learners=group.learners,
        goal=group.goal,
        keys=max((replica.keys for replica in replicas.values()), default=0),
        lag={node: commit_index - replica.commit_index for node, replica in replicas.items()},
        checksums=reported_checksums(number, group.members, statuses),
        mismatch=mismatch,
        healthy=tuple(filter(is_healthy, group.voters)),
    )


def _node(
    cluster: Cluster,
    node: Node,
    groups: list[GroupView],
    statuses: Mapping[int, NodeStatus],
    member: MemberUpdate | None,
    clock_offset: float,
) -> NodeView:
    """Describe a node from the metadata, its status message, and its gossip state `member`."""
    status = statuses.get(node.id, NodeStatus())
    data_replicas = [replica for number, replica in status.replicas.items() if number != META]
    held_groups = [group for group in groups if node.id in group.voters or node.id in group.learners]
    return NodeView(
        id=node.id,
        address=str(Address(node.host, node.port)),
        clients=node.clients,
        state=_state(cluster, node, statuses.get(node.id)),
        zone=node.zone,
        weight=node.weight,
        led_groups=sum(group.leader == node.id for group in groups),
        replicas=len(held_groups),
        incoming_replicas=sum(node.id in group.goal and node.id not in group.voters for group in groups),
        outgoing_replicas=sum(node.id not in group.goal for group in held_groups),
        keys=sum(replica.keys for replica in data_replicas),
        bytes=sum(replica.bytes for replica in data_replicas),
        lag=sum(group.lag.get(node.id, 0) for group in groups),
        load=member.profile.load if member else 0,
        stalled=member.profile.stalled if member else False,
        leaderless_keys=status.leaderless_keys,
        clock_offset=clock_offset,
        disk_full=status.disk_full,
        disk_free=status.disk_free,
        memory_max=status.memory_max,
        memory_full=status.memory_full,
        applying=status.applying,
        protections=status.protections,
    )


def _state(cluster: Cluster, node: Node, status: NodeStatus | None) -> str:
    """Return a node's `NodeView.state`. `status` is None if the node has not reported recently."""
    if node.failed:
        return "failed"
    if status is None:
        return "down"
    if node.draining:
        return "draining" if cluster.held_by(node.id) or status.leaderless_keys else "drained"
    return "up"
