"""Process control and load generators for the load tests.

The server runs on one core, and the backend and the load generator on another. The main result is requests per server
CPU-second, because machine noise and a slow generator affect it little.
"""

import argparse
import ctypes
import json
import os
import re
import resource
import selectors
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

from perf.loadgen.build import load_generator
from perf.support import programs
from perf.support.programs import ROOT as ROOT
from perf.support.programs import version as version
from perf.support.results import HEADER as HEADER
from perf.support.results import P99_SECONDS_MIN as P99_SECONDS_MIN
from perf.support.results import PAIRS as PAIRS
from perf.support.results import Row as Row
from perf.support.results import choose_percentile as choose_percentile
from perf.support.results import format_number as format_number
from perf.support.results import note as note
from perf.support.results import row as row
from perf.support.results import write_results as write_results

SYS_PIDFD_OPEN = 434  # Builds of Python for an old glibc, such as conda-forge's, lack os.pidfd_open.
TICKS = os.sysconf("SC_CLK_TCK")
CORES = sorted(os.sched_getaffinity(0))
SERVER_CORE = CORES[0]
LOAD_CORE = CORES[1 % len(CORES)]
START_SECONDS = 20
# Benchmarks measure this source tree, even if another version is installed.
SOURCES = {"PYTHONPATH": f"{ROOT}/src:{ROOT}/src/apps:{ROOT}"}


class Named(Protocol):
    name: str


def add_only_option(parser: argparse.ArgumentParser, scenarios: Collection[str]) -> None:
    """Add the option --only, whose value is a list of scenario names. The default is all of them."""

    def names(text: str) -> list[str]:
        if unknown := set(text.split(",")) - set(scenarios):
            raise argparse.ArgumentTypeError(f"unknown {', '.join(sorted(unknown))}; choose from {' '.join(scenarios)}")
        return text.split(",")

    parser.add_argument("--only", type=names, default=",".join(scenarios), metavar="NAMES", help="(%(default)s)")


# --- processes -------------------------------------------------------------------------------------------------------


def tree(pid: int) -> list[int]:
    """Return the PIDs of a process and all its descendants."""
    children: dict[int, list[int]] = {}
    for stat in Path("/proc").glob("[0-9]*/stat"):
        try:
            parent = int(stat.read_text().rpartition(")")[2].split()[1])
        except OSError:
            continue
        children.setdefault(parent, []).append(int(stat.parent.name))
    found = [pid]
    for known in found:
        found += children.get(known, [])
    return found


def cpu_seconds(pid: int) -> float:
    """Return the user and system time of a process tree, including exited children."""
    seconds = 0.0
    for member in tree(pid):
        try:
            fields = Path(f"/proc/{member}/stat").read_text().rpartition(")")[2].split()
            # /proc counts in steps of 10 ms, which is too coarse for short runs. This is clock_getcpuclockid(3).
            seconds += time.clock_gettime(~member << 3 | 2) + sum(map(int, fields[13:15])) / TICKS
        except OSError:
            continue
    return seconds


def memory_bytes(pid: int) -> int:
    """Return the proportional set size of a process tree, which counts shared pages once."""
    total = 0
    for member in tree(pid):
        try:
            found = re.search(r"^Pss:\s+(\d+) kB", Path(f"/proc/{member}/smaps_rollup").read_text(), re.MULTILINE)
        except OSError:
            continue
        total += int(found[1]) * 1024 if found else 0
    return total


def raise_file_limit() -> int:
    """Raise the limit on open files to the hard limit, and return it. Servers and generators inherit it."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    return hard


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port: int = free.getsockname()[1]
        return port


@dataclass
class Service:
    """The command line and port of a server under test."""

    name: str
    command: list[str]
    port: int
    path: str = "/"
    core: int | str = SERVER_CORE
    """A core, or a list of cores in the format of taskset."""
    environ: Mapping[str, str] = field(default_factory=dict)
    process: subprocess.Popen[bytes] | None = None

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}{self.path}"

    @property
    def is_fastcore(self) -> bool:
        return self.command[: len(fastcore_command())] == fastcore_command()

    @property
    def pid(self) -> int:
        assert self.process is not None, f"{self.name} is not running"
        return self.process.pid


@contextmanager
def running(service: Service, directory: Path, start_seconds: float = START_SECONDS) -> Iterator[Service]:
    """Start the service on its core, wait until it listens, and stop it when the block exits."""
    log = directory / f"{service.name.replace('/', '-')}.log"
    with log.open("wb") as out:
        service.process = subprocess.Popen(
            ["taskset", "-c", str(service.core), programs.resolve(service.command[0]), *service.command[1:]],
            cwd=directory,
            env={**os.environ, **service.environ},
            stdout=out,
            stderr=subprocess.STDOUT,
        )
    try:
        _wait_for(service, log, start_seconds)
        yield service
    finally:
        service.process.terminate()
        try:
            service.process.wait(10)
        except subprocess.TimeoutExpired:
            kill(service)


def kill(service: Service) -> None:
    """Kill the service's whole process tree, and wait until it has exited and released its ports.

    The parent dies first, so that it cannot restart a child.
    """
    assert service.process is not None
    handles = []
    for pid in tree(service.process.pid):
        if (handle := ctypes.CDLL(None, use_errno=True).syscall(SYS_PIDFD_OPEN, pid, 0)) >= 0:
            handles.append(handle)
        elif Path(f"/proc/{pid}").exists():
            raise OSError(ctypes.get_errno(), f"cannot wait for process {pid}")
        with suppress(ProcessLookupError):
            os.kill(pid, 9)
    for handle in handles:
        with selectors.DefaultSelector() as selector:
            selector.register(handle, selectors.EVENT_READ)
            selector.select()
        os.close(handle)
    service.process.wait()


def _wait_for(service: Service, log: Path, seconds: float) -> None:
    assert service.process is not None
    until = time.monotonic() + seconds
    while time.monotonic() < until and service.process.poll() is None:
        with socket.socket() as client:
            if client.connect_ex(("127.0.0.1", service.port)) == 0:
                return
        time.sleep(0.01)
    raise RuntimeError(f"{service.name} does not listen on {service.port}:\n{log.read_text(errors='replace')[-2000:]}")


@contextmanager
def temp_directory() -> Iterator[Path]:
    """Yield a temporary directory for settings and logs, in memory if possible so that the disk is not measured."""
    parent = "/dev/shm" if Path("/dev/shm").is_dir() else None  # noqa: S108
    with tempfile.TemporaryDirectory(prefix="fastcore-perf-", dir=parent) as directory:
        yield Path(directory)


def fastcore_command() -> list[str]:
    """Return the command line that runs `fastcore` with this interpreter."""
    installed = Path(sys.executable).with_name("fastcore")
    return [str(installed)] if installed.exists() else [sys.executable, "-m", "fastcore_services.cli.main"]


def on_load_core(command: Sequence[str]) -> str:
    """Run a command on the generator's core and return its output. Exit status 1 only means that some requests
    failed.
    """
    pinned = ["taskset", "-c", str(LOAD_CORE), *command]
    environ = {**os.environ, **SOURCES}
    done = subprocess.run(pinned, env=environ, capture_output=True, text=True, check=False)
    if done.returncode not in (0, 1) or not done.stdout:
        raise RuntimeError(f"{' '.join(command)} exited with status {done.returncode}: {done.stderr.strip()}")
    return done.stdout


# --- generators ------------------------------------------------------------------------------------------------------


@dataclass
class Load:
    """The result of one run of a load generator."""

    requests: int
    seconds: float
    failed: int
    p50_ms: float
    p99_ms: float
    unsent: int = 0
    """The failed requests that were never sent because the generator could not keep up."""

    @property
    def rate(self) -> float:
        return self.requests / self.seconds if self.seconds else 0.0


_UNITS_MS = {"us": 1e-3, "ms": 1.0, "s": 1e3, "m": 6e4, "h": 3.6e6}


def _ms(text: str) -> float:
    found = re.fullmatch(r"([0-9.]+)(us|ms|s|m|h)", text)
    assert found, text
    return float(found[1]) * _UNITS_MS[found[2]]


def parse_wrk(text: str) -> Load:
    """Parse the output of `wrk --latency`. Raises ValueError if it has another format."""
    total = re.search(r"(\d+) requests in ([0-9.]+(?:us|ms|s|m|h)),", text)
    quantiles = {name: _ms(value) for name, value in re.findall(r"^\s+(50|99)%\s+(\S+)\s*$", text, re.MULTILINE)}
    if not total or quantiles.keys() != {"50", "99"}:
        raise ValueError(f"cannot parse the output of wrk --latency:\n{text}")
    errors = re.search(r"Socket errors: connect (\d+), read (\d+), write (\d+), timeout (\d+)", text)
    wrong = re.search(r"Non-2xx or 3xx responses: (\d+)", text)
    failed = sum(map(int, errors.groups())) if errors else 0
    failed += int(wrong[1]) if wrong else 0
    return Load(int(total[1]), _ms(total[2]) / 1000, failed, quantiles["50"], quantiles["99"])


def wrk(
    url: str,
    connections: int,
    seconds: float,
    *,
    keepalive: bool = True,
    headers: Sequence[str] = (),
    script: Path | None = None,
) -> Load:
    """Run a closed-loop test with one wrk thread. Each header has the form `Name: value`."""
    command = ["wrk", "-t1", f"-c{connections}", f"-d{max(1, round(seconds))}s", "--latency", "--timeout", "5s", url]
    for header in headers if keepalive else (*headers, "Connection: close"):
        command += ["-H", header]
    return parse_wrk(on_load_core([*command, "-s", str(script)] if script else command))


def parse_h2load(text: str) -> Load:
    seconds = re.search(r"finished in ([0-9.]+(?:us|ms|s|m))", text)
    counts = re.search(r"(\d+) succeeded, (\d+) failed, (\d+) errored, (\d+) timeout", text)
    mean = re.search(r"time for request: +\S+ +\S+ +(\S+)", text)
    if not seconds or not counts:
        raise ValueError(f"cannot parse the output of h2load:\n{text}")
    succeeded, *failed = (int(count) for count in counts.groups())
    return Load(succeeded, _ms(seconds[1]) / 1e3, sum(failed), _ms(mean[1]) if mean else 0.0, 0.0)


def h2load(url: str, connections: int, streams: int, seconds: float, *options: str) -> Load:
    """Run a closed-loop test with one h2load thread and `streams` concurrent streams per connection.

    h2load reports no percentiles, so `p50_ms` holds the mean.
    """
    command = ["h2load", "-t1", f"-c{connections}", f"-m{streams}", f"-D{max(1, round(seconds))}", *options, url]
    return parse_h2load(on_load_core(command))


def loadgen_command() -> list[str]:
    """Return the command line of the HTTP load generator. It is compiled here, so that this is never measured."""
    load_generator()
    return [sys.executable, "-m", "perf.loadgen"]


def bench(url: str, *options: str) -> Load:
    """Run `perf.loadgen`. With the option -R, the test is open-loop."""
    report = json.loads(on_load_core([*loadgen_command(), url, "--json", *options]))
    refused = report["status_classes"]["4xx"] + report["status_classes"]["5xx"]
    latency = report["latency_us"] or {"p50": 0.0, "p99": 0.0}
    failed = report["failed"] + refused + report["unsent"]
    unsent = report["unsent"]
    return Load(report["responses"], report["seconds"], failed, latency["p50"] / 1e3, latency["p99"] / 1e3, unsent)


@dataclass
class Cost:
    """The result of one run, with the CPU seconds that the server used."""

    load: Load
    cpu: float

    @property
    def per_cpu_second(self) -> float:
        return self.load.requests / self.cpu if self.cpu else 0.0


def cost(service: Service, load: Callable[[], Load]) -> Cost:
    before = cpu_seconds(service.pid)
    seen = load()
    return Cost(seen, cpu_seconds(service.pid) - before)


def interleave[Subject: Named, T](
    services: Sequence[Subject], pairs: int, measure: Callable[[Subject], T]
) -> dict[str, list[T]]:
    """Measure each service `pairs` times, interleaved so that machine noise affects all alike.

    Every second round runs in reverse order, so that no service benefits from running first.
    """
    measured: dict[str, list[T]] = {service.name: [] for service in services}
    for round_number in range(pairs):
        for service in services if round_number % 2 == 0 else reversed(services):
            measured[service.name].append(measure(service))
    return measured
