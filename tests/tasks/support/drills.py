"""A queue with workers under steady traffic, on fastcore or on Celery, for the drills in tests/tasks/chaos."""

import contextlib
import os
import re
import subprocess
import sys
import threading
import time
import traceback
import urllib.request
import uuid
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterator
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple

import celery

from fastcore_client import Job
from fastcore_client.client import Client
from tests.support.chaos_report import FaultCounts, Report
from tests.support.ports import free_ports
from tests.support.processes import descendants, kill_tree
from tests.support.redis_server import RedisServer
from tests.support.waiting import SECONDS, eventually
from tests.tasks.support.broker_process import BrokerProcess

INTERVAL = 0.02  # Seconds between the jobs of the steady traffic.
SLOW_SECONDS = 5.0  # A job is slow if it ends later than this after its enqueue call began.

TASKS = """
import time

def finish(number):
    with open("finished", "a") as file:
        file.write(f"{number} {time.monotonic()}\\n")

@app.task(name="work")
def work(number, seconds=0):
    time.sleep(seconds)
    finish(number)

@app.task(name="leak")
def leak(number, kept=[]):
    kept.append(b"x" * (10 << 20))
    time.sleep(0.05)
    finish(number)

@app.task(name="noop")
def noop():
    pass
"""
OLD_RELEASE = """
@app.task(name="report")
def report(number):
    finish(number)
"""
NEW_RELEASE = """
@app.task(name="report")
def report(number, format="pdf"):
    finish(number)

@app.task(name="added")
def added(number):
    finish(number)
"""


class Counts(NamedTuple):
    acknowledged: int
    failed: int
    """Enqueue calls that raised an exception."""
    slow: int
    lost: int
    """Acknowledged jobs that never finished."""
    duplicated: int


class Queue(ABC):
    """A broker and its workers, all with default settings but for two processes per worker."""

    name: str

    def __init__(self, directory: Path, stack: contextlib.ExitStack):
        self.directory = directory / self.name
        self._stack = stack
        self.directory.mkdir()
        (self.directory / "finished").touch()
        self._sent: dict[int, float] = {}
        self._failed = 0
        self._numbers = iter(range(sys.maxsize))

    @abstractmethod
    def _header(self) -> str:
        """Return the code that defines `app`."""

    @abstractmethod
    def _worker_arguments(self, module: str, max_megabytes: int | None) -> list[str]: ...

    @abstractmethod
    def _send(self, task: str, number: int, kwargs: dict[str, Any]) -> None: ...

    @abstractmethod
    def is_idle(self) -> bool:
        """Return whether no job of the default queue is waiting or running."""

    def start_worker(
        self, module: str = "shop", tasks: str = "", max_megabytes: int | None = None
    ) -> "subprocess.Popen[bytes]":
        """Start a worker for TASKS and the code `tasks`, and wait until some worker has run a job."""
        (self.directory / f"{module}.py").write_text(self._header() + TASKS + tasks)
        command = [sys.executable, "-m", *self._worker_arguments(module, max_megabytes), "--concurrency=2"]
        with (self.directory / "log").open("ab") as log:
            worker = subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log)
        self._stack.enter_context(worker)
        self._stack.callback(lambda: worker.poll() is None and kill_tree(worker.pid))
        self.wait_for(self.send("work"))
        return worker

    @property
    def log(self) -> str:
        return (self.directory / "log").read_text()

    def send(self, task: str, **kwargs: Any) -> int:
        """Enqueue a job, count it, and return its number."""
        number = next(self._numbers)
        started = time.monotonic()
        try:
            self._send(task, number, kwargs)
            self._sent[number] = started
        except Exception:
            traceback.print_exc()  # pytest shows it if the drill fails.
            self._failed += 1
        return number

    @contextlib.contextmanager
    def traffic(self, task: str = "work", interval: float = INTERVAL, **kwargs: Any) -> Iterator[None]:
        """Enqueue a job every `interval` seconds while the block runs."""
        stopped = threading.Event()

        def produce() -> None:
            while not stopped.is_set():
                self.send(task, **kwargs)
                stopped.wait(interval)

        thread = threading.Thread(target=produce)
        thread.start()
        try:
            yield
        finally:
            stopped.set()
            thread.join()

    def finished(self) -> list[tuple[int, float]]:
        rows = (line.split() for line in (self.directory / "finished").read_text().split("\n")[:-1])
        return [(int(number), float(at)) for number, at in rows]

    def longest_pause(self, since: float) -> float:
        """Return the most seconds in which no job has finished, from a monotonic time until now."""
        ends = sorted(at for _, at in self.finished() if at > since)
        return max(later - earlier for earlier, later in pairwise([since, *ends, time.monotonic()]))

    def wait_for(self, number: int) -> None:
        assert number in self._sent, "the job could not be enqueued"
        eventually(lambda: number in dict(self.finished()), f"job {number} on {self.name}", 3 * SECONDS)

    def recover(self, scenario: str, report: Report) -> Counts:
        """Wait until the queue is idle and runs a new job, and report what has happened to all jobs."""
        eventually(self.is_idle, f"{self.name} to work off its jobs", 5 * SECONDS)
        self.wait_for(self.send("work"))
        eventually(self.is_idle, f"{self.name} to become idle")
        runs = Counter(number for number, _ in self.finished())
        ends = dict(self.finished())
        slow = sum(ends.get(number, 0) - started > SLOW_SECONDS for number, started in self._sent.items())
        lost = len(self._sent.keys() - runs.keys())
        duplicated = sum(count > 1 for count in runs.values())
        label = f"{scenario} ({self.name}: {self._failed} failed, {slow} slow)"
        report(FaultCounts("tasks", label, 1, len(self._sent), lost, duplicated))
        return Counts(len(self._sent), self._failed, slow, lost, duplicated)


class Fastcore(Queue):
    """Clients get the addresses of all `brokers`, which need a shared store in `settings` if there are several."""

    name = "fastcore"

    def __init__(self, directory: Path, stack: contextlib.ExitStack, settings: str = "", brokers: int = 1):
        super().__init__(directory, stack)
        self.brokers: list[BrokerProcess] = []
        for _ in range(brokers):
            self.brokers.append(BrokerProcess(self.directory / "data", settings))
            stack.callback(self.brokers[-1].kill)
        self.broker = self.brokers[0]
        """The broker that is the leader at first, and that clients use until it fails."""
        self._url = ",".join(f"tcp://127.0.0.1:{broker.port}" for broker in self.brokers)
        self.client = stack.enter_context(Client(self._url))
        self._health_ports: list[int] = []

    def _header(self) -> str:
        return f"from fastcore_client import App\napp = App({self._url!r})\n"

    def _worker_arguments(self, module: str, max_megabytes: int | None) -> list[str]:
        self._health_ports += free_ports(1)
        limit = [f"--max-memory={max_megabytes}MB"] if max_megabytes else []
        return ["fastcore_client", "worker", f"{module}:app", f"--health=127.0.0.1:{self._health_ports[-1]}", *limit]

    def _send(self, task: str, number: int, kwargs: dict[str, Any]) -> None:
        self.client.push(Job(jid=str(uuid.uuid4()), jobtype=task, args=[number], custom={"kwargs": kwargs}))

    def is_idle(self) -> bool:
        return not self.metric('fastcore_tasks_queue_jobs{queue="default"')

    def fill(self, queue: str, count: int) -> None:
        """Enqueue `count` jobs that do nothing and are not counted."""
        with Client(self._url) as client:
            for first in range(0, count, 1000):
                ids = (str(uuid.uuid4()) for _ in range(min(1000, count - first)))
                jobs = [Job(jid=jid, jobtype="noop", args=[], queue=queue) for jid in ids]
                assert not client.push_many(jobs)

    def metric(self, prefix: str) -> float:
        """Return the sum of the samples that start with `prefix`, of the broker or of the newest worker."""
        port = self._health_ports[-1] if prefix.startswith("fastcore_worker") else self.broker.control
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=SECONDS) as response:
            return sum(map(float, re.findall(rf"^{re.escape(prefix)}\S* (\S+)$", response.read().decode(), re.M)))


class Bridge(Fastcore):
    """Celery's tasks on our broker and worker. The producer has the tasks of the newest release."""

    name = "bridge"

    def __init__(self, directory: Path, stack: contextlib.ExitStack, settings: str = "", brokers: int = 1):
        super().__init__(directory, stack, settings, brokers)
        namespace: dict[str, Any] = {"__name__": "producer"}
        # Celery would otherwise add the tasks to every later application of this process.
        tasks = (TASKS + NEW_RELEASE).replace("@app.task(", "@app.task(shared=False, ")
        exec(self._header() + tasks, namespace)  # noqa: S102
        self._app = stack.enter_context(namespace["app"])
        self._app.set_default()

    def _header(self) -> str:
        url = self._url.replace("tcp:", "fastcore:").replace(",", ";")
        return f"from celery import Celery\napp = Celery(broker={url!r}, task_default_queue='default')\n"

    def _send(self, task: str, number: int, kwargs: dict[str, Any]) -> None:
        self._app.tasks[task].delay(number, **kwargs)


class Celery(Queue):
    name = "Celery"

    def __init__(self, directory: Path, stack: contextlib.ExitStack):
        super().__init__(directory, stack)
        self.redis = stack.enter_context(contextlib.closing(RedisServer(self.directory)))
        self._client = self.redis.client()
        self._app = stack.enter_context(celery.Celery(broker=self.redis.url, set_as_current=False))
        stack.callback(self._app.pool.force_close_all)

    def _header(self) -> str:
        return f"from celery import Celery\napp = Celery(broker={self.redis.url!r})\n"

    def _worker_arguments(self, module: str, max_megabytes: int | None) -> list[str]:
        limit = [f"--max-memory-per-child={max_megabytes << 10}"] if max_megabytes else []
        return ["celery", "-A", module, "worker", f"--hostname={module}", *limit]

    def _send(self, task: str, number: int, kwargs: dict[str, Any]) -> None:
        self._app.send_task(task, [number], kwargs)

    def is_idle(self) -> bool:
        """Celery acknowledges a job before it runs, so only its workers know whether one is running."""
        return not self._client.exists("celery", "unacked") and not any(
            (self._app.control.inspect().active() or {}).values()
        )


def resident_megabytes(pid: int) -> list[int]:
    """Return the resident memory of each descendant of a process."""
    found = []
    for member in descendants(pid):
        with contextlib.suppress(OSError):
            found.append(int(Path(f"/proc/{member}/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE") >> 20)
    return found


def sample(seconds: float, measure: Callable[[], float]) -> float:
    """Let an event last for `seconds`, and return the highest value that `measure` has meanwhile."""
    until = time.monotonic() + seconds
    highest = measure()
    while time.monotonic() < until:
        time.sleep(0.05)
        highest = max(highest, measure())
    return highest
