"""No acknowledged write is lost and no read is of the past: real nodes, each on a host of its own, and every fault there is.

In the suite each fault comes once; with FASTCORE_SOAK_RUNS=100 three rounds of one or two, by chance, in each run
(docs/kv/chaos.md).
"""

import os
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from random import Random

import pytest

from tests.support.endurance import repeatable, seeds
from tests.support.kv.chaos import CLOCK_JUMP, FAULTS, WIPE, Verdict, run
from tests.support.namespaces import require_namespaces

SECONDS = 300.0
AT_ONCE = max(len(os.sched_getaffinity(0)) // 2, 1)
"""Concurrent runs. Each needs about two CPUs; with less, the load itself triggers elections."""
FEW = 4

Run = tuple[Path, "Future[Verdict]"]


def rounds_of(seed: int) -> list[str]:
    """Return the faults of a run. The first runs share all faults; each later one has a wipe and a clock jump."""
    if seed < FEW:
        return list(FAULTS)[seed::FEW]
    rng = Random(seed)
    others = [fault for fault in FAULTS if fault not in (WIPE, CLOCK_JUMP)]
    rounds = [rng.sample(others, 1), rng.sample(others, rng.randint(0, 1)), rng.sample(others, rng.randint(1, 2))]
    rounds[0].append(WIPE)
    rounds[1].append(CLOCK_JUMP)
    return ["+".join(faults) for faults in rng.sample(rounds, len(rounds))]


@pytest.fixture(scope="module")
def runs(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Run]]:
    """Those of the tests that were chosen, by the names of these."""
    require_namespaces()
    with ThreadPoolExecutor(AT_ONCE) as pool:
        started: dict[str, Run] = {}
        for item in request.session.items:
            if item.path == request.path:  # type: ignore[attr-defined]
                seed = item.callspec.params["seed"]  # type: ignore[attr-defined]
                folder = tmp_path_factory.mktemp(f"kv{seed}-")
                started[item.name] = folder, pool.submit(run, folder, seed, rounds_of(seed), SECONDS)
        yield started
        pool.shutdown(cancel_futures=True)


@pytest.mark.timeout(2 * SECONDS)
@pytest.mark.parametrize("seed", seeds(FEW))
def test_history_is_linearizable(seed: int, runs: dict[str, Run], request: pytest.FixtureRequest) -> None:
    folder, result = runs[request.node.name]
    with repeatable(seed, folder / "history"):
        verdict = result.result()
        assert verdict.problems == []
        assert verdict.operations > 100
        assert verdict.lease_reads > 10
    print(f"seed {seed}: {', '.join(rounds_of(seed))}: {verdict}")
