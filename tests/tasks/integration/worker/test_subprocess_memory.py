"""The memory limits count the subprocesses of jobs."""

from pathlib import Path

import pytest

from tests.support.sanitizers.environment import ASAN
from tests.support.waiting import eventually
from tests.tasks.support import worker_jobs as jobs
from tests.tasks.support.worker_fixtures import SINGLE_PROCESS, Start, run_broker, use_broker, worker_factory

broker = pytest.fixture(scope="module")(run_broker)
broker_in_use = pytest.fixture(autouse=True)(use_broker)
start = pytest.fixture(worker_factory)

pytestmark = [
    pytest.mark.full,
    pytest.mark.skipif(ASAN, reason="the sanitizer's own memory would count towards the limit"),
]


@pytest.mark.parametrize("launcher", ["", "setsid --wait", "setsid --fork"], ids=["child", "own-session", "daemon"])
def test_kill_memory_counts_a_subprocess(launcher: str, start: Start) -> None:
    worker = start(*SINGLE_PROCESS, "--kill-memory", "200MB")
    jobs.allocate_in_subprocess.enqueue(250, launcher)
    worker.wait_for_log("exceeded --kill-memory with ")
    assert "MB of it in subprocesses" in worker.text


def test_max_memory_counts_a_subprocess_and_lets_the_running_job_finish(start: Start, tmp_path: Path) -> None:
    worker = start("--pool", "threads", "--concurrency", "2", "--max-memory", "200MB")
    gate = tmp_path / "gate"
    jobs.until.enqueue(str(gate))
    jobs.allocate_in_subprocess.enqueue(250)
    worker.wait_for_line("started a subprocess")
    eventually(lambda: jobs.quick.enqueue(1) and len(set(worker.processes())) == 2, "a replacement to run a job")
    gate.touch()
    worker.wait_for_log("exited: exceeded --max-memory")
    assert f"ends {gate}" in worker.lines()


def test_memory_that_forks_share_counts_once(start: Start) -> None:
    worker = start(*SINGLE_PROCESS, "--kill-memory", "250MB", "--max-memory", "250MB")
    jobs.share_with_forks.enqueue(150, forks=4, seconds=3)
    worker.wait_for_line("shared")
    jobs.quick.enqueue(1)
    worker.wait_for_line("quick 1")
    assert len(set(worker.processes())) == 1
