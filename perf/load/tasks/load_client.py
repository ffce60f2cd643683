"""A minimal client of a broker, perf/load/tasks/load_client.c, and what one run of it cost the broker and the disk."""

import json
import statistics
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from perf.micro import bench_wal
from perf.support import cprogram, loadlib
from perf.support.loadlib import ROOT, Load, Service

SYNCS = 300  # for a median of the disk's fdatasync: 50 ms


@dataclass
class Run(Load):
    """`requests` are jobs."""

    max_ms: float = 0.0
    cpu: float = 0.0
    """Seconds of the broker."""
    generator_cpu: float = 0.0
    others: float = 0.0
    """Processors that neither of them used, and that were not idle."""
    sync_ms: float = 0.0
    """Median fdatasync of 128 bytes in the broker's folder, right before."""

    @property
    def per_cpu_second(self) -> float:
        return self.requests / self.cpu if self.cpu else 0.0

    @property
    def p99_syncs(self) -> float:
        return self.p99_ms / self.sync_ms


@dataclass
class Client:
    program: Path
    dialects: dict[str, str]
    """By the service's name."""
    folder: Path
    """On the disk that the brokers use."""

    def load(self, service: Service, work: str, **options: float) -> dict[str, Any]:
        """What tasks_load prints. work: push, take or deliver; options are its. Raises RuntimeError when a request
        failed."""
        words = [word for name, value in options.items() for word in (f"-{name}", str(value))]
        command = [str(self.program), str(service.port), self.dialects[service.name], work, *words]
        pinned = ["taskset", "-c", str(loadlib.LOAD_CORE), *command]
        done = subprocess.run(pinned, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise RuntimeError(f"{service.name}: {' '.join(command)}: {done.stderr.strip()}")
        found: dict[str, Any] = json.loads(done.stdout)
        return found

    def __call__(self, service: Service, work: str, **options: float) -> Run:
        """As `load`, and what it cost."""
        sync_ms = statistics.median(bench_wal.raw(self.folder, SYNCS)) / 1e6
        busy, used = busy_seconds(), loadlib.cpu_seconds(service.pid)
        begin = time.monotonic()
        found = self.load(service, work, **options)
        seconds = time.monotonic() - begin
        used = loadlib.cpu_seconds(service.pid) - used
        others = max(0.0, busy_seconds() - busy - used - found["generator_cpu"]) / seconds
        latency = {name: value / 1000 for name, value in found["latency_us"].items()}
        return Run(
            found["jobs"],
            found["seconds"],
            found["failed"],
            latency["p50"],
            latency["p99"],
            max_ms=latency["max"],
            cpu=used,
            generator_cpu=found["generator_cpu"],
            others=others,
            sync_ms=sync_ms,
        )


@contextmanager
def client(folder: Path, dialects: dict[str, str]) -> Iterator[Client]:
    with cprogram.built("load/tasks/load_client", "base/hist.c", flags=[ROOT / "perf/load/tasks/protocols.c"]) as program:
        yield Client(program, dialects, folder)


def busy_seconds() -> float:
    """Time of all processors that was not idle, since the machine started; what the hypervisor took included."""
    user, nice, system, _idle, _iowait, irq, softirq, steal = map(
        int, Path("/proc/stat").read_text().split("\n", 1)[0].split()[1:9]
    )
    return (user + nice + system + irq + softirq + steal) / loadlib.TICKS
