"""The messages that cluster agents exchange over the Raft connections."""

import msgspec
from msgspec import Struct

from fastcore_services.kv.cluster.metadata.commands import Command
from fastcore_services.kv.cluster.metadata.state import EntryId, Node


class ReplicaStatus(Struct, frozen=True, array_like=True):
    """The state of one node's replica of a group."""

    commit_index: int
    keys: int
    bytes: int
    leader: int
    """The leader's node ID, or 0 if it is unknown."""
    checksum_index: int = 0
    checksum: int = 0


class LeaderStatus(Struct, frozen=True, array_like=True):
    """The state of a Raft group as reported by its leader.

    Attributes:
        version: The version number of the latest membership change that the group has committed.
        up: The IDs of the leader and of the members that have responded to it recently.
        ready: The IDs of the members that have caught up with the leader's log, and have applied it.
    """

    term: int
    version: int
    up: tuple[int, ...]
    ready: tuple[int, ...]
    voters: tuple[int, ...] = ()
    """The voters in the current Raft configuration, which may lag behind the cluster metadata."""


class NodeStatus(Struct, frozen=True, tag=1, array_like=True):
    """The message in which a node reports the state of its Raft groups to all other nodes every second.

    Because every node receives these reports, any node can take over the planning of replica moves without delay.
    """

    epoch: int = 0
    """The version number of the sender's cluster metadata, or 0 if it has none."""
    plan: str = ""
    """The sender's `peers`, `groups` and `replicas` settings as text. Set only while it waits for the bootstrap."""
    replicas: dict[int, ReplicaStatus] = {}
    led_groups: dict[int, LeaderStatus] = {}
    leaderless_keys: int = 0
    """The number of leaderless keys on the sender, including tombstones."""
    unappliable: tuple[EntryId, ...] = ()
    """The log entries that the sender wants to skip once all replicas agree; see entry_skipping.py."""
    candidate: Node | None = None
    """The sender's ID and addresses, for the new cluster's node list. Set only while it waits for the bootstrap."""
    time: float = 0.0
    """The sender's wall clock, in seconds since 1970."""
    ahead: dict[int, float] = {}
    """The nodes whose clocks are ahead of the sender's, with the difference in seconds."""
    disk_full: bool = False
    memory_max: int = 0
    """The bytes of memory that the sender's keys may take, or 0 if there is no known limit."""
    disk_free: int | None = None
    """The free bytes on the sender's disk. Like `connected`, it is None if the sender runs version 0.1.0."""
    applying: bool = False
    """Whether the sender is behind with applying the log of some group, as after a restart."""
    connected: tuple[int, ...] | None = None
    """The nodes to which the sender has a connection."""
    is_polled: bool = False
    """Whether a client of the sender polls CLUSTER NODES; see discovery.py."""
    next_leaders: dict[int, int] = {}
    """The targets of the leadership transfers that the metadata leader announces in advance, by group number."""
    protections: tuple[str, ...] | None = None
    """The access control in the sender's settings (protections.py), or None if it runs version 0.1.0."""
    memory_full: bool = False
    """Whether the sender's keys exceed `memory_max`, and none can be evicted."""
    evicts: bool = False
    """Whether the sender has keys that it evicts at its memory limit."""
    in_grace_period: bool = False
    """Whether the sender has restarted so recently that clients may not have reconnected; see grace_period.py."""


class MetadataUpdate(Struct, frozen=True, tag=2, array_like=True):
    """Carries the encoded cluster metadata to a node that may have an older version."""

    text: bytes


class CommandRequest(Struct, frozen=True, tag=3, array_like=True):
    """Asks the metadata leader to apply `command` and to respond with the metadata's epoch (version number).

    A request without a command only reads the current epoch.
    """

    number: int
    command: Command | None


class CommandResponse(Struct, frozen=True, tag=4, array_like=True):
    """The metadata leader's response to the `CommandRequest` with the same number."""

    number: int
    epoch: int
    """The cluster metadata's version number. It is at least as new as the version when the request arrived."""
    rejection: str = ""


class TransferRequest(Struct, frozen=True, tag=5, array_like=True):
    """Requests that the leader of `group` transfer its leadership to node `to`."""

    group: int
    to: int


class ChecksumRequest(Struct, frozen=True, tag=16, array_like=True):
    """Requests that the replicas of the Raft `groups` compute checksums of their data, to detect divergence.

    The receiving node acts only on the groups that it leads.
    """

    groups: tuple[int, ...]


class Bootstrap(Struct, frozen=True, tag=9, array_like=True):
    """Tells the node that coordinates cluster creation that an operator has asked to create the cluster."""


class Relayed(Struct, frozen=True, tag=17, array_like=True):
    """Carries an encoded message around a broken link, through one other node; see links.py.

    It is sent only to nodes that report `NodeStatus.connected`, because the others cannot decode it.
    """

    source: int
    to: int
    text: bytes


Message = (
    NodeStatus
    | MetadataUpdate
    | CommandRequest
    | CommandResponse
    | TransferRequest
    | ChecksumRequest
    | Bootstrap
    | Relayed
)

encode = msgspec.msgpack.Encoder().encode
decode = msgspec.msgpack.Decoder(Message).decode
"""Decode a message. Raises msgspec.DecodeError."""
