"""One project runs on Celery with Redis, and unchanged on the bridge. Each scenario must observe the same."""

import contextlib
import json
import re
import shutil
from pathlib import Path
from typing import Any

import pytest

from tests.support.processes import ROOT
from tests.tasks.support.celery.deployment import QUEUES, Deployment

pytestmark = pytest.mark.timeout(400)  # One test runs all scenarios, each of which may wait in vain.

SITE = ROOT / "tests/tasks/support/celery/site"
FAST, SLOW = (
    re.findall(rf"^def ({prefix}_\w+)", (SITE / "scenarios.py").read_text(), re.MULTILINE)
    for prefix in ("scenario", "slow_scenario")
)


def observe(directory: Path, scenarios: list[str], has_schedules: bool) -> dict[str, Any]:
    """Run the scenarios on both queues at once, and return their observations by queue."""
    with contextlib.ExitStack() as stack:
        runs = []
        for queue in QUEUES:
            shutil.copytree(SITE, directory / queue)
            site = stack.enter_context(Deployment(queue, directory / queue))
            site.environment |= {"SCHEDULES": "1" if has_schedules else ""}
            worker = site.start_worker("proj", ["celery", "reports"], 3 if has_schedules else 2)
            if has_schedules:
                site.start_beat("proj")
            runs.append((site, worker, site.start("scenarios.py", *scenarios)))
        for site, worker, producer in runs:
            site.finish(producer, 180)
            if has_schedules:
                worker.terminate()
                journal = (site.directory / "journal").read_text()
                assert '"worker_process_shutdown"' in journal and '"worker_shutdown"' in journal, site.logs()
            print(site.logs())  # pytest shows it if a test fails.
    return {queue: json.loads((directory / queue / "observed.json").read_text()) for queue in QUEUES}


@pytest.fixture(scope="module")
def fast(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    return observe(tmp_path_factory.mktemp("fast"), FAST, has_schedules=False)


@pytest.fixture(scope="module")
def slow(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    return observe(tmp_path_factory.mktemp("slow"), SLOW, has_schedules=True)


@pytest.mark.parametrize("scenario", [*FAST, *(pytest.param(name, marks=pytest.mark.full) for name in SLOW)])
def test_scenario_observes_the_same_as_on_celery(scenario: str, request: pytest.FixtureRequest) -> None:
    observed = request.getfixturevalue("fast" if scenario in FAST else "slow")
    for queue in QUEUES:
        assert "error" not in observed[queue][scenario], f"on {queue}: {observed[queue][scenario]['error']}"
    assert observed["fastcore"][scenario] == observed["celery"][scenario]
