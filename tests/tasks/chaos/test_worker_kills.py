"""Every job runs although children, supervisors and brokers are randomly killed, suspended and restarted.

FASTCORE_SOAK_SECONDS sets the duration.
"""

import contextlib
import os
import random
import signal
import time
from collections import Counter
from pathlib import Path

import pytest

from fastcore_client.client import Client
from tests.support.chaos_report import FaultCounts, Report
from tests.tasks.support import worker_jobs as jobs
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.worker_fixtures import SINGLE_PROCESS, wait_until_empty
from tests.tasks.support.worker_process import WorkerProcess

SECONDS = float(os.environ.get("FASTCORE_SOAK_SECONDS", "8"))
POOLS = {"processes": 2, "threads": 4, "greenlets": 50, "asyncio": 50}
"""The concurrency of each pool. Each pool has its own queue."""


class Chaos:
    def __init__(self, directory: Path, rng: random.Random):
        self.broker = BrokerProcess(directory / "data", "limits: {crashes: 1000}\n")
        self._ran = directory / "ran"
        self._rng = rng
        self._flags = [f"--queue={pool}={pool}:{n}" for pool, n in POOLS.items()]
        self.start_worker()
        self.done: Counter[str] = Counter()

    def start_worker(self) -> None:
        self.worker = WorkerProcess(
            self.broker.port, self._ran, *SINGLE_PROCESS, "--heartbeat-timeout", "3s", *self._flags
        )

    def signal_child(self) -> None:
        children = sorted(self.worker.children())
        if children:
            child = self._rng.choice(children)
            with contextlib.suppress(ProcessLookupError):
                os.kill(child, self._rng.choice([signal.SIGKILL, signal.SIGSEGV, signal.SIGSTOP]))
                time.sleep(self._rng.random())
                os.kill(child, signal.SIGCONT)

    def kill_worker(self) -> None:
        self.worker.process.kill()
        self.worker.wait()
        self.start_worker()

    def stop_worker(self) -> None:
        self.worker.stop()
        self.start_worker()

    def reload_children(self) -> None:
        if self.worker.children():  # Until it has children, the supervisor may lack a SIGHUP handler.
            self.worker.process.send_signal(signal.SIGHUP)

    def kill_broker(self) -> None:
        self.broker.kill()
        self.broker.start()

    def pause(self) -> None:
        time.sleep(1)

    def inject_random_fault(self) -> None:
        weights = {self.signal_child: 6, self.kill_worker: 2, self.stop_worker: 1, self.reload_children: 1}
        weights |= {self.kill_broker: 1, self.pause: 6}
        (fault,) = self._rng.choices(list(weights), list(weights.values()))
        self.done[fault.__name__] += 1
        fault()


@pytest.mark.timeout(int(SECONDS) + 120)
@pytest.mark.parametrize("seed", [1])
def test_no_job_is_lost_when_workers_and_broker_are_killed(seed: int, tmp_path: Path, report: Report) -> None:
    rng = random.Random(seed)
    chaos = Chaos(tmp_path, rng)
    sent = 0
    with Client(f"tcp://127.0.0.1:{chaos.broker.port}", timeout=60) as client, jobs.app.using(client):
        until = time.monotonic() + SECONDS
        while time.monotonic() < until:
            count = rng.randrange(1, 500)
            queue = rng.choice(list(POOLS))
            jobs.quick.options(queue=queue).enqueue_many([(n,) for n in range(sent, sent + count)])
            sent += count
            chaos.inject_random_fault()
        wait_until_empty(chaos.broker)
    lines = Counter(chaos.worker.lines())
    chaos.worker.end()
    chaos.broker.stop()
    print(f"{sent} jobs, {dict(Counter(lines.values()))} by how often they ran; {dict(chaos.done)}")
    expected = {f"quick {n}" for n in range(sent)}
    faults = chaos.done.total() - chaos.done["pause"]
    repeated = sum(count > 1 for count in lines.values())
    report(FaultCounts("tasks", "workers and broker killed", faults, sent, len(expected - set(lines)), repeated))
    assert set(lines) == expected
