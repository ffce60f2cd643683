"""Requests that wait: for a job from some queues, or for the end of one."""

from collections.abc import Iterator

from fastcore.timers import Timer, TimerWheel
from fastcore_services.tasks.data.connection import Peer
from fastcore_services.tasks.data.replies import Later


class Parked:
    def __init__(self, peer: Peer, later: Later):
        self.peer, self.later = peer, later
        self.timer: Timer | None = None
        self.is_asked = False
        """It is being seen whether there is something for it."""
        self.is_outdated = False
        """Something changed while `is_asked` was set, so the result may be out of date."""
        self.is_over = False
        """Its time."""


class Parking:
    def __init__(self, now: int):
        self._wheel = TimerWheel(now / 1000)
        self._by_queue: dict[str, dict[Parked, None]] = {}
        self._by_jid: dict[str, dict[Parked, None]] = {}
        self._by_peer: dict[Peer, Parked] = {}

    def __len__(self) -> int:
        return len(self._by_peer)

    def add(self, peer: Peer, later: Later, now: int) -> Parked:
        parked = self._by_peer[peer] = Parked(peer, later)
        parked.timer = self._wheel.set(now / 1000 + later.seconds, parked)
        for names, places in ((later.queues, self._by_queue), (later.ids, self._by_jid)):
            for name in names:
                places.setdefault(name, {})[parked] = None
        return parked

    def remove(self, peer: Peer) -> None:
        parked = self._by_peer.pop(peer, None)
        if parked is None:
            return
        if parked.timer is not None:
            parked.timer.cancel()
        later = parked.later
        for names, places in ((later.queues, self._by_queue), (later.ids, self._by_jid)):
            for name in names:
                del places[name][parked]
                if not places[name]:
                    del places[name]

    def has(self, parked: Parked) -> bool:
        return self._by_peer.get(parked.peer) is parked

    def queues(self) -> list[str]:
        """From which somebody waits for a job."""
        return list(self._by_queue)

    def at_queue(self, queue: str) -> Iterator[Parked]:
        """Who has waited for longest is first."""
        return iter(list(self._by_queue.get(queue, ())))

    def for_end_of(self, jid: str) -> list[Parked]:
        return list(self._by_jid.get(jid, ()))

    def overdue(self, now: int) -> list[Parked]:
        found: list[Parked] = self._wheel.advance(now / 1000)
        for parked in found:
            parked.is_over = True
        return found

    def next_wakeup(self) -> float | None:
        """In seconds since 1970."""
        return self._wheel.next_wakeup()
