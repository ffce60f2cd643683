"""The pytest plugin, in the pytest runs of example projects."""

import json
import os
from pathlib import Path

import pytest

from tests.support.postgres_server import PostgresServer
from tests.tasks.support.django_projects import SITE, Project

PYTEST = ("-m", "pytest", "-q", "-pno:cacheprovider")


def run_django_cases(tmp_path: Path, **variables: str) -> None:
    settings = {
        "FASTCORE_TASKS": {"EAGER": True, "DEFAULTS": {"track": True, "retry": 0}},
        "ALLOWED_HOSTS": ["*"],
        "STATIC_URL": "/static/",
    }
    path = os.pathsep.join([os.environ["PYTHONPATH"], str(SITE / "apps")])
    project = Project(SITE, SITE_SETTINGS=json.dumps(settings), PYTHONPATH=path, **variables)
    options = ["-c", os.devnull, "--rootdir=.", "--noconftest", "--strict-markers", f"--basetemp={tmp_path}/pytest"]
    project.run(*PYTEST, *options, "--ds=mysite.settings", "cases/in_process.py")


def test_fixtures_work_under_pytest_django_with_sqlite(tmp_path: Path) -> None:
    run_django_cases(tmp_path, SITE_DATABASE=json.dumps({"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}))


@pytest.mark.full
def test_fixtures_work_under_pytest_django_with_postgresql(tmp_path: Path) -> None:
    server = PostgresServer()
    try:
        run_django_cases(tmp_path, SITE_POSTGRES_PORT=str(server.port))
    finally:
        server.close()


def test_plugin_imports_nothing_until_used_and_explains_a_missing_app(tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text(
        "import sys\ndef test_unused(): assert 'msgspec' not in sys.modules\ndef test_used(task_broker): pass\n"
    )
    output = Project(tmp_path).run(*PYTEST, status=1)
    assert "1 passed, 1 error" in output and "set `task_app = module:attribute`" in output
