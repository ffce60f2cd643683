"""A child that is being replaced finishes its jobs, and leaves its other slots to its successors."""

from pathlib import Path

import pytest

from fastcore_client._worker.process_group import DRAINING_PER_CHILD
from tests.support.sanitizers.environment import ASAN
from tests.support.waiting import eventually
from tests.tasks.support import worker_jobs as jobs
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.worker_fixtures import Start, run_broker, use_broker, wait_until_empty, worker_factory
from tests.tasks.support.worker_process import WorkerProcess

broker = pytest.fixture(scope="module")(run_broker)
broker_in_use = pytest.fixture(autouse=True)(use_broker)
start = pytest.fixture(worker_factory)


def begin_long_job(worker: WorkerProcess, gate: Path) -> None:
    jobs.until.enqueue(str(gate))
    worker.wait_for_line(f"begins {gate}")


@pytest.mark.skipif(ASAN, reason="the sanitizer's own memory would count towards the limit")
@pytest.mark.parametrize(
    "pool", ["threads", *(pytest.param(pool, marks=pytest.mark.full) for pool in ("greenlets", "asyncio"))]
)
def test_child_over_its_memory_limit_gives_exactly_its_free_slots_to_a_replacement(
    pool: str, broker: BrokerProcess, start: Start, tmp_path: Path
) -> None:
    worker = start("--pool", pool, "--concurrency", "3", "--max-memory", "120MB")
    begin_long_job(worker, tmp_path / "first")
    jobs.allocate.enqueue(120)
    eventually(lambda: broker.counts() == {"leased": 1}, "the leaking job to end")
    gate = tmp_path / "gate"
    jobs.until.enqueue_many([(str(gate),)] * 3)
    eventually(lambda: worker.lines().count(f"begins {gate}") == 2, "the replacement to use the free slots")
    assert broker.counts() == {"leased": 3, "ready": 1}
    (tmp_path / "first").touch()
    eventually(lambda: worker.lines().count(f"begins {gate}") == 3, "the replacement to get the last slot")
    gate.touch()
    worker.wait_for_log("exited: exceeded --max-memory")


@pytest.mark.full
@pytest.mark.parametrize("workers", [1, 2])
def test_several_children_drain_at_once_up_to_a_limit(
    workers: int, broker: BrokerProcess, start: Start, tmp_path: Path
) -> None:
    worker = start("--pool", "threads", "--concurrency", "8", "--workers", str(workers), "--max-jobs", "1")
    processes_max = workers * (1 + DRAINING_PER_CHILD)
    gates = [tmp_path / f"gate{number}" for number in range(processes_max)]
    for gate in gates:
        begin_long_job(worker, gate)
    jobs.quick.enqueue(1)
    worker.wait_for_log("are still finishing their jobs")
    assert len(worker.children()) == processes_max and "quick 1" not in worker.lines()
    gates[0].touch()
    worker.wait_for_line("quick 1")
    for gate in gates:
        gate.touch()
    wait_until_empty(broker)
