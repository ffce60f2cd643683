"""Real brokers and workers under injected faults neither lose acknowledged jobs nor run unknown ones.

By default each fault occurs once. FASTCORE_SOAK_RUNS=150 adds runs with three random faults (docs/tasks/guarantees.md).
"""

from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from random import Random

import pytest

from tests.support.chaos_report import FaultCounts, Report
from tests.support.endurance import repeatable, seeds
from tests.support.models.tasks_history import CheckResult
from tests.support.namespaces import require_namespaces
from tests.tasks.support.chaos import FAULTS, run

SECONDS = 400.0
CONCURRENT_RUNS = 2
"""Runs overlap because they spend most of their time waiting."""

Run = tuple[Path, "Future[CheckResult]"]


def faults_of(seed: int, store: str) -> list[str]:
    """Return the faults for a seed. The first seeds cover all faults, four per run."""
    return FAULTS[store][seed * 4 : seed * 4 + 4] or Random(seed).sample(FAULTS[store], 3)


@pytest.fixture(scope="module")
def runs(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Run]]:
    """Start a run for each selected test, and yield the runs by test name."""
    require_namespaces()
    with ThreadPoolExecutor(CONCURRENT_RUNS) as pool:
        started: dict[str, Run] = {}
        for item in request.session.items:
            if item.path == request.path:
                store = item.callspec.params["store"]  # type: ignore[attr-defined]
                seed = item.callspec.params["seed"]  # type: ignore[attr-defined]
                directory = tmp_path_factory.mktemp(f"{store}{seed}-")
                started[item.name] = (
                    directory,
                    pool.submit(run, directory, seed, store, faults_of(seed, store), SECONDS),
                )
        yield started
        pool.shutdown(cancel_futures=True)


@pytest.mark.timeout(2 * SECONDS)
@pytest.mark.parametrize("seed", seeds(2))
@pytest.mark.parametrize("store", FAULTS)
def test_acknowledged_jobs_survive_process_disk_and_network_faults(
    store: str, seed: int, runs: dict[str, Run], request: pytest.FixtureRequest, report: Report
) -> None:
    directory, result = runs[request.node.name]
    with repeatable(seed, directory / "histories"):
        summary = result.result()
        counts = len(faults_of(seed, store)), summary.acknowledged, summary.lost, summary.duplicated
        report(FaultCounts("tasks", f"{store}, mixed faults, seed {seed}", *counts))
        assert summary.problems == []
        assert summary.acknowledged > 50
    print(f"{store}, seed {seed}: {', '.join(faults_of(seed, store))}: {summary}")
