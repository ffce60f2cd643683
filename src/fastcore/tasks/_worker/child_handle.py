"""A child as its supervisor sees it: started, listened to, looked at, and accounted for when it has ended."""

import contextlib
import logging
import os
import secrets
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Sequence

import msgspec
from msgspec import Struct

from fastcore import logformat
from fastcore.logstream import LineWriter
from fastcore.tasks._internal.address import Brokers
from fastcore.tasks._worker import crash_report, messages
from fastcore.tasks._worker.heartbeat import Keeper, Report
from fastcore.tasks._worker.job_table import DONE, FETCHED, FREE, OVERDUE, PLACES, RUNNING, Entry, Ledger, Pipe
from fastcore.tasks._worker.messages import SHOW_STACKS, TIME_OVER, Cancelled, Order, Stop, Work
from fastcore.tasks._worker.settings import Group, Settings
from fastcore.tasks.outcome import Done, Failed, Released

log = logging.getLogger("fastcore.tasks.worker")

CHUNK = 1 << 16
STUCK = 60.0  # seconds without a job and without asking for one
MODULE = "fastcore.tasks._worker.child"
STACK_SECONDS = 0.2  # for a child to write its stacks before it is killed


class Verdict(Struct, frozen=True):
    """Why its supervisor killed a child."""

    errtype: str
    why: str
    guilty: int | None = None
    """Place of the only job whose fault it is."""
    crash: bool = False
    """Whose fault it is may not do that often."""
    blames: bool = True
    """It is the fault of jobs at all."""


STOPPED = Verdict("Stopped", "the worker was stopped", blames=False)


class Ending(Struct, frozen=True):
    status: int
    """As Popen's returncode."""
    verdict: Verdict
    running: list[Entry]
    counts: list[int]
    """Jobs done, failed and given back in its life."""

    def __str__(self) -> str:
        guilty_first = sorted(self.running, key=lambda job: job.place != self.verdict.guilty)
        jobs = ", ".join(f"{job.jobtype} {job.jid}" for job in guilty_first[:3])
        more = f" and {len(self.running) - 3} more" if len(self.running) > 3 else ""
        return self.verdict.why + (f"; it ran {jobs}{more}" if jobs else "")


def _watch_exit(pid: int) -> int:
    """Return a file descriptor that becomes readable when the child `pid` exits.

    This replaces os.pidfd_open, which some CPython builds and kernels lack. The child is not reaped here, so its pid
    cannot be reused, and is safe to signal, until `Process.account` reaps it.
    """
    read, write = os.pipe()

    def wait() -> None:
        with contextlib.suppress(ChildProcessError):
            os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
        os.close(write)

    threading.Thread(target=wait, name=f"wait-{pid}", daemon=True).start()
    return read


class Process:
    """others: queues that other groups have."""

    def __init__(self, settings: Settings, group: Group, others: Sequence[str]):
        self.group = group
        self.wid = f"{socket.gethostname()}-{os.getpid()}-{secrets.token_hex(4)}"
        self.started = self._busy_at = time.monotonic()
        self.works = False
        """It may fetch."""
        self.leaving = ""
        """Why it is to go; another takes its place."""
        self.stop_requested = False
        self.killed: Verdict | None = None
        self.keeper: Keeper | None = None
        self.tail = crash_report.Tail()
        self.log = LineWriter(sys.stderr)
        """Receives its standard error. Each child has its own, so that incomplete lines do not mix."""
        self.flush_at: float | None = None
        """When to write the incomplete line in `log`, if there is one."""
        self._cleanup, self._timeout = settings.cleanup, settings.timeout
        self._late: dict[int, int] = {}
        """By place: tokens of jobs that have been told that their time is over."""
        self._shown = 0
        self._oom_kills = crash_report.oom_kills()
        self._start(settings, others)
        self.pid = self._process.pid

    def _start(self, settings: Settings, others: Sequence[str]) -> None:
        group = self.group
        self.control, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.control.setblocking(False)
        memory = Ledger.create()
        read, self._write = os.pipe()
        fds = theirs.fileno(), memory, read, self._write
        order = Order(
            app=settings.app,
            wid=self.wid,
            timeout=settings.timeout,
            queues=group.queues,
            others=tuple(others),
            pool=group.pool,
            slots=group.slots,
            max_jobs=settings.max_jobs,
            control=fds[0],
            ledger=memory,
            pipe=(read, self._write),
            supervisor=os.getpid(),
            log_level=settings.log_level,
            log_format=logformat.resolve_format(settings.log_format),
        )
        # gevent must patch the standard library before anything is imported.
        patched = ["gevent.monkey", "--module"] if group.pool == "greenlets" else []
        command = [sys.executable, "-P", "-m", *patched, MODULE, msgspec.json.encode(order).decode()]
        environment = {**os.environ, messages.BROKER_VARIABLE: settings.broker} if settings.broker else None
        self._process = subprocess.Popen(
            command, stderr=subprocess.PIPE, pass_fds=fds, start_new_session=True, env=environment
        )
        assert self._process.stderr is not None
        self.stderr = self._process.stderr.fileno()
        os.set_blocking(self.stderr, False)
        self.exit = _watch_exit(self._process.pid)
        self.ledger, self._pipe = Ledger(memory), Pipe(read, self._write)
        theirs.close()
        os.close(memory)
        os.close(read)

    # --- what it says ---

    def hear(self) -> messages.FromChild | None:
        """When there is something. None: that was all."""
        try:
            packet = self.control.recv(messages.PACKET_MAX)
        except ConnectionResetError:
            return None
        return messages.from_child(packet) if packet else None

    def read_stderr(self) -> bytes:
        """What there is; its last lines are kept."""
        try:
            data = os.read(self.stderr, CHUNK)
        except BlockingIOError:
            return b""
        self.tail.feed(data)
        return data

    # --- what it is told ---

    def introduce(self, brokers: Brokers) -> Keeper:
        """It has loaded the App, and these are its brokers. When the broker knows of it, it begins to work."""
        self.keeper = Keeper(
            brokers,
            self.wid,
            self.pid,
            self._timeout,
            lambda: crash_report.memory_of(self.pid) // 1024,
            lambda jid: messages.send(self.control, Cancelled(jid)),
        )
        return self.keeper

    def stop(self) -> None:
        """It ends when the jobs it has begun have ended."""
        if not self.stop_requested:
            self.stop_requested = True
            if self.works:
                messages.send(self.control, Stop())
            else:
                self.kill(STOPPED)  # it has not begun to work

    def kill(self, verdict: Verdict) -> None:
        if self.killed is None:
            self.killed = verdict
            os.kill(self.pid, signal.SIGKILL)

    # --- what is seen of it ---

    @property
    def is_busy(self) -> bool:
        """Jobs have come within the last second."""
        return self.ledger.times[OVERDUE] > time.monotonic() - 1.0

    def idle_seconds(self, now: float) -> float:
        """Since it ran a job or was given an answer when it asked for one."""
        return now - max(self._busy_at, self.ledger.times[FETCHED])

    def is_stuck(self, now: float) -> bool:
        """If the broker is there."""
        return self.works and self.idle_seconds(now) > STUCK

    def look(self, now: float) -> None:
        if self.killed is not None or self.keeper is None:
            return
        if not self.works and self.keeper.heard is not None:
            self.works = True
            self.ledger.times[FETCHED] = now
            messages.send(self.control, Work())
        if self.ledger.times[OVERDUE] < now and (places := self._pipe.take_back()):
            self._give_back(places, self.keeper)
        for place in self.ledger.places(RUNNING):
            self._busy_at = now
            if now >= self.ledger.ends[place]:
                self._remind(self.ledger.read(place), now - self.ledger.ends[place], self.keeper)

    def _give_back(self, places: list[int], keeper: Keeper) -> None:
        """A job takes longer than others did. Those behind it need not wait for its end."""
        jobs = [self.ledger.read(place) for place in places]
        keeper.report(Report(released=[Released(job.jid, job.token) for job in jobs]))
        for place in places:
            self.ledger.states[place] = FREE

    def _remind(self, job: Entry, seconds: float, keeper: Keeper) -> None:
        """Its time has been over for so long."""
        if self._late.get(job.place) != job.token:
            self._late[job.place] = job.token
            keeper.prolong(job.jid, self._cleanup)
            os.kill(self.pid, TIME_OVER)
        elif seconds >= self._cleanup + STACK_SECONDS:
            why = f"it went on for {self._cleanup:g} s after its time was over"
            self.kill(Verdict("HardTimeLimit", why, guilty=job.place))
        elif seconds >= self._cleanup and self._shown != job.token:
            self._shown = job.token
            os.kill(self.pid, SHOW_STACKS)

    # --- its end ---

    def account(self) -> Ending:
        """It has ended: the broker hears of its jobs, and whoever runs this how it was."""
        _, status, usage = os.wait4(self.pid, 0)
        self._process.returncode = os.waitstatus_to_exitcode(status)
        running = [self.ledger.read(place) for place in self.ledger.places(RUNNING)]
        verdict = self.killed
        if verdict is None:
            kills = crash_report.oom_kills() - self._oom_kills
            verdict = Verdict(*crash_report.how_it_ended(self._process.returncode, usage.ru_maxrss, kills), crash=True)
        blamed = [job for job in running if verdict.blames and verdict.guilty in (None, job.place)]
        if self.keeper is not None:
            done = [self.ledger.read(place) for place in self.ledger.places(DONE)]
            failed = [
                Failed(job.jid, job.token, verdict.errtype, verdict.why, self.tail.lines(), crash=verdict.crash)
                for job in blamed
            ]
            # What else it had, the broker gives to others when it hears that the child has ended.
            matters = self.ledger.count(FREE) < PLACES
            self.keeper.report(Report([Done(job.jid, job.token) for job in done], failed, last=True, matters=matters))
        counts = self.ledger.counts.tolist()
        self._close()
        return Ending(self._process.returncode, verdict, running, counts)

    def _close(self) -> None:
        self.control.close()
        self._pipe.close()
        os.close(self._write)
        os.close(self.exit)
        assert self._process.stderr is not None
        self._process.stderr.close()
