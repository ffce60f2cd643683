"""Five sharded nodes with 512 MB lose nothing in a rolling restart and a series of faults, under traffic and turnover.

`make test-endurance` continues the faults for 90 minutes, and checks a node for leaks.
`make test-upgrade` starts the nodes on the build of an earlier revision, which the rolling restart replaces.
"""

import contextlib
import os
from pathlib import Path

import pytest

from tests.kv.support.cluster_traffic import list_python_and_node_programs
from tests.kv.support.isolated_cluster import IsolatedCluster
from tests.kv.support.sharded_cluster import ShardedCluster
from tests.kv.support.sharded_endurance import Endurance, run_endurance, start_on_build
from tests.support.chaos_report import Report
from tests.support.resource_usage import medians_by_quarter, quarters
from tests.support.seeds import SEED

SECONDS = float(os.environ.get("FASTCORE_SOAK_SECONDS", "0"))
EARLIER_BUILD = os.environ.get("FASTCORE_EARLIER_BUILD", "")
WARM_UP_SECONDS = 450
"""Buffers and the log fill during the first quarter of a run, which must be at least this long."""
GROWTH_FACTOR_MAX = 1.1
"""Joins and drains leave the survivor with one or two replicas more or less, each a twentieth of its data."""
DESCRIPTOR_GROWTH_MAX = 10


def assert_levels_off(result: Endurance) -> None:
    usage = medians_by_quarter(result.usage)
    disk_peaks = [max(quarter) for quarter in quarters(result.disk_megabytes)]
    print(*usage, f"peak megabytes on disk: {disk_peaks}", sep="\n")
    _, early, _, late = usage
    assert late.megabytes <= GROWTH_FACTOR_MAX * early.megabytes
    assert late.descriptors <= early.descriptors + DESCRIPTOR_GROWTH_MAX
    assert disk_peaks[3] <= GROWTH_FACTOR_MAX * max(disk_peaks[:2])


@pytest.mark.timeout(SECONDS + 900)
def test_nothing_is_lost_or_leaked_in_a_series_of_faults(tmp_path: Path, report: Report) -> None:
    list_python_and_node_programs()  # This may install packages, which is impossible inside the namespaces.
    with contextlib.closing(IsolatedCluster(ShardedCluster, tmp_path)) as cluster:
        cluster.call(start_on_build, EARLIER_BUILD)
        result = cluster.call(run_endurance, SEED, SECONDS)
    report(result.outcome.summarize("a series of faults, sharded")._replace(faults=len(result.usage)))
    assert result.outcome.lost == 0
    assert result.visits > 100
    if SECONDS >= 4 * WARM_UP_SECONDS:
        assert_levels_off(result)
