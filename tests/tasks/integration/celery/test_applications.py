"""Published applications, each with its own pins, behave the same on Celery with Redis and on the bridge.

Both runs use the same installed files and settings. Only the broker's URL and the worker's command differ.
"""

import json
import shutil
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.support.installation import build_environ
from tests.support.processes import ROOT
from tests.tasks.support.celery.deployment import QUEUES, Deployment
from tests.tasks.support.celery.environments import Environment

pytestmark = [pytest.mark.full, pytest.mark.timeout(1200)]  # The first run installs and migrates each application.

FLOWS = ROOT / "tests/tasks/support/celery/applications"


class Application(NamedTuple):
    environment: Environment
    app: str
    queues: str
    tasks: int
    has_beat: bool = False

    @property
    def name(self) -> str:
        return self.environment.name


APPLICATIONS = [
    Application(Environment("pretalx", ("pretalx==2026.2.1",), python="3.13"), "pretalx.celery_app", "celery", 15),
    Application(
        Environment("squad", ("squad==1.98", "redis", "setuptools<81"), python="3.13"),  # Its Django fails on 3.14.
        "squad",
        "celery core_notification core_postprocess core_quick core_reporting ci_fetch ci_poll ci_quick",
        21,
    ),
    Application(
        Environment("allianceauth", ("allianceauth==5.5.0",), without=("mysqlclient", "slixmpp")),
        "allianceauth.project_template.project_name",
        "celery",
        20,
        has_beat=True,
    ),
]


def deploy(application: Application, queue: str, directory: Path) -> Deployment:
    shutil.copytree(FLOWS, directory)
    deployment = Deployment(queue, directory, application.environment.install())
    settings = f"{application.name}_settings"
    deployment.environment = build_environ(**deployment.variables, DJANGO_SETTINGS_MODULE=settings)
    return deployment


def migrated_database(application: Application, directory: Path) -> Path:
    """Return the application's new database. Migrating is slow, so it is kept with the environment."""
    application.environment.install()
    database = application.environment.directory / "db.sqlite3"
    if not database.exists():
        with deploy(application, "celery", directory) as deployment:
            deployment.finish(deployment.start("-m", "django", "migrate"), 600)
        shutil.move(directory / "db.sqlite3", database)
    return database


def observe(application: Application, queue: str, database: Path, directory: Path) -> dict[str, Any]:
    with deploy(application, queue, directory) as deployment:
        shutil.copy(database, directory)
        deployment.start_worker(application.app, application.queues.split(), 2)
        if application.has_beat:
            deployment.start_beat(application.app)
        deployment.finish(deployment.start(f"{application.name}_flows.py"), 300)
    return dict(json.loads((directory / "observed.json").read_text()))


@pytest.mark.parametrize("application", APPLICATIONS, ids=lambda application: application.name)
def test_application_has_the_same_tasks_and_results_as_on_celery(application: Application, tmp_path: Path) -> None:
    database = migrated_database(application, tmp_path / "migration")
    on_celery, on_fastcore = (observe(application, queue, database, tmp_path / queue) for queue in QUEUES)
    assert on_fastcore == on_celery
    assert len(on_celery["tasks"]) == application.tasks
