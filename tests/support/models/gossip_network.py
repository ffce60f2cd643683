"""A deterministic network simulator for the gossip membership protocol."""

import heapq
from collections import defaultdict, deque
from collections.abc import Callable, Iterable
from random import Random

from fastcore_services.kv.cluster.gossip.membership import DEFAULT_OPTIONS, Changed, Membership, Message, Options, Send
from fastcore_services.kv.cluster.gossip.updates import ALIVE, DEAD, SUSPECT, MemberUpdate, Profile

TICK = 0.1
INBOX = 500
"""Maximum number of messages queued for a paused member. Any excess is lost, as in a socket buffer."""


class Network:
    def __init__(self, seed: int, *, loss: float = 0.0, options: Options = DEFAULT_OPTIONS):
        self.random = Random(seed)
        self.loss = loss
        self.options = options
        self.now = 0.0
        self.order = 0
        self.events: list[tuple[float, int, Callable[[], None]]] = []
        self.members: dict[int, Membership] = {}
        self.inboxes: dict[int, deque[tuple[Message, tuple[str, int]]]] = defaultdict(lambda: deque(maxlen=INBOX))
        self.busy_until: dict[int, float] = defaultdict(float)
        self.broken: set[tuple[int, int]] = set()
        """The (sender, receiver) pairs whose messages are dropped."""
        self.side: dict[int, int] = defaultdict(int)
        """Each member's side of a partition. Messages between different sides are dropped."""
        self.deaths: list[tuple[int, MemberUpdate]] = []
        """One (observer, update) pair for each time that a member marked another as dead."""
        self.sent = 0

    def at(self, seconds: float, action: Callable[[], None]) -> None:
        self.order += 1
        heapq.heappush(self.events, (self.now + seconds, self.order, action))

    def run(self, seconds: float, until: Callable[[], bool] = lambda: False) -> float:
        """Run for `seconds`, or until `until()` is true. Return the simulated time that has elapsed."""
        begin = self.now
        end = self.now + seconds
        next_check = self.now
        while self.events[0][0] <= end:
            self.now, _, action = heapq.heappop(self.events)
            action()
            if self.now >= next_check:
                next_check = self.now + TICK
                if until():
                    return self.now - begin
        self.now = end
        return seconds

    def start(self, node: int, *, seeds: Iterable[int] = (1,), incarnation: int = 0) -> None:
        addresses = [(f"h{seed}", 1) for seed in seeds]
        random = Random(self.random.random())
        member = Membership(
            node, Profile(f"h{node}", 1), random, incarnation=incarnation, seeds=addresses, options=self.options
        )
        self.members[node] = member
        self.at(self.random.random() * TICK, lambda: self._tick(node, member))

    def stop(self, node: int) -> None:
        del self.members[node]

    def pause(self, node: int, seconds: float) -> None:
        """Suspend a member, as CPU starvation or a debugger would."""
        self.busy_until[node] = self.now + seconds

    def _tick(self, node: int, member: Membership) -> None:
        if self.members.get(node) is not member:
            return
        if (busy := self.busy_until[node] - self.now) > 0:
            self.at(busy, lambda: self._tick(node, member))
            return
        inbox = self.inboxes[node]
        if self.random.random() < 0.5:  # After a pause, timers may fire before or after queued messages are read.
            self._execute(node, member.step(self.now))
        while inbox:
            self._execute(node, member.step(self.now, *inbox.popleft()))
        self._execute(node, member.step(self.now))
        self.at(TICK, lambda: self._tick(node, member))

    def _execute(self, node: int, actions: list) -> None:
        for action in actions:
            if isinstance(action, Changed):
                if action.now.state == DEAD:
                    self.deaths.append((node, action.now))
            else:
                self.transmit(node, action)

    def transmit(self, source: int, send: Send) -> None:
        target = int(send.to[0][1:])
        self.sent += 1
        if self.random.random() < self.loss:
            return

        def arrive() -> None:
            if target not in self.members or self.side[source] != self.side[target] or (source, target) in self.broken:
                return
            if self.busy_until[target] > self.now:
                self.inboxes[target].append((send.message, (f"h{source}", 1)))
            else:
                self._execute(target, self.members[target].step(self.now, send.message, (f"h{source}", 1)))

        self.at(self.random.expovariate(1 / 0.002), arrive)

    # --- convergence ---

    def has_converged(self) -> bool:
        """Return whether every member sees exactly the running members as alive, and suspects none."""
        return all(
            {update.node for update in member.members.values() if update.state == ALIVE} == self.members.keys()
            and not any(update.state == SUSPECT for update in member.members.values())
            for member in self.members.values()
        )
