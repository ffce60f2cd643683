"""Membership updates, and their dissemination by piggybacking on gossip messages.

Of two updates about a node, the higher incarnation wins, and then the more severe state. Merging is therefore
commutative and idempotent, and members that have received the same updates agree. Only the node itself increments its
incarnation, which overrides all earlier updates about it.
"""

from collections.abc import Iterator
from itertools import islice
from math import ceil, log10
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import replace

from fastcore_services.kv.cluster.metadata.state import NODES_MAX, Host, NodeId, Port

ALIVE, SUSPECT, DEAD, LEFT = range(4)
WITNESSES = 4
"""Maximum number of members recorded as suspecting that a node is down: the first reporter and three others."""
RETRANSMIT_MULTIPLIER = 4
"""A new membership update is gossiped ahead of older ones until it has been sent RETRANSMIT_MULTIPLIER *
ceil(log10(cluster size + 1)) times.
"""

Count = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]


class Profile(Struct, frozen=True, array_like=True):
    """The information that a member publishes about itself. It is only a hint, and may be several seconds old."""

    host: Host
    port: Port
    """The gossip port."""
    joined: bool = False
    """Whether the node is a working cluster member, as opposed to waiting to join."""
    load: Annotated[int, Meta(ge=0, le=100)] = 0
    """CPU usage as a percentage of one core."""
    stalled: bool = False
    """Whether the node's disk or CPU is overloaded, so that it should not lead groups."""


class MemberUpdate(Struct, frozen=True, array_like=True):
    """The gossiped state of one member. `incarnation` is a version number that only that member increments."""

    node: NodeId
    incarnation: Count
    state: Annotated[int, Meta(ge=ALIVE, le=LEFT)]
    profile: Profile
    witnesses: Annotated[tuple[int, ...], Meta(max_length=WITNESSES)] = ()
    """If the state is SUSPECT, the IDs of the members that probed this node and got no response."""

    @property
    def up(self) -> bool:
        """Whether the member is alive or only suspected."""
        return self.state in (ALIVE, SUSPECT)


def merge_updates(current: MemberUpdate, other: MemberUpdate) -> MemberUpdate:
    """Merge two updates about the same member. Return `current` itself if `other` adds nothing."""
    if (current.incarnation, current.state) != (other.incarnation, other.state):
        # As in SWIM, the higher incarnation wins, and within one incarnation the more severe state.
        return max(current, other, key=lambda update: (update.incarnation, update.state))
    if current.witnesses == other.witnesses:
        return current
    witnesses = tuple(sorted({*current.witnesses, *other.witnesses})[:WITNESSES])
    return current if witnesses == current.witnesses else replace(current, witnesses=witnesses)


class MemberTable:
    """The known state of all members, and the queue of updates to gossip."""

    def __init__(self) -> None:
        self.known: dict[int, MemberUpdate] = {}
        self._send_order: dict[int, None] = {}
        """All node IDs, with the least recently gossiped first."""
        self._transmissions: dict[int, int] = {}
        """The number of times that each new update has been sent."""

    def __iter__(self) -> Iterator[MemberUpdate]:
        return iter(self.known.values())

    def merge(self, update: MemberUpdate) -> bool:
        """Merge an update, and return whether it changed the table.

        Updates about unknown members that are dead or have left are ignored, so that expired entries do not return.
        """
        known = self.known.get(update.node)
        if known is None and (not update.up or len(self.known) >= NODES_MAX):
            return False
        merged = update if known is None else merge_updates(known, update)
        if merged is known:
            return False
        self.known[update.node] = merged
        # The change must be gossiped, so queue the member and restart the count of its transmissions.
        self._send_order.setdefault(update.node)
        self._transmissions[update.node] = 0
        return True

    def remove(self, node: int) -> None:
        """Remove a member from the table."""
        del self.known[node], self._send_order[node]
        self._transmissions.pop(node, None)

    def select_updates(self, count: int, first: tuple[int, ...]) -> list[MemberUpdate]:
        """Select up to `count` membership updates to attach to an outgoing gossip message.

        Updates about the node IDs in `first` come first, followed by recent changes. At least a quarter of the space
        goes to the least recently sent updates, so that members eventually receive any that they missed.
        """
        chosen = dict.fromkeys(node for node in first if node in self.known)
        # The recent changes that were sent least often come first.
        fresh = sorted(self._transmissions, key=self._transmissions.__getitem__)
        fresh_slots = count - count // 4 - len(chosen)
        chosen |= dict.fromkeys(fresh[:fresh_slots])
        others = (node for node in self._send_order if node not in chosen)
        chosen |= dict.fromkeys(islice(others, count - len(chosen)))
        # As in SWIM, a change counts as recent for a number of transmissions that is logarithmic in the cluster's size.
        transmissions_max = RETRANSMIT_MULTIPLIER * ceil(log10(len(self.known) + 1))
        for node in chosen:
            del self._send_order[node]
            self._send_order[node] = None  # This moves the node to the end of the order.
            if node in self._transmissions:
                self._transmissions[node] += 1
                if self._transmissions[node] >= transmissions_max:
                    del self._transmissions[node]
        return [self.known[node] for node in chosen]
