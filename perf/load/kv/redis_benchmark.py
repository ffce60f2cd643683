"""Runs redis-benchmark for a given time, although it only accepts a number of requests."""

import csv
import resource
from collections.abc import Sequence
from typing import NamedTuple

from perf.support import loadlib, programs

TRIAL_REQUESTS = 10_000


class Report(NamedTuple):
    requests: int
    rate: float
    p50_ms: float
    p99_ms: float
    client_cpu: float


def run(port: int, requests: int, options: Sequence[object]) -> Report:
    """Send `requests` of the one test that `options` selects. Raises RuntimeError if the server returns an error."""
    command = [programs.resolve("redis-benchmark"), "--csv", *map(str, ["-p", port, "-n", requests, *options])]
    before = _children_cpu()
    output = loadlib.on_load_core(command)
    rows = list(csv.DictReader(line for line in output.splitlines() if line.startswith('"')))
    if len(rows) != 1:
        raise RuntimeError(f"{' '.join(command)} must report one result, but printed {output!r}")
    rate, p50, p99 = (float(rows[0][name]) for name in ("rps", "p50_latency_ms", "p99_latency_ms"))
    return Report(requests, rate, p50, p99, _children_cpu() - before)


def count_requests(port: int, seconds: float, options: Sequence[object]) -> int:
    """Estimate from a short run how many requests take `seconds`."""
    return max(TRIAL_REQUESTS, round(seconds * run(port, TRIAL_REQUESTS, options).rate))


def _children_cpu() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
