"""Celery's popular packages work on the bridge, on both stores, with the oldest and the newest Celery.

Each test also runs on the control, which is Celery's own worker on Redis.
"""

import contextlib
import json
import shutil
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.support.installation import build_environ, run_checked
from tests.support.processes import ROOT
from tests.tasks.support.celery.deployment import STORES, Deployment
from tests.tasks.support.celery.environments import NEWEST_CELERY, OLDEST_CELERY
from tests.tasks.support.celery.sentry_server import SentryServer

pytestmark = [pytest.mark.full, pytest.mark.timeout(1200)]  # The first run installs the packages.

SUPPORT = ROOT / "tests/tasks/support/celery"


class Project(NamedTuple):
    python: str
    directory: Path
    """Has the project's files and its migrated database."""


class Run(NamedTuple):
    is_control: bool
    observed: dict[str, Any]
    sentry: SentryServer

    @property
    def tasks(self) -> list[str]:
        return ["plain"] if self.is_control else ["plain", "awaited"]


@pytest.fixture(scope="module", params=[OLDEST_CELERY, NEWEST_CELERY], ids=lambda environment: environment.name)
def project(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Project:
    python = request.param.install()
    directory = shutil.copytree(SUPPORT / "packages", tmp_path_factory.mktemp("packages") / "project")
    shutil.copy(SUPPORT / "site/shop/journal.py", directory)
    run_checked(python, "-m", "django", "migrate", "--settings=settings", cwd=directory, env=build_environ())
    return Project(python, directory)


@pytest.fixture(scope="module", params=["control", *STORES])
def run(request: pytest.FixtureRequest, project: Project, tmp_path_factory: pytest.TempPathFactory) -> Run:
    """Run all scenarios, and stop the worker, so that Sentry has received everything."""
    is_control = request.param == "control"
    directory = shutil.copytree(project.directory, tmp_path_factory.mktemp(request.param) / "project")
    with (
        contextlib.closing(SentryServer()) as sentry,
        Deployment("celery" if is_control else "fastcore", directory, project.python, request.param) as deployment,
    ):
        deployment.environment = build_environ(**deployment.variables, SENTRY_DSN=sentry.dsn)
        worker = deployment.start_worker("project", ["celery"], 2)
        deployment.start_beat("project", "-S", "django")
        deployment.finish(deployment.start("scenarios.py"), 400)
        worker.terminate()
        print(deployment.logs())  # pytest shows it if a test fails.
    return Run(is_control, json.loads((directory / "observed.json").read_text()), sentry)


@pytest.mark.parametrize("scenario", ["beat_follows_rows", "beat_follows_admin_pages"])
def test_beat_follows_a_row_that_is_created_changed_and_disabled(run: Run, scenario: str) -> None:
    assert run.observed[scenario] == [True, True, True]


def test_periodic_task_that_is_selected_in_the_admin_runs_once(run: Run) -> None:
    assert run.observed["beat_runs_selected_tasks"] == [["1 task was successfully run"], True, "selected"]


@pytest.mark.parametrize(
    ("ending", "argument", "result"),
    [
        ("success", "success", "success"),
        ("failure", "failure", "ValueError"),
        ("crash", "crash", "WorkerLostError"),
        ("time limit", "hang", "TimeLimitExceeded"),
        ("revoked", "revoked", "TaskRevokedError"),
        ("terminated", "hang", "TaskRevokedError"),
    ],
)
def test_result_is_stored_in_the_database(run: Run, ending: str, argument: str, result: str) -> None:
    assert run.observed["results_of_tasks"][ending] == {
        "result": result,
        "task_name": "project.plain",
        "task_args": json.dumps(str([argument])),
        "periodic_task_name": None,
        "traceback": ending == "failure",
    }


def test_chord_is_counted_in_the_database_and_fails_with_a_member(run: Run) -> None:
    assert run.observed["results_of_chords"] == ["one retry", "ChordError", "ChordError"]


def test_admin_shows_a_failure_with_its_traceback(run: Run) -> None:
    assert run.observed["results_in_admin_pages"] == ["project.plain", "celery", True]


def test_once_refuses_a_duplicate_until_the_task_has_ended(run: Run) -> None:
    expected = {ending: {"refused": True, "locked": False} for ending in ("success", "failure", "retry")}
    assert run.observed["once_refuses_duplicates"] == expected


def test_once_releases_the_lock_of_a_killed_task_only_on_the_bridge(run: Run) -> None:
    is_locked_after_crash, is_locked_after_time_limit = run.observed["once_after_killed_tasks"]
    assert is_locked_after_crash == run.is_control
    assert run.is_control or not is_locked_after_time_limit  # On Celery's worker, this varies from run to run.


def test_sentry_gets_one_event_for_a_failure_and_none_for_a_retry_or_an_expected_exception(run: Run) -> None:
    names = {trace_id: name for name, trace_id in run.observed["sentry_traces"].items()}
    traces = [error["contexts"]["trace"]["trace_id"] for error in run.sentry.errors]
    reported = [names[trace_id] for trace_id in traces if trace_id in names]
    assert sorted(reported) == sorted(f"{task} failure" for task in run.tasks)


def test_sentry_continues_the_trace_of_the_producer_inside_the_task(run: Run) -> None:
    for name, trace_id in run.observed["sentry_traces"].items():
        spans = {span["span_id"]: span for span in run.sentry.spans if span["trace_id"] == trace_id}
        inner = [span for span in spans.values() if span["name"] == "inner"]
        assert len(inner) == (2 if name.endswith("retry") else 1), name
        for span in inner:
            while span.get("parent_span_id"):
                span = spans[span["parent_span_id"]]
            assert span["name"] == "request", name


@pytest.mark.parametrize(("ending", "status"), [("success", "UNSET"), ("failure", "ERROR")])
def test_opentelemetry_has_the_producer_and_the_consumer_in_one_trace(run: Run, ending: str, status: str) -> None:
    for task in run.tasks:
        assert run.observed["opentelemetry_traces"][f"{task} {ending}"] == {
            "request": ["INTERNAL", "UNSET", None],
            "apply_async": ["PRODUCER", "UNSET", "request"],
            "run": ["CONSUMER", status, "apply_async"],
            "inner": ["INTERNAL", "UNSET", "run"],
        }
