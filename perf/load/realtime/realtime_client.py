"""Runs the WebSocket load generator (realtime_load.c) and measures the server's CPU and memory use."""

import json
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from perf.support import cprogram, loadlib
from perf.support.loadlib import Service

OURS = "fastcore"
CENTRIFUGO = "Centrifugo"


@dataclass
class Run:
    received: int
    """Deliveries: messages times clients."""
    published: int
    seconds: float
    cpu: float
    """CPU seconds of all server processes."""
    p50_ms: float
    p99_ms: float
    max_ms: float
    errors: int
    """Lost messages, duplicated messages and disconnects."""
    recovered: int
    refused: int
    connect_seconds: float
    connect_cpu: float
    """CPU seconds of all server processes until the clients were connected."""
    generator_cpu: float
    memory: int
    """Server memory in bytes once all clients are connected."""
    memory_growth: int
    """Additional server memory in bytes at the end of the run."""
    store_cpu: float
    """The same as `cpu`, for the store that was passed to `Clients.together`."""
    store_connect_cpu: float

    @property
    def per_cpu_second(self) -> float:
        return self.received / self.cpu if self.cpu else 0.0


@dataclass
class Clients:
    program: Path

    def __call__(self, service: Service, workload: str, **options: object) -> Run:
        """Run one workload with realtime_load's options. Raise RuntimeError if it
        fails.
        """
        return self.together(service, workload, [options])[0]

    def together(
        self, service: Service, workload: str, generators: Sequence[Mapping[str, object]], store: Service | None = None
    ) -> list[Run]:
        """Run one generator for each set of options. The workload starts when all of them have connected.

        Each result holds the CPU time and the memory of the whole server, and the CPU time of its `store`.
        """

        def store_cpu_seconds() -> float:
            return loadlib.cpu_seconds(store.pid) if store else 0.0

        protocol = "centrifugo" if service.name in (OURS, CENTRIFUGO) else "plain"
        command = [str(self.program), str(service.port), protocol, workload]
        store_at_start = store_cpu_seconds()
        idle_cpu = loadlib.cpu_seconds(service.pid)
        with ExitStack() as stack:
            processes = [stack.enter_context(self._start(command, options)) for options in generators]
            connected = [self._line(process) for process in processes]
            memory = loadlib.memory_bytes(service.pid)
            cpu = loadlib.cpu_seconds(service.pid)
            connect_cpu = cpu - idle_cpu
            store_when_connected = store_cpu_seconds()
            self._resume(processes)
            results = [self._line(process) for process in processes]
            cpu = loadlib.cpu_seconds(service.pid) - cpu
            store_at_end = store_cpu_seconds()
            memory_growth = loadlib.memory_bytes(service.pid) - memory
            self._resume(processes)
        return [
            Run(
                found["received"],
                found["published"],
                found["seconds"],
                cpu,
                found["latency_ms"]["p50"],
                found["latency_ms"]["p99"],
                found["latency_ms"]["max"],
                found["lost"] + found["duplicated"] + found["disconnects"],
                found["recovered"],
                found["refused"],
                connection["connect_seconds"],
                connect_cpu,
                found["generator_cpu"],
                memory,
                memory_growth,
                store_at_end - store_when_connected,
                store_when_connected - store_at_start,
            )
            for connection, found in zip(connected, results, strict=True)
        ]

    @contextmanager
    def listening(self, service: Service, options: Mapping[str, object]) -> Iterator[None]:
        """Keep clients connected, which read and discard what another program publishes."""
        with self._start([str(self.program), str(service.port), "centrifugo", "idle"], options) as process:
            try:
                self._line(process)
                yield
            finally:
                process.kill()

    @staticmethod
    def _start(command: list[str], options: Mapping[str, object]) -> subprocess.Popen[str]:
        words = [word for name, value in options.items() for word in (f"-{name}", str(value))]
        return subprocess.Popen(
            ["taskset", "-c", str(loadlib.LOAD_CORE), *command, *words],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    @staticmethod
    def _line(process: subprocess.Popen[str]) -> dict[str, Any]:
        assert process.stdout is not None and process.stderr is not None
        line = process.stdout.readline()
        if not line:
            raise RuntimeError(f"{process.args!r}: {process.stderr.read().strip()}")
        found: dict[str, Any] = json.loads(line)
        return found

    @staticmethod
    def _resume(processes: Sequence[subprocess.Popen[str]]) -> None:
        for process in processes:
            assert process.stdin is not None
            process.stdin.write("\n")
            process.stdin.flush()


@contextmanager
def clients() -> Iterator[Clients]:
    with cprogram.built("load/realtime/realtime_load", "base/hist.c") as program:
        yield Clients(program)
