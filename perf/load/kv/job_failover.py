"""Count the jobs that Celery and BullMQ lose in failovers, on fastcore in replicated mode and on Redis with Sentinel.

usage: python -m perf.load.kv.job_failover [--jobs N] [--faults N] [--servers NAMES] [--libraries NAMES]

A producer and a worker with default settings connect through haproxy. The jobs are divided among the faults, which
alternate: the leader's machine is killed, or it is cut off from the other two but not from haproxy. The producer
retries until the library accepts a job, and a worker that exits is restarted. job_servers.py has the servers' settings.

  lost      Acknowledged enqueue operations that the server does not have at the end.
  dropped   Jobs that the server stored, but that never ran and are no longer queued: the library dropped them.
  queued    Jobs that have not run, but that the library will deliver again after one of its timeouts.
  repeated  Jobs that ran more than once.
  errors    Exceptions that the producer saw. exits: times that the worker exited.
  wait      The longest time until a job was accepted, in seconds.

This needs root or unprivileged user namespaces.
"""

import argparse
import itertools
import json
import math
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import redis

from fastcore_client._shared.arguments import positive
from fastcore_services.cli.commands.common import format_table
from perf.load.kv import celery_jobs
from perf.load.kv.job_servers import SERVERS, URL, Servers
from perf.support.loadlib import ROOT
from tests.support import node
from tests.support.logged_process import LoggedProcess
from tests.support.namespaces import UNSHARE
from tests.support.waiting import eventually

MODULE = "perf.load.kv.job_failover"
BEFORE_SECONDS = 1.0
FAULT_SECONDS = 6.0
AFTER_SECONDS = 1.0
"""The phases of a round, during all of which jobs arrive at a steady rate."""
RECOVERY_SECONDS = 120.0
EXIT_SECONDS = 5.0


class Result(msgspec.Struct):
    accepted: int
    lost: int
    dropped: int
    queued: int
    repeated: int
    errors: dict[str, int]
    exits: int
    wait: float


def inspect_celery(client: redis.Redis) -> tuple[set[int], set[int]]:
    messages = [json.loads(text) for text in client.lrange("celery", 0, -1)]
    messages += [json.loads(text)[0] for text in client.hvals("unacked")]
    return set(map(int, client.smembers(celery_jobs.LEDGER))), {int(each["headers"]["id"]) for each in messages}


def inspect_bullmq(client: redis.Redis) -> tuple[set[int], set[int]]:
    pipeline = client.pipeline(transaction=False)
    for key in client.scan_iter("bull:jobs:[0-9]*", count=1000, _type="hash"):
        pipeline.hmget(key, "data", "finishedOn")
    jobs = [(int(data), finished) for data, finished in pipeline.execute() if data]
    return {number for number, _ in jobs}, {number for number, finished in jobs if not finished}


class Library(NamedTuple):
    producer: Sequence[str]
    worker: Sequence[str]
    inspect: Callable[[redis.Redis], tuple[set[int], set[int]]]
    """Returns the numbers of the jobs that the server has ever stored, and of those that are still queued."""


LIBRARIES = {
    "celery": Library(
        [sys.executable, "-m", celery_jobs.__name__],
        [sys.executable, "-m", "celery", "-A", celery_jobs.__name__, "worker"],
        inspect_celery,
    ),
    "bullmq": Library(
        node.command("bullmq_jobs.js", "producer"), node.command("bullmq_jobs.js", "worker"), inspect_bullmq
    ),
}


def lines_of(process: LoggedProcess, kind: str) -> list[str]:
    """Return the rest of each line of output that starts with the word `kind`."""
    return [line[len(kind) :].strip() for line in process.log if line.startswith(f"{kind} ")]


class Trial:
    """Runs one library against one deployment."""

    def __init__(self, servers: Servers, library: Library):
        self.servers = servers
        self.library = library
        self.producer = LoggedProcess()
        self.worker = LoggedProcess()
        self._submitted = 0
        self._exits = 0
        self._lines_read = 0
        self._exit_deadline = math.inf
        self._environment = {**os.environ, "KV_URL": URL}

    def run(self, jobs: int, faults: int, settle: float) -> Result:
        self._wait_for_leader()
        self.producer.spawn(self.library.producer, env=self._environment, stdin=subprocess.PIPE, bufsize=0)
        self.worker.spawn(self.library.worker, env=self._environment)
        self._submit(1, 0)
        self._wait(lambda: lines_of(self.worker, "ran"), "the first job has run")
        kinds = itertools.cycle([self.servers.kill, self.servers.partition])
        with ThreadPoolExecutor(1) as pool:
            for number, fault in zip(range(1, faults + 1), kinds, strict=False):
                leader = self._wait_for_leader()
                seconds = BEFORE_SECONDS + FAULT_SECONDS + AFTER_SECONDS
                submitting = pool.submit(self._submit, jobs * number // faults - self._submitted, seconds)
                self._sleep(BEFORE_SECONDS)
                with fault(leader):
                    self._sleep(FAULT_SECONDS)
                submitting.result()
                self._wait(lambda: len(lines_of(self.producer, "accepted")) == self._submitted, "all are accepted")
        self._wait_for_leader()
        deadline = time.monotonic() + settle
        while (result := self._count()).queued and time.monotonic() < deadline:
            self._sleep(1)
        time.sleep(1)  # A job that is no longer queued may still be on its way to the worker's output.
        return self._count() if result.dropped else result

    def _restart_worker(self) -> None:
        """Restart the worker if it has exited, or has hung while it was exiting after a fatal error."""
        if not self._submitted:
            return
        lines = self.worker.log[self._lines_read :]
        self._lines_read += len(lines)
        if any("Unrecoverable error" in line for line in lines):
            self._exit_deadline = time.monotonic() + EXIT_SECONDS
        if self.worker.process.poll() is not None or time.monotonic() > self._exit_deadline:
            self.worker.kill()
            self._exits = self._exits + 1
            self._lines_read = len(self.worker.log)
            self._exit_deadline = math.inf
            self.worker.spawn(self.library.worker, env=self._environment)

    def _wait(self, condition: Callable[[], Any], description: str) -> Any:
        def check() -> Any:
            time.sleep(0.1)
            self._restart_worker()
            return condition()

        return eventually(check, description, RECOVERY_SECONDS)

    def _sleep(self, seconds: float) -> None:
        until = time.monotonic() + seconds
        self._wait(lambda: time.monotonic() >= until, "the end of a pause")

    def _wait_for_leader(self) -> int:
        return self._wait(lambda: self._is_proxied() and self.servers.find_leader(), "a leader with two replicas")

    @staticmethod
    def _is_proxied() -> bool:
        try:
            with redis.from_url(URL, socket_timeout=5, retry=None) as client:
                return client.ping()
        except redis.RedisError:
            return False

    def _submit(self, count: int, seconds: float) -> None:
        began = time.monotonic()
        for number in range(count):
            time.sleep(max(0.0, began + seconds * number / count - time.monotonic()))
            self._submitted += 1
            self.producer.process.stdin.write(b"%d\n" % self._submitted)

    def _count(self) -> Result:
        waits = {int(number): float(wait) for number, wait in map(str.split, lines_of(self.producer, "accepted"))}
        with redis.from_url(URL) as client:
            stored, queued = self.library.inspect(client)
        runs = Counter(map(int, lines_of(self.worker, "ran")))
        return Result(
            accepted=len(waits),
            lost=len(waits.keys() - stored),
            dropped=len(stored - queued - runs.keys()),
            queued=len(queued - runs.keys()),
            repeated=sum(count > 1 for count in runs.values()),
            errors=Counter(line[:80] for line in lines_of(self.producer, "error")),
            exits=self._exits,
            wait=max(waits.values()),
        )

    def save_logs(self) -> None:
        named = {"producer": self.producer, "worker": self.worker, "haproxy": self.servers.haproxy}
        for machine, processes in self.servers.processes.items():
            named |= {f"n{machine}-{index}": process for index, process in enumerate(processes)}
        for name, process in named.items():
            (self.servers.directory / f"{name}.log").write_text(process.log_text())


def run_trial(directory: Path, server: str, library: str, jobs: int, faults: int, settle: float) -> Result:
    """Run a trial in namespaces of its own, which no process outlives. The logs are left in `directory`."""
    unshare = [*UNSHARE, "--pid", "--fork", "--kill-child", "--mount-proc"]
    options = [f"--servers={server}", f"--libraries={library}", f"--jobs={jobs}", f"--faults={faults}"]
    command = [*unshare, sys.executable, "-m", MODULE, *options, f"--settle={settle}", f"--trial={directory}"]
    output = subprocess.run(command, cwd=ROOT, env=node.environment(), stdout=subprocess.PIPE, check=True).stdout
    return msgspec.json.decode(output, type=Result)


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--jobs", type=positive, default=10_000, help="jobs in each trial (10000)")
    parser.add_argument("--faults", type=positive, default=20, help="faults in each trial (20)")
    parser.add_argument("--servers", default=",".join(SERVERS), metavar="NAMES", help="(%(default)s)")
    parser.add_argument("--libraries", default=",".join(LIBRARIES), metavar="NAMES", help="(%(default)s)")
    parser.add_argument("--settle", type=float, default=90, metavar="SECONDS", help="final wait for queued jobs (90)")
    parser.add_argument("--directory", type=Path, default=ROOT / "build", help="parent of the data directories")
    parser.add_argument("--keep", action="store_true", help="keep the data directories and logs")
    parser.add_argument("--trial", type=Path, help=argparse.SUPPRESS)
    args = parser.parse_args(argv)
    if args.trial:
        trial = Trial(SERVERS[args.servers](args.trial), LIBRARIES[args.libraries])
        try:
            print(msgspec.json.encode(trial.run(args.jobs, args.faults, args.settle)).decode())
        finally:
            trial.save_logs()
        return
    args.directory.mkdir(exist_ok=True)
    rows = [["library", "server", *Result.__struct_fields__]]
    for library, server in itertools.product(args.libraries.split(","), args.servers.split(",")):
        directory = Path(tempfile.mkdtemp(prefix=f"jobs-{library}-{server}-", dir=args.directory.resolve()))
        result = run_trial(directory, server, library, args.jobs, args.faults, args.settle)
        print(f"{library} on {server}: {result}", flush=True)
        values = msgspec.structs.asdict(result) | {"errors": sum(result.errors.values()), "wait": f"{result.wait:.1f}"}
        rows.append([library, server, *map(str, values.values())])
        if not args.keep:
            shutil.rmtree(directory)
    print("", *format_table(rows, text_columns=2), sep="\n")


if __name__ == "__main__":
    main()
