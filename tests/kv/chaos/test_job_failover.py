"""A short run of perf/load/kv/job_failover.py, with the haproxy configuration of docs/kv/replicated.md."""

from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor

import pytest

from perf.load.kv.job_failover import LIBRARIES, Result, run_trial
from tests.support.chaos_report import FaultCounts, Report
from tests.support.namespaces import require_namespaces

JOBS = 400
FAULTS = 2


@pytest.fixture(scope="module")
def trials(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Future[Result]]]:
    """Start one trial for each library. They mostly wait and have their own namespaces, so they run concurrently."""
    require_namespaces()
    with ThreadPoolExecutor(len(LIBRARIES)) as pool:
        yield {
            name: pool.submit(run_trial, tmp_path_factory.mktemp(name), "fastcore", name, JOBS, FAULTS, settle=10)
            for name in LIBRARIES
        }


@pytest.mark.timeout(600)
@pytest.mark.parametrize("library", LIBRARIES)
def test_no_acknowledged_job_is_lost_while_the_leader_is_killed_and_partitioned(
    library: str, trials: dict[str, Future[Result]], report: Report
) -> None:
    result = trials[library].result()
    print(result)
    report(
        FaultCounts(
            "kv", f"{library} jobs, leader killed and isolated", FAULTS, result.accepted, result.lost, result.repeated
        )
    )
    assert (result.accepted, result.lost) == (JOBS, 0)
