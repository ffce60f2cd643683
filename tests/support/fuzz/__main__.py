"""Fuzzes the assembled servers from their sockets. docs/testing.md describes the commands."""

import argparse
import collections
import contextlib
import hashlib
import os
import re
import signal
import sys
import tempfile
import threading
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

from tests.support.fuzz.conversation import ACTIONS, FILLER, IDENTIFIER, steps
from tests.support.fuzz.coverage import clear_coverage, print_coverage, read_coverage
from tests.support.fuzz.engine import Counters, generate_inputs
from tests.support.fuzz.target import CORPUS, TARGETS, Target, read_inputs, running, write_inputs
from tests.support.processes import ROOT
from tests.support.sanitizers.environment import sanitized_environment, take_reports

OUTPUT = ROOT / "build/fuzz/servers"
PROBE_INTERVAL = 100
PROGRESS_INTERVAL = 100 * PROBE_INTERVAL
RESET_INTERVAL = 4
"""A reset can cost more than an input, so the fuzzer lets this many inputs share their stored data."""
KEPT_INPUTS = 500
"""The size of a corpus in git, which `make test` must replay in a few seconds."""
BOUNDARIES = [b"%d" % (2**bits + delta) for bits in (0, 16, 31, 32, 63, 64) for delta in (-1, 0)]
BOUNDARIES += b"-1 1e308 null true [] {} \\ud800 \\u0000 %00 %2e%2e/ \xff".split()


class Run:
    """A sanitized target and the inputs that it has received most recently."""

    def __init__(self, name: str, reset_interval: int):
        self.name = name
        self.count = 0
        self._reset_interval = reset_interval
        self.corpus = OUTPUT / name
        self.corpus.mkdir(parents=True, exist_ok=True)
        self._recent = collections.deque[bytes](maxlen=2 * PROBE_INTERVAL)

    @contextlib.contextmanager
    def started(self, measures_lines: bool, records_allocations: bool) -> Iterator[None]:
        """Run the target. After a finding, save it with the recent inputs, and raise AssertionError."""
        # In memory, a sync costs nothing.
        with tempfile.TemporaryDirectory(prefix="fuzz-", dir="/dev/shm") as name:
            directory = Path(name)
            failure = ""
            self.counters = Counters(directory / "counters")
            environment = sanitized_environment(directory) | {
                "FUZZ_COUNTERS": f"{name}/counters",
                "PYTHONHASHSEED": "0",
            }
            if measures_lines:
                environment["FUZZ_LINE_COVERAGE"] = "1"
                del environment["FUZZ_COUNTERS"]
            if not records_allocations:
                environment["ASAN_OPTIONS"] += ":malloc_context_size=0"
            try:
                with running(self.name, directory, environment) as self.target:
                    yield
            except (AssertionError, OSError) as error:
                failure = f"{type(error).__name__}: {error}\n"
            if report := failure + take_reports(directory):
                file = OUTPUT / f"{self.name}-finding-{time.time():.0f}.xz"
                # A replay must start at an input that followed a reset.
                write_inputs(file, list(self._recent)[(len(self._recent) - self.count) % RESET_INTERVAL :])
                file.with_suffix(".txt").write_text(report)
                raise AssertionError(
                    f"\n{report}\n{self.name}: FAILED at input {self.count}, which is the last one in {file}"
                )

    def play(self, data: bytes) -> bytes:
        if self.count % PROBE_INTERVAL == 0:
            self.target.probe()
        if self.count % self._reset_interval == 0:
            self.target.reset()
            self.target.wait_until_idle()
            self.counters.take()
        self.count += 1
        self._recent.append(data)
        return self.target.play(data)

    def seeds(self) -> list[bytes]:
        return [data for data, _ in self.target.seeds()]

    def grown_inputs(self) -> list[bytes]:
        inputs = {*read_inputs(CORPUS / f"{self.name}.xz"), *map(Path.read_bytes, self.corpus.iterdir())}
        return sorted(inputs, key=len)


def dictionary(target: Target, seeds: Iterable[bytes]) -> set[bytes]:
    words = {word for data in seeds for word in re.findall(rb"[A-Za-z_-]{3,40}", data)}
    words |= {word for data in seeds for word in re.findall(rb'[\w-]{2,28}: .{1,32}\n|"\w{1,28}":[^,{[]{1,30},', data)}
    words |= {steps(letter, action=action) for letter in target.endpoints for action in ACTIONS}
    return {*words, *BOUNDARIES, FILLER, IDENTIFIER}


def fuzz(run: Run, seconds: float) -> str:
    """Fuzz until Ctrl-C, or until the driver and the servers have used `seconds` of CPU time. Return a summary."""
    interrupted = threading.Event()
    signal.signal(signal.SIGINT, lambda *_: interrupted.set())
    seeds = run.seeds()
    for data in seeds + read_inputs(CORPUS / f"{run.name}.xz"):
        (run.corpus / hashlib.sha1(data, usedforsecurity=False).hexdigest()).write_bytes(data)

    def cpu_seconds() -> tuple[float, float]:
        return time.process_time(), sum(server.cpu_seconds() for server in run.target.servers)

    start = cpu_seconds()
    inputs = generate_inputs(run.counters, run.corpus, dictionary(run.target, seeds))
    while (used := sum(cpu_seconds()) - sum(start)) < seconds and not interrupted.is_set():
        if run.count % PROGRESS_INTERVAL == 0:
            print(f"{run.name}: {run.count} inputs, {used:.0f} of {seconds:.0f} CPU-seconds", flush=True)
        for _ in range(PROBE_INTERVAL):
            run.play(next(inputs))
    driver, servers = (now - then for now, then in zip(cpu_seconds(), start, strict=True))
    return f" in {driver + servers:.0f} CPU-seconds (driver {driver:.0f}, servers {servers:.0f})"


def minimize(run: Run) -> None:
    """Replace the corpus in git with the inputs that add the most coverage to the seeds."""

    def reach(data: bytes) -> set[int]:
        run.play(data)
        return {match.start() for match in re.finditer(b"\1", run.counters.take())}

    covered = set().union(*map(reach, run.seeds()))
    gains = {data: reach(data) - covered for data in run.grown_inputs()}
    kept = []
    while any(gains.values()) and len(kept) < KEPT_INPUTS:
        kept.append(best := max(gains, key=lambda data: len(gains[data])))
        gains = {data: rest for data, gain in gains.items() if (rest := gain - gains[best])}
    write_inputs(CORPUS / f"{run.name}.xz", sorted(kept))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("targets", nargs="+", choices=TARGETS)
    mode = parser.add_mutually_exclusive_group(required=True)
    mode.add_argument("--seconds", type=float, help="fuzz one target for this CPU time")
    mode.add_argument("--minimize", action="store_true", help="update the corpus in git")
    mode.add_argument("--cover", action="store_true", help="print the line coverage of each corpus")
    mode.add_argument("--replay", type=Path, metavar="FILE", help="play a finding, and print the server's output")
    options = parser.parse_args()
    if options.seconds and len(options.targets) > 1:
        parser.error("--seconds takes one target, because libFuzzer runs only once in a process")
    # The driver and the servers take turns, which is much cheaper on a single CPU.
    os.sched_setaffinity(0, {int(Path("/proc/self/stat").read_text().split()[38])})
    coverage_by_fuzzer = {}
    for name in options.targets:
        if options.cover:
            clear_coverage()
        run = Run(name, RESET_INTERVAL if options.seconds or options.replay else 1)
        summary = ""
        with run.started(measures_lines=options.cover, records_allocations=bool(options.replay)):
            if options.seconds:
                summary = fuzz(run, options.seconds)
            elif options.minimize:
                minimize(run)
            elif options.replay:
                for data in read_inputs(options.replay):
                    print(">", data)
                    print("<", run.play(data)[:1000])
            else:
                for data in run.seeds() + run.grown_inputs():
                    run.play(data)
        print(f"{name}: no finding in {run.count} inputs{summary}", flush=True)
        if options.cover:
            coverage_by_fuzzer[name] = read_coverage()
    if options.cover:
        print_coverage(coverage_by_fuzzer)


if __name__ == "__main__":
    # libFuzzer would report an ordinary exit as a crash.
    sys.excepthook = lambda *error: (sys.__excepthook__(*error), os._exit(1))
    main()
    sys.stdout.flush()
    os._exit(0)
