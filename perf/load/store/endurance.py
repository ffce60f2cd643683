"""Compare the LSM store with plyvel (LevelDB) and rocksdict (RocksDB) in long runs. A ratio above 1 favors fastcore.

    python -m perf.load.store.endurance [--gigabytes G] [--log-gigabytes G] [--values N,N] [--peers NAMES]

The contenders run sequentially in separate processes (store_process.py), with 64 MiB memtables, a 64 MiB cache, no
compression, random 16-byte keys and one Python thread. All use their default durability, which survives a process crash
but not a power loss. The peers never sync their logs; fastcore syncs every second. --parts selects from:

  fill    Write --gigabytes of data for each value size, with one get per 100 puts. Reports put latency including
          write stalls, get latency, write amplification, and space amplification after a full compaction.
          Then measures a checkpoint and a backup, and the latency of concurrent puts.
  reopen  Kill a process with --log-gigabytes of unflushed log, then time reopening and the first get.
          The memtable holds the whole log: 2 GiB for fastcore, and 1 GiB (LevelDB's maximum) for the peers.

The peers' bytes written come from /proc/self/io. fastcore's come from its own counters, including the log's zero-fill.
On ext4 with large folios, the kernel charges up to 2 MiB for each small write into a log segment, which is about 100
times what reaches the disk.

On a shared machine, maximum latencies mostly reflect CPU scheduling. --directory selects the disk, which needs free
space for four times the data.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from importlib.metadata import version
from pathlib import Path
from typing import Any

from perf.support import loadlib
from perf.support.loadlib import ROOT, SOURCES, Row

PEERS = ("plyvel", "rocksdict")
PARTS = ("fill", "reopen")
LOG_VALUE_BYTES = 100
Result = dict[str, Any]


def command(action: str, kind: str, directory: Path, size: int, value_bytes: int) -> list[str]:
    return [
        sys.executable,
        "-m",
        "perf.load.store.store_process",
        action,
        kind,
        str(directory),
        str(size),
        str(value_bytes),
    ]


def environ() -> dict[str, str]:
    return {**os.environ, **SOURCES}


def parse_result(line: bytes) -> Result:
    if not line:
        raise RuntimeError("the store process exited without printing a result")
    found: Result = json.loads(line)
    return found


def run(action: str, kind: str, directory: Path, size: int, value_bytes: int) -> Result:
    done = subprocess.run(
        command(action, kind, directory, size, value_bytes), cwd=ROOT, env=environ(), stdout=subprocess.PIPE, check=True
    )
    return parse_result(done.stdout)


def crash_with_log(kind: str, directory: Path, size: int) -> Result:
    """Write `size` bytes of log, and kill the process before it flushes its memtable."""
    with subprocess.Popen(
        command("abandon", kind, directory, size, LOG_VALUE_BYTES),
        cwd=ROOT,
        env=environ(),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as process:
        assert process.stdout is not None
        line = process.stdout.readline()
        process.kill()
    return parse_result(line)


def print_result(kind: str, result: Result) -> None:
    """Print one contender's raw result immediately, because the others take a long time."""
    print(f"{kind}: {json.dumps(result)}", file=sys.stderr, flush=True)


class Table:
    """Prints and collects result rows. Each value comes from a single run."""

    def __init__(self) -> None:
        self.rows: list[Row] = []

    def compare(self, label: str, unit: str, found: dict[str, float], *, less_is_better: bool = True) -> None:
        ours = found["ours"]
        for name, value in found.items():
            if name != "ours":
                row = loadlib.row(f"{label} (peer: {name})", unit, [ours], [value], less_is_better=less_is_better)
                self.rows.append(row)
                print(row, flush=True)
        if len(found) == 1:
            self.report(label, unit, ours)

    def report(self, label: str, unit: str, value: float) -> None:
        self.rows.append(Row(label, unit, value))
        print(self.rows[-1], flush=True)


def write_amplification(result: Result) -> float:
    written: float = result["counters"]["written"] if "counters" in result else result["written"]
    return written / float(result["user_bytes"])


def fill(table: Table, kinds: list[str], directory: Path, size: int, value_bytes: int) -> dict[str, Result]:
    results: dict[str, Result] = {}
    for kind in kinds:
        results[kind] = run("fill", kind, directory / kind, size, value_bytes)
        shutil.rmtree(directory / kind)
        print_result(kind, results[kind])
    label = f"{value_bytes}-byte values"
    rates = {kind: r["user_bytes"] / r["seconds"] / 1e6 for kind, r in results.items()}
    table.compare(f"fill, {label}", "MB/s", rates, less_is_better=False)
    for calls, name in (("puts", "a put"), ("gets", "a get during the fill")):
        for quantile in ("p50", "p99", "p99.9", "max"):
            table.compare(f"{quantile} of {name}, {label}", "ms", {k: r[calls][quantile] for k, r in results.items()})
    table.compare(f"write amplification, {label}", "", {k: write_amplification(r) for k, r in results.items()})
    space = {kind: r["settled_bytes"] / r["user_bytes"] for kind, r in results.items()}
    table.compare(f"space amplification, {label}", "", space)
    report_backups(table, results, label)
    return results


def report_backups(table: Table, results: dict[str, Result], label: str) -> None:
    for work in ("baseline", "checkpoint", "backup"):
        found = {kind: r["backups"][work] for kind, r in results.items() if work in r["backups"]}
        if work != "baseline":
            table.compare(
                f"{work} with concurrent puts, {label}", "s", {kind: r["seconds"] for kind, r in found.items()}
            )
        for quantile in ("p99", "p99.9", "max"):
            times = {kind: r["puts"][quantile] for kind, r in found.items()}
            table.compare(
                f"{quantile} of a put, {work if work == 'baseline' else f'during a {work}'}, {label}", "ms", times
            )


def reopen(table: Table, kinds: list[str], directory: Path, size: int) -> dict[str, Result]:
    results: dict[str, Result] = {}
    for kind in kinds:
        left = crash_with_log(kind, directory / kind, size)
        results[kind] = {"left": left, **run("reopen", kind, directory / kind, 0, LOG_VALUE_BYTES)}
        shutil.rmtree(directory / kind)
        print_result(kind, results[kind])
    log = f"{loadlib.format_number(size / 1e9)} GB of log"
    table.compare(
        "log size after a kill", "GB", {k: r["log_bytes"] / 1e9 for k, r in results.items()}, less_is_better=False
    )
    table.compare(f"open after a kill, {log}", "s", {kind: r["open"] for kind, r in results.items()})
    table.compare(f"the first get after a kill, {log}", "s", {kind: r["first_get"] for kind, r in results.items()})
    table.compare(f"CPU time to open, {log}", "s", {kind: r["cpu"] for kind, r in results.items()})
    return results


def parse_names(text: str, allowed: tuple[str, ...]) -> list[str]:
    names = [name for name in text.split(",") if name]
    if unknown := set(names) - set(allowed):
        raise argparse.ArgumentTypeError(f"unknown name {', '.join(sorted(unknown))}; choose from {', '.join(allowed)}")
    return names


def lengths(text: str) -> list[int]:
    found = [int(part) for part in text.split(",")]
    if min(found) < 1:
        raise ValueError(text)
    return found


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gigabytes", type=float, default=5.0, metavar="G", help="data to write in the fill (5)")
    parser.add_argument("--log-gigabytes", type=float, default=1.0, metavar="G", help="log size for the reopen (1)")
    parser.add_argument(
        "--values", type=lengths, default=[100, 1000], metavar="N,N", help="value sizes in bytes (100,1000)"
    )
    parser.add_argument("--peers", type=lambda text: parse_names(text, PEERS), default=list(PEERS), metavar="NAME,NAME")
    parser.add_argument("--parts", type=lambda text: parse_names(text, PARTS), default=list(PARTS), metavar="NAME,NAME")
    parser.add_argument(
        "--directory", type=Path, default=ROOT / "build", metavar="DIR", help="directory for the stores"
    )
    parser.add_argument("--no-results", action="store_true", help="do not keep raw results")
    parser.add_argument("--note", default="", help="note to save with the results, such as other load on the machine")
    args = parser.parse_args(argv)
    kinds = ["ours", *args.peers]
    size = int(args.gigabytes * 1e9)
    log = int(args.log_gigabytes * 1e9)
    parts: dict[str, Callable[[Table, Path], dict[str, Result]]] = {}
    for length in args.values if "fill" in args.parts else []:
        parts[f"fill, {args.gigabytes:g} GB, {length}-byte values"] = lambda table, directory, length=length: fill(
            table, kinds, directory, size, length
        )  # type: ignore[misc]
    if "reopen" in args.parts:
        parts["reopen"] = lambda table, directory: reopen(table, kinds, directory, log)
    print(loadlib.HEADER)
    args.directory.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=args.directory) as name:
        for part, work in parts.items():
            table = Table()
            raw = {"note": args.note, **work(table, Path(name))}
            if not args.no_results:  # Save now, because the remaining parts take a long time.
                versions = {peer: version(peer) for peer in PEERS}
                loadlib.write_results(f"store, {part}", table.rows, raw, versions)


if __name__ == "__main__":
    main()
