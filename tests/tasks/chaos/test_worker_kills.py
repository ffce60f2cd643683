"""Children, supervisors and brokers are killed, stopped and told to go at random: each job runs, and hardly one twice.

FASTCORE_SOAK_SECONDS makes it longer.
"""

import contextlib
import os
import random
import signal
import time
from collections import Counter
from pathlib import Path

import pytest

from fastcore.tasks.client import Client
from tests.support.tasks import worker_jobs as jobs
from tests.support.tasks.broker_process import BrokerProcess
from tests.support.tasks.worker_fixtures import ONE, done
from tests.support.tasks.worker_process import WorkerProcess

SECONDS = float(os.environ.get("FASTCORE_SOAK_SECONDS", "8"))
POOLS = {"processes": 2, "threads": 4, "greenlets": 50, "asyncio": 50}
"""Each has a queue of its own, and so many jobs at a time."""


class Chaos:
    def __init__(self, folder: Path, dice: random.Random):
        self.broker = BrokerProcess(folder / "data", "limits: {crashes: 1000}\n")
        self._ran, self._dice = folder / "ran", dice
        self._flags = [f"--queue={pool}={pool}:{n}" for pool, n in POOLS.items()]
        self.start_worker()
        self.done: Counter[str] = Counter()

    def start_worker(self) -> None:
        self.worker = WorkerProcess(self.broker.port, self._ran, *ONE, "--timeout", "3s", *self._flags)

    def signal_child(self) -> None:
        children = sorted(self.worker.children())
        if children:
            child = self._dice.choice(children)
            with contextlib.suppress(ProcessLookupError):
                os.kill(child, self._dice.choice([signal.SIGKILL, signal.SIGSEGV, signal.SIGSTOP]))
                time.sleep(self._dice.random())
                os.kill(child, signal.SIGCONT)

    def kill_worker(self) -> None:
        self.worker.process.kill()
        self.worker.wait()
        self.start_worker()

    def stop_worker(self) -> None:
        self.worker.stop()
        self.start_worker()

    def renew_children(self) -> None:
        if self.worker.children():  # before, a signal ends it as any program
            self.worker.process.send_signal(signal.SIGHUP)

    def kill_broker(self) -> None:
        self.broker.kill()
        self.broker.start()

    def one_thing(self) -> None:
        things = {self.signal_child: 6, self.kill_worker: 2, self.stop_worker: 1, self.renew_children: 1}
        things |= {self.kill_broker: 1, lambda: time.sleep(1): 6}  # type: ignore[dict-item]
        (thing,) = self._dice.choices(list(things), list(things.values()))
        self.done[thing.__name__] += 1
        thing()


@pytest.mark.timeout(int(SECONDS) + 120)
@pytest.mark.parametrize("seed", [1])
def test_no_job_is_lost(seed: int, tmp_path: Path) -> None:
    dice = random.Random(seed)
    chaos = Chaos(tmp_path, dice)
    sent = 0
    with Client(f"tcp://127.0.0.1:{chaos.broker.port}", timeout=60) as client, jobs.app.using(client):
        until = time.monotonic() + SECONDS
        while time.monotonic() < until:
            more = dice.randrange(1, 500)
            queue = dice.choice(list(POOLS))
            jobs.quick.options(queue=queue).enqueue_many([(n,) for n in range(sent, sent + more)])
            sent += more
            chaos.one_thing()
        done(chaos.broker)
    lines = Counter(chaos.worker.lines())
    chaos.worker.end()
    chaos.broker.stop()
    print(f"{sent} jobs, {dict(Counter(lines.values()))} by how often they ran; {dict(chaos.done)}")
    assert set(lines) == {f"quick {n}" for n in range(sent)}
