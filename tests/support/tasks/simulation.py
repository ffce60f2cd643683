"""The broker without sockets, on a disk in memory and by a clock that somebody turns, among clients whose connections break.

Everything between socket and disk is what runs in production. All chances come from one seed, so that a run can be repeated.
"""

import contextlib
import itertools
from collections import Counter, deque
from collections.abc import Callable
from random import Random
from typing import Any

import gevent
import gevent.event
from msgspec import Raw

from fastcore.disk import SimDisk
from fastcore.lsm import StoreError
from fastcore.reactor import WriteState
from fastcore_services.tasks.core.cron import Schedule
from fastcore_services.tasks.data.connection import ClientConnection
from fastcore_services.tasks.data.server import TaskServer
from fastcore_services.tasks.store.embedded import EmbeddedStore
from fastcore_services.tasks.store.interface import Filter, StoreRules
from tests.support.models.tasks_clients import Client, Producer, Worker, pausing
from tests.support.models.tasks_history import Recorder, Verdict, check, read

NOW = 1_800_000_000_000
RULES = StoreRules(crashes_max=1_000_000, worker_timeout=60_000)
FAULTS: dict[str, dict[str, Any]] = {
    "power": {},
    "full disk": {"capacity": 4_000_000},
    "failing writes": {"write_fail": 0.01},
    "failing syncs": {"sync_fail": 0.02},
}
LIVES = 4
EVERY = 30  # seconds, of a schedule
STEPS = 600
RESERVED = 1800 * 1000  # milliseconds that a job is leased for


class Line:
    """A connection as the broker has it (`fastcore.reactor.Connection`). What is sent is on its way until `carry` is called: the
    broker may get it, and hear that the client has gone, long after that."""

    def __init__(self, server: TaskServer):
        self.up: deque[bytes] = deque()
        self.down: deque[bytes] = deque()
        self.closed = False
        self.end = End(self)
        self.peer = ClientConnection(server)
        server.clients.add(self.peer)
        self.peer.connection_made(self)  # type: ignore[arg-type]

    @property
    def moves(self) -> bool:
        """Something is on its way."""
        return bool(self.up or self.down) or self.closed != self.end.closed

    def carry(self, dice: Random) -> None:
        """One thing arrives."""
        if self.up and (not self.down or dice.random() < 0.5):
            data = self.up.popleft()
            if not self.closed:
                self.peer.data_received(data)
        elif self.down:
            self.end.come(self.down.popleft())
        elif self.end.closed:
            self.close()
        else:
            self.end.close()

    def write(self, data: bytes) -> WriteState:
        self.down.append(data)
        return WriteState.SENT

    def close(self) -> None:
        if not self.closed:
            self.closed = True
            self.peer.connection_lost(None)

    def pause_reading(self) -> None: ...

    def resume_reading(self) -> None: ...

    def set_deadline(self, seconds: float | None) -> None: ...


class End:
    """The same connection as its client has it (`models.tasks_clients.Stream`)."""

    def __init__(self, line: Line):
        self.closed = False
        self._line, self._heard, self._news = line, b"", gevent.event.Event()

    def come(self, data: bytes) -> None:
        self._heard += data
        self._news.set()

    def send(self, data: bytes) -> None:
        self._line.up.append(data)

    def readline(self) -> bytes:
        return self._take(lambda: self._heard.find(b"\n") + 1)

    def read(self, n: int) -> bytes:
        return self._take(lambda: n if len(self._heard) >= n else 0)

    def _take(self, size: Callable[[], int]) -> bytes:
        while not self.closed:
            if n := size():
                taken, self._heard = self._heard[:n], self._heard[n:]
                return taken
            self._news.clear()
            self._news.wait()
        return b""

    def close(self) -> None:
        self.closed = True
        self._news.set()


class Store(EmbeddedStore):
    """While it syncs, and before the answers leave, others go on."""

    def sync(self) -> None:
        gevent.sleep(0)
        super().sync()
        gevent.sleep(0)

    def work(self) -> None:
        """What a thread does elsewhere: it makes room in the log, writes tables."""
        with contextlib.suppress(StoreError):
            self._db.store.step()


class Simulation:
    def __init__(self, seed: int, fault: str):
        self.dice = Random(f"{seed} {fault}")
        self.fault = FAULTS[fault]
        self.disk = SimDisk(seed)
        self.now = NOW
        self.history: list[bytes] = []
        self.counts: Counter[str] = Counter()
        """Of what was done to it."""
        self._lines: list[Line] = []
        self._moment = 0
        self._clients: list[tuple[Client, Any]] = []
        """With their greenlets."""
        self._up, self._later = gevent.event.Event(), gevent.event.Event()
        """The broker can be reached; time has passed, of which each step has its own."""

    def run(self) -> Verdict:
        self._start()
        self.store.set_schedule(
            Schedule("tick", Raw(b'{"jobtype":"t","args":[],"queue":"q0"}'), every=EVERY, missed=1000), self.now
        )
        self.store.sync()
        for _ in range(3):
            self._join(Producer, alike=3)
        for number in range(4):
            self._hire(number)
        for _ in range(LIVES):
            self.disk.faults(self.dice.randrange(1 << 30), **self.fault, crash_at=self.dice.randrange(50, 1500))
            for _ in range(STEPS):
                self._step()
                if self.server.executor.failed:
                    break
            self._stop()
            self._start()
        self._end_schedule()
        self._drain()
        self._look_at_results()
        self._stop()
        return check(read(self.history))

    # --- the broker ---

    def _start(self) -> None:
        self.disk.faults()
        self.store = Store(self.disk, RULES, self.now, rng=self.dice.random, segment_bytes=1 << 20)
        self.server = TaskServer(self.store, clock=lambda: self.now)
        self.server.start(None, [])  # type: ignore[arg-type]
        self._up.set()

    def _stop(self) -> None:
        self._up.clear()
        if self.server.executor.failed or self.dice.random() < 0.7:
            self.counts["killed"] += 1
            self.disk.crash()
            for line in self._lines:
                line.closed = True
                line.up.clear()
            self.server.executor.stop()
        else:
            self.counts["stopped"] += 1
            self.server.stop()
            try:
                self.store.close()
            except StoreError:  # a fault may come as late as that
                self.disk.crash()

    # --- clients ---

    def _clock(self) -> int:
        """For histories: nanoseconds, each once."""
        self._moment = max(self._moment + 1, self.now * 1_000_000)
        return self._moment

    def _connect(self) -> End:
        self._up.wait()
        self._lines.append(Line(self.server))
        return self._lines[-1].end

    def _join(self, kind: Callable[..., Client], **options: Any) -> None:
        name = f"c{len(self._clients)}"
        recorder = Recorder(self.history.append, self._clock, name)
        pause = pausing(self.dice, 0.02, [1, 70, 300], self._sleep)
        client = kind(name, self._connect, recorder, Random(self.dice.random()), pause, **options)
        self._clients.append((client, gevent.spawn(client.run)))

    def _hire(self, number: int) -> None:
        self._join(Worker, plain=number % 2 == 0)

    def _sleep(self, seconds: float) -> None:
        until = self.now + seconds * 1000
        while self.now < until:
            self._later.wait()

    # --- what happens ---

    def _step(self) -> None:
        self.counts["steps"] += 1
        self._lines = [line for line in self._lines if line.moves or not line.closed]
        moving = [line for line in self._lines if line.moves]
        chance = self.dice.random()
        if moving and chance < 0.85:
            self.dice.choice(moving).carry(self.dice)
        elif chance < 0.995 or not self._lines:
            self._pass(self.dice.choice([1, 5, 50, 300, 300, 3000]))
        elif chance < 0.998:
            self.counts["cut"] += 1
            self.dice.choice(self._lines).end.close()
        else:
            self._kill_worker()
        for _ in range(self.dice.randrange(1, 6)):  # greenlets get on, perhaps not as far as they could
            gevent.sleep(0)
        if self.counts["steps"] % 20 == 0:
            self.store.work()

    def _pass(self, ms: int) -> None:
        self.now += ms
        later, self._later = self._later, gevent.event.Event()
        later.set()
        self.server.executor.wake()

    def _kill_worker(self) -> None:
        number, (worker, greenlet) = self.dice.choice(
            [(number, place) for number, place in enumerate(self._clients) if isinstance(place[0], Worker)]
        )
        if not greenlet.dead:
            self.counts["workers killed"] += 1
            greenlet.kill()
            worker.close()
            self._hire(number)

    # --- the end ---

    def _end_schedule(self) -> None:
        """What it has pushed is judged like jobs of producers."""
        [schedule] = self.store.schedules()
        self.store.remove_schedule(schedule.name)
        recorder = Recorder(self.history.append, self._clock, "schedule")
        for tick in range(NOW + EVERY * 1000, schedule.last + 1, EVERY * 1000):
            at = tick * 1_000_000
            recorder.sent("push", f"cron-tick-{tick // 1000}", at, heard=at, answer="OK")

    def _drain(self) -> None:
        """What is left is done, before the leases of jobs that nobody has heard of are over."""
        until = self.now + RESERVED
        for client, _ in self._clients:
            client.stopping = client.stopping or isinstance(client, Producer)
        for step in itertools.count():
            assert self.now < until, f"never done: {self.store.counts(self.now)}"
            self._step()
            if step % 100 == 0:
                for job in self.store.jobs("dead", Filter(), self.now).jobs:
                    self.store.requeue(job.jid, self.now)
                producing = any(
                    isinstance(client, Producer) and not greenlet.dead for client, greenlet in self._clients
                )
                if not producing and not sum(self.store.counts(self.now).values()):
                    break
        for client, greenlet in self._clients:
            client.stopping = True
            greenlet.kill()

    def _look_at_results(self) -> None:
        recorder = Recorder(self.history.append, self._clock, "end")
        for client, _ in self._clients:
            for jid in client.tracked if isinstance(client, Producer) else ():
                step = recorder.sent("track", jid)
                told = self.store.track(jid, self.now)
                recorder.heard(step, told.state, result=told.result)
