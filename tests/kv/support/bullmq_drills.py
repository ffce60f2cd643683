"""Applies an event to a cluster while BullMQ's producer and workers use it through ioredis, with default settings."""

import contextlib
import itertools
import subprocess
import threading
import time
import uuid
from collections import Counter
from collections.abc import Mapping
from typing import NamedTuple

from tests.kv.support.cluster_events import KEY, Cluster, Event
from tests.support import node
from tests.support.waiting import eventually

PRIMARIES = 3
WORKERS = 4
PAUSE_SECONDS = 0.05
RESUME_SECONDS = 75
"""BullMQ gives a reconnection 30 s, and takes up to 60 s to hand out a stalled job again."""


class JobOutcome(NamedTuple):
    accepted: int
    lost: int
    """Accepted jobs that never ran."""
    repeated: int
    stalled_workers: int
    """Workers that ran no new job within RESUME_SECONDS after the cluster had recovered."""
    resume_seconds: float
    messages: Counter[str]
    """The errors that the programs have printed."""


class Program:
    """A producer or a worker, and the numbers of the jobs that it has added or run."""

    def __init__(self, role: str, environment: Mapping[str, str]) -> None:
        self.jobs: list[int] = []
        self.messages = Counter[str]()
        self.process = subprocess.Popen(
            node.command("bullmq_jobs.js", role),
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self) -> None:
        assert self.process.stdout
        for line in self.process.stdout:
            if line.startswith(("accepted ", "ran ")):
                self.jobs.append(int(line.split()[1]))
            else:
                self.messages[line.strip()] += 1

    def has_passed(self, job: int) -> bool:
        return max(self.jobs, default=-1) > job

    def close(self) -> None:
        self.process.kill()
        self.process.wait()


def feed(producer: Program, stop: threading.Event) -> None:
    """Give the producer one job at a time, so that it builds no backlog during a fault."""
    for number in itertools.count():
        print(number, file=producer.process.stdin, flush=True)
        while True:
            if stop.wait(PAUSE_SECONDS):
                return
            if producer.has_passed(number - 1):
                break


def start_cluster(cluster: Cluster) -> None:
    cluster.start(PRIMARIES)


def run_job_drill(cluster: Cluster, event: Event) -> JobOutcome:
    """Apply `event` to the node of a new queue, and wait until each worker runs new jobs again."""
    settings = {"KV_NODES": " ".join(cluster.addresses), "KV_PREFIX": f"{{{KEY}}}{uuid.uuid4()}"}
    environment = node.environment() | cluster.client_environment | settings
    with contextlib.ExitStack() as stack:
        roles = ["producer", *["worker"] * WORKERS]
        programs = [stack.enter_context(contextlib.closing(Program(role, environment))) for role in roles]
        producer, *workers = programs
        stop = threading.Event()
        stack.callback(stop.set)
        threading.Thread(target=feed, args=(producer, stop), daemon=True).start()
        eventually(lambda: all(worker.jobs for worker in workers), "each worker's first job", RESUME_SECONDS)

        event(cluster)
        cluster.wait_until_healthy()
        healed_at = time.monotonic()
        last_job = producer.jobs[-1]
        with contextlib.suppress(AssertionError):  # The outcome counts the workers that remain.
            eventually(lambda: all(worker.has_passed(last_job) for worker in workers), seconds=RESUME_SECONDS)
        resume_seconds = time.monotonic() - healed_at
        stalled_workers = sum(not worker.has_passed(last_job) for worker in workers)

        stop.set()
        accepted = set(producer.jobs)

        def count_runs() -> Counter[int]:
            return Counter(job for worker in workers for job in worker.jobs)

        with contextlib.suppress(AssertionError):
            eventually(lambda: accepted <= count_runs().keys(), seconds=RESUME_SECONDS)
        runs = count_runs()
    return JobOutcome(
        accepted=len(accepted),
        lost=len(accepted - runs.keys()),
        repeated=runs.total() - len(runs),
        stalled_workers=stalled_workers,
        resume_seconds=resume_seconds,
        messages=sum((program.messages for program in programs), Counter()),
    )
