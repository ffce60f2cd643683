"""Deploying schedules with real workers."""

import signal
from pathlib import Path
from typing import Any

import pytest

from tests.support.waiting import eventually
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.worker_fixtures import SINGLE_PROCESS, Start, run_broker, worker_factory

broker = pytest.fixture(scope="module")(run_broker)
start = pytest.fixture(worker_factory)

HEADER = "from fastcore_client import App\napp = App()\n"


def periodic(function: str, every: int = 86_400, parameters: str = "") -> str:
    return f"@app.task(every={every})\ndef {function}({parameters}): ...\n"


def schedules(broker: BrokerProcess, module: str) -> dict[str, Any]:
    return {found["name"]: found for found in broker.get("/schedules") if found.get("declared_by") == module}


def test_worker_adopts_an_undeclared_schedule_and_keeps_its_pause_across_a_reload(
    broker: BrokerProcess, start: Start, tmp_path: Path
) -> None:
    job = {"jobtype": "shop.tick", "args": []}
    broker.request("PUT", "/schedules/shop.tick", {"every": 86_400, "paused": True, "job": job})
    large = "app.declare_schedule('large', app.external_task('other').job('é' * 50_000), cron='@yearly')\n"
    (tmp_path / "shop.py").write_text(HEADER + periodic("tick") + large)
    worker = start(*SINGLE_PROCESS, app="shop:app")
    assert eventually(lambda: schedules(broker, "shop")).keys() == {"shop.tick", "large"}
    (tmp_path / "shop.py").write_text(HEADER + periodic("tick", 1))
    worker.process.send_signal(signal.SIGHUP)
    eventually(lambda: schedules(broker, "shop")["shop.tick"]["every"] == 1, "the new interval")
    assert schedules(broker, "shop")["shop.tick"]["paused"]


@pytest.mark.full
def test_schedule_is_removed_after_its_last_declaring_worker_has_stopped(
    broker: BrokerProcess, start: Start, tmp_path: Path
) -> None:
    (tmp_path / "crm.py").write_text(HEADER + periodic("removed"))
    old = start(*SINGLE_PROCESS, app="crm:app")
    eventually(lambda: schedules(broker, "crm"))
    (tmp_path / "crm.py").write_text(HEADER + periodic("added_later"))
    start(*SINGLE_PROCESS, app="crm:app")
    eventually(lambda: schedules(broker, "crm").keys() == {"crm.removed", "crm.added_later"})
    old.stop()
    eventually(lambda: schedules(broker, "crm").keys() == {"crm.added_later"})


def test_check_rejects_a_periodic_task_that_requires_arguments(start: Start, tmp_path: Path) -> None:
    (tmp_path / "broken.py").write_text(HEADER + periodic("report", parameters="day"))
    check = start("--check", app="broken:app")
    assert check.wait() != 0
    assert "schedule 'broken.report'" in check.text and "day" in check.text
