"""One project runs on Celery with Redis, and unchanged on the bridge. Each scenario must observe the same."""

import contextlib
import json
import re
import shutil
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support.processes import ROOT
from tests.tasks.support.celery.deployment import QUEUES, Deployment
from tests.tasks.support.celery.environments import OLDEST_CELERY

pytestmark = pytest.mark.timeout(400)  # One test runs all scenarios, each of which may wait in vain.

SITE = ROOT / "tests/tasks/support/celery/site"
FAST, SLOW = (
    re.findall(rf"^def ({prefix}_\w+)", (SITE / "scenarios.py").read_text(), re.MULTILINE)
    for prefix in ("scenario", "slow_scenario")
)
NEED_NEWER_CELERY = (
    "scenario_crontab",
    "scenario_error_callback_in_the_group_that_follows_a_chord",
    "scenario_rejected_task_fails",
    "scenario_transactions",
)
"""These fail on the oldest Celery's own worker too."""


def observe(
    directory: Path, scenarios: list[str], has_schedules: bool, python: str = sys.executable, store: str = "embedded"
) -> dict[str, Any]:
    """Run the scenarios on both queues at once, and return their observations by queue."""
    with contextlib.ExitStack() as stack:
        runs = []
        for queue in QUEUES:
            shutil.copytree(SITE, directory / queue)
            site = stack.enter_context(Deployment(queue, directory / queue, python, store))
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


@pytest.fixture(scope="module")
def oldest_fast(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    python = OLDEST_CELERY.install()
    scenarios = [name for name in FAST if name not in NEED_NEWER_CELERY]
    return observe(tmp_path_factory.mktemp("fast"), scenarios, has_schedules=False, python=python, store="postgres")


@pytest.fixture(scope="module")
def oldest_slow(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    python = OLDEST_CELERY.install()
    return observe(tmp_path_factory.mktemp("slow"), SLOW, has_schedules=True, python=python, store="postgres")


def assert_same(observed: dict[str, Any], scenario: str) -> None:
    for queue in QUEUES:
        assert "error" not in observed[queue][scenario], f"on {queue}: {observed[queue][scenario]['error']}"
    assert observed["fastcore"][scenario] == observed["celery"][scenario]


@pytest.mark.parametrize("scenario", [*FAST, *(pytest.param(name, marks=pytest.mark.full) for name in SLOW)])
def test_scenario_observes_the_same_as_on_celery(scenario: str, request: pytest.FixtureRequest) -> None:
    assert_same(request.getfixturevalue("fast" if scenario in FAST else "slow"), scenario)


@pytest.mark.full
@pytest.mark.parametrize("scenario", [name for name in (*FAST, *SLOW) if name not in NEED_NEWER_CELERY])
def test_scenario_observes_the_same_with_the_oldest_celery_and_postgres(
    scenario: str, request: pytest.FixtureRequest
) -> None:
    assert_same(request.getfixturevalue("oldest_fast" if scenario in FAST else "oldest_slow"), scenario)
