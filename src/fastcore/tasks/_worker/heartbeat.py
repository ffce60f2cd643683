"""Speaks to the broker for a child, from a process in which no task runs: says that it lives, gives back what it cannot
begin, and reports how it ended. Nothing a task does keeps it from that."""

import contextlib
import logging
import queue
import threading
import time
from collections.abc import Callable, Sequence

from msgspec import Struct

from fastcore.tasks._internal.address import Brokers
from fastcore.tasks._internal.values import to_json
from fastcore.tasks.client import Client
from fastcore.tasks.errors import Refused, TasksError, Unavailable
from fastcore.tasks.job import time_text
from fastcore.tasks.outcome import Done, Failed, Released

log = logging.getLogger("fastcore.tasks.worker")

BEATS = 3  # in the time after which the broker takes a child for lost
BEAT_SECONDS_MAX = 2.0  # A beat also reconnects. With PostgreSQL, a worker without connections has 5 s to do that.
FIRST_ANSWER = 2.0  # seconds; without it the broker is away. Later it may be as silent as a child may
PATIENCE_LEAST = 3.0  # seconds for an answer
CLOCKS_DIFFER = 60.0  # seconds, at most, between here and the broker
PAUSE = 1.0  # before what was refused is tried again


class Report(Struct):
    done: Sequence[Done] = ()
    failed: Sequence[Failed] = ()
    released: Sequence[Released] = ()
    last: bool = False
    """The child has ended."""
    matters: bool = True
    """It had jobs. Otherwise it is enough that its connections are closed."""


class Prolong(Struct):
    """As TRACK SET takes it."""

    jid: str
    reserve_until: str


class Keeper(threading.Thread):
    """timeout: seconds of silence after which the broker gives the child's jobs to others. rss_kb: the child's memory.
    cancelled: gets the jid of each of its jobs that is."""

    def __init__(
        self,
        brokers: Brokers,
        wid: str,
        pid: int,
        timeout: float,
        rss_kb: Callable[[], int],
        cancelled: Callable[[str], None],
    ):
        super().__init__(name=f"keeper of {wid}", daemon=True)
        patience = max(PATIENCE_LEAST, timeout / BEATS)
        self._client = Client(brokers, wid=wid, hello={"beat_timeout": timeout, "pid": pid}, timeout=patience)
        self._timeout = timeout
        self._rss_kb, self._cancelled = rss_kb, cancelled
        self._said: queue.SimpleQueue[Report | Prolong] = queue.SimpleQueue()
        self.state = ""
        """What the broker wants of the child: nothing, "quiet", "terminate"."""
        self.trouble = ""
        """What was wrong when it last did not answer."""
        self.heard: float | None = None
        """When the broker last answered, by time.monotonic."""
        self.owes = False
        """Something that must not get lost when this process ends."""
        self._begun = time.monotonic()
        self.start()

    def is_heard(self, now: float) -> bool:
        """The broker answers. now: by time.monotonic."""
        return now - self.heard < self._timeout if self.heard else now - self._begun < FIRST_ANSWER

    def report(self, report: Report) -> None:
        """As soon as the broker is there."""
        self.owes = report.matters
        self._said.put(report)

    def prolong(self, jid: str, seconds: float) -> None:
        """A job's time is over, and its lease with it: it is the child's for so much longer."""
        self._said.put(Prolong(jid, time_text(time.time() + seconds + CLOCKS_DIFFER)))

    def run(self) -> None:
        next_beat = 0.0
        said: Report | Prolong | None = None
        while True:
            now = time.monotonic()
            if now >= next_beat:
                next_beat = now + min(self._timeout / BEATS, BEAT_SECONDS_MAX)
                self._beat()
            if said is None:
                with contextlib.suppress(queue.Empty):
                    said = self._said.get(timeout=max(0.0, next_beat - time.monotonic()))
            elif not self._tell(said):
                time.sleep(PAUSE)
            elif isinstance(said, Report) and said.last:
                return
            else:
                said = None

    def _beat(self) -> None:
        try:
            self.state, cancelled = self._client.beat(rss_kb=self._rss_kb())
        except TasksError as error:
            self.trouble = str(error)
            return
        self.heard = time.monotonic()
        for jid in cancelled:
            self._cancelled(jid)

    def _tell(self, said: Report | Prolong) -> bool:
        """False: it has to be said again."""
        if self.heard is None:
            return True  # the child has never had a job
        try:
            if isinstance(said, Prolong):
                self._client.call("TRACK", b"SET " + to_json(said))
            elif said.done or said.failed or said.released:
                self._client.report(said.done, said.failed, said.released)
            if isinstance(said, Report) and said.last:
                self._client.bye()
        except Unavailable:
            return False
        except Refused as refused:
            log.error("the broker takes no report: %s", refused)
            return isinstance(said, Prolong)
        return True
