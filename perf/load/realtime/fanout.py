"""Our real-time backend against the quickest WebSocket servers for Python, under the same clients in C:
`what | ours | peer | ratio`, over 1: ours is better.

usage: python -m perf.load.realtime.fanout [--seconds S] [--pairs N] [--clients N] [--only WORDS]

The peers are the shortest broadcast servers their manuals suggest (perf/load/realtime/peers): picows and websockets on
uvloop, and uWebSockets steered by socketify. Ours speaks Centrifugal's protocol, with channels, rights, history of 100
messages and positions, in frames that are some 60 bytes longer for it. One worker on one core, the clients on another.
A message has 128 bytes of JSON.

  fanout    one message at a time to all clients: the next one when all have it; --clients, and 2.5 times as many
  bursts    the same with 16 messages at once
  idle      15,000 clients of a worker, and 30,000 of two, that hear nothing: memory each, and what pings cost
  latency   10,000 clients of 100 channels, two workers on both cores: 20,000 and 60,000 deliveries a second
  storm     10,000 clients cut at once, with 50 messages missed each, until all are back and have them
  stalled   1 % of the clients never read: what the others notice, and memory

What this does not show: networks, browsers, TLS, and machines where the clients are on others.
"""

import argparse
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

IDLE, FIRST = 15_000, 1_000
PEERS = ("picows", "socketify", "websockets")
SETTINGS = """\
api_key: bench
anonymous: true
workers: {workers}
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
    folder: Path
    load: Clients
    rows: list[Row] = field(default_factory=list)
    raw: dict[str, Any] = field(default_factory=dict)

    def compare(
        self, what: str, unit: str, ours: Sequence[float], peer: Sequence[float], *, less: bool = False
    ) -> None:
        self.rows.append(loadlib.row(what, unit, ours, peer, less_is_better=less))
        print(self.rows[-1], flush=True)

    def tell(self, what: str, unit: str, value: float) -> None:
        """A figure of ours alone."""
        self.compare(what, unit, [value], [value])


def ours(folder: Path, workers: int = 1) -> Service:
    port, control = free_port(), free_port()
    file = folder / f"realtime-{port}.yaml"
    file.write_text(SETTINGS.format(workers=workers))
    addresses = ["--listen", f"127.0.0.1:{port}", "--control", f"127.0.0.1:{control}"]
    return Service(OURS, [*fastcore_command(), "realtime", "-c", str(file), *addresses], port, environ=SOURCES)


def peer(name: str) -> Service:
    port = free_port()
    program = str(ROOT / f"perf/load/realtime/peers/with_{name}.py")
    return Service(name, [sys.executable, program, str(port)], port)


@contextmanager
def running(bench: Bench, *services: Service) -> Iterator[Sequence[Service]]:
    with ExitStack() as stack:
        yield [stack.enter_context(loadlib.running(service, bench.folder)) for service in services]


# --- what is measured -----------------------------------------------------------------------------------------------


def _against_peers(bench: Bench, clients: int, burst: int, what: str) -> None:
    def once(service: Service) -> Run:
        run = bench.load(service, "fanout", c=clients, s=bench.seconds, b=burst)
        if run.wrong:
            print(f"note: {service.name}: {run.wrong} messages lost or doubled, or clients cut", file=sys.stderr)
        return run

    with running(bench, ours(bench.folder), *map(peer, PEERS)) as services:
        measured = loadlib.in_turns(services, bench.pairs, once)
    bench.raw[what] = measured
    for name in PEERS:
        pair = ([run.per_cpu_second for run in measured[one]] for one in (OURS, name))
        bench.compare(f"{what} (peer: {name})", "deliveries per CPU-second", *pair)


def fanout(bench: Bench) -> None:
    for clients in (bench.clients, bench.clients * 5 // 2):
        _against_peers(bench, clients, 1, f"one message to {clients} clients")


def bursts(bench: Bench) -> None:
    for clients in (bench.clients, bench.clients * 5 // 2):
        _against_peers(bench, clients, 16, f"16 messages to {clients} clients")


def _on_both_cores(service: Service) -> Service:
    service.core = f"{loadlib.SERVER_CORE},{loadlib.LOAD_CORE}"  # type: ignore[assignment]
    return service


def idle(bench: Bench) -> None:
    """A process may often open 20,000 files: so two workers for 30,000, and clients from two processes."""
    for workers in (1, 2):
        clients = workers * IDLE
        made = ours(bench.folder, workers)
        with running(bench, made if workers == 1 else _on_both_cores(made)) as [service]:
            first = bench.load(service, "idle", c=FIRST, s=1)  # what a process needs once is not theirs
            with ThreadPoolExecutor(workers) as pool:
                runs = list(pool.map(lambda _: bench.load(service, "idle", c=IDLE, s=30), range(workers)))
        bench.raw[f"{clients} idle"] = runs
        memory = max(run.memory for run in runs) - first.memory
        bench.tell(f"{clients} idle clients", "bytes of memory each", memory / (clients - FIRST))
        pings = max(run.cpu / run.seconds for run in runs)
        bench.tell(f"{clients} idle clients, pings", "% of a core", 100 * pings)


def latency(bench: Bench) -> None:
    for rate in (20_000, 60_000):
        with running(bench, _on_both_cores(ours(bench.folder, workers=2))) as [service]:
            run = bench.load(service, "paced", c=10_000, k=100, r=rate / 100, s=bench.seconds)
        what = f"10000 clients, {rate} deliveries/s"
        bench.raw[what] = run
        for unit, value in {"p50 in ms": run.p50_ms, "p99 in ms": run.p99_ms, "max in ms": run.max_ms}.items():
            bench.tell(what, unit, value)


def storm(bench: Bench) -> None:
    with running(bench, _on_both_cores(ours(bench.folder, workers=2))) as [service]:
        run = bench.load(service, "storm", c=10_000, m=50)
    bench.raw["storm"] = run
    bench.tell("10000 clients cut at once, all back with 50 missed messages each", "s", run.seconds)
    bench.tell("of them recovered without a gap", "clients", run.recovered)


def stalled(bench: Bench) -> None:
    def once(service: Service) -> tuple[Run, Run]:
        options = {"c": bench.clients, "r": 20, "s": bench.seconds}
        return bench.load(service, "paced", **options, x=bench.clients // 100), bench.load(service, "paced", **options)

    with running(bench, ours(bench.folder)) as services:
        measured = loadlib.in_turns(services, bench.pairs, once)[OURS]
    bench.raw["stalled"] = measured
    with_stalled, without = zip(*measured, strict=True)
    p99 = ([run.p99_ms for run in runs] for runs in (with_stalled, without))
    bench.compare("1 % of the clients never read (peer: all read)", "p99 in ms", *p99, less=True)
    bench.tell("memory for those that never read", "KB", max(run.grown for run in with_stalled) / 1024)


SCENARIOS: dict[str, Callable[[Bench], None]] = {
    scenario.__name__: scenario for scenario in (fanout, bursts, idle, latency, storm, stalled)
}


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=4.0, help="length of a run (4)")
    parser.add_argument("--pairs", type=int, default=5, help="runs of each, in turns (5)")
    parser.add_argument("--clients", type=int, default=2000, help="for fanout, bursts and stalled (2000)")
    parser.add_argument("--only", default=",".join(SCENARIOS), metavar="WORDS", help="scenarios, as in fanout,idle")
    chosen = parser.parse_args(argv)
    names = chosen.only.split(",")
    if unknown := set(names) - set(SCENARIOS):
        parser.error(f"no scenario called {', '.join(sorted(unknown))}; there are {' '.join(SCENARIOS)}")
    print(loadlib.HEADER)
    with loadlib.workplace() as folder, realtime_client.clients() as load:
        bench = Bench(chosen.seconds, chosen.pairs, chosen.clients, folder, load)
        for name in names:
            SCENARIOS[name](bench)
    versions = {name: version(name) for name in (*PEERS, "uvloop")}
    file = loadlib.write_results(f"realtime: {','.join(names)}", bench.rows, bench.raw, versions)
    print(f"raw results: {file.relative_to(ROOT)}", file=sys.stderr)


if __name__ == "__main__":
    main()
