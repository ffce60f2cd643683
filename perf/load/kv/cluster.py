"""Compare a three-node key-value cluster with three etcd nodes on one machine. A ratio above 1 favors fastcore.

usage: python -m perf.load.kv.cluster [--seconds N] [--pairs N] [--clients N] [--only MODES] [--directory DIR]

  writes   Acknowledged once they are synced on two of the three nodes.
  reads    Linearizable.

Both sides have 16,384 keys with 100-byte values, and each client has one request in flight. The clients either have a
connection each, or share one per leader, as those of etcd's own library do. Requests go to the leader. fastcore runs in
replicated mode, which has one Raft group like etcd, and in sharded mode, in which every node leads some groups. etcd
runs with GOGC=800. redis-benchmark refills a shared connection only after all of its replies have arrived. With
--cluster, version 8 spreads its requests over all slots, and so over all groups.

All nodes share one core, and the clients use another. The load comes from redis-benchmark or etcd_load.c; the CPU
use of both is in the raw results. etcd's revision verifies its writes. Sync counts come from the servers' metrics.

Not covered: real networks, separate disks, failures.
"""

import argparse
import json
import re
import tempfile
import time
import urllib.request
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from fastcore_services.cli.kv.cluster import write_settings
from fastcore_services.kv.config import checked
from perf.load.kv import redis_benchmark
from perf.support import cprogram, loadlib, programs
from perf.support.loadlib import ROOT, SOURCES, Row, Service, fastcore_command, free_port

MODES = ("replicated", "sharded")
NODES = 3
KEYS = 16_384
"""One for each hash slot."""
VALUE_BYTES = 100
START_SECONDS = 60


@dataclass
class Run:
    requests: int
    rate: float
    p50_ms: float
    p99_ms: float
    client_cpu: float
    server_cpu: float = 0.0
    syncs: int = 0


class Workload(NamedTuple):
    writes: bool
    connections: int
    in_flight: int
    """Requests in flight on each connection."""
    seconds: int


class Cluster(Protocol):
    name: str
    services: Sequence[Service]

    def wait(self) -> None: ...

    def prepare(self, workload: Workload) -> None:
        """Do the work for `load` that must not be measured."""

    def load(self, workload: Workload) -> Run: ...

    def syncs(self) -> int:
        """Return the total number of syncs on all nodes."""


def fetch(url: str, body: bytes | None = None) -> str:
    with urllib.request.urlopen(url, body, timeout=10) as response:  # noqa: S310
        text: str = response.read().decode()
        return text


def counter(metrics: str, name: str) -> int:
    found = re.search(rf"^{name}(?:{{.*}})? (\S+)$", metrics, re.MULTILINE)
    assert found, f"metric {name} not found"
    return int(float(found[1]))


class Fastcore:
    def __init__(self, directory: Path, mode: str, count: int = NODES):
        self.name = mode
        files = write_settings(directory, count, mode)
        nodes = [settings for file in files if (settings := checked(str(file)).settings)]
        self._ports = [node.listen[0].port or 0 for node in nodes]
        self._controls = [node.control for node in nodes]
        command = [*fastcore_command(), "kv", "cluster", "--data", str(directory)]
        self.services = [Service(self.name, command, self._ports[0], environ=SOURCES)]
        self._requests: dict[Workload, int] = {}

    def _leader(self) -> int:
        led_groups = self._led_groups()
        return self._ports[led_groups.index(max(led_groups))]

    def _options(self, workload: Workload) -> list[object]:
        # With --cluster, each connection of redis-benchmark talks to one node.
        leaders = len(self._ports) if self.name == "sharded" else 1
        connections = max(workload.connections, leaders)
        names = KEYS if leaders == 1 else 1  # With --cluster, each name exists once in every slot.
        return [
            "-t", "set" if workload.writes else "get", "-r", names, "-d", VALUE_BYTES, "-c", connections,
            "-P", workload.connections * workload.in_flight // connections, *["--cluster"] * (leaders > 1),
        ]  # fmt: skip

    def wait(self) -> None:
        """Wait until leadership is balanced, and populate the keys."""
        until = time.monotonic() + START_SECONDS
        while not (self._is_balanced() and self._fill()):
            assert time.monotonic() < until, "timed out waiting for balanced leadership"
            time.sleep(0.2)

    def _fill(self) -> bool:
        try:
            redis_benchmark.run(self._leader(), 10 * KEYS, self._options(Workload(True, 6, 64, seconds=0)))
        except RuntimeError:  # A node is not ready yet.
            return False
        return True

    def _led_groups(self) -> list[int]:
        return [counter(fetch(f"http://{at}/metrics"), "fastcore_kv_led_groups") for at in self._controls]

    def _is_balanced(self) -> bool:
        try:
            led_groups = self._led_groups()
        except OSError:  # A node is still starting.
            return False
        return any(led_groups) and max(led_groups) - min(led_groups) <= 2

    def prepare(self, workload: Workload) -> None:
        if workload not in self._requests:
            options = self._options(workload)
            self._requests[workload] = redis_benchmark.count_requests(self._leader(), workload.seconds, options)

    def load(self, workload: Workload) -> Run:
        return Run(*redis_benchmark.run(self._leader(), self._requests[workload], self._options(workload)))

    def syncs(self) -> int:
        return sum(
            counter(fetch(f"http://{at}/metrics"), "fastcore_kv_log_sync_seconds_count") for at in self._controls
        )


class Etcd:
    name = "etcd"

    def __init__(self, directory: Path, generator: Path):
        self._directory = directory
        self._generator = generator
        self._ports = [free_port() for _ in range(NODES)]
        peers = [free_port() for _ in range(NODES)]
        initial_cluster = ",".join(f"n{i}=http://127.0.0.1:{port}" for i, port in enumerate(peers))
        self.services = [
            Service(
                f"etcd-{i}",
                self._command(i, f"http://127.0.0.1:{client}", f"http://127.0.0.1:{peer}", initial_cluster),
                client,
                environ={"GOGC": "800"},
            )
            for i, (client, peer) in enumerate(zip(self._ports, peers, strict=True))
        ]

    def _command(self, number: int, client: str, peer: str, initial_cluster: str) -> list[str]:
        return [
            "etcd", "--name", f"n{number}", "--data-dir", str(self._directory / f"n{number}"), "--log-level", "error",
            "--listen-client-urls", client, "--advertise-client-urls", client,
            "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", initial_cluster,
        ]  # fmt: skip

    def _status(self, port: int) -> Any:
        return json.loads(fetch(f"http://127.0.0.1:{port}/v3/maintenance/status", b"{}"))

    def _leader(self) -> int:
        """Return the leader's client port, or 0 if there is no leader."""
        report = {port: self._status(port) for port in self._ports}
        return next(
            (port for port, status in report.items() if status.get("leader") == status["header"]["member_id"]), 0
        )

    def wait(self) -> None:
        until = time.monotonic() + START_SECONDS
        while not self._leader():
            assert time.monotonic() < until, "timed out waiting for etcd to elect a leader"
        self.load(Workload(True, 1, 64, seconds=0))  # Write each key once.

    def prepare(self, workload: Workload) -> None:
        pass

    def load(self, workload: Workload) -> Run:
        port = self._leader()
        method = "Put" if workload.writes else "Range"
        arguments = [port, method, workload.connections, workload.in_flight, KEYS, VALUE_BYTES, workload.seconds]
        revision = int(self._status(port)["header"]["revision"])
        report = json.loads(loadlib.on_load_core([str(self._generator), *map(str, arguments)]))
        requests = report["requests"]
        written = int(self._status(port)["header"]["revision"]) - revision
        assert not workload.writes or written >= requests, f"{report}, but {written} were written"
        return Run(
            requests, requests / report["seconds"], report["p50_us"] / 1e3, report["p99_us"] / 1e3, report["cpu"]
        )

    def syncs(self) -> int:
        name = "etcd_disk_wal_fsync_duration_seconds_count"
        return sum(counter(fetch(f"http://127.0.0.1:{port}/metrics"), name) for port in self._ports)


def measure(cluster: Cluster, workload: Workload) -> Run:
    def cpu() -> float:
        return sum(loadlib.cpu_seconds(service.pid) for service in cluster.services)

    cluster.prepare(workload)
    syncs = cluster.syncs()
    used = cpu()
    run = cluster.load(workload)
    run.server_cpu = cpu() - used
    run.syncs = cluster.syncs() - syncs
    return run


@dataclass
class Table:
    seconds: float
    """The length of a run."""
    rows: list[Row] = field(default_factory=list)
    raw: dict[str, Any] = field(default_factory=dict)

    def add(self, label: str, our_runs: list[Run], peer_runs: list[Run], *, writes: bool) -> None:
        measured = {"fastcore": our_runs, "etcd": peer_runs}
        self.raw[label] = measured
        metrics: list[tuple[str, Callable[[Run], float], bool]] = [
            ("requests/s", lambda run: run.rate, False),
            (*loadlib.choose_percentile(self.seconds), True),
            ("requests per server CPU-second", lambda run: run.requests / run.server_cpu, False),
        ]
        if writes:
            metrics.append(("syncs per request", lambda run: run.syncs / run.requests, True))
        for unit, metric, less_is_better in metrics:
            ours, peer = ([metric(run) for run in runs] for runs in measured.values())
            self.rows.append(loadlib.row(f"{label} (peer: etcd)", unit, ours, peer, less_is_better=less_is_better))
            print(self.rows[-1], flush=True)


def compare(mode: str, args: argparse.Namespace) -> Table:
    table = Table(args.seconds)
    with tempfile.TemporaryDirectory(dir=args.directory) as name, ExitStack() as stack:
        directory = Path(name)
        generator = stack.enter_context(cprogram.built("load/kv/etcd_load", "base/hist.c", libraries=["-lnghttp2"]))
        clusters: list[Cluster] = [Fastcore(directory / mode, mode), Etcd(directory, generator)]
        for cluster in clusters:
            for service in cluster.services:
                stack.enter_context(loadlib.running(service, directory, START_SECONDS))
            cluster.wait()
        for operation, writes in (("writes", True), ("linearizable reads", False)):
            for sharing, connections in (("a connection each", args.clients), ("a shared connection", 1)):
                workload = Workload(writes, connections, args.clients // connections, args.seconds)
                measured = loadlib.interleave(clusters, args.pairs, partial(measure, workload=workload))
                table.add(
                    f"{mode}, {operation}, {args.clients} clients with {sharing}", *measured.values(), writes=writes
                )
    return table


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=int, default=3, help="length of a run (3)")
    parser.add_argument("--pairs", type=int, default=loadlib.PAIRS, help="interleaved runs of each contender (11)")
    parser.add_argument("--clients", type=int, default=64, help="requests in flight (64)")
    loadlib.add_only_option(parser, MODES)
    parser.add_argument(
        "--directory", type=Path, default=ROOT / "build", metavar="DIR", help="parent of the data directories"
    )
    args = parser.parse_args(argv)
    programs.require("etcd", "redis-benchmark")
    args.directory.mkdir(exist_ok=True)
    print(loadlib.HEADER)
    for mode in args.only:
        table = compare(mode, args)
        loadlib.write_results(f"kv-cluster: {mode}", table.rows, table.raw, {})


if __name__ == "__main__":
    main()
