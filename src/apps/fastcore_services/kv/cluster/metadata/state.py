"""The cluster metadata, which group 0 stores: the nodes, the groups, and the members of each group.

The metadata describes the desired state. Each node reconciles its replicas with every new version:

* A node that is listed in a group opens a replica of it. At group version 0, the replica starts with the listed voters.
  At later versions, it starts empty and catches up from the leader.
* A group's leader changes the Raft configuration to match `voters` and `learners`.
* A node that is no longer listed deletes its replica. A departing voter stays listed as a learner until its demotion is
  committed (commands.Move), so a voting replica is never deleted.

Versions are ordered by `epoch`, and a node never reverts to an earlier one.
"""

from typing import Annotated

import msgspec
from msgspec import Meta, Struct

SLOTS = 16384
"""The number of hash slots, as in Redis Cluster."""
META = 0
"""The number of the Raft group that stores the cluster metadata. It owns no hash slots, but its replicas are assigned
to nodes like those of any other group.
"""
GROUPS_MAX = 1024
NODES_MAX = 1000
REPLICAS_MAX = 7
"""The maximum replication factor. It is below Raft's member limit, because moving a replica temporarily adds
members.
"""

NodeId = Annotated[int, Meta(ge=1, le=(1 << 53) - 1)]
"""A node's ID in the cluster and in Raft. The maximum is the largest integer that is exact in all JSON parsers."""
Host = Annotated[str, Meta(pattern=r"^[0-9A-Za-z._:-]{1,253}\Z")]
Port = Annotated[int, Meta(ge=1, le=65535)]
EntryId = tuple[int, int, int]
"""The group, index and term of a log entry."""
Replicas = Annotated[int, Meta(ge=1, le=REPLICAS_MAX)]


class Leaderless(Struct, frozen=True, array_like=True):
    """The replication settings of one key prefix, from a node's `leaderless` setting."""

    prefix: str
    kind: str
    n: int
    r: int
    w: int


class Node(Struct, frozen=True, omit_defaults=True):
    """A node's entry in the cluster metadata."""

    id: NodeId
    host: Host
    port: Port
    """The port for connections from other nodes."""
    clients: Annotated[str, Meta(max_length=300)] = ""
    """The `host:port` to which Redis clients are redirected. Empty until the node has announced it."""
    directory_id: Annotated[str, Meta(max_length=64)] = ""
    """The random ID of the node's data directory. A node that has lost its disk must not reuse its node ID, because it
    has lost its Raft votes and acknowledged entries.
    """
    zone: Annotated[str, Meta(max_length=64)] = ""
    """The failure domain, such as a rack or a data centre."""
    weight: Annotated[float, Meta(ge=0.01, le=100)] = 1.0
    """The node's share of the replicas, relative to the other nodes."""
    draining: bool = False
    failed: bool = False
    alias: int = 0
    """The `node` number in the node's config file, if the node lost its disk and rejoined under a new `id`. Otherwise
    0.
    """
    replaced: bool = False
    """Whether a new node has taken over this node's configured number or address. A replaced node is removed from the
    cluster once it has no replicas.
    """
    leaderless: tuple[Leaderless, ...] = ()
    """The node's `leaderless` setting; see prefixes.py."""
    replicated: bool = False
    """Whether the node's `mode` setting is `replicated`."""

    @property
    def usable(self) -> bool:
        """Whether replicas may be placed on the node."""
        return not (self.draining or self.failed)


class Group(Struct, frozen=True, omit_defaults=True):
    """A Raft group's entry in the cluster metadata."""

    voters: tuple[int, ...]
    goal: tuple[int, ...]
    """The nodes that should store the group. Replicas are moved one at a time until `voters` matches this list."""
    slots: tuple[int, int] | None = None
    """The first and last hash slot."""
    learners: tuple[int, ...] = ()
    version: int = 0
    """The configuration version, which increases with each change of `voters` or `learners`."""
    skipped: tuple[tuple[int, int], ...] = ()
    """The index and term of log entries that every replica ignores; see entry_skipping.py."""
    excluded: tuple[int, ...] = ()
    """Nodes barred from the group because they were down when it skipped a log entry, which they may have applied."""

    @property
    def members(self) -> tuple[int, ...]:
        return self.voters + self.learners


class Cluster(Struct, frozen=True, omit_defaults=True):
    """One version of the cluster metadata."""

    epoch: int
    replicas: Replicas
    nodes: dict[int, Node]
    groups: dict[int, Group]
    replicated: bool = False
    """Whether the cluster is in replicated mode: it has one data group, and `replicas` follows the number of nodes."""

    def explain_mode_mismatch(self, replicated: bool) -> str:
        """Return why a node with the given mode cannot be a member, or "" if it can."""
        if replicated == self.replicated:
            return ""
        ours, theirs = ("replicated", "sharded") if self.replicated else ("sharded", "replicated")
        return (
            f"the cluster is in {ours} mode, but this node is in {theirs} mode; set `mode: {ours}`. To change the "
            "mode of a cluster, copy its keys to a new one with `fastcore kv import --follow`, or with a backup"
        )

    def usable(self) -> list[Node]:
        """Return the nodes that are neither draining nor failed."""
        return [node for node in self.nodes.values() if node.usable]

    def held_by(self, node: int) -> list[int]:
        """Return the groups of which the node has a replica or is going to receive one."""
        return [number for number, group in self.groups.items() if node in group.members or node in group.goal]

    def is_excluded(self, node: int) -> bool:
        """Return whether a Raft group has excluded `node` because its data may differ from the other replicas'.

        An excluded node must be replaced.
        """
        return any(node in group.excluded for group in self.groups.values())


encode = msgspec.json.Encoder().encode
decode = msgspec.json.Decoder(Cluster).decode
"""Decode the metadata from JSON. Raises msgspec.DecodeError."""
