"""Carries out requests for a store that waits for others: a database.

Each connection that has requests gets a greenlet, which carries them out in their order; the store combines what comes
at the same time. Requests that wait for a job are asked again by one more greenlet, when there may be one.
"""

import logging
import time
from collections.abc import Callable
from contextlib import nullcontext
from typing import Any

import gevent
import gevent.event
import gevent.pool

from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.time_slice import TimeSlice
from fastcore_services.tasks.core.reports import Released, Report
from fastcore_services.tasks.data import protocol
from fastcore_services.tasks.data.connection import Peer
from fastcore_services.tasks.data.dispatch import Commands
from fastcore_services.tasks.data.replies import Later, leases_in
from fastcore_services.tasks.data.waiters import Parked, Parking
from fastcore_services.tasks.store.interface import DATABASE_UNAVAILABLE, JobStore, StoreFailed

log = logging.getLogger("fastcore.tasks")

LOOK_SECONDS = 1.0  # at the least: how often it is asked whether there is something to do
TICK_SECONDS = 0.1  # The longest sleep between checks for maintenance, which a request can make due sooner.


class Greenlets:
    def __init__(self, store: JobStore, commands: Commands, clock: Callable[[], int]):
        self.failed = ""
        """A message for clients while the store cannot be used; otherwise empty."""
        self.lock = nullcontext()
        """Such stores can be used by many at the same time."""
        self._store, self._commands, self._clock = store, commands, clock
        self._parking = Parking(clock())
        self._looked = 0
        """When it was last seen who may be served."""
        self._news = gevent.event.Event()
        self._greenlets = gevent.pool.Group()
        self._stopping = False

    def start(self) -> None:
        self._store.woken = self.came
        self._greenlets.spawn(background.run_restarting, self._tick_forever)
        self._greenlets.spawn(background.run_restarting, self._ask_forever)

    def stop(self) -> None:
        """Finish the requests in progress, and start no others."""
        self._stopping = True
        self._news.set()
        self._greenlets.join(timeout=5.0)

    # --- what happens ---

    def has_requests(self, peer: Peer) -> None:
        if not peer.busy:
            peer.busy = True
            self._spawn_for(peer, self._serve, peer)

    def came(self) -> None:
        self._news.set()

    def lost(self, peer: Peer) -> None:
        self._parking.remove(peer)
        # A broker's shutdown says nothing about its workers.
        if peer.worker is not None and not peer.has_left and not self._stopping:
            peer.has_left = True
            self._store.left(peer.worker, self._clock())

    def fail(self, why: str) -> None:
        """Report the store as unavailable until the next tick succeeds."""
        if not self.failed:
            log.error("the store cannot be used: %s", why)
        self.failed = DATABASE_UNAVAILABLE

    def _used(self, method: Callable[..., Any], *arguments: Any) -> Any:
        """What a method of the store answers, or None when the store cannot be used."""
        try:
            return method(*arguments)
        except StoreFailed as failure:
            self.fail(str(failure))
            return None

    # --- carrying out ---

    def _spawn_for(self, peer: Peer, function: Callable[..., None], *arguments: Any) -> None:
        """Start a greenlet that `peer` waits for. If it fails, close the connection, which would otherwise hang."""
        self._greenlets.spawn(function, *arguments).link_exception(lambda greenlet: peer.close())

    def _serve(self, peer: Peer) -> None:
        time_slice = TimeSlice()
        while peer.requests and not peer.ended and not self._stopping:
            began = time.monotonic()
            made = self._used(self._commands.answer_to, peer, peer.requests.popleft(), self._clock())
            if peer.ended:  # If this was HELLO, the connection had no worker yet when it was lost.
                self.lost(peer)
            if isinstance(made, Later):
                if not peer.ended:  # lost while it was asked for: nobody waits
                    parked = self._parking.add(peer, made, self._clock())
                    if made.ids:  # The job may have ended since the store was read.
                        self._ask(parked)
                    self._news.set()
                return
            self._answer(peer, made or protocol.error(DATABASE_UNAVAILABLE, "UNAVAILABLE"))
            if not peer.greeted:
                peer.close()
            if peer.requests:  # A request that does not need the database never waits.
                time_slice.charge(began)
                time_slice.yield_if_used_up()
        peer.busy = False

    def _answer(self, peer: Peer, answer: bytes) -> None:
        """Send a reply. If the connection is already closed, release the jobs in it.

        Once a reply is sent, the worker may be running its jobs, whatever becomes of the connection.
        """
        if peer.ended and (leases := leases_in(answer)):
            released = [Released(jid, token) for jid, token in leases.items()]
            self._used(self._store.report, peer.worker, Report(released=released), self._clock())
        peer.answer([answer])

    def _tick_forever(self) -> None:
        while not self._stopping:
            due, now = self._store.next_at(), self._clock()
            if due is not None and due <= now:
                self._tick(now)
            pause = TICK_SECONDS if due is None else (due - self._clock()) / 1000
            gevent.sleep(min(TICK_SECONDS, max(0.001, pause)))

    def _tick(self, now: int) -> None:
        try:
            self._store.tick(now)
        except StoreFailed as failure:
            self.fail(str(failure))
        else:
            if self.failed:
                log.warning("the store can be used again")
                self.failed = ""

    def _ask_forever(self) -> None:
        """Whoever waits is asked again when there may be a job, who has waited for longest first."""
        while not self._stopping:
            self._news.wait(self._seconds_to_next())
            self._news.clear()
            now = self._looked = self._clock()
            for jid in list(self._store.ended):
                self._store.ended.discard(jid)
                for parked in self._parking.for_end_of(jid):
                    parked.is_outdated = parked.is_asked
                    self._ask(parked)
            for queue in self._parking.queues():
                due = self._used(self._store.next_due, [queue], now)
                if due is not None and due <= now:
                    for parked in self._parking.at_queue(queue):
                        self._ask(parked)
            for parked in self._parking.overdue(now):
                if not parked.is_asked:
                    parked.is_asked = True  # Requests that are pipelined behind it must not block this loop.
                    self._spawn_for(parked.peer, self._unpark, parked, parked.later.otherwise)

    def _seconds_to_next(self) -> float:
        now = self._clock()
        times = [self._parking.next_wakeup()]
        due = self._used(self._store.next_due, self._parking.queues(), now) if len(self._parking) else None
        if due is not None and due > self._looked:  # those that were due then are being asked for
            times.append(due / 1000)
        nearest = min((time for time in times if time is not None), default=now / 1000 + LOOK_SECONDS)
        return min(LOOK_SECONDS, max(0.0, nearest - now / 1000))

    def _ask(self, parked: Parked) -> None:
        if not parked.is_asked and not self._stopping:
            parked.is_asked = True
            self._spawn_for(parked.peer, self._try, parked)

    def _try(self, parked: Parked) -> None:
        if not self._parking.has(parked):  # lost since: a job would be leased to a worker that is gone
            return
        answer = self._used(parked.later.again, self._clock())
        parked.is_asked = False
        if answer is not None or parked.is_over:
            self._unpark(parked, answer or parked.later.otherwise)
        elif parked.is_outdated:
            parked.is_outdated = False
            self._ask(parked)

    def _unpark(self, parked: Parked, answer: bytes) -> None:
        self._parking.remove(parked.peer)
        self._answer(parked.peer, answer)
        self._serve(parked.peer)
