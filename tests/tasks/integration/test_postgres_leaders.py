"""Schedules while those who push them are killed and stopped: each tick comes once.

FASTCORE_SOAK_RUNS says how often; in the suite a few times."""

import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

from fastcore_services.tasks.core.cron import Schedule
from fastcore_services.tasks.store.interface import StoreUnavailableError
from fastcore_services.tasks.store.postgres import PostgresStore
from fastcore_services.tasks.store.postgres.membership import Membership
from fastcore_services.tasks.store.postgres.pool import ConflictError
from fastcore_services.tasks.store.postgres.store import now_ms
from tests.support.contracts.tasks_bench import Bench, S
from tests.support.postgres_server import PostgresServer
from tests.support.processes import ROOT
from tests.support.waiting import SECONDS, eventually

KILLS = int(os.environ.get("FASTCORE_SOAK_RUNS", "8"))
LEASE = 400  # milliseconds
EVERY_TICK = Schedule("s", msgspec.Raw(b'{"jobtype":"t","args":[]}'), every=1, missed=1000)


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    server = PostgresServer()
    yield server
    server.close()


class Stopped:
    """A broker that is stopped when it has decided to push a tick, and before it does."""

    def __init__(self, bench: Bench):
        self._db, self._run = bench.store._db, bench.store._db.run  # type: ignore[attr-defined]
        self._held_back: tuple[Any, ...] = ()
        self._db.run = self._hold_back
        with pytest.raises(StoreUnavailableError, match="stopped"):
            while True:
                bench.later(1)

    def _hold_back(self, statement: str, *parameters: Any) -> Any:
        if "ticks" in statement:
            self._held_back = (statement, *parameters)
            raise StoreUnavailableError("stopped")
        return self._run(statement, *parameters)

    def go_on(self) -> None:
        with pytest.raises(ConflictError):
            self._run(*self._held_back)
        self._db.run = self._run


@pytest.mark.full
def test_leaders_that_were_stopped_in_the_middle_of_it(server: PostgresServer, monkeypatch: pytest.MonkeyPatch) -> None:
    # Terms follow the database's clock, so the real time between two brokers' starts would skew the simulated clocks.
    monkeypatch.setattr(Membership, "at", lambda self, now: now)
    server.forget("fastcore")
    benches = [
        Bench(lambda rules, clock: PostgresStore(server.dsn, rules, clock=clock, lease=2 * S), f"w{number}")
        for number in range(3)
    ]
    benches[0].store.set_schedule(EVERY_TICK, benches[0].now)
    came: list[int] = []

    def go_on(bench: Bench, now: int) -> None:
        """Each job is gone before somebody could push it again."""
        bench.now = now
        bench.later(1)
        bench.store.next_due(["default"], bench.now)
        for jid in bench.all_taken():
            came.append(int(jid.removeprefix("cron-s-")))
            bench.ack(jid)

    leader = benches[0]
    for _ in range(20):
        stopped = Stopped(leader)
        others = [bench for bench in benches if bench is not leader]
        while not any(bench.store.health()["leads"] for bench in others):
            for bench in others:
                go_on(bench, max(bench.now for bench in benches))
        stopped.go_on()
        go_on(leader, max(bench.now for bench in benches))
        leader = next(bench for bench in others if bench.store.health()["leads"])
    go_on(leader, leader.now)
    assert sorted(came) == list(range(min(came), min(came) + len(came))) and len(came) > 40
    for bench in benches:
        bench.store.close()


class Scheduler:
    def __init__(self, dsn: str):
        command = [sys.executable, str(ROOT / "tests/support/tasks/scheduler.py"), dsn, str(LEASE)]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE)
        self.reigns = 0
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def _read(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            self.reigns += line == b"leads\n"

    def end(self) -> None:
        self.process.kill()
        self.process.wait(SECONDS)
        self._reader.join(SECONDS)
        assert self.process.stdout is not None
        self.process.stdout.close()


@pytest.mark.timeout(60 + KILLS * 5)
def test_leaders_are_killed_and_stopped(server: PostgresServer) -> None:
    server.forget("fastcore")
    store = PostgresStore(server.dsn, lease=LEASE)
    store.set_schedule(EVERY_TICK, now_ms())
    store.close()
    server.run("CREATE TABLE fastcore.came (jid text)")
    server.run(
        "CREATE FUNCTION fastcore.note() RETURNS trigger LANGUAGE plpgsql AS"
        " $$ BEGIN INSERT INTO fastcore.came VALUES (new.jid); RETURN NULL; END $$"
    )
    # It comes and is gone at once: another with the same jid would come again.
    server.run("CREATE TRIGGER came BEFORE INSERT ON fastcore.jobs FOR EACH ROW EXECUTE FUNCTION fastcore.note()")
    schedulers = [Scheduler(server.dsn) for _ in range(3)]
    reigns = dict.fromkeys(schedulers, 0)
    stopped: list[Scheduler] = []

    def new_leader() -> Scheduler | None:
        return next((one for one in schedulers if one.reigns > reigns.get(one, 0)), None)

    try:
        for number in range(KILLS):
            leader = eventually(new_leader, "somebody leads")
            reigns = {one: one.reigns for one in schedulers}
            for one in stopped:
                one.process.send_signal(signal.SIGCONT)
            stopped.clear()
            if number % 2:
                leader.process.send_signal(signal.SIGSTOP)
                stopped.append(leader)
            else:
                leader.end()
                schedulers.remove(leader)
                schedulers.append(Scheduler(server.dsn))
        eventually(new_leader, "somebody leads")
        last = now_ms() // S
        eventually(
            lambda: server.run("SELECT jid FROM fastcore.came WHERE jid = %s", f"cron-s-{last}"), "it has caught up"
        )
    finally:
        for one in schedulers:
            one.end()
    came = sorted(int(str(jid).removeprefix("cron-s-")) for (jid,) in server.run("SELECT jid FROM fastcore.came"))
    assert came == list(range(came[0], came[0] + len(came)))
