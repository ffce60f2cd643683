"""The process that starts children, watches them and speaks for them. It runs nothing of the App, so no task can keep
it from its work."""

import contextlib
import logging
import random
import selectors
import signal
import ssl
import time
from collections import Counter

from fastcore.tasks._internal.address import Address, describe
from fastcore.tasks._worker import crash_report
from fastcore.tasks._worker.child_handle import STOPPED, Ending, Process, Verdict
from fastcore.tasks._worker.file_watcher import Files
from fastcore.tasks._worker.heartbeat import Keeper
from fastcore.tasks._worker.job_table import FREE, PLACES
from fastcore.tasks._worker.messages import NOT_LOADED, Last, Ready
from fastcore.tasks._worker.settings import Group, Settings

log = logging.getLogger("fastcore.tasks.worker")

BUSY_TICK, CALM_TICK = 0.02, 0.2
"""Seconds between looks at children: with jobs that may have to be taken back, and without."""
CARE_SECONDS = 1.0  # between looks at memory and at the broker
LINGER = 10.0  # for a child to end that has nothing left to do
PAUSES = 1.0, 30.0  # before a child is started whose predecessor could not load the App
LAST_WORDS = 100  # pieces of a dead child's standard error: what it has started may go on writing there
PARTIAL_LINE_SECONDS = 0.1  # How long an incomplete line, such as a progress bar, waits for its newline.
FAREWELL = 5.0  # in which the last reports must reach the broker


class Team:
    """The children of a group, and what they said of it."""

    def __init__(self, group: Group):
        self.group = group
        self.size = max(1, group.least)
        self.queues = group.queues
        self.brokers: list[Address] = []
        self.working = 0
        self.failures = 0
        self.next_start = 0.0

    @property
    def name(self) -> str:
        return ",".join(self.queues) or "queues of the App"


class Supervisor:
    """Raises OSError: a file is missing, or no certificate."""

    def __init__(self, settings: Settings, children_max: int):
        self.settings = settings
        self._children_max = children_max
        """Includes the children that are being replaced, because they still hold file descriptors."""
        self.teams = [Team(group) for group in settings.groups]
        self.children: list[Process] = []
        self.endings: Counter[str] = Counter()
        """Of children, by kind."""
        self.counts = [0, 0, 0]
        """Jobs done, failed and given back by children that have ended."""
        self.looked = time.monotonic()
        self._selector = selectors.DefaultSelector()
        self._signals: list[int] = []
        self._next_care = 0.0
        self._kill_at: float | None = None
        """It is stopping; then what still runs is killed."""
        self._status = 0
        self._keepers: list[Keeper] = []
        """Includes those of exited children, until their last reports are sent."""
        self._tls = ssl.create_default_context(cafile=settings.ca)
        if settings.certificate is not None:
            self._tls.load_cert_chain(settings.certificate)
        self._files = Files() if settings.reload else None
        self.is_silent = False
        """The broker does not answer."""
        self._troubles: set[str] = set()

    def run(self) -> int:
        """Supervise the children until shutdown, and return the exit status."""
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, lambda number, _: self._signals.append(number))
        while self._kill_at is None or self.children:
            self._listen()
            self._obey()
            now = self.looked = time.monotonic()
            for child in self.children:
                child.look(now)
            if now >= self._next_care:
                self._next_care = now + CARE_SECONDS
                self._care(now)
            if self._kill_at is None:
                for team in self.teams:
                    self._resize(team, now)
            elif now >= self._kill_at:
                for child in self.children:
                    child.kill(STOPPED)
        give_up = time.monotonic() + FAREWELL
        for keeper in self._keepers:
            if keeper.owes or keeper.is_heard(time.monotonic()):
                keeper.join(max(0.0, give_up - time.monotonic()))
        return self._status

    def renew(self, why: str) -> None:
        """Each child goes when another is there in its place."""
        log.info("%s: all children are replaced", why)
        for child in self.children:
            child.leaving = child.leaving or why
        for team in self.teams:
            team.next_start = 0.0

    def _stop(self, grace: float) -> None:
        """Jobs that run have so many seconds."""
        self._kill_at = time.monotonic() + grace
        for child in self.children:
            child.stop()

    # --- events ---

    def _obey(self) -> None:
        while self._signals:
            number = self._signals.pop(0)
            if self._kill_at is not None:
                self._stop(0.0)
            elif number == signal.SIGHUP:
                self.renew("SIGHUP")
            else:
                name, grace = signal.Signals(number).name, self.settings.grace
                log.info("%s: jobs that run have %g s; a second signal ends them at once", name, grace)
                self._stop(grace)

    def _listen(self) -> None:
        is_busy = any(child.is_busy for child in self.children)
        now = time.monotonic()  # Taken before reading, so that a delay in this process does not split a line.
        for key, _ in self._selector.select(BUSY_TICK if is_busy else CALM_TICK):
            child, react = key.data
            if child in self.children and not react(child):  # it may have been buried in this very turn
                self._selector.unregister(key.fileobj)
        for child in self.children:
            if child.flush_at is not None and child.flush_at <= now:
                child.flush_at = None
                child.log.flush()

    def _hear(self, child: Process) -> bool:
        """False: that was all."""
        message = child.hear()
        if isinstance(message, Ready):
            team = self._team(child)
            team.brokers = [
                Address(host, port, path, password, self._tls if tls else None)
                for host, port, path, password, tls in message.brokers
            ]
            team.queues, team.failures = message.queues, 0
            self._keepers.append(child.introduce(team.brokers))
        elif isinstance(message, Last):
            child.leaving, child.stop_requested = f"it has had {self.settings.max_jobs} jobs", True
        return message is not None

    def _pass_on(self, child: Process) -> bool:
        """Copy the child's standard error to ours. Return False at its end."""
        data = child.read_stderr()
        child.log.write(data)
        if child.flush_at is None or b"\n" in data:
            child.flush_at = None if data.endswith(b"\n") else time.monotonic() + PARTIAL_LINE_SECONDS
        return bool(data)

    def _bury(self, child: Process) -> bool:
        for source in (child.exit, child.control, child.stderr):
            with contextlib.suppress(KeyError):  # it had said all
                self._selector.unregister(source)
        self.children.remove(child)
        for _ in range(LAST_WORDS):
            if not self._pass_on(child):
                break
        child.log.close()
        ending = child.account()
        self.counts = [sum(both) for both in zip(self.counts, ending.counts, strict=True)]
        team = self._team(child)
        if child.keeper is None and child.killed is None:
            self._not_loaded(team, ending)
        elif child.stop_requested and ending.status == 0:
            self.endings["Asked"] += 1
            log.info("child %d has ended: %s", child.pid, child.leaving or STOPPED.why)
        elif ending.verdict is STOPPED:
            self.endings["Asked"] += 1
            log.info("child %d has ended, and what it had is handed back: %s", child.pid, ending)
        else:
            self.endings[ending.verdict.errtype] += 1
            log.warning("child %d: %s", child.pid, ending)
        return True

    def _not_loaded(self, team: Team, ending: Ending) -> None:
        team.failures += 1
        pause = min(PAUSES[0] * 2 ** (team.failures - 1), PAUSES[1])
        team.next_start = time.monotonic() + pause * random.uniform(0.5, 1.0)  # noqa: S311
        self.endings["not loaded"] += 1
        log.error("%s could not be loaded: %s", self.settings.app, ending.verdict.why)
        if ending.status == NOT_LOADED and not team.brokers and not self.settings.reload:
            self._status = NOT_LOADED  # it never could: whoever started this should see it
            self._stop(0.0)

    # --- each turn ---

    def _resize(self, team: Team, now: float) -> None:
        mine = [child for child in self.children if child.group is team.group]
        staying = [child for child in mine if not child.leaving]
        while len(staying) < team.size and now >= team.next_start and len(self.children) < self._children_max:
            staying.append(self._start(team))
        if len(staying) > team.size:
            idle_first = sorted(staying, key=lambda child: child.ledger.count(FREE), reverse=True)
            for child in idle_first[: len(staying) - team.size]:
                child.leaving = "fewer are needed"
        going = [child for child in mine if child.leaving and not child.stop_requested]
        team.working = sum(child.works for child in staying if not child.leaving)
        for child in going[: max(0, team.working + len(going) - team.size)]:
            child.stop()

    def _start(self, team: Team) -> Process:
        others = [queue for other in self.teams if other is not team for queue in other.group.queues]
        child = Process(self.settings, team.group, others)
        self.children.append(child)
        for source, react in ((child.exit, self._bury), (child.control, self._hear), (child.stderr, self._pass_on)):
            self._selector.register(source, selectors.EVENT_READ, (child, react))
        return child

    def _team(self, child: Process) -> Team:
        return next(team for team in self.teams if team.group is child.group)

    # --- now and then ---

    def _care(self, now: float) -> None:
        self._keepers = [keeper for keeper in self._keepers if keeper.is_alive()]
        self._mind_silence(now)
        if self._files is not None and self._files.have_changed():
            self.renew("a file has changed")
        for child in self.children:
            self._weigh(child)
            if child.keeper is not None:
                self._judge(child, child.keeper, now)

    def _mind_silence(self, now: float) -> None:
        keepers = [child.keeper for child in self.children if child.keeper is not None]
        self.is_silent = bool(keepers) and not any(keeper.is_heard(now) for keeper in keepers)
        if self.is_silent:
            trouble = keepers[0].trouble or f"no answer yet from the task queue at {self.broker}"
            if trouble not in self._troubles:  # each once
                self._troubles.add(trouble)
                log.warning("%s; jobs that run go on, and are reported later", trouble)
        elif self._troubles:
            self._troubles.clear()
            log.info("the task queue at %s answers", self.broker)

    @property
    def broker(self) -> str | None:
        """The brokers' addresses for messages, or None until a child has loaded the App."""
        return next((describe(team.brokers) for team in self.teams if team.brokers), None)

    def _judge(self, child: Process, keeper: Keeper, now: float) -> None:
        """Whether it is still of use."""
        if keeper.state == "terminate" and not child.leaving:
            child.leaving = "the broker requested its termination"
        if child.stop_requested and child.ledger.count(FREE) == PLACES and child.idle_seconds(now) > LINGER:
            child.kill(Verdict("Lingered", "it had nothing left to do and did not end", blames=False))
        elif child.is_stuck(now) and keeper.is_heard(now):
            child.kill(Verdict("Stuck", "it ran no job and asked for none, though the broker was there", blames=False))

    def _weigh(self, child: Process) -> None:
        soft, hard = self.settings.max_memory, self.settings.kill_memory
        if soft is None and hard is None:
            return
        memory = crash_report.memory_of(child.pid)
        if hard is not None and memory > hard:
            child.kill(Verdict("MemoryLimit", f"its process had {memory >> 20} MB of memory", crash=True))
        elif soft is not None and memory > soft and not child.leaving:
            child.leaving = f"it has {memory >> 20} MB of memory"
