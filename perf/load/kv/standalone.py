"""Compare the key-value server with Redis and Valkey under redis-benchmark. A ratio above 1 favors fastcore.

usage: python -m perf.load.kv.standalone [--requests N] [--pairs N] [--only NAMES] [--slower-ms N,N] [--directory DIR]

The server runs on one core and the clients on another. There are a million keys with 100-byte values.

  memory   Commands per CPU-second for GET and SET without persistence, unpipelined and in pipelines of 16.
  durable  Synced SETs per second from 50 clients (the peers: appendfsync always).
  mixed    Latency of GET, with 45 clients reading and 5 sending synced SETs.
  large    Commands per CPU-second for SET of 16 KB on 10,000 keys: with synced writes, with a log that is synced once a
           second, and without a log. A run lasts until the server has finished its snapshot or the rewrite of its log,
           and the CPU time of Redis's child processes counts.
  transactions
           Transactions per second from one connection that sends 200 times MULTI, INCR, EXPIRE and EXEC in each
           write, with syncs delayed by 2 ms. Also through a follower of three nodes, against the same single peers.

`durable` and `mixed` are repeated with syncs delayed by 1 and 4 ms (slow_disk.c), because a virtual disk syncs so
fast that group commit hardly matters.

Runs of at least ten seconds compare the p99, and shorter ones the median. Not covered: other commands, real networks.
"""

import argparse
import csv
import io
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from fastcore_services.cli.kv.cluster import write_settings
from fastcore_services.kv.config import checked
from perf.load.kv import redis_benchmark
from perf.load.kv.cluster import NODES
from perf.load.kv.forwarding import find_port
from perf.load.kv.slow_disk import slow_down_syncs
from perf.load.tasks import servers
from perf.support import loadlib, programs
from perf.support.loadlib import ROOT, SOURCES, Row, Service, fastcore_command, free_port, version

KEYS = 1_000_000
LARGE_KEYS = 10_000
LARGE_BYTES = 16 * 1024
IDLE_SECONDS = 0.2
IDLE_SHARE = 0.1  # A server that uses less of a core for IDLE_SECONDS has no background work left.
TRANSACTIONS = 200
TRANSACTION_SYNC_MS = 2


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
    directory: Path
    slower_ms: Sequence[int]
    rows: list[Row] = field(default_factory=list)
    raw: dict[str, Any] = field(default_factory=dict)

    def compare(
        self,
        label: str,
        unit: str,
        measured: dict[str, list[Run]],
        metric: Callable[[Run], float],
        *,
        less_is_better: bool = False,
    ) -> None:
        self.raw[label] = measured
        (_, ours), *peers = ((name, [metric(run) for run in runs]) for name, runs in measured.items())
        for name, values in peers:
            self.rows.append(loadlib.row(f"{label} (peer: {name})", unit, ours, values, less_is_better=less_is_better))
            print(self.rows[-1], flush=True)

    def compare_latency(self, label: str, measured: dict[str, list[Run]]) -> None:
        shortest = min(run.requests / run.rate for runs in measured.values() for run in runs)
        unit, latency = loadlib.choose_percentile(shortest)
        self.compare(label, unit, measured, latency, less_is_better=True)


def ours(directory: Path, *, durable: bool) -> Service:
    port = free_port()
    control = free_port()
    command = [
        *fastcore_command(), "kv", "--data", str(directory / "fastcore"),
        "--listen", f"127.0.0.1:{port}", "--control", f"127.0.0.1:{control}",
        "--write", "flushed" if durable else "memory",
    ]  # fmt: skip
    return Service("fastcore", command, port, environ=SOURCES)


@contextmanager
def start_servers(
    bench: Bench, *, durable: bool, syncs_each_write: bool = True, slower_ms: int = 0
) -> Iterator[Sequence[Service]]:
    """Start fastcore, Redis and, if it is installed, Valkey, with each sync delayed by `slower_ms`.

    `durable` servers have a log. Unless `syncs_each_write` is set, they sync it once a second.
    """
    with tempfile.TemporaryDirectory(dir=bench.directory) as name, ExitStack() as stack:
        directory = Path(name)
        services = [ours(directory, durable=durable), servers.redis(directory, synced=durable)]
        if programs.find("valkey-server"):
            (directory / "valkey").mkdir()
            valkey = servers.redis(directory / "valkey", synced=durable)
            services.append(replace(valkey, name="valkey", command=["valkey-server", *valkey.command[1:]]))
        else:
            loadlib.note("skipping Valkey, which is not installed")
        if not syncs_each_write:
            for service in services:
                # The last argument is the value of --write or of --appendfsync.
                service.command[-1] = "quorum" if service.is_fastcore else "everysec"
        stack.enter_context(slow_down_syncs(services, slower_ms))
        yield [stack.enter_context(loadlib.running(service, directory)) for service in services]


def command(service: Service, operation: str, requests: int, clients: int, pipeline: int) -> list[str]:
    return [
        "taskset", "-c", str(loadlib.LOAD_CORE),
        programs.resolve("redis-benchmark"), "-p", str(service.port), "-t", operation, "-n", str(requests),
        "-c", str(clients), "-P", str(pipeline), "-r", str(KEYS), "-d", "100", "--csv",
    ]  # fmt: skip


def parse_csv(text: str) -> tuple[float, float, float]:
    """Parse `redis-benchmark --csv` output into (requests per second, p50 in ms, p99 in ms)."""
    lines = [line for line in text.splitlines() if line.startswith('"')]
    [found] = csv.DictReader(io.StringIO("\n".join(lines)))
    return float(found["rps"]), float(found["p50_latency_ms"]), float(found["p99_latency_ms"])


def run_once(service: Service, operation: str, requests: int, *, clients: int = 50, pipeline: int = 1) -> Run:
    before = loadlib.cpu_seconds(service.pid)
    done = subprocess.run(
        command(service, operation, requests, clients, pipeline), capture_output=True, text=True, check=True
    )
    rate, p50, p99 = parse_csv(done.stdout)
    return Run(rate, p50, p99, requests, loadlib.cpu_seconds(service.pid) - before)


# --- Scenarios ------------------------------------------------------------------------------------------------------


def memory(bench: Bench) -> None:
    with start_servers(bench, durable=False) as services:
        for service in services:
            run_once(service, "set", 2 * KEYS, pipeline=64)  # Populate most of the keys.
        for pipeline in (1, 16):
            for operation in ("get", "set"):
                requests = bench.requests * (1 if pipeline == 1 else 8)
                measured = loadlib.interleave(
                    services, bench.pairs, lambda s, v=operation, n=requests, p=pipeline: run_once(s, v, n, pipeline=p)
                )
                label = f"{operation.upper()}, {'no pipelines' if pipeline == 1 else f'pipelines of {pipeline}'}"
                bench.compare(label, "commands per CPU-second", measured, lambda run: run.per_cpu_second)


def slowed(label: str, ms: int) -> str:
    return f"{label}, syncs {ms} ms slower" if ms else label


def durable(bench: Bench) -> None:
    for ms in bench.slower_ms:
        requests = bench.requests // 2 // (1 + ms)
        with start_servers(bench, durable=True, slower_ms=ms) as services:
            measured = loadlib.interleave(
                services, bench.pairs, lambda s, n=requests: run_once(s, "set", n, clients=50)
            )
        label = slowed("SET, synced, 50 clients", ms)
        bench.compare(label, "commands/s", measured, lambda run: run.rate)
        bench.compare_latency(label, measured)


def mixed(bench: Bench) -> None:
    def both(service: Service, requests: int) -> Run:
        writes = command(service, "set", bench.requests * 10, 5, 1)
        with subprocess.Popen(writes, stdout=subprocess.DEVNULL) as writing:
            try:
                return run_once(service, "get", requests, clients=45)
            finally:
                writing.terminate()

    for ms in bench.slower_ms:
        with start_servers(bench, durable=True, slower_ms=ms) as services:
            measured = loadlib.interleave(services, bench.pairs, lambda s, n=bench.requests // (1 + ms): both(s, n))
        label = slowed("GET during synced SETs", ms)
        bench.compare_latency(label, measured)


def wait_until_idle(service: Service) -> float:
    """Wait until the server and its children have finished their background work, and return their CPU seconds."""
    used = loadlib.cpu_seconds(service.pid)
    while True:
        before = used
        time.sleep(IDLE_SECONDS)
        used = loadlib.cpu_seconds(service.pid)
        # A child that rewrites the log uses no CPU time while it waits for the disk.
        has_child = not service.is_fastcore and len(loadlib.tree(service.pid)) > 1
        if used - before < IDLE_SHARE * IDLE_SECONDS and not has_child:
            return used


def large(bench: Bench) -> None:
    requests = bench.requests * 2 // 5

    def set_large(service: Service) -> Run:
        before = loadlib.cpu_seconds(service.pid)
        report = redis_benchmark.run(service.port, requests, ["-t", "set", "-r", LARGE_KEYS, "-d", LARGE_BYTES])
        return Run(report.rate, report.p50_ms, report.p99_ms, requests, wait_until_idle(service) - before)

    modes = {
        "synced": start_servers(bench, durable=True),
        "synced once a second": start_servers(bench, durable=True, syncs_each_write=False),
        "no log": start_servers(bench, durable=False),
    }
    for mode, started in modes.items():
        with started as all_services:
            services = all_services[:2]  # These runs are long, so Valkey is left out.
            for service in services:
                set_large(service)  # This creates most of the keys.
            measured = loadlib.interleave(services, bench.pairs, set_large)
        bench.compare(f"SET of 16 KB, {mode}", "commands per CPU-second", measured, lambda run: run.per_cpu_second)


def run_transactions(service: Service, writes: int) -> Run:
    words = [b"MULTI"], [b"INCR", b"n"], [b"EXPIRE", b"n", b"60"], [b"EXEC"]
    request = b"".join(b"*%d\r\n" % len(one) + b"".join(b"$%d\r\n%b\r\n" % (len(w), w) for w in one) for one in words)
    seconds = []
    with socket.create_connection(("127.0.0.1", service.port), 60) as sock:
        for _ in range(writes):
            began = time.perf_counter()
            replies = b""
            sock.sendall(request * TRANSACTIONS)
            while replies.count(b"\n") < 6 * TRANSACTIONS:
                replies += (more := sock.recv(1 << 16))
                assert more and b"-" not in more, replies
            seconds.append(time.perf_counter() - began)
    p50, p99 = (1000 * sorted(seconds)[int(writes * share)] for share in (0.5, 0.99))
    return Run(writes * TRANSACTIONS / sum(seconds), p50, p99, writes * TRANSACTIONS, 0)


def transactions(bench: Bench) -> None:
    with ExitStack() as stack:
        single, *peers = stack.enter_context(start_servers(bench, durable=True, slower_ms=TRANSACTION_SYNC_MS))
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=bench.directory)))
        nodes = [settings for file in write_settings(directory, NODES) if (settings := checked(str(file)).settings)]
        start = [*fastcore_command(), "kv", "cluster", "--data", str(directory)]
        cluster = Service("cluster", start, nodes[0].listen[0].port or 0, environ=single.environ)
        stack.enter_context(loadlib.running(cluster, directory))
        follower = replace(cluster, port=find_port(nodes, leads=False))
        writes = max(1, bench.requests // 3000)
        measured = loadlib.interleave([single, follower, *peers], bench.pairs, lambda s: run_transactions(s, writes))
    for where, service in ("one node", single), ("through a follower", follower):
        runs = {one.name: measured[one.name] for one in (service, *peers)}
        label = slowed(f"pipelined transactions, {where}", TRANSACTION_SYNC_MS)
        bench.compare(label, "transactions/s", runs, lambda run: run.rate)


SCENARIOS: dict[str, Callable[[Bench], None]] = {
    scenario.__name__: scenario for scenario in (memory, durable, mixed, large, transactions)
}


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--requests", type=int, default=300_000, help="requests per run; pipelined runs use eight times as many"
    )
    parser.add_argument("--pairs", type=int, default=loadlib.PAIRS, help="interleaved runs of each contender (11)")
    loadlib.add_only_option(parser, SCENARIOS)
    parser.add_argument(
        "--slower-ms",
        type=lambda text: [int(word) for word in text.split(",")],
        default="0,1,4",
        metavar="N,N",
        help="delays to add to each sync (%(default)s)",
    )
    parser.add_argument(
        "--directory", type=Path, default=ROOT / "build", metavar="DIR", help="parent of the data directories"
    )
    args = parser.parse_args(argv)
    programs.require("redis-server", "redis-benchmark")
    args.directory.mkdir(exist_ok=True)
    print(loadlib.HEADER)
    for name in args.only:
        bench = Bench(args.requests, args.pairs, args.directory, args.slower_ms)
        SCENARIOS[name](bench)
        versions = {"redis-benchmark": version("redis-benchmark", "--version")}
        loadlib.write_results(f"kv: {name}", bench.rows, bench.raw, versions)


if __name__ == "__main__":
    main()
