"""Our key-value server against redis-server, both under redis-benchmark: `what | ours | peer | ratio`, over 1: ours is
better.

usage: python -m perf.load.kv.standalone [--requests N] [--pairs N] [--only WORDS] [--folder DIR]

Each server has one core, the clients another. Values have 100 bytes, a million keys.

  memory   GET and SET without pipelines and in pipelines of 16; nothing is kept on a disk: commands per CPU-second
  durable  SET answered when it is on the disk (redis-server: appendfsync always), 64 clients: commands per second
  mixed    nine GETs for each such SET: the p99 of GET

Both of the latter once more with syncs that take 1 and 4 ms longer (perf/load/kv/slow_disk.c): a virtual disk's are so quick
that it matters little how many commands share one.

What this does not show: other commands, larger values, networks, several nodes.
"""

import argparse
import csv
import io
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from perf.load.tasks import servers
from perf.support import cprogram, loadlib
from perf.support.loadlib import ROOT, SOURCES, Row, Service, fastcore_command, free_port, version

KEYS = 1_000_000
SLOWER_MS = (0, 1, 4)


@dataclass
class Run:
    rate: float
    p50_ms: float
    p99_ms: float
    requests: int
    cpu: float

    @property
    def per_cpu_second(self) -> float:
        return self.requests / self.cpu if self.cpu else 0.0


@dataclass
class Bench:
    requests: int
    pairs: int
    folder: Path
    rows: list[Row] = field(default_factory=list)
    raw: dict[str, Any] = field(default_factory=dict)

    def compare(
        self,
        what: str,
        unit: str,
        measured: dict[str, list[Run]],
        figure: Callable[[Run], float],
        *,
        less: bool = False,
    ) -> None:
        self.raw[what] = measured
        ours, peer = ([figure(run) for run in runs] for runs in measured.values())
        self.rows.append(loadlib.row(f"{what} (peer: redis-server)", unit, ours, peer, less_is_better=less))
        print(self.rows[-1], flush=True)


def ours(folder: Path, *, durable: bool) -> Service:
    port, control = free_port(), free_port()
    command = [
        *fastcore_command(), "kv", "--data", str(folder / "fastcore"),
        "--listen", f"127.0.0.1:{port}", "--control", f"127.0.0.1:{control}",
        "--write", "flushed" if durable else "memory",
    ]  # fmt: skip
    return Service("fastcore", command, port, environ=SOURCES)


@contextmanager
def start_servers(bench: Bench, *, durable: bool, slower_ms: int = 0) -> Iterator[Sequence[Service]]:
    """slower_ms: by so much each sync takes longer than the disk needs."""
    with tempfile.TemporaryDirectory(dir=bench.folder) as name, ExitStack() as stack:
        folder = Path(name)
        made = [ours(folder, durable=durable), servers.redis(folder, synced=durable)]
        if slower_ms:
            disk = stack.enter_context(cprogram.built("load/kv/slow_disk", flags=["-shared", "-fPIC"]))
            for service in made:
                service.environ = {
                    **service.environ, "LD_PRELOAD": str(disk), "FASTCORE_SYNC_MS": str(slower_ms)
                }  # fmt: skip
        yield [stack.enter_context(loadlib.running(service, folder)) for service in made]


def command(service: Service, verb: str, requests: int, clients: int, pipeline: int) -> list[str]:
    return [
        "taskset", "-c", str(loadlib.LOAD_CORE),
        "redis-benchmark", "-p", str(service.port), "-t", verb, "-n", str(requests), "-c", str(clients),
        "-P", str(pipeline), "-r", str(KEYS), "-d", "100", "--csv",
    ]  # fmt: skip


def read(text: str) -> tuple[float, float, float]:
    """Requests a second, p50 and p99 in ms, of `redis-benchmark --csv`."""
    lines = [line for line in text.splitlines() if line.startswith('"')]
    [found] = csv.DictReader(io.StringIO("\n".join(lines)))
    return float(found["rps"]), float(found["p50_latency_ms"]), float(found["p99_latency_ms"])


def once(service: Service, verb: str, requests: int, *, clients: int = 50, pipeline: int = 1) -> Run:
    before = loadlib.cpu_seconds(service.pid)
    done = subprocess.run(
        command(service, verb, requests, clients, pipeline), capture_output=True, text=True, check=True
    )
    rate, p50, p99 = read(done.stdout)
    return Run(rate, p50, p99, requests, loadlib.cpu_seconds(service.pid) - before)


# --- what is measured -----------------------------------------------------------------------------------------------


def memory(bench: Bench) -> None:
    with start_servers(bench, durable=False) as services:
        for service in services:
            once(service, "set", 2 * KEYS, pipeline=64)  # most keys are there
        for pipeline in (1, 16):
            for verb in ("get", "set"):
                requests = bench.requests * (1 if pipeline == 1 else 8)
                measured = loadlib.in_turns(
                    services, bench.pairs, lambda s, v=verb, n=requests, p=pipeline: once(s, v, n, pipeline=p)
                )
                what = f"{verb.upper()}, {'no pipelines' if pipeline == 1 else f'pipelines of {pipeline}'}"
                bench.compare(what, "commands per CPU-second", measured, lambda run: run.per_cpu_second)


def slowed(what: str, ms: int) -> str:
    return f"{what}, syncs {ms} ms slower" if ms else what


def durable(bench: Bench) -> None:
    for ms in SLOWER_MS:
        requests = bench.requests // 2 // (1 + ms)
        with start_servers(bench, durable=True, slower_ms=ms) as services:
            measured = loadlib.in_turns(services, bench.pairs, lambda s, n=requests: once(s, "set", n, clients=64))
        what = slowed("SET, on the disk", ms)
        bench.compare(what, "commands/s", measured, lambda run: run.rate)
        bench.compare(what, "p99 in ms", measured, lambda run: run.p99_ms, less=True)


def mixed(bench: Bench) -> None:
    def both(service: Service, requests: int) -> Run:
        writes = command(service, "set", bench.requests * 10, 5, 1)
        with subprocess.Popen(writes, stdout=subprocess.DEVNULL) as writing:
            try:
                return once(service, "get", requests, clients=45)
            finally:
                writing.terminate()

    for ms in SLOWER_MS:
        with start_servers(bench, durable=True, slower_ms=ms) as services:
            measured = loadlib.in_turns(services, bench.pairs, lambda s, n=bench.requests // (1 + ms): both(s, n))
        what = slowed("GET beside SETs that are synced", ms)
        bench.compare(what, "p99 in ms", measured, lambda run: run.p99_ms, less=True)


SCENARIOS: dict[str, Callable[[Bench], None]] = {scenario.__name__: scenario for scenario in (memory, durable, mixed)}


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--requests", type=int, default=300_000, help="of a run; eight times as many in pipelines")
    parser.add_argument("--pairs", type=int, default=5, help="runs of each, in turns (5)")
    parser.add_argument("--only", default=",".join(SCENARIOS), metavar="WORDS", help="scenarios, as in memory,mixed")
    parser.add_argument("--folder", type=Path, default=ROOT / "build", metavar="DIR", help="where the data is kept")
    chosen = parser.parse_args(argv)
    names = chosen.only.split(",")
    if unknown := set(names) - set(SCENARIOS):
        parser.error(f"no scenario called {', '.join(sorted(unknown))}; there are {' '.join(SCENARIOS)}")
    chosen.folder.mkdir(exist_ok=True)
    print(loadlib.HEADER)
    bench = Bench(chosen.requests, chosen.pairs, chosen.folder)
    for name in names:
        SCENARIOS[name](bench)
    file = loadlib.write_results(
        f"kv: {','.join(names)}", bench.rows, bench.raw, {"redis": version("redis-server", "--version")}
    )
    print(f"raw results: {file.relative_to(ROOT)}", file=sys.stderr)


if __name__ == "__main__":
    main()
