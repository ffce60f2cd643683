"""Carries out requests for a store in this process, turn by turn.

One greenlet carries out what has come, in its order; the answers go through the gate, which another opens when the
store has synced what was written before. While it syncs, the next are carried out: one sync serves all who wait.
"""

import contextlib
import logging
from collections.abc import Callable, Sequence
from typing import Any

import gevent
import gevent.event
import gevent.lock

from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.time_slice import yield_to_loop
from fastcore_services.tasks.core.workers import Worker
from fastcore_services.tasks.data import protocol
from fastcore_services.tasks.data.connection import Peer
from fastcore_services.tasks.data.dispatch import ALIKE, Commands
from fastcore_services.tasks.data.replies import Answer, Later, leases_in
from fastcore_services.tasks.data.waiters import Parked, Parking
from fastcore_services.tasks.store.interface import LocalStore, Refused, StoreFailed

FETCH = b"FETCH"
FULL_MS = 1000  # after which it is tried again to write what was due on a full disk
PEER_MS = 2  # After this time, a connection's next request waits for the next round.
TURN_MS = 10  # After this time, the next round waits until the event loop has polled the sockets.

log = logging.getLogger("fastcore.tasks")


class Turns:
    def __init__(self, store: LocalStore, commands: Commands, clock: Callable[[], int]):
        self.failed = ""
        """Why nothing can be written any more."""
        self.lock = gevent.lock.RLock()
        """Held while something is done with the store: reading from the disk may let other greenlets run."""
        self._store, self._commands, self._clock = store, commands, clock
        self._parking = Parking(clock())
        self._looked = 0
        """The time of the last turn."""
        self._full_until = 0
        """Nothing is done by the clock before then."""
        self._ready: dict[Peer, None] = {}
        self._gone: list[Peer] = []
        self._gate: list[tuple[Peer, bytes | None]] = []
        self._work, self._answers = gevent.event.Event(), gevent.event.Event()
        self._greenlets: list[Any] = []
        self._stopping = False

    def start(self) -> None:
        self._greenlets = [
            background.spawn_critical(self._carry_out_forever),
            background.spawn_critical(self._open_gate_forever),
        ]

    def stop(self) -> None:
        """Answers that wait for the disk are sent."""
        self._stopping = True
        self._work.set()
        self._answers.set()
        gevent.joinall(self._greenlets, timeout=5.0)

    # --- what happens ---

    def has_requests(self, peer: Peer) -> None:
        if not peer.busy:
            self._ready[peer] = None
        self._work.set()

    def came(self) -> None:
        """Jobs, on another way than these connections."""
        self._work.set()

    def lost(self, peer: Peer) -> None:
        self._gone.append(peer)
        self._work.set()

    def fail(self, why: str) -> None:
        """Answers that wait for the disk must not be sent."""
        if not self.failed:
            log.critical("the store is read-only from now on: %s", why)
            self.failed = why

    # --- carrying out ---

    def _carry_out_forever(self) -> None:
        while not self._stopping:
            self._work.wait(self._seconds_to_next())
            self._work.clear()
            try:
                with self.lock, self._store.together():
                    self._carry_out(self._clock())
            except StoreFailed as failure:
                self.fail(str(failure))
            if self._ready:
                yield_to_loop()
                self._work.set()

    def _seconds_to_next(self) -> float | None:
        now = self._clock()
        times = [self._parking.next_wakeup()]
        if not self.failed:
            at = self._next_tick()
            times.append(None if at is None else at / 1000)
            due = self._store.next_due(self._parking.queues(), now) if self._parking else None
            if due is not None and due > self._looked:  # what was due then and was not taken waits for something else
                times.append(due / 1000)
        nearest = min((time for time in times if time is not None), default=None)
        return None if nearest is None else max(0.0, nearest - now / 1000)

    def _carry_out(self, now: int) -> None:
        self._looked, until = now, now + TURN_MS
        for peer in self._gone:
            self._parking.remove(peer)
            self._ready.pop(peer, None)
            if peer.worker is not None and not self.failed:
                self._leave(peer, peer.worker, now)
        self._gone.clear()
        if not self.failed and (due := self._next_tick()) is not None and due <= now:
            self._tick(now)
        while True:
            ready, self._ready = self._ready, {}
            self._serve(list(ready), now, until)
            if self._parking:
                self._serve_parked(now)
            if not self._ready or self._clock() >= until:  # A connection that got its job is ready again.
                break
        self._store.ended.clear()
        if self._gate:
            self._answers.set()

    def _leave(self, peer: Peer, worker: Worker, now: int) -> None:
        with contextlib.suppress(Refused):  # the disk is full; as it is silent from now on, `tick` comes upon it
            self._store.left(worker, now)
        if not peer.epoch:  # Otherwise the worker's next HELLO settles it.
            for jid in leases_in(peer.given):
                self._store.doubt(worker, jid, now)

    def _next_tick(self) -> int | None:
        at = self._store.next_at()
        return None if at is None else max(at, self._full_until)

    def _tick(self, now: int) -> None:
        try:
            self._store.tick(now)
        except Refused as full:
            log.error("what is due has to wait: %s", full)
            self._full_until = now + FULL_MS

    def _serve(self, peers: Sequence[Peer], now: int, until: int) -> None:
        """Execute the connections' requests in rounds, batching those with the same command, up to the time `until`."""
        while peers:
            alike: dict[bytes, list[tuple[Peer, bytes]]] = {verb: [] for verb in ALIKE}
            for peer in peers:
                self._begin(peer, alike, now)
            for verb, requests in alike.items():
                if requests:
                    self._carry_out_together(verb, requests, now)
            peers = [peer for peer in peers if peer.requests and not peer.busy and not peer.ended]
            if peers and self._clock() >= until:
                self._ready |= dict.fromkeys(peers)
                return

    def _begin(self, peer: Peer, alike: dict[bytes, list[tuple[Peer, bytes]]], now: int) -> None:
        """Execute or batch a connection's next requests, until one must wait for a reply or PEER_MS has passed."""
        began = 0
        last: list[tuple[Peer, bytes]] | None = None
        while peer.requests and not peer.busy and not peer.ended:
            verb, _, rest = peer.requests[0].partition(b" ")
            others = alike.get(verb) if peer.greeted else None
            if last is not None and others is not last:
                return
            request = peer.requests.popleft()
            peer.given = b""
            if others is None:
                began = began or self._clock()
                self._answer_or_park(peer, self._answer_to(peer, request, now), now)
                if self._clock() - began >= PEER_MS:
                    return
                continue
            others.append((peer, rest))
            if verb == FETCH:  # it may have to wait for a job
                return
            last = others

    def _answer_to(self, peer: Peer, request: bytes, now: int) -> Answer:
        if not self.failed:
            try:
                return self._commands.answer_to(peer, request, now)
            except StoreFailed as failure:
                self.fail(str(failure))
        return self._read_only()

    def _carry_out_together(self, verb: bytes, requests: list[tuple[Peer, bytes]], now: int) -> None:
        answers: list[Answer] | None = None
        if verb == FETCH and self._parking:  # jobs that have just come are theirs who have waited for longer
            self._serve_parked(now)
        if not self.failed:
            try:
                answers = self._commands.together(self._store, verb, requests, now)
            except StoreFailed as failure:
                self.fail(str(failure))
        for (peer, _), answer in zip(requests, answers or [self._read_only()] * len(requests), strict=True):
            self._answer_or_park(peer, answer, now)

    def _read_only(self) -> bytes:
        return protocol.error(f"the store is read-only: {self.failed}", "READONLY")

    def _answer_or_park(self, peer: Peer, answer: Answer, now: int) -> None:
        if isinstance(answer, Later):
            peer.busy = True
            self._parking.add(peer, answer, now)
            return
        self._answer(peer, answer)
        if not peer.greeted:
            peer.end()
            self._answer(peer, None)

    def _serve_parked(self, now: int) -> None:
        if not self.failed:
            for jid in self._store.ended:
                for parked in self._parking.for_end_of(jid):
                    self._try(parked, now)
            for queue in self._parking.queues():
                for parked in self._parking.at_queue(queue):
                    due = self._store.next_due([queue], now)
                    if due is None or due > now or not self._try(parked, now):
                        break
        for parked in self._parking.overdue(now):
            self._unpark(parked, parked.later.otherwise, now)

    def _try(self, parked: Parked, now: int) -> bool:
        answer = parked.later.again(now)
        if answer is not None:
            self._unpark(parked, answer, now)
        return answer is not None

    def _unpark(self, parked: Parked, answer: bytes, now: int) -> None:
        self._parking.remove(parked.peer)
        parked.peer.busy = False
        self._answer(parked.peer, answer)
        if parked.peer.requests:
            self._ready[parked.peer] = None

    def _answer(self, peer: Peer, data: bytes | None) -> None:
        """data: None closes the connection."""
        peer.given = data or b""
        self._gate.append((peer, data))
        self._answers.set()

    def _open_gate_forever(self) -> None:
        while not (self._stopping and not self._gate):
            self._answers.wait()
            self._answers.clear()
            gate, self._gate = self._gate, []
            if not gate:
                if self._stopping:
                    return
                continue
            try:
                if not self.failed:
                    self._store.sync()
            except StoreFailed as failure:
                self.fail(str(failure))
            together: dict[Peer, list[bytes]] = {}  # one packet for all that a pipelining client waits for
            for peer, data in gate:
                if data is None:
                    peer.answer(together.pop(peer, []))
                    peer.close()
                elif self.failed and not data.startswith(b"-"):
                    together.setdefault(peer, []).append(
                        protocol.error(f"the store is read-only: {self.failed}", "READONLY")
                    )
                else:
                    together.setdefault(peer, []).append(data)
            for peer, answers in together.items():
                peer.answer(answers)
