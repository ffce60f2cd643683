"""The broker as it is, in the process of a test, with a clock that the test moves. docs/tasks/testing.md shows how."""

import logging
import math
import random
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from typing import Self

from fastcore.disk import SimDisk
from fastcore.resp import Reader
from fastcore.tasks import App, Refused
from fastcore.tasks.outcome import Done, Failed, Released
from fastcore.tasks.received import Received
from fastcore.tasks.testing import work
from fastcore.tasks.values import to_json
from fastcore.tasks.verbs import Track, Verbs, from_json
from fastcore_services.tasks.core.job import Job
from fastcore_services.tasks.data.connection import Peer
from fastcore_services.tasks.data.dispatch import BEAT_MOST, Commands
from fastcore_services.tasks.data.replies import Later
from fastcore_services.tasks.data.server import TaskServer
from fastcore_services.tasks.store.embedded import EmbeddedStore
from fastcore_services.tasks.store.interface import Filter, State

log = logging.getLogger("fastcore.tasks")

SEGMENT_BYTES = 1 << 20  # of the store's log: a quarter of it is the most that is written at once
YEAR_MS = 366 * 86_400_000


class Clock:
    """Stands still until it is moved. What comes due on the way is done on the way, each at its time."""

    def __init__(self, now: int, pass_to: Callable[[int], None]):
        self.ms = now
        """Since 1970."""
        self._pass_to = pass_to

    def __call__(self) -> float:
        """As time.time() would say it."""
        return self.ms / 1000

    def now(self) -> datetime:
        return datetime.fromtimestamp(self.ms / 1000, UTC)

    def forward(self, *, days: float = 0, hours: float = 0, minutes: float = 0, seconds: float = 0) -> None:
        """In a task: so long it takes."""
        length = timedelta(days=days, hours=hours, minutes=minutes, seconds=seconds)
        self._pass_to(self.ms + round(length.total_seconds() * 1000))

    def to(self, moment: datetime) -> None:
        """moment: without a zone it is local time, as everywhere in Python."""
        self._pass_to(round(moment.timestamp() * 1000))


class Broker(Verbs):
    """Meanwhile the App's jobs come here, and run in this thread, one after the other:

        with Broker(app) as broker:
            handle = send.enqueue_in(3600, "ann")
            broker.clock.forward(hours=1)
            assert handle.state == "success"

    start: what time it is; now, if nobody says. queues: where its worker looks for jobs, in their order; those of the
    App's tasks, if nobody says."""

    def __init__(self, app: App, start: datetime | None = None, *, queues: Sequence[str] | None = None):
        self._app = app
        self._queues = tuple(queues) if queues is not None else app.queues
        self.clock = Clock(round((start.timestamp() if start is not None else time.time()) * 1000), self._pass_to)
        dice = random.Random(0).random  # noqa: S311 (each run is the same)
        self._store = EmbeddedStore(SimDisk(), None, self.clock.ms, dice=dice, segment_bytes=SEGMENT_BYTES)
        server = TaskServer(self._store, clock=lambda: self.clock.ms)
        self._commands, self._peer = Commands(self._store, server), Peer(server)
        self._mutex = threading.RLock()
        """Tasks and tests may have threads."""
        self._runs = False
        self.call("HELLO", to_json({"v": 2, "fastcore": 1, "wid": "test", "beat_timeout": BEAT_MOST}))

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            stack.callback(self._store.close)
            stack.enter_context(self._app.using(self, self.clock))
            self._app.set_schedules()  # as workers do when they start
            self._left = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._left.close()

    # --- what is the same as over the wire ---

    def call(self, verb: str, argument: bytes = b"") -> bytes | None:
        """The answer of a request that would wait comes at once: only the test makes time pass."""
        with self._mutex:
            made = self._commands.answer_to(self._peer, b"%b %b" % (verb.encode(), argument), self.clock.ms)
        reader = Reader(replyError=Refused.of)
        reader.feed(made.otherwise if isinstance(made, Later) else made)
        answer: bytes | Refused | None = reader.gets()
        if isinstance(answer, Refused):
            raise answer
        return answer

    def report(
        self, done: Sequence[Done] = (), failed: Sequence[Failed] = (), released: Sequence[Released] = ()
    ) -> dict[str, str]:
        for one in failed:  # pytest shows it beside a test that did not expect it
            log.warning("job %s has failed\n%s", one.jid, "\n".join(one.backtrace))
        return super().report(done, failed, released)

    # --- time ---

    def run_until_idle(self) -> int:
        """Runs what is due, and what that enqueues. Time stands still. How many jobs that were."""
        before, self._runs = self._runs, True
        try:
            return work(self._app, self, self._queues, at_once=1)
        finally:
            self._runs = before

    def wait(self, jid: str, most: float = math.inf) -> Track:
        """So much time passes, until the job has ended: `Handle.get` does it. Raises RuntimeError when that would be
        for ever."""
        end = self.clock.ms + round(min(most * 1000, YEAR_MS))
        self.run_until_idle()
        while not (known := self.track(jid)).is_final and self._next(end):
            self.run_until_idle()
        if not known.is_final and most == math.inf:
            why = self._store.why(jid, self.clock.ms)
            raise RuntimeError(f"nothing makes job {jid} end: {why}")
        return known

    def _pass_to(self, end: int) -> None:
        if end < self.clock.ms:
            raise ValueError("the clock only goes forward")
        if self._runs:  # a task takes its time; there is one worker, with one job
            while self._next(end):
                pass
        else:
            self.run_until_idle()
            while self._next(end):
                self.run_until_idle()

    def _next(self, end: int) -> bool:
        """The time becomes that of the next thing that is due, or `end`, if there is none until then."""
        with self._mutex:
            now = self.clock.ms
            times = (self._store.next_at(), self._store.next_due(self._queues, now))
            at = min((at for at in times if at is not None and at > now), default=end + 1)
            self.clock.ms = max(now, min(at, end))
            self._store.tick(self.clock.ms)
            return at <= end

    # --- a look at it ---

    def jobs(self, state: State = "ready") -> list[Received]:
        """Those that wait for a worker, in their order; `scheduled`: for their time; `retries`: after a failure;
        `leased`, `dead`."""
        found: list[Job] = []
        after = None
        while True:
            page = self._store.jobs(state, Filter(), self.clock.ms, after)
            found += page.jobs
            after = page.after
            if after is None:
                return [from_json(job.handed_out(0), type=Received) for job in found]
