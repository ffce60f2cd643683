"""Compare the throughput through a follower with that through the leader, on three nodes in replicated mode.

usage: python -m perf.load.kv.forwarding [--requests N] [--pairs N] [--clients N] [--directory DIR]

The "fastcore" column is the follower and the "peer" column is the leader. The ratio should be at least 0.6. Writes are
synced on two nodes, and reads are linearizable. All nodes share one core, and redis-benchmark uses another.

Not covered: real networks, where a follower adds a round trip to each write, and two to each batch of scripts.
"""

import argparse
import csv
import tempfile
import time
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from fastcore_services.cli.kv.cluster import write_settings
from fastcore_services.kv.config import Kv, checked
from perf.load.kv.cluster import NODES, START_SECONDS, counter, fetch
from perf.support import loadlib
from perf.support.loadlib import ROOT, SOURCES, Service, fastcore_command

KEY = "key:__rand_int__"
WORKLOADS = {
    "SET": ["SET", KEY, "x" * 100],
    "GET": ["GET", KEY],
    "SET, pipelines of 16": ["-P", "16", "SET", KEY, "x" * 100],
    "GET, pipelines of 16": ["-P", "16", "GET", KEY],
    "EVAL": ["EVAL", "return redis.call('incr', KEYS[1])", "1", "counter:__rand_int__"],
}


@dataclass
class Role:
    name: str
    leads: bool


def find_port(nodes: list[Kv], leads: bool) -> int:
    """Wait until there is a leader, and return its client port or that of a follower."""
    until = time.monotonic() + START_SECONDS
    while True:
        try:
            led = [counter(fetch(f"http://{node.control}/metrics"), "fastcore_kv_led_groups") for node in nodes]
        except OSError:  # A node is still starting.
            led = []
        if sum(led) == 1:
            return nodes[led.index(leads)].listen[0].port or 0
        assert time.monotonic() < until, "timed out waiting for a leader"
        time.sleep(0.2)


def measure(nodes: list[Kv], options: list[str], role: Role) -> float:
    """Return the requests per second through a node in the given role."""
    port = find_port(nodes, role.leads)
    report = loadlib.on_load_core(["redis-benchmark", "--csv", "-r", "10000", "-p", str(port), *options])
    assert find_port(nodes, role.leads) == port, "the leader changed during the measurement"
    return float(list(csv.reader(report.splitlines()))[-1][1])


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--requests", type=int, default=200_000, help="requests per run (200000)")
    parser.add_argument("--pairs", type=int, default=loadlib.PAIRS, help="interleaved runs through each node (11)")
    parser.add_argument("--clients", type=int, default=64)
    parser.add_argument(
        "--directory", type=Path, default=ROOT / "build", metavar="DIR", help="parent of the data directories"
    )
    args = parser.parse_args(argv)
    args.directory.mkdir(exist_ok=True)
    print(loadlib.HEADER)
    rows = []
    raw = {}
    with tempfile.TemporaryDirectory(dir=args.directory) as name:
        files = write_settings(Path(name), NODES, "replicated")
        nodes = [settings for file in files if (settings := checked(str(file)).settings)]
        command = [*fastcore_command(), "kv", "cluster", "--data", name]
        with loadlib.running(Service("fastcore", command, nodes[0].listen[0].port or 0, environ=SOURCES), Path(name)):
            for label, workload in WORKLOADS.items():
                options = ["-n", str(args.requests), "-c", str(args.clients), *workload]
                roles = [Role("follower", False), Role("leader", True)]
                rates = loadlib.interleave(roles, args.pairs, partial(measure, nodes, options))
                raw[label] = rates
                rows.append(
                    loadlib.row(f"{label} (baseline: the leader)", "requests/s", *rates.values(), kind="baseline")
                )
                print(rows[-1], flush=True)
    loadlib.write_results("kv-forwarding", rows, raw, {})


if __name__ == "__main__":
    main()
