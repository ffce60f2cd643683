"""Compare a three-node key-value cluster with three etcd nodes on one machine. A ratio above 1 favors fastcore.

usage: python -m perf.load.kv.cluster [--seconds N] [--pairs N] [--clients N] [--directory DIR]

  writes   Acknowledged once they are synced on two of the three nodes.
  reads    Linearizable.

Values have 100 bytes, and each client has one request in flight. All nodes share one core, and the clients use another.
The load comes from `fastcore kv bench`, or from h2load over gRPC to etcd's leader; the CPU use of both is reported.
h2load repeats a single request, so etcd writes one key while fastcore writes 10,000. etcd's revision verifies its
writes. Sync counts come from the servers' metrics.

Requires Debian's etcd-server and nghttp2-client. Not covered: real networks, separate disks, failures.
"""

import argparse
import json
import re
import resource
import statistics
import struct
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Protocol

from fastcore_services.cli.kv.cluster import write_settings
from fastcore_services.kv.config import checked
from perf.support import loadlib
from perf.support.loadlib import ROOT, SOURCES, Row, Service, fastcore_command, free_port, version

NODES = 3
KEYS = 10_000
VALUE_BYTES = 100
START_SECONDS = 30


@dataclass
class Run:
    requests: int
    rate: float
    p50_ms: float
    p99_ms: float
    client_cpu: float
    server_cpu: float = 0.0
    syncs: int = 0


class Cluster(Protocol):
    name: str
    services: Sequence[Service]

    def wait(self) -> None: ...

    def load(self, writes: bool, clients: int, seconds: int) -> Run: ...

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
    name = "fastcore"

    def __init__(self, directory: Path):
        nodes = [settings for file in write_settings(directory, NODES) if (settings := checked(str(file)).settings)]
        self._port = nodes[0].listen[0].port or 0
        self._controls = [node.control for node in nodes]
        command = [*fastcore_command(), "kv", "cluster", "--data", str(directory)]
        self.services = [Service(self.name, command, self._port, environ=SOURCES)]

    def _bench(self, *options: str) -> Any:
        command = [*fastcore_command(), "kv", "bench", "--json", "--cluster", "--port", str(self._port)]
        return json.loads(loadlib.on_load_core([*command, "--keys", str(KEYS), "--value", str(VALUE_BYTES), *options]))

    def wait(self) -> None:
        """Wait until leadership is balanced, and populate the keys."""
        until = time.monotonic() + START_SECONDS
        while not self._is_balanced() or self._bench("--seconds", "0.1")["failed"]:
            assert time.monotonic() < until, "timed out waiting for balanced leadership"
            time.sleep(0.2)

    def _is_balanced(self) -> bool:
        try:
            led_groups = [counter(fetch(f"http://{at}/metrics"), "fastcore_kv_led_groups") for at in self._controls]
        except OSError:  # A node is still starting.
            return False
        return any(led_groups) and max(led_groups) - min(led_groups) <= 2

    def load(self, writes: bool, clients: int, seconds: int) -> Run:
        ratio = "0:1" if writes else "1:0"
        options = ["--no-fill", "--warmup", "0", "--ratio", ratio, "--clients", str(clients), "--seconds", str(seconds)]
        report = self._bench(*options)
        # Leadership transfers cause TRYAGAIN. The rate excludes those requests.
        assert set(report["errors"]) <= {"TRYAGAIN"}, report["errors"]
        part = report["writes" if writes else "reads"]
        latency = part["latency_us"]
        return Run(part["completed"], report["rate"], latency["p50"] / 1e3, latency["p99"] / 1e3, report["cpu_seconds"])

    def syncs(self) -> int:
        return sum(
            counter(fetch(f"http://{at}/metrics"), "fastcore_kv_log_sync_seconds_count") for at in self._controls
        )


class Etcd:
    name = "etcd"

    def __init__(self, directory: Path):
        self._folder = directory
        self._ports = [free_port() for _ in range(NODES)]
        peers = [free_port() for _ in range(NODES)]
        initial_cluster = ",".join(f"n{i}=http://127.0.0.1:{port}" for i, port in enumerate(peers))
        self.services = [
            Service(
                f"etcd-{i}",
                self._command(i, f"http://127.0.0.1:{client}", f"http://127.0.0.1:{peer}", initial_cluster),
                client,
            )
            for i, (client, peer) in enumerate(zip(self._ports, peers, strict=True))
        ]
        key = protobuf_field(1, b"key:000000000000")
        for name, message in (("Put", key + protobuf_field(2, b"x" * VALUE_BYTES)), ("Range", key)):
            (directory / name).write_bytes(struct.pack(">BI", 0, len(message)) + message)

    def _command(self, number: int, client: str, peer: str, initial_cluster: str) -> list[str]:
        return [
            "etcd", "--name", f"n{number}", "--data-dir", str(self._folder / f"n{number}"), "--log-level", "error",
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
        self.load(True, 1, 1)

    def load(self, writes: bool, clients: int, seconds: int) -> Run:
        port, name = self._leader(), "Put" if writes else "Range"
        log = self._folder / "latencies"
        log.unlink(missing_ok=True)
        command = [
            "h2load", "-t1", f"-c{clients}", "-m1", f"-D{seconds}", f"--log-file={log}",
            "-d", str(self._folder / name), "-H", "content-type: application/grpc", "-H", "te: trailers",
            f"http://127.0.0.1:{port}/etcdserverpb.KV/{name}",
        ]  # fmt: skip
        revision, cpu = int(self._status(port)["header"]["revision"]), client_cpu()
        report = loadlib.parse_h2load(loadlib.on_load_core(command))
        cpu = client_cpu() - cpu
        written = int(self._status(port)["header"]["revision"]) - revision
        assert not report.failed and (not writes or written >= report.requests), f"{report}, but {written} were written"
        durations = sorted(int(line.split()[2]) / 1e3 for line in log.read_text().splitlines())
        return Run(
            report.requests, report.rate, statistics.median(durations), durations[len(durations) * 99 // 100], cpu
        )

    def syncs(self) -> int:
        name = "etcd_disk_wal_fsync_duration_seconds_count"
        return sum(counter(fetch(f"http://127.0.0.1:{port}/metrics"), name) for port in self._ports)


def protobuf_field(number: int, value: bytes) -> bytes:
    """Encode a length-delimited protobuf field of fewer than 128 bytes."""
    return bytes([number << 3 | 2, len(value)]) + value


def client_cpu() -> float:
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def measure(cluster: Cluster, writes: bool, clients: int, seconds: int) -> Run:
    def cpu() -> float:
        return sum(loadlib.cpu_seconds(service.pid) for service in cluster.services)

    syncs, used = cluster.syncs(), cpu()
    run = cluster.load(writes, clients, seconds)
    run.server_cpu, run.syncs = cpu() - used, cluster.syncs() - syncs
    return run


@dataclass
class Table:
    rows: list[Row] = field(default_factory=list)
    raw: dict[str, Any] = field(default_factory=dict)

    def add(self, label: str, measured: dict[str, list[Run]]) -> None:
        self.raw[label] = measured
        metrics: list[tuple[str, Callable[[Run], float], bool]] = [
            ("requests/s", lambda run: run.rate, False),
            ("p50 in ms", lambda run: run.p50_ms, True),
            ("p99 in ms", lambda run: run.p99_ms, True),
            ("server CPU per request in us", lambda run: run.server_cpu / run.requests * 1e6, True),
            ("client CPU per request in us", lambda run: run.client_cpu / run.requests * 1e6, True),
        ]
        if any(run.syncs for runs in measured.values() for run in runs):
            metrics.append(("syncs per request", lambda run: run.syncs / run.requests, True))
        for unit, metric, less_is_better in metrics:
            ours, peer = ([metric(run) for run in runs] for runs in measured.values())
            self.rows.append(loadlib.row(f"{label} (peer: etcd)", unit, ours, peer, less_is_better=less_is_better))
            print(self.rows[-1], flush=True)


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=int, default=10, help="length of a run (10)")
    parser.add_argument("--pairs", type=int, default=5, help="interleaved runs of each contender (5)")
    parser.add_argument("--clients", type=int, default=64)
    parser.add_argument(
        "--directory", type=Path, default=ROOT / "build", metavar="DIR", help="parent of the data directories"
    )
    args = parser.parse_args(argv)
    if missing := [name for name in ("etcd", "h2load") if version(name, "--version") == "not installed"]:
        parser.error(f"{' and '.join(missing)} missing: apt-get install etcd-server nghttp2-client")
    args.directory.mkdir(exist_ok=True)
    print(loadlib.HEADER)
    table = Table()
    with tempfile.TemporaryDirectory(dir=args.directory) as name, ExitStack() as stack:
        clusters: list[Cluster] = []
        for make in (Fastcore, Etcd):
            directory = Path(name, make.name)
            directory.mkdir()
            clusters.append(make(directory))
            for service in clusters[-1].services:
                stack.enter_context(loadlib.running(service, directory))
            clusters[-1].wait()
        for label, writes in (("writes", True), ("linearizable reads", False)):
            table.add(
                label,
                loadlib.interleave(clusters, args.pairs, lambda c, w=writes: measure(c, w, args.clients, args.seconds)),
            )
    file = loadlib.write_results("kv-cluster", table.rows, table.raw, {"etcd": version("etcd", "--version")})
    print(f"raw results: {file.relative_to(ROOT)}", file=sys.stderr)


if __name__ == "__main__":
    main()
