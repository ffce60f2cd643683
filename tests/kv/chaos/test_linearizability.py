"""A real cluster loses no acknowledged write and serves no stale read under process, disk, clock and network faults.

By default each fault is injected once in each mode. In replicated mode, the clients are spread over all nodes, so most
operations pass through followers. With FASTCORE_SOAK_RUNS=100, each additional run has three rounds of one or two
random faults. See docs/kv/guarantees.md.
"""

import os
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from random import Random

import pytest

from tests.kv.support.chaos import CLOCK_JUMP, FAULTS, WIPE, ChaosResult, run
from tests.support.chaos_report import FaultCounts, Report
from tests.support.endurance import repeatable, seeds
from tests.support.namespaces import require_namespaces

SECONDS = 300.0
MAX_CONCURRENT = max(len(os.sched_getaffinity(0)) // 2, 1)
"""Concurrent runs. Each needs about two CPUs; with less, the load itself triggers elections."""
DEFAULT_RUNS = 4

Run = tuple[Path, "Future[ChaosResult]"]


def rounds_of(seed: int) -> list[str]:
    """Return the faults of a run. The first runs share all faults; each later one has a wipe and a clock jump."""
    if seed < DEFAULT_RUNS:
        return list(FAULTS)[seed::DEFAULT_RUNS]
    rng = Random(seed)
    others = [fault for fault in FAULTS if fault not in (WIPE, CLOCK_JUMP)]
    rounds = [rng.sample(others, 1), rng.sample(others, rng.randint(0, 1)), rng.sample(others, rng.randint(1, 2))]
    rounds[0].append(WIPE)
    rounds[1].append(CLOCK_JUMP)
    return ["+".join(faults) for faults in rng.sample(rounds, len(rounds))]


@pytest.fixture(scope="module")
def runs(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Run]]:
    """Start the runs of all selected tests in the background, and yield them by test name."""
    require_namespaces()
    with ThreadPoolExecutor(MAX_CONCURRENT) as pool:
        started: dict[str, Run] = {}
        for item in request.session.items:
            if item.path == request.path:  # type: ignore[attr-defined]
                params = item.callspec.params  # type: ignore[attr-defined]
                seed = params["seed"]
                mode = params["mode"]
                directory = tmp_path_factory.mktemp(f"kv{seed}-")
                started[item.name] = directory, pool.submit(run, directory, seed, mode, rounds_of(seed), SECONDS)
        yield started
        pool.shutdown(cancel_futures=True)


@pytest.mark.timeout(2 * SECONDS)
@pytest.mark.parametrize("mode", ["sharded", "replicated"])
@pytest.mark.parametrize("seed", seeds(DEFAULT_RUNS))
def test_client_operations_are_linearizable_under_randomly_injected_faults(
    seed: int, mode: str, runs: dict[str, Run], request: pytest.FixtureRequest, report: Report
) -> None:
    directory, future = runs[request.node.name]
    with repeatable(seed, directory / "history"):
        result = future.result()
        faults = sum(len(each.split("+")) for each in rounds_of(seed))
        # A linearizable history has no lost or repeated write. The checker does not classify violations.
        anomalies = None if result.problems else 0
        acknowledged = result.operations - result.unknown
        report(FaultCounts("kv", f"{mode}, mixed faults, seed {seed}", faults, acknowledged, anomalies, anomalies))
        assert result.problems == []
        assert result.operations > 100
        assert result.lease_reads > 10
    print(f"seed {seed}, {mode}: {', '.join(rounds_of(seed))}: {result}")
