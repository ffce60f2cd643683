"""Deterministic simulation of a broker with a simulated disk, clock and unreliable network.

All code between the socket and the disk is production code. One seed determines the whole run.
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
from fastcore_services.tasks.core.cron import Schedule, run_id
from fastcore_services.tasks.data.connection import ClientConnection
from fastcore_services.tasks.data.server import TaskServer
from fastcore_services.tasks.store.embedded import EmbeddedStore
from fastcore_services.tasks.store.interface import Filter, StoreRules
from tests.support.models.tasks_clients import Client, Producer, Worker, pausing
from tests.support.models.tasks_history import CheckResult, Recorder, check, read

NOW = 1_800_000_000_000
RULES = StoreRules(crashes_max=1_000_000, worker_timeout=60_000)
FAULTS: dict[str, dict[str, Any]] = {
    "power": {},
    "full disk": {"capacity": 4_000_000},
    "failing writes": {"write_fail": 0.01},
    "failing syncs": {"sync_fail": 0.02},
}
RESTARTS = 4
EVERY = 30  # Interval of the schedule, in seconds.
STEPS = 600
RESERVED = 1800 * 1000  # Lease duration in milliseconds.


class SimulatedConnection:
    """The broker's side of a simulated connection, in place of `fastcore.reactor.Connection`.

    Data and disconnects stay in flight until `deliver_one` is called, so they can be delayed arbitrarily.
    """

    def __init__(self, server: TaskServer):
        self.up: deque[bytes] = deque()
        self.down: deque[bytes] = deque()
        self.closed = False
        self.end = ClientStream(self)
        self.peer = ClientConnection(server)
        server.clients.add(self.peer)
        self.peer.connection_made(self)  # type: ignore[arg-type]

    @property
    def has_pending(self) -> bool:
        """Whether data or a disconnect is in flight."""
        return bool(self.up or self.down) or self.closed != self.end.closed

    def deliver_one(self, rng: Random) -> None:
        """Deliver one pending chunk or disconnect."""
        if self.up and (not self.down or rng.random() < 0.5):
            data = self.up.popleft()
            if not self.closed:
                self.peer.data_received(data)
        elif self.down:
            self.end.feed(self.down.popleft())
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


class ClientStream:
    """The client's side of a simulated connection. Implements `tasks_clients.Stream`."""

    def __init__(self, connection: SimulatedConnection):
        self.closed = False
        self._connection = connection
        self._buffer = b""
        self._readable = gevent.event.Event()

    def feed(self, data: bytes) -> None:
        self._buffer += data
        self._readable.set()

    def send(self, data: bytes) -> None:
        self._connection.up.append(data)

    def readline(self) -> bytes:
        return self._take(lambda: self._buffer.find(b"\n") + 1)

    def read(self, n: int) -> bytes:
        return self._take(lambda: n if len(self._buffer) >= n else 0)

    def _take(self, size: Callable[[], int]) -> bytes:
        while not self.closed:
            if n := size():
                taken = self._buffer[:n]
                self._buffer = self._buffer[n:]
                return taken
            self._readable.clear()
            self._readable.wait()
        return b""

    def close(self) -> None:
        self.closed = True
        self._readable.set()


class YieldingStore(EmbeddedStore):
    """A store that yields to other greenlets around each sync, before replies are sent."""

    def sync(self) -> None:
        gevent.sleep(0)
        super().sync()
        gevent.sleep(0)

    def background_step(self) -> None:
        """Run one step of the storage engine's background work, such as a flush."""
        with contextlib.suppress(StoreError):
            self._db.store.step()


class Simulation:
    def __init__(self, seed: int, fault: str):
        self.rng = Random(f"{seed} {fault}")
        self.fault = FAULTS[fault]
        self.disk = SimDisk(seed)
        self.now = NOW
        self.history: list[bytes] = []
        self.counts: Counter[str] = Counter()
        """The numbers of steps and injected faults, by kind."""
        self._connections: list[SimulatedConnection] = []
        self._last_timestamp = 0
        self._clients: list[tuple[Client, Any]] = []
        """Each client and its greenlet."""
        self._up = gevent.event.Event()
        self._time_advanced = gevent.event.Event()
        """`_up` is set while the broker is reachable. `_time_advanced` is set and replaced whenever the clock moves."""

    def run(self) -> CheckResult:
        self._start()
        self.store.set_schedule(
            Schedule("tick", Raw(b'{"jobtype":"t","args":[],"queue":"q0"}'), every=EVERY, missed=1000), self.now
        )
        self.store.sync()
        for _ in range(3):
            self._add_client(Producer, unique_keys=3)
        for number in range(4):
            self._add_worker(number)
        for _ in range(RESTARTS):
            self.disk.faults(self.rng.randrange(1 << 30), **self.fault, crash_at=self.rng.randrange(50, 1500))
            for _ in range(STEPS):
                self._step()
                if self.server.executor.failed:
                    break
            self._stop()
            self._start()
        self._end_schedule()
        self._drain()
        self._record_results()
        self._stop()
        return check(read(self.history))

    # --- the broker ---

    def _start(self) -> None:
        self.disk.faults()
        self.store = YieldingStore(self.disk, RULES, self.now, rng=self.rng.random, segment_bytes=1 << 20)
        self.server = TaskServer(self.store, clock=lambda: self.now)
        self.server.start(None, [])  # type: ignore[arg-type]
        self._up.set()

    def _stop(self) -> None:
        self._up.clear()
        # Graceful stops are limited, so that every run includes a crash.
        if self.server.executor.failed or self.rng.random() < 0.7 or self.counts["stopped"] >= 3:
            self.counts["killed"] += 1
            self.disk.crash()
            for connection in self._connections:
                connection.closed = True
                connection.up.clear()
            self.server.executor.stop()
        else:
            self.counts["stopped"] += 1
            self.server.stop()
            try:
                self.store.close()
            except StoreError:  # A disk fault can also occur during close.
                self.disk.crash()

    # --- clients ---

    def _clock(self) -> int:
        """Return a strictly increasing history timestamp in nanoseconds."""
        self._last_timestamp = max(self._last_timestamp + 1, self.now * 1_000_000)
        return self._last_timestamp

    def _connect(self) -> ClientStream:
        self._up.wait()
        self._connections.append(SimulatedConnection(self.server))
        return self._connections[-1].end

    def _add_client(self, kind: Callable[..., Client], **options: Any) -> None:
        name = f"c{len(self._clients)}"
        recorder = Recorder(self.history.append, self._clock, name)
        pause = pausing(self.rng, 0.02, [1, 70, 300], self._sleep)
        client = kind(name, self._connect, recorder, Random(self.rng.random()), pause, **options)
        self._clients.append((client, gevent.spawn(client.run)))

    def _add_worker(self, number: int) -> None:
        self._add_client(Worker, plain=number % 2 == 0)

    def _sleep(self, seconds: float) -> None:
        until = self.now + seconds * 1000
        while self.now < until:
            self._time_advanced.wait()

    # --- simulation steps ---

    def _step(self) -> None:
        self.counts["steps"] += 1
        self._connections = [
            connection for connection in self._connections if connection.has_pending or not connection.closed
        ]
        pending = [connection for connection in self._connections if connection.has_pending]
        roll = self.rng.random()
        if pending and roll < 0.85:
            self.rng.choice(pending).deliver_one(self.rng)
        elif roll < 0.995 or not self._connections:
            self._advance(self.rng.choice([1, 5, 50, 300, 300, 3000]))
        elif roll < 0.998:
            self.counts["cut"] += 1
            self.rng.choice(self._connections).end.close()
        else:
            self._kill_worker()
        for _ in range(self.rng.randrange(1, 6)):  # Yield a random number of times to vary the interleaving.
            gevent.sleep(0)
        if self.counts["steps"] % 20 == 0:
            self.store.background_step()

    def _advance(self, ms: int) -> None:
        self.now += ms
        event = self._time_advanced
        self._time_advanced = gevent.event.Event()
        event.set()
        self.server.executor.wake()

    def _kill_worker(self) -> None:
        number, (worker, greenlet) = self.rng.choice(
            [(number, entry) for number, entry in enumerate(self._clients) if isinstance(entry[0], Worker)]
        )
        if not greenlet.dead:
            self.counts["workers killed"] += 1
            greenlet.kill()
            worker.close()
            self._add_worker(number)

    # --- draining and checking ---

    def _end_schedule(self) -> None:
        """Remove the schedule and record its ticks as pushes, so that the checker verifies them."""
        [schedule] = self.store.schedules()
        self.store.remove_schedule(schedule.name, self.now)
        recorder = Recorder(self.history.append, self._clock, "schedule")
        for tick in range(NOW + EVERY * 1000, schedule.last + 1, EVERY * 1000):
            at = tick * 1_000_000
            recorder.sent("push", run_id("tick", tick), at, replied_at=at, reply="OK")

    def _drain(self) -> None:
        """Run until all jobs are done. This must not depend on the expiry of leases whose replies were lost."""
        until = self.now + RESERVED
        for client, _ in self._clients:
            client.stopping = client.stopping or isinstance(client, Producer)
        for step in itertools.count():
            assert self.now < until, f"the queues did not drain: {self.store.counts(self.now)}"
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

    def _record_results(self) -> None:
        recorder = Recorder(self.history.append, self._clock, "end")
        for client, _ in self._clients:
            for jid in client.tracked if isinstance(client, Producer) else ():
                step = recorder.sent("track", jid)
                status = self.store.track(jid, self.now)
                recorder.replied(step, status.state, result=status.result)
