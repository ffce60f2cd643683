"""Timing and reporting for the microbenchmarks.

A contender is a function that is timed as a whole, so it must contain its own loop. Each contender runs once per round,
and every second round runs in reverse order, so that machine noise affects all alike. The results are medians.
"""

import argparse
import gc
import os
import statistics
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from perf.support import loadlib, results
from perf.support.loadlib import Row

Contender = Callable[[], object]


def time_interleaved(
    contenders: Mapping[str, Contender], rounds: int, before: Mapping[str, Contender] | None = None
) -> dict[str, list[int]]:
    """Return the CPU nanoseconds of each run of each contender, after one warm-up round and without garbage collection.

    Args:
        before: An untimed set-up function for each contender, which is called before each run.
    """
    durations: dict[str, list[int]] = {name: [] for name in contenders}
    enabled = gc.isenabled()
    gc.disable()
    try:
        for round_number in range(-1, rounds):
            for name in contenders if round_number % 2 == 0 else reversed(list(contenders)):
                if before is not None:
                    before[name]()
                begin = time.thread_time_ns()
                contenders[name]()
                if round_number >= 0:
                    durations[name].append(time.thread_time_ns() - begin)
            gc.collect()
    finally:
        if enabled:
            gc.enable()
    return durations


@dataclass
class Bench:
    """The result rows and raw data of one benchmark. `rounds` and `quick` come from its command line."""

    name: str
    rounds: int
    quick: bool
    versions: Mapping[str, str] = field(default_factory=dict)
    rows: list[Row] = field(default_factory=list)
    raw: dict[str, Any] = field(default_factory=dict)

    def add(self, row: Row) -> None:
        self.rows.append(row)
        print(row, flush=True)

    def rate(
        self,
        label: str,
        operations: int,
        contenders: Mapping[str, Contender],
        before: Mapping[str, Contender] | None = None,
    ) -> None:
        """Measure millions of operations per second, and add a row that compares the first contender with each other
        one. A name that starts with "ours" or "fastcore" is a baseline, and not a peer.
        """
        durations = time_interleaved(contenders, self.rounds, before)
        self.raw[label] = {"operations": operations, "ns": durations}
        rates = {name: [operations * 1e3 / ns for ns in runs] for name, runs in durations.items()}
        (_, ours), *peers = rates.items()
        for name, peer_values in peers:
            kind = "baseline" if name.startswith(("ours", "fastcore")) else "peer"
            self.add(loadlib.row(f"{label} ({kind}: {name})", "M/s", ours, peer_values, kind=kind))
        if not peers:
            self.report(label, "M/s", statistics.median(ours))

    def report(self, label: str, unit: str, value: float) -> None:
        """Report a result that has no peer to compare with."""
        self.add(Row(label, unit, value))


def start(name: str, description: str, versions: Mapping[str, str], rounds: int = loadlib.PAIRS) -> Bench:
    """Parse the common command-line options and print the table header."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument(
        "--rounds", type=int, default=rounds, help=f"interleaved runs of each contender (default: {rounds})"
    )
    parser.add_argument(
        "--quick", action="store_true", help="smoke test with the shortest runs; the results are not meaningful"
    )
    args = parser.parse_args()
    if args.quick:
        os.environ.setdefault(results.DIRECTORY_VARIABLE, str(results.QUICK_DIRECTORY))
    print(loadlib.HEADER)
    return Bench(name, 1 if args.quick else args.rounds, args.quick, versions)


def finish(bench: Bench) -> None:
    """Save the results for the report."""
    loadlib.write_results(bench.name, bench.rows, bench.raw, bench.versions)
