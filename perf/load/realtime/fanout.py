"""Compare the real-time server with the fastest Python WebSocket servers. A ratio above 1 favors fastcore.

usage: python -m perf.load.realtime.fanout [--seconds S] [--pairs N] [--clients N] [--connections N] [--only NAMES]

The peers are minimal broadcast servers (perf/load/realtime/peers): picows and websockets on uvloop, and uWebSockets
through socketify. fastcore uses the Centrifugo protocol with channels, permissions, a 100-message history and offsets,
which adds about 60 bytes per frame. One worker runs on one core, and the C load generator on another. Each message is
128 bytes of JSON.

  fanout    Broadcast one message at a time to --clients clients, and to 2.5 times as many.
  bursts    The same with bursts of 16 messages.
  protobuf  Protobuf clients against JSON clients, at the same time: --clients of them, and a hundredth as many.
  capacity  Memory per idle connection, then latency at one delivery per second and connection, with --connections
            clients in channels of 100. The run lasts ten times --seconds, so that it includes pings.
  idle      Memory of 12,500 idle clients against socketify, their ping CPU, and both for 25,000 on two workers.
  latency   20,000 and 60,000 deliveries/s to 10,000 clients in 100 channels, with two workers on both cores.
  storm     Time for 10,000 clients to reconnect simultaneously and recover 50 missed messages each.
  stalled   Latency and memory when 1% of the clients never read.

Not covered: real networks, browsers, TLS, clients on other machines.
"""

import argparse
import math
import sys
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from importlib.metadata import version
from pathlib import Path
from typing import Any

from perf.load.realtime import realtime_client
from perf.load.realtime.realtime_client import OURS, Clients, Run
from perf.support import loadlib
from perf.support.loadlib import ROOT, SOURCES, Row, Service, fastcore_command, free_port

BASELINE_CLIENTS = 1_000
CLIENTS_PER_PROCESS = 12_500  # The file limit is often 20,000, and workers do not accept equal shares.
CHANNEL_SIZE = 100
PEERS = ("picows", "socketify", "websockets")
SETTINGS = """\
api_key: bench
anonymous: true
channels:
  history_size: 100
  history_ttl: 5m
  force_positioning: true
  allow_recovery: true
  allow_subscribe_for_client: true
  allow_subscribe_for_anonymous: true
"""


@dataclass
class Bench:
    seconds: float
    pairs: int
    clients: int
    connections: int
    directory: Path
    load: Clients
    rows: list[Row] = field(default_factory=list)
    raw: dict[str, Any] = field(default_factory=dict)

    def compare(self, label: str, unit: str, ours: Sequence[float], peer: Sequence[float], **options: Any) -> None:
        self.rows.append(loadlib.row(label, unit, ours, peer, **options))
        print(self.rows[-1], flush=True)

    def report(self, label: str, unit: str, value: float) -> None:
        """Report a result that has no peer."""
        self.rows.append(Row(label, unit, value))
        print(self.rows[-1], flush=True)


def ours(directory: Path, workers: int = 1, settings: str = SETTINGS) -> Service:
    port = free_port()
    control = free_port()
    file = directory / f"realtime-{port}.yaml"
    file.write_text(f"workers: {workers}\n{settings}")
    addresses = ["--listen", f"127.0.0.1:{port}", "--control", f"127.0.0.1:{control}"]
    return Service(OURS, [*fastcore_command(), "realtime", "-c", str(file), *addresses], port, environ=SOURCES)


def peer(name: str) -> Service:
    port = free_port()
    program = str(ROOT / f"perf/load/realtime/peers/with_{name}.py")
    return Service(name, [sys.executable, program, str(port)], port)


@contextmanager
def running(bench: Bench, *services: Service) -> Iterator[Sequence[Service]]:
    with ExitStack() as stack:
        yield [stack.enter_context(loadlib.running(service, bench.directory)) for service in services]


# --- Scenarios ------------------------------------------------------------------------------------------------------


def _against_peers(bench: Bench, clients: int, burst: int, label: str) -> None:
    def run_once(service: Service) -> Run:
        run = bench.load(service, "fanout", c=clients, s=bench.seconds, b=burst)
        if run.errors:
            loadlib.note(f"{service.name}: {run.errors} lost or duplicated messages or disconnects")
        return run

    with running(bench, ours(bench.directory), *map(peer, PEERS)) as services:
        measured = loadlib.interleave(services, bench.pairs, run_once)
    bench.raw[label] = measured
    for name in PEERS:
        pair = ([run.per_cpu_second for run in measured[one]] for one in (OURS, name))
        bench.compare(f"{label} (peer: {name})", "deliveries per CPU-second", *pair)


def fanout(bench: Bench) -> None:
    for clients in (bench.clients, bench.clients * 5 // 2):
        _against_peers(bench, clients, 1, f"one message to {clients} clients")


def bursts(bench: Bench) -> None:
    for clients in (bench.clients, bench.clients * 5 // 2):
        _against_peers(bench, clients, 16, f"16 messages to {clients} clients")


def protobuf(bench: Bench) -> None:
    """Compare the encodings on two servers that share a core, so that changes in its speed affect both alike.

    The servers swap encodings after each pair, because one process can be slower than another for its whole life.
    """
    with running(bench, ours(bench.directory), ours(bench.directory)) as services, ThreadPoolExecutor(2) as pool:
        for clients, burst in ((bench.clients, 1), (bench.clients, 16), (max(1, bench.clients // 100), 16)):
            measured: dict[str, list[Run]] = {"protobuf": [], "json": []}
            for pair in range(bench.pairs):
                options = {"c": clients, "s": bench.seconds, "b": burst}
                started = {
                    encoding: pool.submit(bench.load, service, "fanout", **options, p=int(encoding == "protobuf"))
                    for encoding, service in zip(sorted(measured, reverse=pair % 2 == 1), services, strict=True)
                }
                for encoding, run in started.items():
                    measured[encoding].append(run.result())
            label = f"Protobuf, bursts of {burst} to {clients} clients (baseline: JSON)"
            bench.raw[label] = measured
            if errors := sum(run.errors for runs in measured.values() for run in runs):
                loadlib.note(f"{errors} lost or duplicated messages or disconnects")
            rates = [[run.per_cpu_second for run in runs] for runs in measured.values()]
            bench.compare(label, "deliveries per CPU-second", *rates, kind="baseline")


def _on_both_cores(service: Service) -> Service:
    service.core = f"{loadlib.SERVER_CORE},{loadlib.LOAD_CORE}"  # type: ignore[assignment]
    return service


def _measure_idle(bench: Bench, server: Service, generators: int, seconds: float) -> tuple[float, list[Run]]:
    """Connect CLIENTS_PER_PROCESS clients per generator for `seconds`. Return the bytes per client, and the runs."""
    with running(bench, server) as [service]:
        first = bench.load(service, "idle", c=BASELINE_CLIENTS, s=1)  # Baseline that excludes fixed costs.
        runs = bench.load.together(service, "idle", [{"c": CLIENTS_PER_PROCESS, "s": seconds}] * generators)
    clients = generators * CLIENTS_PER_PROCESS
    bench.raw[f"{clients} idle, {server.name}"] = [first, *runs]
    return (max(run.memory for run in runs) - first.memory) / (clients - BASELINE_CLIENTS), runs


def idle(bench: Bench) -> None:
    """Measure idle clients. 25,000 need two workers and two generators, because the file limit is often 20,000."""
    peer_bytes, _ = _measure_idle(bench, peer("socketify"), 1, seconds=1)
    for workers in (1, 2):
        clients = workers * CLIENTS_PER_PROCESS
        server = ours(bench.directory, workers)
        our_bytes, runs = _measure_idle(bench, server if workers == 1 else _on_both_cores(server), workers, seconds=30)
        if workers == 1:
            label = f"{clients} idle clients (peer: socketify)"
            bench.compare(label, "bytes per client", [our_bytes], [peer_bytes], less_is_better=True)
        else:
            bench.report(f"{clients} idle clients", "bytes per client", our_bytes)
        pings = max(run.cpu / run.seconds for run in runs)
        bench.report(f"{clients} idle clients, pings", "% of a core", 100 * pings)


def capacity(bench: Bench) -> None:
    """Measure one node with many connections. Each generator has its own source address and its own channels."""
    processes = math.ceil(bench.connections / CLIENTS_PER_PROCESS)
    channels = bench.connections // processes // CHANNEL_SIZE
    clients = processes * channels * CHANNEL_SIZE
    options = {"c": channels * CHANNEL_SIZE, "k": channels, "r": channels, "s": 10 * bench.seconds}
    with running(bench, _on_both_cores(ours(bench.directory, processes))) as [service]:
        first = bench.load(service, "idle", c=BASELINE_CLIENTS, s=1)  # Baseline that excludes fixed costs.
        runs = bench.load.together(service, "paced", [options | {"f": n * channels} for n in range(processes)])
    label = f"{clients} clients on {processes} workers"
    bench.raw[label] = [first, *runs]
    results = {
        "bytes per idle client": (runs[0].memory - first.memory) / (clients - BASELINE_CLIENTS),
        "MB in all processes while idle": runs[0].memory / 2**20,
        "deliveries/s": sum(run.received / run.seconds for run in runs),
        "p50 in ms": max(run.p50_ms for run in runs),  # The worst generator's quantile is an upper bound.
        "p99 in ms": max(run.p99_ms for run in runs),
        "max in ms": max(run.max_ms for run in runs),
        "% of a core": 100 * runs[0].cpu / runs[0].seconds,
        "lost or duplicated messages and disconnects": sum(run.errors for run in runs),
    }
    for unit, value in results.items():
        bench.report(label, unit, value)


def latency(bench: Bench) -> None:
    for rate in (20_000, 60_000):
        with running(bench, _on_both_cores(ours(bench.directory, workers=2))) as [service]:
            run = bench.load(service, "paced", c=10_000, k=100, r=rate / 100, s=bench.seconds)
        label = f"10000 clients, {rate} deliveries/s"
        bench.raw[label] = run
        for unit, value in {"p50 in ms": run.p50_ms, "p99 in ms": run.p99_ms, "max in ms": run.max_ms}.items():
            bench.report(label, unit, value)


def storm(bench: Bench) -> None:
    with running(bench, _on_both_cores(ours(bench.directory, workers=2))) as [service]:
        run = bench.load(service, "storm", c=10_000, m=50, s=0)
    bench.raw["storm"] = run
    bench.report("10000 clients reconnect and recover 50 messages each", "s", run.seconds)
    bench.report("recovered without a gap", "clients", run.recovered)


def stalled(bench: Bench) -> None:
    def run_once(service: Service) -> tuple[Run, Run]:
        options = {"c": bench.clients, "r": 20, "s": bench.seconds}
        return bench.load(service, "paced", **options, x=bench.clients // 100), bench.load(service, "paced", **options)

    with running(bench, ours(bench.directory)) as services:
        measured = loadlib.interleave(services, bench.pairs, run_once)[OURS]
    bench.raw["stalled"] = measured
    with_stalled, without = zip(*measured, strict=True)
    p99 = ([run.p99_ms for run in runs] for runs in (with_stalled, without))
    bench.compare(
        "1 % of the clients never read (baseline: all read)", "p99 in ms", *p99, less_is_better=True, kind="baseline"
    )
    bench.report("memory growth with stalled clients", "KB", max(run.memory_growth for run in with_stalled) / 1024)


SCENARIOS: dict[str, Callable[[Bench], None]] = {
    scenario.__name__: scenario for scenario in (fanout, bursts, protobuf, capacity, idle, latency, storm, stalled)
}


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=4.0, help="length of a run (4)")
    parser.add_argument("--pairs", type=int, default=11, help="interleaved runs of each contender (11)")
    parser.add_argument(
        "--clients", type=int, default=2000, help="clients for fanout, bursts, protobuf and stalled (2000)"
    )
    parser.add_argument("--connections", type=int, default=50_000, help="clients for capacity (50000)")
    parser.add_argument(
        "--only", default=",".join(SCENARIOS), metavar="NAMES", help="scenarios to run, such as fanout,idle"
    )
    args = parser.parse_args(argv)
    names = args.only.split(",")
    if unknown := set(names) - set(SCENARIOS):
        parser.error(f"unknown scenario {', '.join(sorted(unknown))}; choose from {' '.join(SCENARIOS)}")
    if args.connections < 2 * BASELINE_CLIENTS:
        parser.error(f"--connections must be at least {2 * BASELINE_CLIENTS}")
    print(loadlib.HEADER)
    with loadlib.temp_directory() as directory, realtime_client.clients() as load:
        bench = Bench(args.seconds, args.pairs, args.clients, args.connections, directory, load)
        for name in names:
            SCENARIOS[name](bench)
    versions = {name: version(name) for name in (*PEERS, "uvloop") if {"fanout", "bursts", "idle"} & set(names)}
    loadlib.write_results(f"realtime: {','.join(names)}", bench.rows, bench.raw, versions)


if __name__ == "__main__":
    main()
