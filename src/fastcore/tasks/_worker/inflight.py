"""The jobs a child has in hand."""

import os
import time
from collections.abc import Callable, Sequence

from fastcore.tasks._worker.job_table import END, FREE, OVERDUE, PARKED, PLACES, RUNNING, Ledger, Pipe
from fastcore.tasks.context import RESERVE_SECONDS
from fastcore.tasks.received_job import Received

LEASE_LEAST = 60.0  # seconds, however little time a job has
EARLY = 2.0  # seconds before the end of its lease, for the broker has to be asked for more


class Hand:
    """pipe: both ends. idle: called when a slot finds nothing to do."""

    def __init__(self, memory: int, pipe: tuple[int, int], slots: int, idle: Callable[[], None]):
        self.ledger, self.pipe, self.slots = Ledger(memory), Pipe(*pipe), slots
        self._blocking, self._idle = pipe[0], idle
        self.jobs: list[Received | None] = [None] * PLACES

    def park(self, jobs: Sequence[Received], patience: float) -> None:
        """For the slots. patience: seconds after which those that were not begun are taken back."""
        book = self.ledger
        places = book.places(FREE, len(jobs))
        for place, job in zip(places, jobs, strict=True):
            self.jobs[place] = job
            book.write(place, job.jid, job.token or 0, job.jobtype)
        book.times[OVERDUE] = time.monotonic() + patience
        self.pipe.put(places)

    def hold(self, job: Received) -> int:
        """Its place; no slot gets it."""
        (place,) = self.ledger.places(FREE, 1)
        self.jobs[place] = job
        self.ledger.write(place, job.jid, job.token or 0, job.jobtype)
        return place

    def next(self) -> int:
        """The place of a job that is now the caller's, or END. Waits for it."""
        try:
            found = os.read(self.pipe.fd, 2)
        except BlockingIOError:
            self._idle()
            found = os.read(self._blocking, 2)
        return int.from_bytes(found, "little")

    def next_now(self) -> int | None:
        """As `next`, for event loops, which wait by themselves until `pipe.fd` can be read."""
        if taken := self.pipe.take(1):
            return taken[0]
        self._idle()
        return None

    def begin(self, place: int, now: float) -> Received:
        """now: by time.monotonic."""
        job = self.jobs[place]
        assert job is not None
        seconds = job.reserve_for or RESERVE_SECONDS
        self.ledger.ends[place] = now + (seconds if seconds < LEASE_LEAST - EARLY else seconds - EARLY)
        self.ledger.states[place] = RUNNING
        return job

    def is_over(self, place: int) -> bool:
        """The time of the job that runs there."""
        return self.ledger.ends[place] <= time.monotonic()

    def counts(self) -> tuple[int, int, int]:
        """Jobs not begun, jobs that run, and places for more."""
        states = self.ledger.states.tobytes()
        return states.count(PARKED), states.count(RUNNING), states.count(FREE)

    def jids(self) -> list[str]:
        """Of all whose end the broker has not confirmed."""
        states = self.ledger.states.tobytes()
        return [job.jid for state, job in zip(states, self.jobs, strict=True) if state != FREE and job is not None]

    def finish(self) -> None:
        """No more come: each slot ends when it has nothing to run."""
        self.pipe.put([END] * self.slots)
