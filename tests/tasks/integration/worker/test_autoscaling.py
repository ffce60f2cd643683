"""The worker's autoscaler and the metric for external ones count running and ready jobs."""

import re
from pathlib import Path

import pytest

from tests.support.waiting import eventually
from tests.tasks.support import worker_jobs as jobs
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.worker_fixtures import Start, run_broker, use_broker, wait_until_empty, worker_factory

broker = pytest.fixture(scope="module")(run_broker)
broker_in_use = pytest.fixture(autouse=True)(use_broker)
start = pytest.fixture(worker_factory)


def wanted_slots(broker: BrokerProcess, queue: str) -> int:
    (value,) = re.findall(rf'^fastcore_tasks_wanted_slots{{queue="{queue}"}} (\d+)', broker.get("/metrics"), re.M)
    return int(value)


@pytest.mark.parametrize(
    ("queue", "command", "startable"),
    [
        ("plain", "QUEUE RESUME plain", 4),
        ("paused", "QUEUE PAUSE paused", 0),
        ("narrow", 'QUEUE LIMIT narrow {"concurrency":9}', 1),
        ("overfull", 'QUEUE LIMIT overfull {"concurrency":2}', 0),
        ("slow", 'QUEUE LIMIT slow {"rate":100,"per":3600}', 1),
        ("fast", 'QUEUE LIMIT fast {"rate":100}', 4),
    ],
)
def test_wanted_slots_are_the_running_jobs_and_those_that_may_start(
    queue: str, command: str, startable: int, broker: BrokerProcess
) -> None:
    with broker.connect("w") as peer:
        for number in range(12):
            peer.push(f"{queue}{number}", queue=queue)
        peer.push("later", queue=queue, at="2100-01-01T00:00:00Z")
        assert all(peer.fetch(queue) for _ in range(8))
        assert peer.call(command) == "OK"
        assert wanted_slots(broker, queue) == 8 + startable
        assert peer.call("SCALE", {"queues": [queue, "absent"]}) == b'{"startable":%d}' % startable


def test_autoscaler_starts_as_many_processes_as_the_jobs_need(start: Start, tmp_path: Path) -> None:
    gate = tmp_path / "gate"
    # With frequent polls, one comes before the supervisor's next check of its children.
    before = "from fastcore_client._worker import autoscaler; autoscaler.POLL_SECONDS = 0.01"
    worker = start("--autoscale", "1:4", "--pool", "threads", "--concurrency", "2", before=before)
    # A job on its way from the broker to a child is in neither count, so the first child is filled first.
    jobs.until.enqueue_many([(str(gate),)] * 2)
    eventually(lambda: len(worker.lines()) == 2, "the first child to be full")
    jobs.until.enqueue_many([(str(gate),)] * 3)
    eventually(lambda: len(worker.lines()) == 5, "all jobs to start")
    gate.touch()
    assert "scaling to 3 child processes (was 1)" in worker.text


@pytest.mark.full
def test_long_jobs_after_short_ones_do_not_wait_while_two_workers_have_room(
    broker: BrokerProcess, start: Start, tmp_path: Path
) -> None:
    worker = start("--autoscale", "1:8")
    start("--autoscale", "1:8")
    jobs.quick.enqueue_many([(number,) for number in range(50)])
    wait_until_empty(broker)
    gate = tmp_path / "gate"
    jobs.until.enqueue_many([(str(gate),)] * 12)
    eventually(lambda: worker.lines().count(f"begins {gate}") == 12, "all long jobs to start")
    assert wanted_slots(broker, "default") == 12
    gate.touch()


@pytest.mark.full
def test_autoscaler_scales_to_zero_and_back(start: Start) -> None:
    before = "from fastcore_client._worker import stabilization; stabilization.SCALE_DOWN_SECONDS = 1"
    worker = start("--autoscale", "0:2", before=before)
    worker.wait_for_log("exited: scaling down")
    jobs.quick.enqueue(1)
    worker.wait_for_line("quick 1")
