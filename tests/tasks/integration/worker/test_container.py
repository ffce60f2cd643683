"""`fastcore worker` as PID 1 of a container."""

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.container import FASTCORE, Container
from tests.support.ports import free_ports
from tests.support.waiting import eventually
from tests.tasks.support import worker_fixtures
from tests.tasks.support import worker_jobs as jobs
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.worker_process import APP

broker = pytest.fixture(scope="module")(worker_fixtures.run_broker)
use_broker = pytest.fixture(worker_fixtures.use_broker)

ORPHANS = 20


@pytest.fixture
def container(tmp_path: Path) -> Iterator[Container]:
    with Container(tmp_path) as instance:
        instance.environment["RAN"] = str(instance.volume / "ran")
        yield instance


def wait_for_note(container: Container, text: str) -> str:
    file = container.volume / "ran"
    container.wait_until(lambda: text in file.read_text(), text)
    return file.read_text()


@pytest.mark.usefixtures("use_broker")
@pytest.mark.parametrize(
    "flags",
    [
        "--concurrency=1",
        pytest.param("--pool=threads", marks=pytest.mark.full),
        pytest.param("--pool=greenlets", marks=pytest.mark.full),
        pytest.param("--pool=asyncio", marks=pytest.mark.full),
        pytest.param("--autoscale=1:2", marks=pytest.mark.full),
    ],
)
def test_orphaned_subprocesses_of_jobs_are_reaped_and_jobs_keep_their_exit_statuses(
    container: Container, broker: BrokerProcess, flags: str
) -> None:
    container.start(FASTCORE, "worker", APP, f"--broker=tcp://127.0.0.1:{broker.port}", flags)
    (jobs.leave_orphans_async if "asyncio" in flags else jobs.leave_orphans).enqueue(ORPHANS)
    assert wait_for_note(container, "statuses").split()[1:-1] == [str(status) for status in range(ORPHANS)]
    container.wait_until(lambda: len(container.find("sleep")) == ORPHANS, "the orphans")
    orphans = container.find("sleep")
    for pid in orphans:
        os.kill(pid, signal.SIGKILL)
    eventually(lambda: not any(Path(f"/proc/{pid}").exists() for pid in orphans), "the orphans to be reaped")
    assert container.stop() == 0 and "Traceback" not in container.log, container.log


@pytest.mark.full
@pytest.mark.usefixtures("use_broker")
def test_worker_in_a_restarted_container_survives_sigusr1_and_finishes_its_job_on_sigterm(
    container: Container, broker: BrokerProcess
) -> None:
    (health,) = free_ports(1)
    command = (FASTCORE, "worker", APP, f"--broker=tcp://127.0.0.1:{broker.port}", f"--health=127.0.0.1:{health}")
    container.start(*command, "--concurrency=1")
    jobs.quick.enqueue(1)
    wait_for_note(container, "quick")
    container.stop(signal.SIGKILL)

    container.start(*command, "--concurrency=1")
    release = container.volume / "release"
    jobs.until.enqueue(str(release))
    wait_for_note(container, "begins")
    container.send_signal(signal.SIGUSR1)
    container.send_signal(signal.SIGTERM)
    container.wait_until(lambda: "SIGTERM: " in container.log, "the start of the grace period")
    release.touch()
    assert container.wait() == 0 and "ends" in (container.volume / "ran").read_text(), container.log


@pytest.mark.full
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=["term", "int"])
def test_worker_stops_while_the_broker_is_unreachable(container: Container, number: int) -> None:
    (port,) = free_ports(1)
    container.start(FASTCORE, "worker", APP, f"--broker=tcp://127.0.0.1:{port}", "--concurrency=1", "--grace=10m")
    container.wait_until(lambda: "reported later" in container.log, "the warning about the broker")
    assert container.stop(number) == 0, container.log
