"""Compare one Celery application on our bridge and on Redis. A ratio above 1 favors fastcore.

usage: python -m perf.load.tasks.celery_bridge [--seconds S] [--pairs N] [--only NAME ...] [--directory DIR]

Both workers have one child process and log only errors. Celery prefetches 64 tasks, and acknowledges each before it
runs. fastcore syncs enqueues and acknowledgements to disk. The servers run on one core, and the worker or producer on
another.

  noop     Tasks started from a full queue, per CPU-second of worker and broker. Redis has no persistence.
  results  The same with a Redis result backend, whose CPU time counts. Celery uses one Redis for both purposes.
  delay    Sequential calls of `delay()`, against a Redis that syncs every write and against one that does not.
"""

import argparse
import contextlib
import shutil
from dataclasses import replace
from functools import partial
from importlib.metadata import version
from pathlib import Path

from perf.load.tasks import servers
from perf.load.tasks.end_to_end import Bench, Deployment, Queue, Results, measure_backlog, queues
from perf.support import loadlib
from perf.support.loadlib import ROOT

MODULE = "with_celery"
FLAGS = ["--concurrency=1", "--log-level=error", f"perf.load.tasks.noop.{MODULE}"]
WORKER = [*loadlib.fastcore_command(), "worker", *FLAGS]
BRIDGE = Queue("fastcore", MODULE, servers.fastcore, "fastcore://127.0.0.1:{port}", WORKER, [], 10_000)
CELERY = next(queue for queue in queues(synced_peers=False) if queue.name == "celery")


def noop(bench: Bench) -> None:
    bench.compare("no-op tasks", partial(measure_backlog, seconds=bench.seconds))


def results(bench: Bench) -> None:
    def measure(deployment: Deployment) -> Results:
        with contextlib.ExitStack() as stack:
            backend = deployment.broker
            if deployment.queue.name == BRIDGE.name:
                redis = servers.redis(deployment.directory)
                backend = stack.enter_context(loadlib.running(redis, deployment.directory))
            deployment.environ["TASKS_BACKEND"] = f"redis://127.0.0.1:{backend.port}/1"
            return measure_backlog(deployment, bench.seconds, backend)

    replace(bench, queues=[replace(BRIDGE, rate=4000), CELERY]).compare("with a Redis result backend", measure)


def delay(bench: Bench) -> None:
    def measure(deployment: Deployment) -> Results:
        return {"tasks/s": deployment.send("one", bench.seconds)["rate"]}

    synced = replace(CELERY, name="celery, appendfsync always", broker=partial(servers.redis, synced=True))
    replace(bench, queues=[BRIDGE, synced, CELERY]).compare("delay()", measure)


SCENARIOS = {scenario.__name__: scenario for scenario in (noop, results, delay)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=2.0, help="length of a run (2)")
    parser.add_argument("--pairs", type=int, default=11, help="interleaved runs of each contender (11)")
    parser.add_argument("--only", nargs="+", choices=SCENARIOS, default=list(SCENARIOS), help="scenarios to run")
    parser.add_argument(
        "--directory", type=Path, default=ROOT / "build", metavar="DIR", help="parent of the data directories"
    )
    args = parser.parse_args()
    if not shutil.which("redis-server"):
        raise SystemExit("needs redis-server: tools/system-packages bench")
    args.directory.mkdir(exist_ok=True)
    print(loadlib.HEADER)
    bench = Bench(args.seconds, args.pairs, args.directory, [BRIDGE, CELERY])
    for name in args.only:
        SCENARIOS[name](bench)
    versions = {"celery": version("celery"), "redis": servers.versions()["redis"]}
    loadlib.write_results("tasks, Celery bridge", bench.rows, bench.raw, versions)


if __name__ == "__main__":
    main()
