"""Runs the broker load generator (load_client.c), and measures the broker's CPU use and the disk's sync time."""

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

SYNCS = 300  # Samples for the median fdatasync time; they take about 50 ms.


@dataclass
class Run(Load):
    """The result of one run. `requests` counts jobs."""

    max_ms: float = 0.0
    cpu: float = 0.0
    """CPU seconds of the broker."""
    generator_cpu: float = 0.0
    others: float = 0.0
    """Average number of CPUs used by unrelated processes."""
    sync_ms: float = 0.0
    """Median time to sync 128 bytes on the broker's disk, measured just before the run."""

    @property
    def per_cpu_second(self) -> float:
        return self.requests / self.cpu if self.cpu else 0.0

    @property
    def p99_syncs(self) -> float:
        return self.p99_ms / self.sync_ms


@dataclass
class Client:
    program: Path
    protocols: dict[str, str]
    """Protocol names by service name."""
    directory: Path
    """A directory on the brokers' disk."""

    def load(self, service: Service, workload: str, **options: float) -> dict[str, Any]:
        """Run one workload (push, take or deliver) and return its JSON report. Raise RuntimeError if a request
        fails.
        """
        words = [word for name, value in options.items() for word in (f"-{name}", str(value))]
        command = [str(self.program), str(service.port), self.protocols[service.name], workload, *words]
        pinned = ["taskset", "-c", str(loadlib.LOAD_CORE), *command]
        done = subprocess.run(pinned, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise RuntimeError(f"{service.name}: {' '.join(command)}: {done.stderr.strip()}")
        found: dict[str, Any] = json.loads(done.stdout)
        return found

    def __call__(self, service: Service, workload: str, **options: float) -> Run:
        """Run a workload like `load`, and also measure CPU use and sync time."""
        sync_ms = statistics.median(bench_wal.raw(self.directory, SYNCS)) / 1e6
        busy = busy_seconds()
        used = loadlib.cpu_seconds(service.pid)
        begin = time.monotonic()
        found = self.load(service, workload, **options)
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
def client(directory: Path, protocols: dict[str, str]) -> Iterator[Client]:
    with cprogram.built(
        "load/tasks/load_client", "base/hist.c", flags=[ROOT / "perf/load/tasks/protocols.c"]
    ) as program:
        yield Client(program, protocols, directory)


def busy_seconds() -> float:
    """Return the non-idle seconds of all CPUs since boot, including steal time."""
    user, nice, system, _idle, _iowait, irq, softirq, steal = map(
        int, Path("/proc/stat").read_text().split("\n", 1)[0].split()[1:9]
    )
    return (user + nice + system + irq + softirq + steal) / loadlib.TICKS
