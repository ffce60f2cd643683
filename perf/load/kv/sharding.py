"""Compare the cost of writes on three sharded nodes with that on three replicated ones.

usage: python -m perf.load.kv.sharding [--seconds N] [--pairs N] [--clients N] [--directory DIR]

The "fastcore" column is sharded mode with its 64 groups, and the "peer" column is replicated mode. Per server
CPU-second, the ratio should be at least 0.8. The keys, the clients and the cores are those of perf.load.kv.cluster.

Not covered: a core for each node, which is where sharded mode gains its throughput.
"""

import argparse
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from perf.load.kv.cluster import START_SECONDS, Fastcore, Workload, measure
from perf.support import loadlib, programs
from perf.support.loadlib import ROOT

PIPELINE = 16


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=int, default=2, help="length of a run (2)")
    parser.add_argument("--pairs", type=int, default=loadlib.PAIRS, help="interleaved runs of each mode (11)")
    parser.add_argument("--clients", type=int, default=64, help="connections (64)")
    parser.add_argument(
        "--directory", type=Path, default=ROOT / "build", metavar="DIR", help="parent of the data directories"
    )
    args = parser.parse_args(argv)
    programs.require("redis-benchmark")
    args.directory.mkdir(exist_ok=True)
    workloads = {
        f"{args.clients} clients": Workload(True, args.clients, 1, args.seconds),
        f"{args.clients} clients with pipelines of {PIPELINE}": Workload(True, args.clients, PIPELINE, args.seconds),
        "3 clients": Workload(True, 3, 1, args.seconds),
    }
    print(loadlib.HEADER)
    rows = []
    raw = {}
    with tempfile.TemporaryDirectory(dir=args.directory.resolve()) as name, ExitStack() as stack:
        clusters = [Fastcore(Path(name) / mode, mode) for mode in ("sharded", "replicated")]
        for cluster in clusters:
            stack.enter_context(loadlib.running(cluster.services[0], Path(name), START_SECONDS))
            cluster.wait()
        for label, workload in workloads.items():
            runs = loadlib.interleave(clusters, args.pairs, partial(measure, workload=workload))
            raw[label] = runs
            costs = [[run.requests / run.server_cpu for run in each] for each in runs.values()]
            latencies = [[run.p99_ms for run in each] for each in runs.values()]
            what = f"{label} (baseline: replicated mode)"
            rows.append(loadlib.row(what, "writes per server CPU-second", *costs, kind="baseline"))
            rows.append(loadlib.row(what, "p99 in ms", *latencies, less_is_better=True, kind="baseline"))
            print(*rows[-2:], sep="\n", flush=True)
    loadlib.write_results("kv-sharding", rows, raw, {})


if __name__ == "__main__":
    main()
