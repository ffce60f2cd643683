"""Published applications, each with its own pins, behave the same on Celery and, with rewritten imports, on fastcore."""

import fcntl
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.support import conda
from tests.support.installation import build_environ
from tests.support.processes import ROOT
from tests.tasks.support.celery.deployment import QUEUES, Deployment, port_imports

pytestmark = [pytest.mark.full, pytest.mark.timeout(1200)]  # The first run installs and migrates each application.

FLOWS = ROOT / "tests/tasks/support/celery/applications"


class Application(NamedTuple):
    name: str
    requirements: list[str]
    python: str | None
    """The version that it needs, unless ours will do."""
    app: str
    queues: str
    tasks: int


APPLICATIONS = [
    Application("pretalx", ["pretalx==2026.2.1"], "3.13", "pretalx.celery_app", "celery", 15),
    Application(
        "squad",
        ["squad==1.98", "redis"],
        None,
        "squad",
        "celery core_notification core_postprocess core_quick core_reporting ci_fetch ci_poll ci_quick",
        21,
    ),
]


def run(python: Path | str, *arguments: str, cwd: Path | None = None, **variables: str) -> str:
    result = subprocess.run([python, *arguments], cwd=cwd, env=build_environ(**variables), capture_output=True)
    assert result.returncode == 0, (result.stdout + result.stderr).decode()
    return result.stdout.decode()


def install(application: Application) -> Path:
    """Return a directory under build/ that has the application's environment, and its migrated database."""
    cache = ROOT / "build/pypi/applications" / application.requirements[0]
    cache.parent.mkdir(parents=True, exist_ok=True)
    with (cache.parent / "install.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (cache / "complete").exists():
            shutil.rmtree(cache, ignore_errors=True)
            shutil.copytree(FLOWS, cache)
            version = application.python
            base = conda.install("python", version) if version else sys.executable
            run(base, "-m", "venv", str(cache / "venv"))
            python = cache / "venv/bin/python"
            run(python, "-m", "pip", "install", "-q", "--no-compile", *application.requirements)
            settings = f"--settings={application.name}_settings"
            run(python, "-m", "django", "migrate", "--skip-checks", settings, cwd=cache, BROKER_URL="redis://unused")
            (cache / "complete").touch()
    return cache


def port(cache: Path, directory: Path, package: str) -> Path:
    """Copy the environment, install the client in place of Celery, rewrite the imports, and return its Python."""
    # Hard links are safe, because pip and sed replace files instead of writing to them.
    copy = os.link if cache.stat().st_dev == directory.stat().st_dev else shutil.copy2
    python = shutil.copytree(cache / "venv", directory / "venv", symlinks=True, copy_function=copy) / "bin/python"
    before = set(run(python, "-m", "pip", "list", "--format=freeze").split())
    run(python, "-m", "pip", "install", "-q", "--no-compile", str(ROOT / "src/client"))
    after = set(run(python, "-m", "pip", "list", "--format=freeze").split())
    assert before < after
    assert {line.partition("==")[0].replace("_", "-") for line in after - before} <= {
        "fastcore-client",
        "cronsim",
        "msgspec",
    }
    run(python, "-m", "pip", "uninstall", "-qy", "celery", "kombu")
    (installed,) = directory.glob(f"venv/lib/*/site-packages/{package}")
    port_imports(installed)
    return python


def observe(application: Application, cache: Path, queue: str, directory: Path) -> dict[str, Any]:
    site = shutil.copytree(FLOWS, directory / queue)
    shutil.copy(cache / "db.sqlite3", site)
    python = cache / "venv/bin/python"
    if queue == "fastcore":
        python = port(cache, directory, application.name)
        port_imports(site)
    with Deployment(queue, site, str(python)) as deployment:
        settings = f"{application.name}_settings"
        deployment.environment = build_environ(BROKER_URL=deployment.url, DJANGO_SETTINGS_MODULE=settings)
        deployment.start_worker(application.app, application.queues.split(), 2)
        deployment.finish(deployment.start(f"{application.name}_flows.py"), 300)
    return json.loads((site / "observed.json").read_text())


@pytest.mark.parametrize("application", APPLICATIONS, ids=lambda application: application.name)
def test_application_has_the_same_tasks_and_results_as_on_celery(application: Application, tmp_path: Path) -> None:
    cache = install(application)
    on_celery, on_fastcore = (observe(application, cache, queue, tmp_path) for queue in QUEUES)
    assert len(on_celery["tasks"]) == application.tasks
    assert on_fastcore == on_celery
