"""Many WebSocket clients in C, perf/load/realtime/realtime_load.c, and what one run of them cost the server."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from perf.support import cprogram, loadlib
from perf.support.loadlib import Service

OURS = "fastcore"


@dataclass
class Run:
    received: int
    """Deliveries: messages times clients."""
    published: int
    seconds: float
    cpu: float
    """Seconds of the server, all its processes."""
    p50_ms: float
    p99_ms: float
    max_ms: float
    wrong: int
    """Messages lost or doubled, and clients cut."""
    recovered: int
    refused: int
    connect_seconds: float
    generator_cpu: float
    memory: int
    """Bytes of the server, with all clients there."""
    grown: int
    """Bytes of it since they were there."""

    @property
    def per_cpu_second(self) -> float:
        return self.received / self.cpu if self.cpu else 0.0


@dataclass
class Clients:
    program: Path

    def __call__(self, service: Service, work: str, **options: float) -> Run:
        """work: fanout, paced, idle or storm; options are realtime_load's. Raises RuntimeError."""
        words = [word for name, value in options.items() for word in (f"-{name}", str(value))]
        command = [str(self.program), str(service.port), OURS if service.name == OURS else "plain", work, *words]
        with subprocess.Popen(
            ["taskset", "-c", str(loadlib.LOAD_CORE), *command],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        ) as process:
            connected = self._line(process, command)
            memory, cpu = loadlib.memory_bytes(service.pid), loadlib.cpu_seconds(service.pid)
            self._go_on(process)
            found = self._line(process, command)
            cpu = loadlib.cpu_seconds(service.pid) - cpu
            grown = loadlib.memory_bytes(service.pid) - memory
            self._go_on(process)
        latency = found["latency_ms"]
        return Run(
            found["received"],
            found["published"],
            found["seconds"],
            cpu,
            latency["p50"],
            latency["p99"],
            latency["max"],
            found["lost"] + found["doubled"] + found["cut"],
            found["recovered"],
            found["refused"],
            connected["connect_seconds"],
            found["generator_cpu"],
            memory,
            grown,
        )

    @staticmethod
    def _line(process: "subprocess.Popen[str]", command: list[str]) -> dict[str, Any]:
        assert process.stdout is not None and process.stderr is not None
        line = process.stdout.readline()
        if not line:
            raise RuntimeError(f"{' '.join(command)}: {process.stderr.read().strip()}")
        found: dict[str, Any] = json.loads(line)
        return found

    @staticmethod
    def _go_on(process: "subprocess.Popen[str]") -> None:
        assert process.stdin is not None
        process.stdin.write("\n")
        process.stdin.flush()


@contextmanager
def clients() -> Iterator[Clients]:
    with cprogram.built("load/realtime/realtime_load", "base/hist.c") as program:
        yield Clients(program)
