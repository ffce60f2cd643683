"""What members tell each other about members.

Of two rumours about a node the greater is right: the one of the later incarnation, and of the same one the graver. So
it does not matter in which order they arrive, how often, or from whom: who has heard the same believes the same. Only
the node itself begins a new incarnation, and by that takes back whatever was said about an earlier one.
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
"""Who suspects a member counts up to this: the first, and three who confirm it."""
RETOLD = 4
"""News goes out this often, times the decimal logarithm of the number of members, before it waits its turn."""

Count = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]


class Profile(Struct, frozen=True, array_like=True):
    """What a member says of itself. A hint: nobody waits for it, and it may be some seconds old."""

    host: Host
    port: Port
    """For gossip."""
    joined: bool = False
    """It has its part in the cluster; else it only looks for one."""
    load: Annotated[int, Meta(ge=0, le=100)] = 0
    """How busy it is, in per cent of a processor."""
    stalled: bool = False
    """Its disk or its processor does not keep up: it should lead nothing (plan.decide)."""


class Rumour(Struct, frozen=True, array_like=True):
    node: NodeId
    incarnation: Count
    state: Annotated[int, Meta(ge=ALIVE, le=LEFT)]
    profile: Profile
    witnesses: Annotated[tuple[int, ...], Meta(max_length=WITNESSES)] = ()
    """Who has found it silent; of a suspect."""

    @property
    def up(self) -> bool:
        """As long as nobody has given it up."""
        return self.state in (ALIVE, SUSPECT)


def agreed(one: Rumour, other: Rumour) -> Rumour:
    """What who has heard both believes; `one` itself when the other says nothing new."""
    if (one.incarnation, one.state) != (other.incarnation, other.state):
        return max(one, other, key=lambda rumour: (rumour.incarnation, rumour.state))
    if one.witnesses == other.witnesses:
        return one
    witnesses = tuple(sorted({*one.witnesses, *other.witnesses})[:WITNESSES])
    return one if witnesses == one.witnesses else replace(one, witnesses=witnesses)


class Rumours:
    """What one member believes, and what it tells next."""

    def __init__(self) -> None:
        self.known: dict[int, Rumour] = {}
        self._turns: dict[int, None] = {}
        """Whatever was told longest ago comes first."""
        self._news: dict[int, int] = {}
        """How often it has been told."""

    def __iter__(self) -> Iterator[Rumour]:
        return iter(self.known.values())

    def hear(self, rumour: Rumour) -> bool:
        """Is it news? Of somebody unknown who is gone it is not: who has been forgotten stays so."""
        known = self.known.get(rumour.node)
        if known is None and (not rumour.up or len(self.known) >= NODES_MAX):
            return False
        believed = rumour if known is None else agreed(known, rumour)
        if believed is known:
            return False
        self.known[rumour.node] = believed
        self._turns.setdefault(rumour.node)
        self._news[rumour.node] = 0
        return True

    def forget(self, node: int) -> None:
        del self.known[node], self._turns[node]
        self._news.pop(node, None)

    def to_tell(self, count: int, first: tuple[int, ...]) -> list[Rumour]:
        """Those about `first`, then news, and at least a quarter of whatever was told longest ago.

        So everything is told again and again, which costs no message, and after a partition or much loss all agree
        without ever comparing what they know.
        """
        chosen = dict.fromkeys(node for node in first if node in self.known)
        news = sorted(self._news, key=self._news.__getitem__)
        chosen |= dict.fromkeys(news[: count - count // 4 - len(chosen)])
        others = (node for node in self._turns if node not in chosen)
        chosen |= dict.fromkeys(islice(others, count - len(chosen)))
        often = RETOLD * ceil(log10(len(self.known) + 1))
        for node in chosen:
            del self._turns[node]
            self._turns[node] = None
            if node in self._news:
                self._news[node] += 1
                if self._news[node] >= often:
                    del self._news[node]
        return [self.known[node] for node in chosen]
