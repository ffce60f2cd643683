"""Who seems to be up: SWIM (Das, Gupta and Motivala 2002) with Lifeguard's remedies for slow members (Dadgar, Phillips
and Currey 2018).

Each member pings one other at a time. When no answer comes, it asks some others to try; when they get none either, it
suspects the member, and tells so. The suspect hears of it and takes it back with a new incarnation. Who does not within
some time is given up as dead, but still pinged now and then, so that the halves of a partition find each other again.

Most false alarms are raised by members who are slow themselves, and hear late what others have answered in time:

* the more reason a member has to think that it is slow (`health`), the longer it waits and the less often it asks;
* a suspicion begins with much time, which gets shorter with each other member who confirms it;
* time in which a member did not run does not count for it.

This is a hint: for where to send requests, and for when to copy what a silent node holds. Whether a write counts and
who leads is raft's affair alone.

The owner calls `step` about ten times a second and for each message, and does what it answers (transport.py).
"""

from collections.abc import Collection
from math import inf, log, log10
from random import Random
from typing import Annotated, NamedTuple

from msgspec import Meta, Struct
from msgspec.structs import replace

from fastcore_services.kv.cluster.gossip.updates import (
    ALIVE,
    DEAD,
    LEFT,
    SUSPECT,
    WITNESSES,
    Count,
    Profile,
    Rumour,
    Rumours,
)
from fastcore_services.kv.cluster.metadata.state import Host, Port

RELAYS_MAX = 256
"""Pings under way for others; beyond it they are not helped."""
TOLD_MAX = 64
"""Rumours in one message."""

Address = tuple[str, int]


class _Message(Struct, frozen=True, array_like=True):
    sender: int
    number: Count
    """Of a ping; its answers have the same."""
    rumours: Annotated[list[Rumour], Meta(max_length=TOLD_MAX)]


class Ping(_Message, tag=1, frozen=True, array_like=True):
    to: int
    """Others who have got the address do not answer. 0: whoever is there."""


class Ask(_Message, tag=2, frozen=True, array_like=True):
    """Ping this member for me."""

    to: int
    host: Host
    port: Port


class Ack(_Message, tag=3, frozen=True, array_like=True):
    pass


class Nack(_Message, tag=4, frozen=True, array_like=True):
    """I have asked, and heard nothing. It shows that sender and network are well."""


Message = Ping | Ask | Ack | Nack


class Options(NamedTuple):
    interval: float = 1.0
    """Seconds from one ping to the next."""
    timeout: float = 0.5
    """Seconds until others are asked to try. They have the rest of the interval."""
    helpers: int = 3
    rumours: int = 24
    """In one message, 4 to 64. They have about 40 bytes each, and a message should fit into 1,400."""
    patience: float = 4.0
    """A suspicion that others confirm ends after so many intervals, times the decimal logarithm of the members."""
    doubt: float = 6.0
    """One that nobody confirms has so many times as long; 1: SWIM without Lifeguard."""
    health_max: int = 8
    """All times are up to so many times longer while the member seems to be slow; 0: SWIM without Lifeguard."""
    step_max: float = 0.25
    """Between two steps no more seconds pass than this: what is longer was a pause."""
    memory: float = 3600.0
    """Seconds until one who is gone is forgotten."""


class Send(NamedTuple):
    to: Address
    message: Message


class Changed(NamedTuple):
    """Something is believed of a member that was not before: its state, or what it says of itself."""

    now: Rumour
    before: Rumour | None


Action = Send | Changed


class _Probe(NamedTuple):
    """The ping whose answer is waited for."""

    node: int
    number: int
    until: float
    """Then others are asked to try; inf: they have been."""
    asked: int = 0


class _Relay(NamedTuple):
    """A ping for another."""

    to: Address
    number: int
    until: float


STOCK = Options()


class Membership:
    """incarnation: greater than at the last start, as seconds since 1970 are; what is wrong with it is soon mended.
    seeds: where other members may be, for the first time and whenever both sides have given each other up."""

    def __init__(
        self,
        node: int,
        profile: Profile,
        random: Random,
        *,
        incarnation: int = 0,
        seeds: Collection[Address] = (),
        options: Options = STOCK,
    ):
        self.node, self.options = node, options
        self.health = 0
        """0: this member seems to be well; the slower it seems, the greater, up to health_max."""
        self._random = random
        self.seeds = seeds
        self._rumours = Rumours()
        self._rumours.hear(Rumour(node, incarnation, ALIVE, profile))
        self._actions: list[Action] = []
        self._now: float | None = None
        self._time = 0.0
        self._next = 0.0
        self._number = random.getrandbits(32)
        self._round: list[int] = []
        self._probe: _Probe | None = None
        self._nacks = 0
        self._relays: dict[int, _Relay] = {}
        self._silent_since: dict[int, float] = {}

    # --- what the owner asks and says --------------------------------------------------------------------------------

    @property
    def members(self) -> dict[int, Rumour]:
        """What is believed of each, this one included; who is gone stays for some time."""
        return dict(self._rumours.known)

    def silent(self) -> dict[int, float]:
        """For how many seconds each has been suspected or gone, of those who are."""
        return {node: self._time - since for node, since in self._silent_since.items()}

    def tell(self, profile: Profile) -> None:
        """What this member says of itself from now on. Each change goes through the whole cluster: round what changes
        often, and tell it every few seconds."""
        me = self._rumours.known[self.node]
        if profile != me.profile:
            self._rumours.hear(replace(me, incarnation=me.incarnation + 1, profile=profile))

    def leave(self) -> list[Action]:
        """Tells some others that nobody need look for this member. It goes on answering until it stops."""
        self._rumours.hear(replace(self._rumours.known[self.node], state=LEFT))
        for node in self._some(self.options.helpers):
            self._ping(node)
        return self._done()

    def step(self, now: float, message: Message | None = None, source: Address = ("", 0)) -> list[Action]:
        """now: seconds of a clock that does not go back. source: where the message came from."""
        if self._now is not None:
            self._time += min(max(0.0, now - self._now), self.options.step_max)
        self._now = now
        if message is not None:
            self._hear(message, source)
        else:
            self._look_at_the_clock()
        return self._done()

    def _done(self) -> list[Action]:
        actions, self._actions = self._actions, []
        return actions

    # --- messages ----------------------------------------------------------------------------------------------------

    def _hear(self, message: Message, source: Address) -> None:
        for rumour in message.rumours:
            self._believe(rumour)
        match message:
            case Ping(sender, number, to=to):
                if to in (0, self.node):
                    self._say(source, Ack(self.node, number, self._news(sender)))
            case Ask(_, number, to=to, host=host, port=port):
                if len(self._relays) < RELAYS_MAX:
                    # its answer must be there before who asked gives up, at the end of his interval
                    until = self._time + 0.6 * (self.options.interval - self.options.timeout)
                    self._number += 1
                    self._relays[self._number] = _Relay(source, number, until)
                    self._say((host, port), Ping(self.node, self._number, self._news(to), to))
            case Ack(sender, number):
                if relay := self._relays.pop(number, None):
                    self._say(relay.to, Ack(self.node, relay.number, self._news(sender)))
                elif self._probe and self._probe.number == number:
                    self._probe = None
                    self._feel(-1)
            case Nack(_, number):
                self._nacks += bool(self._probe and self._probe.number == number)

    def _believe(self, rumour: Rumour) -> None:
        before = self._rumours.known.get(rumour.node)
        if rumour.node == self.node:
            self._answer_for_myself(rumour)
        elif self._rumours.hear(rumour):
            now = self._rumours.known[rumour.node]
            if now.state == ALIVE:
                self._silent_since.pop(now.node, None)
            elif before is None or before.state == ALIVE or before.incarnation < now.incarnation:
                self._silent_since[now.node] = self._time
            if before is None or (before.state, before.profile) != (now.state, now.profile):
                self._actions.append(Changed(now, before))

    def _answer_for_myself(self, rumour: Rumour) -> None:
        """Others may remember an earlier start, or think that this member is dead."""
        me = self._rumours.known[self.node]
        if rumour.incarnation < me.incarnation:
            return
        if rumour.incarnation == me.incarnation and rumour.state <= me.state and rumour.profile == me.profile:
            return
        self._rumours.hear(replace(me, incarnation=rumour.incarnation + 1))
        if rumour.state in (SUSPECT, DEAD):
            self._feel(+1)  # whatever was asked, the answer came too late
            for node in self._some(self.options.helpers):  # there may be little time left
                self._ping(node)

    # --- time --------------------------------------------------------------------------------------------------------

    def _look_at_the_clock(self) -> None:
        for number, relay in [one for one in self._relays.items() if one[1].until <= self._time]:
            del self._relays[number]
            self._say(relay.to, Nack(self.node, relay.number, self._news()))
        self._give_up_suspects()
        if self._time >= self._next:
            self._end_probe()
            self._next = self._time + self.options.interval * (1 + self.health)
            self._begin_probe()
            self._look_for_the_lost()
        elif self._probe and self._time >= self._probe.until:
            self._ask_others(self._probe)

    def _begin_probe(self) -> None:
        """Everybody has his turn, in an order that is drawn anew each time (SWIM 4.3): nobody waits for more than two
        rounds."""
        known = self._rumours.known
        while self._round and not ((node := self._round[-1]) in known and known[node].up):
            self._round.pop()
        if not self._round:
            self._round = self._some(len(known))
        if self._round:
            node = self._round.pop()
            self._probe = _Probe(node, self._ping(node), self._time + self.options.timeout * (1 + self.health))
            self._nacks = 0

    def _ask_others(self, probe: _Probe) -> None:
        helpers = [node for node in self._some(self.options.helpers + 1) if node != probe.node]
        helpers = helpers[: self.options.helpers]
        target = self._rumours.known[probe.node].profile
        for node in helpers:
            news = self._news(probe.node)
            self._say(self._address(node), Ask(self.node, probe.number, news, probe.node, target.host, target.port))
        self._probe = probe._replace(asked=len(helpers), until=inf)

    def _end_probe(self) -> None:
        if not self._probe:
            return
        probe, self._probe = self._probe, None
        # helpers who say nothing at all: then it is rather this member who does not hear
        self._feel(probe.asked - self._nacks if probe.asked else 1)
        rumour = self._rumours.known.get(probe.node)
        if rumour and rumour.up:
            self._believe(replace(rumour, state=SUSPECT, witnesses=(self.node,)))

    def _give_up_suspects(self) -> None:
        for node, since in list(self._silent_since.items()):
            rumour = self._rumours.known[node]
            if rumour.state == SUSPECT and self._time >= since + self._time_to_answer(rumour):
                self._believe(replace(rumour, state=DEAD, witnesses=()))
            elif not rumour.up and self._time >= since + self.options.memory:
                self._rumours.forget(node)
                del self._silent_since[node]

    def _time_to_answer(self, rumour: Rumour) -> float:
        """Lifeguard's formula: from the longest to the shortest, by the logarithm of those who have confirmed it."""
        others = sum(one.up for one in self._rumours) - 2
        least = self.options.patience * max(1.0, log10(others + 2)) * self.options.interval
        expected = min(WITNESSES - 1, others)
        if expected < 1:
            return least
        sure = log(max(1, len(rumour.witnesses))) / log(expected + 1)
        return least * max(1.0, self.options.doubt - (self.options.doubt - 1) * sure)

    def _look_for_the_lost(self) -> None:
        """Who was given up may only have been cut off. When it hears what is said of it, it takes it back."""
        lost = [one for one in self._rumours if one.state == DEAD]
        seeds = [seed for seed in self.seeds if seed != self._address(self.node)]
        places = [(one.node, self._address(one.node)) for one in lost] + [(0, seed) for seed in seeds]
        alone = not any(one.up and one.node != self.node for one in self._rumours)
        for node, place in places if alone else self._random.sample(places, min(1, len(places))):
            self._number += 1
            self._say(place, Ping(self.node, self._number, self._news(node), node))

    # --- parts -------------------------------------------------------------------------------------------------------

    def _feel(self, change: int) -> None:
        self.health = min(max(0, self.health + change), self.options.health_max)

    def _some(self, count: int) -> list[int]:
        """Others who are up, in any order."""
        others = [one.node for one in self._rumours if one.up and one.node != self.node]
        return self._random.sample(others, min(count, len(others)))

    def _ping(self, node: int) -> int:
        self._number += 1
        self._say(self._address(node), Ping(self.node, self._number, self._news(node), node))
        return self._number

    def _news(self, reader: int = 0) -> list[Rumour]:
        """This member itself, and what is said of the reader: so a suspect hears of it at once."""
        return self._rumours.to_tell(self.options.rumours, (self.node, reader))

    def _address(self, node: int) -> Address:
        profile = self._rumours.known[node].profile
        return profile.host, profile.port

    def _say(self, to: Address, message: Message) -> None:
        self._actions.append(Send(to, message))
