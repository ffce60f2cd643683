"""Compare the job rates of Celery and BullMQ on the key-value server and on Redis. A ratio above 1 favors fastcore.

usage: python -m perf.load.kv.job_throughput [--jobs N] [--pairs N] [--only NAMES] [--directory DIR]

Both servers sync each write before they reply (Redis: appendfsync always). One producer enqueues the jobs one at a
time, and then one worker process runs them. Celery prefetches 64 jobs, and BullMQ runs 1 or 50 concurrently. The rates
exclude the start of the processes. "End to end" divides the jobs by the time of both phases.

The server has one core and the library another. The library is often the limit, so the server's CPU time is reported.
"""

import argparse
import subprocess
import tempfile
import threading
import time
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial
from importlib.metadata import version
from pathlib import Path

import redis

from perf.load.kv import standalone
from perf.load.kv.job_failover import LIBRARIES
from perf.load.tasks import servers
from perf.support import loadlib, programs
from perf.support.loadlib import ROOT, Service
from tests.support import node

PHASE_TIMEOUT = 600
CELERY = LIBRARIES["celery"]
BULLMQ = LIBRARIES["bullmq"]
SCENARIOS = {
    "celery": ([*CELERY.producer, "--no-ledger"], [*CELERY.worker, "--concurrency=1", "--prefetch-multiplier=64"]),
    "bullmq": (BULLMQ.producer, BULLMQ.worker),
    "bullmq-50": (BULLMQ.producer, [*BULLMQ.worker, "50"]),
}


def seconds_per_job(command: Sequence[str], server: Service, word: str, jobs: int) -> float:
    """Run a producer or worker until `jobs` lines of its output have started with `word`; return their mean spacing."""
    environment = {**node.environment(), "KV_URL": f"redis://127.0.0.1:{server.port}"}
    pinned = ["taskset", "-c", str(loadlib.LOAD_CORE), *command]
    times = []
    other = ""
    with tempfile.TemporaryFile("w+") as numbers:
        numbers.writelines(f"{number}\n" for number in range(jobs))
        numbers.seek(0)
        pipes = {"stdin": numbers, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        with subprocess.Popen(pinned, cwd=ROOT, env=environment, text=True, **pipes) as process:
            client = Service(word, pinned, 0, process=process)
            watchdog = threading.Timer(PHASE_TIMEOUT, loadlib.kill, [client])
            watchdog.start()
            try:
                for line in process.stdout:
                    if not line.startswith(f"{word} "):
                        other = (other + line)[-2000:]
                        continue
                    times.append(time.monotonic())
                    if len(times) == jobs:
                        return (times[-1] - times[0]) / (jobs - 1)
            finally:
                watchdog.cancel()
                loadlib.kill(client)
    raise RuntimeError(f"{' '.join(command)} on {server.name} stopped after {len(times)} of {jobs} jobs:\n{other}")


def measure(scenario: str, jobs: int, server: Service) -> dict[str, float]:
    with redis.Redis(port=server.port) as client:
        client.flushall()
    producer, worker = SCENARIOS[scenario]
    cpu = loadlib.cpu_seconds(server.pid)
    enqueue = seconds_per_job(producer, server, "accepted", jobs)
    run = seconds_per_job(worker, server, "ran", jobs)
    cpu = max(loadlib.cpu_seconds(server.pid) - cpu, 1 / loadlib.TICKS)
    return {
        "jobs enqueued/s": 1 / enqueue,
        "jobs run/s": 1 / run,
        "jobs/s end to end": 1 / (enqueue + run),
        "jobs per server CPU-second": jobs / cpu,
    }


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--jobs", type=int, default=2000, help="jobs in one run (2000)")
    parser.add_argument("--pairs", type=int, default=loadlib.PAIRS, help="interleaved runs of each contender (11)")
    loadlib.add_only_option(parser, SCENARIOS)
    parser.add_argument("--directory", type=Path, default=ROOT / "build", help="parent of the data directories")
    args = parser.parse_args(argv)
    if args.jobs < 2:
        parser.error("--jobs must be at least 2")
    programs.require("redis-server", "node", "npm")
    script = ["node", "-p", "require('bullmq/package.json').version"]
    bullmq = subprocess.check_output(script, env=node.environment(), text=True).strip()
    versions = {"celery": version("celery"), "bullmq": bullmq, "node": loadlib.version("node", "--version")}
    args.directory.mkdir(exist_ok=True)
    print(loadlib.HEADER)
    for scenario in args.only:
        with tempfile.TemporaryDirectory(dir=args.directory) as name, ExitStack() as stack:
            services = [standalone.ours(Path(name), durable=True), servers.redis(Path(name), synced=True)]
            for service in services:
                stack.enter_context(loadlib.running(service, Path(name)))
            measured = loadlib.interleave(services, args.pairs, partial(measure, scenario, args.jobs))
        rows = [
            loadlib.row(f"{scenario} (peer: redis)", unit, *([run[unit] for run in runs] for runs in measured.values()))
            for unit in measured["fastcore"][0]
        ]
        print(*rows, sep="\n", flush=True)
        loadlib.write_results(f"kv-jobs: {scenario}", rows, measured, versions)


if __name__ == "__main__":
    main()
