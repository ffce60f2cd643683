"""Each schedule tick is enqueued exactly once while leaders are killed and suspended.

FASTCORE_SOAK_RUNS sets the number of leader failures.
"""

import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from typing import Any
from uuid import UUID

import msgspec
import pytest

from fastcore_services.tasks.core.cron import Schedule, run_id
from fastcore_services.tasks.core.timestamps import now_ms
from fastcore_services.tasks.store.interface import StoreUnavailableError
from fastcore_services.tasks.store.postgres import PostgresStore
from fastcore_services.tasks.store.postgres.membership import Membership
from fastcore_services.tasks.store.postgres.pool import ConflictError
from tests.support.contracts.task_store.harness import S, StoreHarness
from tests.support.postgres_server import PostgresServer
from tests.support.processes import ROOT
from tests.support.short_runs import runs
from tests.support.waiting import SECONDS, eventually

KILLS = int(os.environ.get("FASTCORE_SOAK_RUNS", runs(8)))
LEASE = 400  # Milliseconds.
EVERY_TICK = Schedule("s", msgspec.Raw(b'{"jobtype":"t","args":[]}'), every=1, missed=1000)


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    server = PostgresServer()
    yield server
    server.close()


class SuspendedLeader:
    """Suspends a leader just before it executes the statement that enqueues a tick."""

    def __init__(self, harness: StoreHarness):
        self._db = harness.store._db  # type: ignore[attr-defined]
        self._run = harness.store._db.run  # type: ignore[attr-defined]
        self._held_back: tuple[Any, ...] = ()
        self._db.run = self._hold_back
        with pytest.raises(StoreUnavailableError, match="stopped"):
            while True:
                harness.advance(1)

    def _hold_back(self, statement: str, *parameters: Any) -> Any:
        if '"ticks"' in str(parameters):
            self._held_back = (statement, *parameters)
            raise StoreUnavailableError("stopped")
        return self._run(statement, *parameters)

    def resume(self) -> None:
        with pytest.raises(ConflictError):
            self._run(*self._held_back)
        self._db.run = self._run


@pytest.mark.full
def test_resumed_former_leader_cannot_enqueue_duplicate_schedule_tick(
    server: PostgresServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Terms follow the database's clock, so the real time between two brokers' starts would skew the simulated clocks.
    monkeypatch.setattr(Membership, "at", lambda self, now: now)
    server.reset_schema("fastcore")
    harnesses = [
        StoreHarness(lambda rules, clock: PostgresStore(server.dsn, rules, clock=clock, lease=2 * S), f"w{number}")
        for number in range(3)
    ]
    harnesses[0].store.set_schedule(EVERY_TICK, harnesses[0].now)
    ticks: list[int] = []

    def advance_and_drain(harness: StoreHarness, now: int) -> None:
        """Advance the broker and complete its jobs, so that id deduplication cannot hide a repeated tick."""
        harness.now = now
        harness.advance(1)
        harness.store.next_due(["default"], harness.now)
        for jid in harness.fetch_jids():
            ticks.append(UUID(jid).int // 2**80 // 1000)
            harness.ack(jid)

    leader = harnesses[0]
    for _ in range(20):
        stopped = SuspendedLeader(leader)
        others = [harness for harness in harnesses if harness is not leader]
        while not any(harness.store.health()["leads"] for harness in others):
            for harness in others:
                advance_and_drain(harness, max(harness.now for harness in harnesses))
        stopped.resume()
        advance_and_drain(leader, max(harness.now for harness in harnesses))
        leader = next(harness for harness in others if harness.store.health()["leads"])
    advance_and_drain(leader, leader.now)
    assert sorted(ticks) == list(range(min(ticks), min(ticks) + len(ticks))) and len(ticks) > 40
    for harness in harnesses:
        harness.store.close()


class Scheduler:
    def __init__(self, dsn: str):
        command = [sys.executable, str(ROOT / "tests/tasks/support/scheduler.py"), dsn, str(LEASE)]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE)
        self.terms = 0
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def _read(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            self.terms += line == b"leads\n"

    def end(self) -> None:
        self.process.kill()
        self.process.wait(SECONDS)
        self._reader.join(SECONDS)
        assert self.process.stdout is not None
        self.process.stdout.close()


@pytest.mark.timeout(60 + KILLS * 5)
def test_each_schedule_tick_is_enqueued_once_while_leader_processes_fail(server: PostgresServer) -> None:
    server.reset_schema("fastcore")
    store = PostgresStore(server.dsn, lease=LEASE)
    store.set_schedule(EVERY_TICK, now_ms())
    store.close()
    server.run("CREATE TABLE fastcore.recorded (jid text)")
    server.run(
        "CREATE FUNCTION fastcore.note() RETURNS trigger LANGUAGE plpgsql AS"
        " $$ BEGIN INSERT INTO fastcore.recorded VALUES (new.jid); RETURN NULL; END $$"
    )
    # The trigger records and drops each job, so that id deduplication cannot hide a repeated tick.
    server.run("CREATE TRIGGER record_job BEFORE INSERT ON fastcore.jobs FOR EACH ROW EXECUTE FUNCTION fastcore.note()")
    schedulers = [Scheduler(server.dsn) for _ in range(3)]
    terms = dict.fromkeys(schedulers, 0)
    stopped: list[Scheduler] = []

    def new_leader() -> Scheduler | None:
        return next((scheduler for scheduler in schedulers if scheduler.terms > terms.get(scheduler, 0)), None)

    try:
        for number in range(KILLS):
            leader = eventually(new_leader, "a new leader")
            terms = {scheduler: scheduler.terms for scheduler in schedulers}
            for scheduler in stopped:
                scheduler.process.send_signal(signal.SIGCONT)
            stopped.clear()
            if number % 2:
                leader.process.send_signal(signal.SIGSTOP)
                stopped.append(leader)
            else:
                leader.end()
                schedulers.remove(leader)
                schedulers.append(Scheduler(server.dsn))
        eventually(new_leader, "a new leader")
        last = now_ms() // S
        eventually(
            lambda: server.run("SELECT jid FROM fastcore.recorded WHERE jid = %s", run_id("s", last * 1000)),
            "the latest tick",
        )
    finally:
        for scheduler in schedulers:
            scheduler.end()
    ticks = sorted(UUID(str(jid)).int // 2**80 // 1000 for (jid,) in server.run("SELECT jid FROM fastcore.recorded"))
    assert ticks == list(range(ticks[0], ticks[0] + len(ticks)))
