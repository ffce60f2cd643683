"""fastcore-client by itself: without a compiler, on the oldest and newest Python, and without Linux's facilities."""

import os
import re
import shutil
import subprocess
import sys
import tomllib
import zipfile
from pathlib import Path

import pytest

from tests.support import conda
from tests.support.installation import BUILD_SECONDS, PYPROJECT, build_environ, run_build, run_checked
from tests.support.processes import ROOT
from tests.support.waiting import SECONDS
from tests.tasks.support.broker_process import BrokerProcess

pytestmark = pytest.mark.timeout(BUILD_SECONDS)

SOURCE = ROOT / "src/client"
PROJECT = tomllib.loads((SOURCE / "pyproject.toml").read_text())["project"]
LOWEST = [requirement.replace(">=", "==") for requirement in PROJECT["dependencies"]]
NOT_LINUX = ROOT / "tests/tasks/support/non_linux"
TEST_PACKAGES = "pytest pytest-timeout hypothesis django pydantic email-validator fastapi kombu msgpack trustme gevent"
SDK_TESTS = [
    *(
        f"tests/tasks/unit/sdk/test_{name}.py"
        for name in "durations eager enqueue replies retry_for shared_tasks task_names value_encoding".split()  # noqa: SIM905
    ),
    *(f"tests/tasks/integration/client/test_{name}.py" for name in ("errors", "failover", "waiting")),
]
# These need threads that signals can interrupt, fork, Unix sockets or gevent's POSIX implementation.
POSIX_TESTS = ["tests/tasks/unit/sdk/test_execution.py", "tests/tasks/integration/client"]
JOBS = """
import asyncio, decimal
from fastcore_client import App, current

app = App()

@app.task(track=True, backoff=0)
def double(price):
    doubled = current().step("double", lambda: price * 2)
    return doubled / (current().attempt - 1)

async def main():
    print(double.enqueue(decimal.Decimal(2)).get(60), await (await double.aenqueue(3)).aget(60))

if __name__ == "__main__":
    asyncio.run(main())
"""


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("client")
    run_build(sys.executable, "-m", "build", "--outdir", directory, SOURCE, env=build_environ())
    return next(directory.glob("*.whl"))


@pytest.fixture(scope="module", params=[("3.11", LOWEST), ("3.15", [])], ids=["oldest", "newest"])
def python(request: pytest.FixtureRequest, wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The interpreter of an environment that has the client, PyPI's unrelated `fastcore`, and only binary packages."""
    (version, pins) = request.param
    home = tmp_path_factory.mktemp("environment")
    run_checked(conda.install("python", version), "-m", "venv", home)
    install = home / "bin/pip", "install", "-q", "--only-binary=:all:"
    run_build(*install, wheel, *pins, env=build_environ())
    assert set(re.findall(r"^\w+", run_checked(home / "bin/pip", "freeze"), re.M)) <= {
        "cronsim",
        "fastcore",
        "fastcore_client",
        "msgspec",
    }
    run_build(*install, "fastcore", *TEST_PACKAGES.split(), *pins, env=build_environ())
    return home / "bin/python"


def environ(python: Path, is_linux: bool, **variables: str) -> dict[str, str]:
    paths = [ROOT] if is_linux else [NOT_LINUX, ROOT]
    assert shutil.which("cc", path=python.parent) is None
    return {
        "PATH": str(python.parent),
        "PYTHONPATH": os.pathsep.join(map(str, paths)),
        "FASTCORE_SHORT": "1",
        **variables,
    }


def test_wheel_is_pure_python_and_has_the_whole_package(wheel: Path) -> None:
    assert wheel.name == f"fastcore_client-{PYPROJECT['project']['version']}-py3-none-any.whl"
    packaged = {name for name in zipfile.ZipFile(wheel).namelist() if ".dist-info/" not in name}
    sources = {str(path.relative_to(SOURCE)) for path in SOURCE.glob("fastcore_client/**/*.py")}
    assert packaged == {*sources, "fastcore_client/py.typed"}
    assert len(PROJECT["dependencies"]) <= 3 and not re.search("<", "".join(PROJECT["dependencies"]))
    assert (SOURCE / "LICENSE").read_text() == (ROOT / "LICENSE").read_text()


@pytest.mark.parametrize("is_linux", [True, False], ids=["linux", "other"])
def test_sdk_tests_pass(python: Path, is_linux: bool, tmp_path: Path) -> None:
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers = full\ntimeout = 120\n")
    options = "-q", "-c", tmp_path / "pytest.ini", "--import-mode=importlib", "--confcutdir=tests/tasks"
    selection = [*SDK_TESTS, *POSIX_TESTS] if is_linux else [*SDK_TESTS, "-k", "not fork and not long_lived"]
    command = python, "-m", "pytest", *options, "-p", "tests.packaging.client_only", *selection
    output = run_checked(*command, cwd=ROOT, env=environ(python, is_linux))
    assert int(re.findall(r"(\d+) passed", output)[-1]) > 250, output


@pytest.mark.parametrize("is_linux", [True, False], ids=["linux", "other"])
def test_producer_and_worker_run_jobs(python: Path, is_linux: bool, tmp_path: Path) -> None:
    (tmp_path / "jobs.py").write_text(JOBS)
    broker = BrokerProcess(tmp_path / "data")
    options = {"cwd": tmp_path, "env": environ(python, is_linux, FASTCORE_TASKS_URL=f"tcp://127.0.0.1:{broker.port}")}
    worker = subprocess.Popen([python.with_name("fastcore-client"), "worker", "jobs:app"], **options)
    try:
        assert run_checked(python, "jobs.py", **options) == "4 6.0\n"
    finally:
        worker.terminate()
        status = worker.wait(SECONDS)
        broker.stop()
    assert status == 0


def test_main_distribution_has_the_client_under_both_names() -> None:
    program = (
        "import django.conf, fastcore.tasks, fastcore_client\n"
        "django.conf.settings.configure(INSTALLED_APPS=['fastcore.tasks.django']); django.setup()\n"
        "from django.core.management import get_commands\n"
        "print(fastcore.tasks.App is fastcore_client.App, get_commands()['fastcore_worker'])"
    )
    assert run_checked(sys.executable, "-c", program) == "True fastcore_client.django\n"
