"""Failure detection with SWIM (Das, Gupta and Motivala 2002) and the Lifeguard extensions (Dadgar, Phillips and Currey
2018).

Each member probes one other member at a time. Without an ack, it requests indirect probes from a few others. If those
fail too, it gossips that the target is suspect. The target refutes this by incrementing its incarnation, or is declared
dead after a timeout. Dead members are still pinged occasionally, so that a partitioned cluster can merge again.

Most false positives come from members that are slow themselves and process acks late. There are three countermeasures:

* A member with evidence that it is slow (`health`) uses longer timeouts and probes less often.
* The suspicion timeout starts long, and shrinks with each independent confirmation.
* Time during which the member's process was paused does not count towards its timeouts.

The result is only a hint, used for routing and for deciding when to rebuild replicas. Raft alone determines commits and
leadership.

The owner (transport.py) calls `step` about ten times per second and for each message, and executes the returned
actions.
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
    MemberTable,
    MemberUpdate,
    Profile,
)
from fastcore_services.kv.cluster.metadata.state import Host, Port

RELAYS_MAX = 256
"""Maximum number of indirect probes in flight for other members. Further requests are ignored."""
UPDATES_MAX = 64
"""Maximum number of membership updates in one message."""

Address = tuple[str, int]


class _Message(Struct, frozen=True, array_like=True):
    sender: int
    number: Count
    """The sequence number of the probe. Responses repeat it."""
    updates: Annotated[list[MemberUpdate], Meta(max_length=UPDATES_MAX)]


class Ping(_Message, tag=1, frozen=True, array_like=True):
    """A SWIM ping, sent directly to a member to check that it is alive."""

    to: int
    """The intended node, so that another node at the same address does not respond. 0 means any node."""


class PingRequest(_Message, tag=2, frozen=True, array_like=True):
    """Requests an indirect probe of node `to` (ping-req in SWIM)."""

    to: int
    host: Host
    port: Port


class Ack(_Message, tag=3, frozen=True, array_like=True):
    """The response to a successful direct or indirect probe."""


class Nack(_Message, tag=4, frozen=True, array_like=True):
    """Tells the sender of a PingRequest that the probed member did not respond in time.

    Receiving it shows that the requester's own network connection still works.
    """


Message = Ping | PingRequest | Ack | Nack


class Options(NamedTuple):
    """The parameters of the gossip protocol."""

    interval: float = 1.0
    """Seconds between probes."""
    timeout: float = 0.5
    """Seconds to wait for an ack before requesting indirect probes, which get the rest of the interval."""
    helpers: int = 3
    updates: int = 24
    """Membership updates per message, from 4 to 64. Each takes about 40 bytes, and a message should fit in 1,400."""
    suspicion_multiplier: float = 4.0
    """Scales the minimum time before a suspected member is declared dead. That time is this value multiplied by
    `interval` and by max(1, log10(cluster size)).
    """
    suspicion_max_multiplier: float = 6.0
    """The factor by which the time to declare a suspect dead grows if no other member confirms the suspicion."""
    health_max: int = 8
    """Upper limit of Lifeguard's local health multiplier, `Membership.health`. 0 disables it, as in plain SWIM."""
    step_max: float = 0.25
    """Maximum seconds by which timers advance between two calls of `step`. A longer gap counts as a process pause."""
    retention: float = 3600.0
    """Seconds for which dead and departed members stay in the member table."""


class Send(NamedTuple):
    """An action returned by `Membership.step`: the caller must send `message` to the address `to`."""

    to: Address
    message: Message


class Changed(NamedTuple):
    """An action returned by `Membership.step` to report that a member's state or profile has changed."""

    now: MemberUpdate
    before: MemberUpdate | None


Action = Send | Changed


class _Probe(NamedTuple):
    """The probe that is waiting for an ack."""

    node: int
    number: int
    until: float
    """The time at which to request indirect probes, or infinity once they have been requested."""
    helpers: int = 0


class _Relay(NamedTuple):
    """An indirect probe on behalf of another member."""

    to: Address
    number: int
    until: float


DEFAULT_OPTIONS = Options()


class Membership:
    """The SWIM state machine of one member. It performs no I/O.

    Args:
        incarnation: Should be higher than on the previous start, for example the Unix time. The protocol corrects a
            value that is too low.
        seeds: Addresses for the first contact, and for reconnecting after a partition.
    """

    def __init__(
        self,
        node: int,
        profile: Profile,
        random: Random,
        *,
        incarnation: int = 0,
        seeds: Collection[Address] = (),
        options: Options = DEFAULT_OPTIONS,
    ):
        self.node = node
        self.options = options
        self.health = 0
        """Lifeguard's local health multiplier. 0 is healthy; probe intervals and timeouts scale by 1 + health."""
        self._random = random
        self.seeds = seeds
        self._table = MemberTable()
        self._table.merge(MemberUpdate(node, incarnation, ALIVE, profile))
        self._actions: list[Action] = []
        self._now: float | None = None
        """The caller's clock at the last step."""
        self._time = 0.0
        """The protocol's own clock, which skips pauses of the process. All deadlines use it."""
        self._next_probe_at = 0.0
        self._number = random.getrandbits(32)
        """The counter from which pings get their sequence numbers."""
        self._round: list[int] = []
        """The members that remain to be probed in this round."""
        self._probe: _Probe | None = None
        self._nacks = 0
        self._relays: dict[int, _Relay] = {}
        self._silent_since: dict[int, float] = {}

    # --- public interface ---

    @property
    def members(self) -> dict[int, MemberUpdate]:
        """The state of each member, including this one and those that died or left recently."""
        return dict(self._table.known)

    def silent(self) -> dict[int, float]:
        """Return, for each member that is suspect, dead or has left, the seconds since it last counted as alive."""
        return {node: self._time - since for node, since in self._silent_since.items()}

    def set_profile(self, profile: Profile) -> None:
        """Set the address and load information that this member publishes about itself.

        Every change is gossiped to the whole cluster, so round volatile values and update them only every few seconds.
        """
        me = self._table.known[self.node]
        if profile != me.profile:
            self._table.merge(replace(me, incarnation=me.incarnation + 1, profile=profile))

    def leave(self) -> list[Action]:
        """Announce a graceful departure to a few members. This member keeps responding until it stops."""
        self._table.merge(replace(self._table.known[self.node], state=LEFT))
        for node in self._sample_members(self.options.helpers):
            self._ping(node)
        return self._take_actions()

    def step(self, now: float, message: Message | None = None, source: Address = ("", 0)) -> list[Action]:
        """Handle `message` from the address `source`, or run the timers if it is None. Return the resulting actions.

        Args:
            now: The time of a monotonic clock, in seconds.
        """
        if self._now is not None:
            # The protocol's own time advances by at most `step_max`, so that a pause of the process causes no timeouts.
            self._time += min(max(0.0, now - self._now), self.options.step_max)
        self._now = now
        if message is not None:
            self._handle(message, source)
        else:
            self._run_timers()
        return self._take_actions()

    def _take_actions(self) -> list[Action]:
        actions = self._actions
        self._actions = []
        return actions

    # --- messages ----------------------------------------------------------------------------------------------------

    def _handle(self, message: Message, source: Address) -> None:
        """Merge the updates that a message carries, and then act on the message itself."""
        for update in message.updates:
            self._apply_update(update)
        match message:
            case Ping(sender, number, to=to):
                if to in (0, self.node):  # The ID 0 addresses any node.
                    self._send(source, Ack(self.node, number, self._select_updates(sender)))
            case PingRequest(_, number, to=to, host=host, port=port):
                if len(self._relays) < RELAYS_MAX:
                    # Ping the target on behalf of another member. Use a short timeout, so that we can report a missing
                    # reply to that member before its own probe times out.
                    until = self._time + 0.6 * (self.options.interval - self.options.timeout)
                    ping_number = self._ping(to, (host, port))
                    self._relays[ping_number] = _Relay(source, number, until)
            case Ack(sender, number):
                if relay := self._relays.pop(number, None):  # The ping was on behalf of another member.
                    self._send(relay.to, Ack(self.node, relay.number, self._select_updates(sender)))
                elif self._probe and self._probe.number == number:
                    self._probe = None
                    self._adjust_health(-1)  # A successful probe suggests that this node is healthy.
            case Nack(_, number):
                if self._probe and self._probe.number == number:
                    self._nacks += 1

    def _apply_update(self, update: MemberUpdate) -> None:
        """Merge gossip about a member, time how long it has been silent, and report a changed state or profile."""
        before = self._table.known.get(update.node)
        if update.node == self.node:
            self._refute(update)
        elif self._table.merge(update):
            merged = self._table.known[update.node]
            if merged.state == ALIVE:
                self._silent_since.pop(merged.node, None)
            elif before is None or before.state == ALIVE or before.incarnation < merged.incarnation:
                # This is a new suspicion, not a confirmation of the current one, so its timeout starts now.
                self._silent_since[merged.node] = self._time
            if before is None or (before.state, before.profile) != (merged.state, merged.profile):
                self._actions.append(Changed(merged, before))

    def _refute(self, update: MemberUpdate) -> None:
        """Handle gossip about this node itself. If it is wrong, override it by raising this node's incarnation number.

        Gossip is wrong if it calls the node suspect or dead, or dates from before the node's restart.
        """
        me = self._table.known[self.node]
        if update.incarnation < me.incarnation:
            return
        # States are ordered by severity, so this update says nothing worse than the node says itself.
        if update.incarnation == me.incarnation and update.state <= me.state and update.profile == me.profile:
            return
        self._table.merge(replace(me, incarnation=update.incarnation + 1))
        if update.state in (SUSPECT, DEAD):
            # Another member believes that this node has failed, which suggests that this node is running slowly.
            # Lengthen our probe timeouts, so that we do not mistake our own delays for failures of other members.
            self._adjust_health(+1)
            # Tell other members at once that this node is alive, before their suspicion times out and they declare it
            # dead.
            for node in self._sample_members(self.options.helpers):
                self._ping(node)

    # --- timers ---

    def _run_timers(self) -> None:
        """Nack the expired indirect probes, expire suspects, and advance this member's own probe."""
        expired_relays = {number: relay for number, relay in self._relays.items() if relay.until <= self._time}
        for number, relay in expired_relays.items():
            del self._relays[number]
            self._send(relay.to, Nack(self.node, relay.number, self._select_updates()))
        self._expire_suspects()
        if self._time >= self._next_probe_at:
            self._end_probe()
            # `health` is 0 on a healthy node. As in Lifeguard, a node that is slow itself probes less often.
            self._next_probe_at = self._time + self.options.interval * (1 + self.health)
            self._begin_probe()
            self._ping_dead_members()
        elif self._probe and self._time >= self._probe.until:
            self._probe_indirectly(self._probe)

    def _begin_probe(self) -> None:
        """Probe the next member in a shuffled round-robin order (SWIM section 4.3).

        At most two rounds pass between probes of the same member.
        """
        known = self._table.known
        # Skip the members that have died or left since this round was shuffled.
        while self._round:
            node = self._round[-1]
            if node in known and known[node].up:
                break
            self._round.pop()
        if not self._round:
            self._round = self._sample_members(len(known))
        if self._round:
            node = self._round.pop()
            deadline = self._time + self.options.timeout * (1 + self.health)
            ping_number = self._ping(node)
            self._probe = _Probe(node, ping_number, deadline)
            self._nacks = 0

    def _probe_indirectly(self, probe: _Probe) -> None:
        """Ask a few other members to ping the target of `probe`, which has not answered directly."""
        # Sample one more than needed, because the sample may include the target.
        helpers = [node for node in self._sample_members(self.options.helpers + 1) if node != probe.node]
        helpers = helpers[: self.options.helpers]
        target = self._table.known[probe.node].profile
        for node in helpers:
            updates = self._select_updates(probe.node)
            self._send(
                self._address(node), PingRequest(self.node, probe.number, updates, probe.node, target.host, target.port)
            )
        # The infinite deadline keeps this from being repeated. `_end_probe` ends the probe at the next interval.
        self._probe = probe._replace(helpers=len(helpers), until=inf)

    def _end_probe(self) -> None:
        """Suspect the target of the current probe if no ack has arrived by the end of its interval."""
        if not self._probe:
            return
        probe = self._probe
        self._probe = None
        # The probe failed. Each member that we asked to probe the target should at least have sent a negative reply
        # (nack). Missing nacks suggest a problem on this node, so lengthen its own timeouts.
        # If there were no helpers to ask, the failure itself counts once.
        self._adjust_health(probe.helpers - self._nacks if probe.helpers else 1)
        update = self._table.known.get(probe.node)
        if update and update.up:
            self._apply_update(replace(update, state=SUSPECT, witnesses=(self.node,)))

    def _expire_suspects(self) -> None:
        """Declare suspects dead after their timeout, and forget dead or departed members after `retention`."""
        for node, since in list(self._silent_since.items()):
            update = self._table.known[node]
            if update.state == SUSPECT and self._time >= since + self._suspicion_timeout(update):
                self._apply_update(replace(update, state=DEAD, witnesses=()))
            elif not update.up and self._time >= since + self.options.retention:
                self._table.remove(node)
                del self._silent_since[node]

    def _suspicion_timeout(self, update: MemberUpdate) -> float:
        """Return the seconds after which a suspected member is declared dead.

        As in the Lifeguard paper, the time shrinks logarithmically as more members confirm the suspicion.
        """
        others = sum(member.up for member in self._table) - 2  # All members except this one and the suspect.
        # Gossip needs longer to spread in a larger cluster, so the minimum grows with the logarithm of its size.
        minimum = self.options.suspicion_multiplier * max(1.0, log10(others + 2)) * self.options.interval
        expected_confirmations = min(WITNESSES - 1, others)
        if expected_confirmations < 1:
            return minimum
        confidence = log(max(1, len(update.witnesses))) / log(expected_confirmations + 1)
        # The multiplier falls from its maximum with one witness to 1 with all the expected confirmations.
        max_multiplier = self.options.suspicion_max_multiplier
        multiplier = max_multiplier - (max_multiplier - 1) * confidence
        return minimum * max(1.0, multiplier)

    def _ping_dead_members(self) -> None:
        """Ping dead members and seed addresses, so that the cluster reunites after a network partition.

        A member that is in fact running learns from the ping that it was declared dead, and announces that it is alive.
        """
        dead = [member for member in self._table if member.state == DEAD]
        seeds = [seed for seed in self.seeds if seed != self._address(self.node)]
        targets = [(member.node, self._address(member.node)) for member in dead]
        targets += [(0, seed) for seed in seeds]  # A seed's ID is unknown, and the ID 0 addresses any node.
        alone = not any(member.up and member.node != self.node for member in self._table)
        # An isolated member tries all targets. Any other pings one per interval, which bounds the traffic.
        if not alone:
            targets = self._random.sample(targets, min(1, len(targets)))
        for node, address in targets:
            self._ping(node, address)

    # --- helpers ---

    def _adjust_health(self, change: int) -> None:
        self.health = min(max(0, self.health + change), self.options.health_max)

    def _sample_members(self, count: int) -> list[int]:
        """Return up to `count` other live members in random order."""
        others = [member.node for member in self._table if member.up and member.node != self.node]
        return self._random.sample(others, min(count, len(others)))

    def _ping(self, node: int, address: Address | None = None) -> int:
        self._number += 1
        self._send(address or self._address(node), Ping(self.node, self._number, self._select_updates(node), node))
        return self._number

    def _select_updates(self, recipient: int = 0) -> list[MemberUpdate]:
        """Select the membership updates to attach to a gossip message for node `recipient`.

        The recipient's own state is always included, so that it can object if it is wrongly suspected of being down.
        """
        return self._table.select_updates(self.options.updates, (self.node, recipient))

    def _address(self, node: int) -> Address:
        profile = self._table.known[node].profile
        return profile.host, profile.port

    def _send(self, to: Address, message: Message) -> None:
        self._actions.append(Send(to, message))
