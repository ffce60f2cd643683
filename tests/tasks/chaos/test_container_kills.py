"""A job that gets its whole worker killed, as by a container's memory limit, does not take other jobs with it."""

import contextlib
import os
import signal
import sys
import time
from pathlib import Path

from fastcore_client.client import Client
from tests.support.processes import children
from tests.support.waiting import eventually
from tests.tasks.support import worker_jobs as jobs
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.worker_process import WorkerProcess

HOG_SECONDS = 1.0
HEALTHY_SECONDS = 3.0


class QuickBroker(BrokerProcess):
    """A broker with shorter delays and fixed random numbers. After the second loss, jobs wait for 0, 7 and 14 s."""

    def command_line(self) -> list[str]:
        patch = (
            "import itertools, random, sys;"
            "random.random = itertools.chain([0, 0.5, 0.99], itertools.cycle([0.001, 0.05])).__next__;"
            "from fastcore_services.tasks.core import lifecycle; lifecycle.LAST_LOSS_DELAY_SECONDS = 126;"
            "from fastcore_services.cli.main import main; sys.exit(main())"
        )
        return [sys.executable, "-c", patch, "tasks", "-c", str(self.file)]


def kill_container(worker: WorkerProcess) -> None:
    worker.process.send_signal(signal.SIGSTOP)  # The supervisor must not get to report its children's deaths.
    processes = [worker.process.pid]
    for pid in processes:
        processes += children(pid)
    for pid in processes:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    worker.wait()


def test_only_the_job_that_kills_its_container_dies(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        broker = QuickBroker(tmp_path / "data")
        stack.callback(broker.stop)
        stack.enter_context(jobs.app.using(stack.enter_context(Client(f"tcp://127.0.0.1:{broker.port}"))))
        worker = WorkerProcess(broker.port, tmp_path / "ran", "--concurrency", "3")
        stack.callback(lambda: kill_container(worker))
        eventually(lambda: len(broker.get("/workers")) == 3)
        hog = jobs.work.enqueue("hog", 1000)
        for name in "ab":
            jobs.work.enqueue(name, HEALTHY_SECONDS)
        for runs in range(1, 6):
            eventually(lambda runs=runs, worker=worker: " ".join(worker.lines()).count("begins hog") == runs)
            time.sleep(HOG_SECONDS)
            kill_container(worker)
            worker = WorkerProcess(broker.port, tmp_path / "ran", "--concurrency", "3")
        eventually(lambda: broker.counts().keys() == {"dead"})
        assert [job["jid"] for job in broker.get("/jobs?state=dead")] == [hog.id]
        assert [line for line in worker.lines() if "hog" in line] == ["begins hog False", *["begins hog True"] * 4]
        assert {"ends a", "ends b"} <= set(worker.lines())
