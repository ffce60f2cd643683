"""What nodes of a cluster tell each other, on the connections that raft has."""

import msgspec
from msgspec import Struct

from fastcore_services.kv.cluster.metadata.commands import Command
from fastcore_services.kv.cluster.metadata.state import EntryId, Node


class Copy(Struct, frozen=True, array_like=True):
    """What a node has of a group."""

    decided: int
    keys: int
    bytes: int
    leader: int
    """0: none is known."""
    checksum_index: int = 0
    checksum: int = 0


class Lead(Struct, frozen=True, array_like=True):
    """What the leader of a group says of it; as in plan.Report."""

    term: int
    version: int
    up: tuple[int, ...]
    ready: tuple[int, ...]
    voters: tuple[int, ...] = ()
    """The voters in Raft, which follow those in the cluster metadata with a delay."""


class Word(Struct, frozen=True, tag=1, array_like=True):
    """How things are with a node. Everybody hears it each second. So everybody knows who leads what, and who begins to
    lead group 0 knows at once what there is to do."""

    epoch: int = 0
    """Of the document it has; 0: none."""
    plan: str = ""
    """Before bootstrap: `BootstrapPlan.settings`."""
    copies: dict[int, Copy] = {}
    leads: dict[int, Lead] = {}
    available: int = 0
    """Keys that it has of those that can always be written, with what is left of deleted ones."""
    unappliable: tuple[EntryId, ...] = ()
    """The log entries that this node waits to skip; see skipping.py."""
    candidate: Node | None = None
    """Before bootstrap: the node's entry for the first cluster metadata."""
    time: float = 0.0
    """The sender's wall clock, in seconds since 1970."""
    ahead: dict[int, float] = {}
    """The nodes whose clocks are ahead of the sender's, with the difference in seconds."""


class Document(Struct, frozen=True, tag=2, array_like=True):
    """As group 0 has it."""

    text: bytes


class Ask(Struct, frozen=True, tag=3, array_like=True):
    """To the leader of group 0: do this, or nothing, and say which document came of it."""

    number: int
    command: Command | None


class Answer(Struct, frozen=True, tag=4, array_like=True):
    number: int
    epoch: int
    """Of a document that was the latest after the question had come."""
    refused: str = ""


class HandOver(Struct, frozen=True, tag=5, array_like=True):
    """To the leader of a group: another is to lead it."""

    group: int
    to: int


class ChecksumRequest(Struct, frozen=True, tag=16, array_like=True):
    """To all nodes: start checksums of those of these groups that the receiver leads."""

    groups: tuple[int, ...]


class Bootstrap(Struct, frozen=True, tag=9, array_like=True):
    """To `BootstrapPlan.coordinator`: an operator has requested the bootstrap."""


Message = Word | Document | Ask | Answer | HandOver | ChecksumRequest | Bootstrap

encode = msgspec.msgpack.Encoder().encode
decode = msgspec.msgpack.Decoder(Message).decode
"""Raises msgspec.DecodeError."""
