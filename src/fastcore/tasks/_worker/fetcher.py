"""Gets jobs from the broker, as many as slots can begin soon."""

import logging
import random
import threading
import time
from collections.abc import Callable
from typing import Any

import msgspec
from msgspec import Raw, Struct

from fastcore.tasks._internal.address import Brokers
from fastcore.tasks._internal.values import to_json
from fastcore.tasks._worker.critical_thread import vital
from fastcore.tasks._worker.inflight import Hand
from fastcore.tasks._worker.job_table import FETCHED
from fastcore.tasks._worker.prefetch import Pace
from fastcore.tasks.client import Client
from fastcore.tasks.errors import Refused, TasksError
from fastcore.tasks.received_job import Received

log = logging.getLogger("fastcore.tasks.worker")

FETCHED_MAX = 2000  # at a time: their places fit one write into a pipe
WAIT = 10.0  # seconds that the broker may wait for a job
RECOUNT_SECONDS = 0.1
PAUSES = 0.05, 2.0  # before it is tried again: the first, and the longest

_JOBS = msgspec.json.Decoder(list[Received])
_RAW = msgspec.json.Decoder(list[Raw])


class _Known(Struct):
    """What can be read of every job: the broker has read it, too."""

    jid: str
    jobtype: str
    custom: dict[str, Raw]


class Fetcher:
    """refuse: gets jobs whose arguments cannot be read, and why. last: called when `most` jobs have come, if that is
    not None."""

    def __init__(
        self,
        brokers: Brokers,
        wid: str,
        hello: dict[str, Any],
        queues: tuple[str, ...],
        hand: Hand,
        pace: Pace,
        refuse: Callable[[Received, str], None],
        most: int | None,
        last: Callable[[], None],
    ):
        self._hello, self._queues, self._epoch = hello, queues, 0
        self._hand, self._pace, self._refuse = hand, pace, refuse
        self._left, self._last = most, last
        self._client = Client(brokers, wid=wid, hello=self._next_hello)
        self._wake = threading.Event()
        self._stopped = False
        self._thread = vital(self._run, "fetcher")

    def start(self) -> None:
        self._thread.start()

    def more(self) -> None:
        """A slot has nothing to do, or there is a place for a job again."""
        self._wake.set()

    def stop(self) -> None:
        self._stopped = True
        self._wake.set()
        self._client.close()

    def _run(self) -> None:
        pause = 0.0
        while not self._stopped and self._left != 0:
            n = self._room()
            if not n:
                continue
            try:
                self._fetch(n)
                pause = 0.0
            except TasksError as error:
                if self._stopped:
                    break
                if isinstance(error, Refused):  # that the broker is away, the supervisor says once for all children
                    log.error("the broker gives no jobs: %s", error)
                    self._hand.ledger.times[FETCHED] = time.monotonic()
                self._wake.wait(pause * random.uniform(0.5, 1.0))  # noqa: S311 (so that not all come back at once)
                pause = min(max(PAUSES[0], pause * 2), PAUSES[1])
                self._client.close()
        if self._left == 0:
            self._last()

    def _next_hello(self) -> dict[str, Any]:
        """Return the HELLO of a new connection. The broker releases the jobs whose fetch reply was lost.

        The epoch fences requests on earlier connections, which a stalled broker may still execute.
        """
        self._epoch += 1
        return {**self._hello, "holds": self._hand.jids(), "epoch": self._epoch}

    def _room(self) -> int:
        """How many to ask for. None: it has waited for `more`.

        Not before a slot has nothing to do: while the only one of a process is busy, no job is on its way to a process
        that may not read it for long, because a task holds the interpreter."""
        self._wake.clear()
        parked, running, free = self._hand.counts()
        busy = parked + running
        if busy >= self._hand.slots or not free:
            # The supervisor can take prefetched jobs back at any time, and cannot set an event in this process.
            self._wake.wait(RECOUNT_SECONDS if parked else None)
            return 0
        room = min(self._hand.slots - busy + self._pace.ahead(), free, FETCHED_MAX)
        return room if self._left is None else min(room, self._left)

    def _fetch(self, n: int) -> None:
        began = time.monotonic()
        asked = {"n": n, "queues": self._queues, "wait": WAIT}
        jobs = self._read(self._client.call("FETCHB", to_json(asked)) or b"[]")
        now = self._hand.ledger.times[FETCHED] = time.monotonic()
        if self._stopped:
            return
        if jobs:
            self._hand.park(jobs, self._pace.patience)
            if self._left is not None:
                self._left -= len(jobs)
        elif now - began < WAIT / 2:  # who is told to be quiet gets nothing, at once
            self._wake.wait(1.0)

    def _read(self, text: bytes) -> list[Received]:
        """One that Python cannot read, as a number like 1e999 in it, must not keep others from being done."""
        try:
            return _JOBS.decode(text)
        except (msgspec.DecodeError, RecursionError):
            pass
        found = []
        for raw in _RAW.decode(text):
            try:
                found.append(msgspec.json.decode(raw, type=Received))
            except (msgspec.DecodeError, RecursionError) as error:
                known = msgspec.json.decode(raw, type=_Known)
                token = int(bytes(known.custom["fencing_token"]))
                self._refuse(Received(known.jid, known.jobtype, [], custom={"fencing_token": token}), str(error))
        return found
