"""The broker keeps acknowledged jobs on a simulated disk that loses power, tears writes, fills up or fails.

Set FASTCORE_SOAK_RUNS=1000 for a thorough run (docs/tasks/guarantees.md).
"""

import contextlib
import json
import random
from pathlib import Path

import pytest

from fastcore.disk import SimDisk
from fastcore.lsm import DiskFullError
from fastcore_services.tasks.core.reports import Done, Report
from fastcore_services.tasks.store.embedded import EmbeddedStore
from fastcore_services.tasks.store.interface import RejectedError
from tests.support.endurance import repeatable, seeds
from tests.tasks.support.simulation import FAULTS, NOW, Simulation


@pytest.mark.parametrize("seed", seeds(10))
@pytest.mark.parametrize("fault", FAULTS)
def test_acknowledged_jobs_survive_disk_faults(seed: int, fault: str, tmp_path: Path) -> None:
    simulation = Simulation(seed, fault)
    with repeatable(seed, tmp_path / "history", simulation.history):
        summary = simulation.run()
        assert summary.problems == []
        assert simulation.counts["killed"] and summary.acknowledged > 20
    print(f"{dict(simulation.counts)}, {summary}")


@pytest.mark.parametrize("custom", [b"", b',"custom":{"track":600}'])
def test_full_disk_rejects_pushes_but_lets_workers_drain(custom: bytes) -> None:
    disk = SimDisk(1, capacity=4_500_000)
    store = EmbeddedStore(disk, None, NOW, segment_bytes=1 << 20)

    def settle() -> None:
        store.sync()
        with contextlib.suppress(DiskFullError):
            while store._db.store.step():  # Background threads do this work on a real disk.
                pass

    # Random data cannot be compressed away.
    pushed = 0
    argument = random.Random(0).randbytes(4000).hex().encode()
    with pytest.raises(RejectedError, match="free some disk space") as refused:
        for pushed in range(10_000):
            store.push_text(b'{"jid":"j%d","jobtype":"t","args":["%b"]%b}' % (pushed, argument, custom), NOW)
            settle()
    assert refused.value.code == "FULL"
    worker = store.hello("w", {}, NOW)
    for _ in range(pushed):
        [job] = store.claim(worker, ["default"], 1, NOW)
        assert store.report(worker, Report(done=[Done(json.loads(job)["jid"])]), NOW) == {}
        settle()
    assert not any(store.counts(NOW).values())
