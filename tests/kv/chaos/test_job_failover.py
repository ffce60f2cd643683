"""A short run of perf/load/kv/job_failover.py, with the haproxy configuration of docs/kv/replicated.md."""

from pathlib import Path

import pytest

from perf.load.kv.job_failover import LIBRARIES, run_trial
from tests.support.namespaces import require_namespaces

JOBS = 400


@pytest.mark.timeout(600)
@pytest.mark.parametrize("library", LIBRARIES)
def test_no_acknowledged_job_is_lost_while_the_leader_is_killed_and_partitioned(library: str, tmp_path: Path) -> None:
    require_namespaces()
    result = run_trial(tmp_path, "fastcore", library, JOBS, faults=2, settle=10)
    print(result)
    assert (result.accepted, result.lost) == (JOBS, 0)
