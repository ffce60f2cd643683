"""The document that group 0 keeps: nodes, groups, and who holds each group.

What stands in a group is an order, not a report. Each node looks at every new document and does its part:

* a node that is named in a group it has no copy of opens a member of it: one that begins with these voters while the
  group's version is 0, an empty one that learns the rest after that;
* a group's leader whose members are other ones than `voters` and `learners` changes them to these;
* a node that has a copy of a group that no longer names it deletes the copy. Whoever is no voter any more stays a
  learner until the change has been committed (commands.Move), so this is never a vote that counts.

Documents follow each other by `epoch`; a node never goes back to an earlier one.
"""

from bisect import bisect_right
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from fastcore.hashing import crc16_slot

SLOTS = 16384
"""As in Redis Cluster; crc16_slot of a key."""
META = 0
"""The group that keeps this document. It has no slots, and is placed like the others."""
GROUPS_MAX = 1024
NODES_MAX = 1000
REPLICAS_MAX = 7
"""With a learner and the old voters of a change, fewer than FC_RAFT_MEMBERS."""

NodeId = Annotated[int, Meta(ge=1, le=(1 << 53) - 1)]
"""Drawn when a node's data directory is made; also its id in raft. What readers of JSON keep exactly."""
Host = Annotated[str, Meta(pattern=r"^[0-9A-Za-z._:-]{1,253}\Z")]
Port = Annotated[int, Meta(ge=1, le=65535)]
EntryId = tuple[int, int, int]
"""The group, index and term of a log entry."""
Replicas = Annotated[int, Meta(ge=1, le=REPLICAS_MAX)]


class Leaderless(Struct, frozen=True, array_like=True):
    """An entry of a node's `available` setting."""

    prefix: str
    kind: str
    n: int
    r: int
    w: int


class Node(Struct, frozen=True, omit_defaults=True):
    id: NodeId
    host: Host
    port: Port
    """For other nodes."""
    clients: Annotated[str, Meta(max_length=300)] = ""
    """Where Redis clients are sent to, as `host:port`. Empty: it has not said so yet."""
    home: Annotated[str, Meta(max_length=64)] = ""
    """Of its data directory, drawn when that is made: a node that has lost its disk must not go on under its id, for it
    may have promised something that it no longer knows."""
    zone: Annotated[str, Meta(max_length=64)] = ""
    """Nodes that may fail together: a rack, a power supply, a data centre."""
    weight: Annotated[float, Meta(ge=0.01, le=100)] = 1.0
    """How much it should hold, compared with others."""
    draining: bool = False
    failed: bool = False
    alias: int = 0
    """The node's `node` setting, if that is not its ID: it joined after the bootstrap, usually to replace a disk."""
    replaced: bool = False
    """A new node has joined with this one's number or address, so it is removed once it holds no replicas."""
    available: tuple[Leaderless, ...] | None = None
    """The node's setting; see prefixes.py. None if it is unknown, because older versions do not record it."""

    @property
    def usable(self) -> bool:
        return not (self.draining or self.failed)


class Group(Struct, frozen=True, omit_defaults=True):
    voters: tuple[int, ...]
    goal: tuple[int, ...]
    """Who is to hold it; plan.decide leads there."""
    slots: tuple[int, int] | None = None
    """First and last."""
    learners: tuple[int, ...] = ()
    version: int = 0
    """Of voters and learners."""
    skipped: tuple[tuple[int, int], ...] = ()
    """The index and term of log entries that every replica ignores; see skipping.py."""
    excluded: tuple[int, ...] = ()
    """Failed nodes that were members when an entry was skipped, and may have applied it; see skipping.py."""

    @property
    def members(self) -> tuple[int, ...]:
        return self.voters + self.learners


class Cluster(Struct, frozen=True):
    epoch: int
    replicas: Replicas
    nodes: dict[int, Node]
    groups: dict[int, Group]

    def usable(self) -> list[Node]:
        return [node for node in self.nodes.values() if node.usable]

    def held_by(self, node: int) -> list[int]:
        """Groups that it has a copy of, or is to get one. Of a node that is being drained: what is left to do."""
        return [number for number, group in self.groups.items() if node in group.members or node in group.goal]

    def is_excluded(self, node: int) -> bool:
        """Return whether the node may have diverged from a group, and must therefore be replaced."""
        return any(node in group.excluded for group in self.groups.values())

    def group_of(self, key: str | bytes) -> int:
        """The group of a key: by CRC16 of its hash tag, as Redis Cluster has it. Who asks for each request makes a
        table of all slots instead."""
        slot = crc16_slot(key)
        ranges = sorted((group.slots[0], number) for number, group in self.groups.items() if group.slots)
        return ranges[bisect_right(ranges, (slot, GROUPS_MAX)) - 1][1]


encode = msgspec.json.Encoder().encode
decode = msgspec.json.Decoder(Cluster).decode
"""Raises msgspec.DecodeError, which tells the place."""
