"""Nothing acknowledged is lost, nothing unknown appears: real brokers and workers, and every fault there is.

In the suite each fault comes once; with FASTCORE_SOAK_RUNS=150 three of them, by chance, in each run (docs/tasks/proofs.md).
"""

from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from random import Random

import pytest

from tests.support.endurance import repeatable, seeds
from tests.support.models.tasks_history import Verdict
from tests.support.namespaces import require_namespaces
from tests.support.tasks.chaos import FAULTS, run

SECONDS = 400.0
AT_ONCE = 2
"""Runs that go on at the same time: they wait for most of it."""

Run = tuple[Path, "Future[Verdict]"]


def faults_of(seed: int, store: str) -> list[str]:
    """The first runs have all of them, four each."""
    return FAULTS[store][seed * 4 : seed * 4 + 4] or Random(seed).sample(FAULTS[store], 3)


@pytest.fixture(scope="module")
def runs(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Run]]:
    """Those of the tests that were chosen, by the names of these."""
    require_namespaces()
    with ThreadPoolExecutor(AT_ONCE) as pool:
        started: dict[str, Run] = {}
        for item in request.session.items:
            if item.path == request.path:
                store, seed = item.callspec.params["store"], item.callspec.params["seed"]  # type: ignore[attr-defined]
                folder = tmp_path_factory.mktemp(f"{store}{seed}-")
                started[item.name] = folder, pool.submit(run, folder, seed, store, faults_of(seed, store), SECONDS)
        yield started
        pool.shutdown(cancel_futures=True)


@pytest.mark.timeout(2 * SECONDS)
@pytest.mark.parametrize("seed", seeds(2))
@pytest.mark.parametrize("store", FAULTS)
def test_nothing_acknowledged_is_lost(
    store: str, seed: int, runs: dict[str, Run], request: pytest.FixtureRequest
) -> None:
    folder, result = runs[request.node.name]
    with repeatable(seed, folder / "histories"):
        verdict = result.result()
        assert verdict.problems == []
        assert verdict.acknowledged > 50
    print(f"{store}, seed {seed}: {', '.join(faults_of(seed, store))}: {verdict}")
