"""Members of a cluster (fastcore_services.kv.cluster.gossip.membership) in a simulated network: one seed, one course of events."""

import heapq
from collections import defaultdict, deque
from collections.abc import Callable, Iterable
from random import Random

from fastcore_services.kv.cluster.gossip.membership import DEFAULT_OPTIONS, Changed, Membership, Message, Options, Send
from fastcore_services.kv.cluster.gossip.updates import ALIVE, DEAD, SUSPECT, MemberUpdate, Profile

TICK = 0.1
INBOX = 500
"""Messages that wait for a member who is busy; what comes then is lost, as in a socket's buffer."""


class Network:
    def __init__(self, seed: int, *, loss: float = 0.0, options: Options = DEFAULT_OPTIONS):
        self.random, self.loss, self.options = Random(seed), loss, options
        self.now, self.order = 0.0, 0
        self.events: list[tuple[float, int, Callable[[], None]]] = []
        self.members: dict[int, Membership] = {}
        self.inboxes: dict[int, deque[tuple[Message, tuple[str, int]]]] = defaultdict(lambda: deque(maxlen=INBOX))
        self.busy_until: dict[int, float] = defaultdict(float)
        self.broken: set[tuple[int, int]] = set()
        """From whom to whom nothing gets through."""
        self.side: dict[int, int] = defaultdict(int)
        """Members on different sides of a partition do not hear each other."""
        self.deaths: list[tuple[int, MemberUpdate]] = []
        """Who believed it, and what."""
        self.sent = 0

    def at(self, seconds: float, action: Callable[[], None]) -> None:
        self.order += 1
        heapq.heappush(self.events, (self.now + seconds, self.order, action))

    def run(self, seconds: float, until: Callable[[], bool] = lambda: False) -> float:
        """How long it took."""
        begin, end, look = self.now, self.now + seconds, self.now
        while self.events[0][0] <= end:
            self.now, _, action = heapq.heappop(self.events)
            action()
            if self.now >= look:
                look = self.now + TICK
                if until():
                    return self.now - begin
        self.now = end
        return seconds

    def start(self, node: int, *, seeds: Iterable[int] = (1,), incarnation: int = 0) -> None:
        places = [(f"h{seed}", 1) for seed in seeds]
        random = Random(self.random.random())
        self.members[node] = member = Membership(
            node, Profile(f"h{node}", 1), random, incarnation=incarnation, seeds=places, options=self.options
        )
        self.at(self.random.random() * TICK, lambda: self._tick(node, member))

    def stop(self, node: int) -> None:
        del self.members[node]

    def pause(self, node: int, seconds: float) -> None:
        """It does not run, as under a debugger, or when others have the processor."""
        self.busy_until[node] = self.now + seconds

    def _tick(self, node: int, member: Membership) -> None:
        if self.members.get(node) is not member:
            return
        if (busy := self.busy_until[node] - self.now) > 0:
            self.at(busy, lambda: self._tick(node, member))
            return
        inbox = self.inboxes[node]
        if self.random.random() < 0.5:  # what a process sees first after a pause is chance
            self._do(node, member.step(self.now))
        while inbox:
            self._do(node, member.step(self.now, *inbox.popleft()))
        self._do(node, member.step(self.now))
        self.at(TICK, lambda: self._tick(node, member))

    def _do(self, node: int, actions: list) -> None:
        for action in actions:
            if isinstance(action, Changed):
                if action.now.state == DEAD:
                    self.deaths.append((node, action.now))
            else:
                self.carry(node, action)

    def carry(self, source: int, send: Send) -> None:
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
                self._do(target, self.members[target].step(self.now, send.message, (f"h{source}", 1)))

        self.at(self.random.expovariate(1 / 0.002), arrive)

    # --- what is believed --------------------------------------------------------------------------------------------

    def agree(self) -> bool:
        """All know that all members are up, and that nobody else is."""
        return all(
            {one.node for one in member.members.values() if one.state == ALIVE} == self.members.keys()
            and not any(one.state == SUSPECT for one in member.members.values())
            for member in self.members.values()
        )
