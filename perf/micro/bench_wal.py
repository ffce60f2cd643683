"""Compare durable appends to the write-ahead log with plain fdatasync. A ratio above 1 means that the log is faster.

    python -m perf.micro.bench_wal [--rounds N] [--quick] [--directory DIR]

The peer appends 128 bytes to a preallocated, zero-filled file and calls fdatasync after each write. Runs are
interleaved, use the same directory, and are measured in wall-clock time. Rates count durable records. Percentiles cover
single append(sync=True) calls of all rounds. "syncs per record" is the log's own count.

DIR selects the disk to measure. The default is build/, because /tmp may be in memory.
"""

import argparse
import os
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import gevent

from fastcore.wal import Log
from perf.support import loadlib, microbench
from perf.support.loadlib import ROOT
from perf.support.microbench import Bench

RECORD = b"r" * 128
GREENLETS = 64


def raw(directory: Path, n: int) -> list[int]:
    """Return the nanoseconds of each of `n` appends with pwrite and fdatasync."""
    path = directory / "raw"
    fd = os.open(path, os.O_RDWR | os.O_CREAT)
    try:
        os.pwrite(fd, bytes(len(RECORD) * n), 0)
        os.fsync(fd)
        durations = []
        for i in range(n):
            begin = time.perf_counter_ns()
            os.pwrite(fd, RECORD, i * len(RECORD))
            os.fdatasync(fd)
            durations.append(time.perf_counter_ns() - begin)
        return durations
    finally:
        os.close(fd)
        path.unlink()


def appending(log: Log, n: int) -> list[int]:
    durations = []
    append = log.append
    clock = time.perf_counter_ns
    for _ in range(n):
        begin = clock()
        append(RECORD, sync=True)
        durations.append(clock() - begin)
    return durations


def greenlets(log: Log, concurrency: int, n: int) -> list[int]:
    """Append `n` records in total from concurrent greenlets, and return the nanoseconds of each call."""
    workers = [gevent.spawn(appending, log, n // concurrency) for _ in range(concurrency)]
    gevent.joinall(workers, raise_error=True)
    return [durations for worker in workers for durations in worker.value]


def percentile_us(durations: list[int], quantile: float) -> float:
    return sorted(durations)[min(int(len(durations) * quantile), len(durations) - 1)] / 1e3


def durable(bench: Bench, directory: Path) -> None:
    n = 200 if bench.quick else 2000
    log = Log(directory / "log", segment_bytes=16 << 20)
    contenders: dict[str, Callable[[], list[int]]] = {
        "raw": lambda: raw(directory, n),
        "1 greenlet": lambda: greenlets(log, 1, n),
        f"{GREENLETS} greenlets": lambda: greenlets(log, GREENLETS, n * 8),
    }
    calls: dict[str, list[int]] = {name: [] for name in contenders}
    rates: dict[str, list[float]] = {name: [] for name in contenders}
    syncs = dict.fromkeys(contenders, 0)
    for round_number in range(-1, bench.rounds):
        for name in contenders if round_number % 2 == 0 else reversed(list(contenders)):
            before = log.report().syncs
            begin = time.perf_counter()
            durations = contenders[name]()
            seconds = time.perf_counter() - begin
            if round_number >= 0:
                calls[name] += durations
                # Exclude the peer's preallocation, which the log does in the background.
                rates[name].append(len(durations) * 1e9 / sum(durations) if name == "raw" else len(durations) / seconds)
                syncs[name] += log.report().syncs - before
    log.close()
    bench.raw["durable"] = {"records_per_second": rates, "syncs": syncs}
    one, many = list(contenders)[1:]
    bench.add(loadlib.row(f"durable appends, {one} (peer: bare fdatasync)", "/s", rates[one], rates["raw"]))
    bench.add(loadlib.row(f"durable appends, {many} (peer: bare fdatasync)", "/s", rates[many], rates["raw"]))
    bench.add(loadlib.row(f"durable appends, {many} (baseline: {one})", "/s", rates[many], rates[one], kind="baseline"))
    for quantile, label in ((0.5, "p50"), (0.99, "p99")):
        for name in (one, many):
            ours = percentile_us(calls[name], quantile)
            peer = percentile_us(calls["raw"], quantile)
            bench.add(
                loadlib.row(f"append {label}, {name} (peer: bare fdatasync)", "us", [ours], [peer], less_is_better=True)
            )
    for name in (one, many):
        bench.report(f"syncs per record, {name}", "", syncs[name] / len(calls[name]))


def unsynced(bench: Bench, directory: Path) -> None:
    """Measure unsynced appends and reading them back."""
    n = 20_000 if bench.quick else 200_000
    rates: dict[str, list[float]] = {"append": [], "append_many": [], "read": []}
    for round_number in range(bench.rounds):
        with Log(directory / f"many{round_number}", segment_bytes=64 << 20) as log:
            log.append(RECORD, sync=True)
            for label, work in (
                ("append", lambda log=log: [log.append(RECORD) for _ in range(n)]),
                ("append_many", lambda log=log: log.append_many([RECORD] * n)),
                ("read", lambda log=log: sum(1 for _ in log.read_from())),
            ):
                begin = time.perf_counter()
                work()
                seconds = time.perf_counter() - begin
                rates[label].append((2 * n if label == "read" else n) / seconds / 1e6)
                log.sync()
        shutil.rmtree(directory / f"many{round_number}")
    for label, found in rates.items():
        bench.report(f"{label}, {len(RECORD)} bytes", "M/s", statistics.median(found))


def reopening(bench: Bench, directory: Path) -> None:
    """Measure the time to reopen a large log."""
    mebibytes = 32 if bench.quick else 1024
    with Log(directory / "large") as log:
        for _ in range(mebibytes):
            log.append_many([b"x" * 1008] * 1024)
            log.sync()
    begin = time.perf_counter()
    log = Log(directory / "large")
    bench.report(f"opening a log of {mebibytes} MiB", "s", time.perf_counter() - begin)
    log.close()


def main() -> None:
    parser = argparse.ArgumentParser(add_help=False)
    parser.add_argument("--directory", type=Path, default=ROOT / "build")
    args, rest = parser.parse_known_args()
    sys.argv[1:] = rest
    bench = microbench.start("wal", __doc__ or "", {})
    args.directory.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=args.directory) as name:
        durable(bench, Path(name))
        unsynced(bench, Path(name))
        reopening(bench, Path(name))
    microbench.finish(bench)


if __name__ == "__main__":
    main()
