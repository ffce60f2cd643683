"""Measure how cost grows with the number of routes, connections, workers, jobs, keys and nodes.

usage: python -m perf.load.scaling.study [--only NAMES] [--seconds S] [--runs N] [--routes N,N ...] ...

  routes       The gateway's CPU time per request, memory and start time. Requests are spread over all routes.
  connections  The gateway at 2,000 requests/s in total. Each 10,000 connections add a worker and a generator, because
               the limit on open files is often 20,000.
  websockets   The same for the real-time server, with channels of 100 clients and one message per second in each.
  workers      The saturated gateway. Unless there are more cores than workers, it shares one with the backend
               and the generator, and its rate cannot grow in proportion. The core counts for 50,000 and 100,000
               requests/s are extrapolated from the CPU time per request, and exclude the generator and the backend.
  jobs         The task broker's memory with ready jobs, and the time from a restart after SIGKILL to the first job.
  keys         The same for a key-value node with 100-byte values, and its CPU time per GET.
  nodes        Synced writes and linearizable reads on the leader of a replicated cluster. All nodes share one core and
               one disk, so the CPU time, which is their sum, is more meaningful than the rate.

A point is the median of --runs samples, and a band shows their range. Memory is the proportional set size.
"""

import argparse
import statistics
import tempfile
from pathlib import Path

from perf.load.scaling import gateway, realtime, storage
from perf.support import loadlib, programs
from perf.support.loadlib import ROOT
from perf.support.results import Curve

STUDIES = {
    "routes": (gateway.routes, "Gateway", "10,100,1000,10000"),
    "connections": (gateway.connections, "Gateway", "1000,5000,10000,25000,50000"),
    "websockets": (realtime.websockets, "Real-time server", "1000,5000,10000,25000,50000"),
    "workers": (gateway.workers, "Gateway", "1,2"),
    "jobs": (storage.jobs, "Task broker", "10000,100000,1000000,10000000"),
    "keys": (storage.keys, "Key-value node", "10000,100000,1000000,10000000"),
    "nodes": (storage.nodes, "Key-value cluster", "1,3,5"),
}
"""Each function takes a size, a directory, seconds and runs, and yields (quantity, unit, sample) tuples."""


def sizes(text: str) -> list[int]:
    found = sorted({int(word) for word in text.split(",")})
    if found[0] < 1:
        raise argparse.ArgumentTypeError(f"sizes must be positive, not {found[0]}")
    return found


def run_study(name: str, args: argparse.Namespace) -> None:
    measure, subject, _ = STUDIES[name]
    curves: dict[tuple[str, str], Curve] = {}
    for size in getattr(args, name):
        samples: dict[tuple[str, str], list[float]] = {}
        with tempfile.TemporaryDirectory(dir=args.directory) as directory:
            for quantity, unit, value in measure(size, Path(directory), args.seconds, args.runs):
                samples.setdefault((quantity, unit), []).append(value)
        for (quantity, unit), values in samples.items():
            curves.setdefault((quantity, unit), Curve(f"{subject}: {quantity}", unit, name)).points.append(
                (size, values)
            )
            print(loadlib.Row(f"{size} {name}, {quantity}", unit, statistics.median(values)), flush=True)
    loadlib.write_results(f"scaling: {name}", [], {}, {}, list(curves.values()))


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    loadlib.add_only_option(parser, STUDIES)
    parser.add_argument("--seconds", type=int, default=3, help="length of one run (3)")
    parser.add_argument("--runs", type=int, default=5, help="samples of each point (5)")
    for name, (_, _, default) in STUDIES.items():
        parser.add_argument(f"--{name}", type=sizes, default=default, metavar="N,N", help=f"sizes ({default})")
    parser.add_argument("--directory", type=Path, default=ROOT / "build", help="parent of the data directories")
    args = parser.parse_args(argv)
    programs.require("nginx", "wrk", "redis-benchmark")
    loadlib.raise_file_limit()
    args.directory.mkdir(exist_ok=True)
    print(loadlib.HEADER)
    for name in args.only:
        run_study(name, args)


if __name__ == "__main__":
    main()
