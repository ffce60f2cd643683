"""The command and the services work when only the core dependencies are importable, and leave other packages alone.

This is the cheap form of test_wheel.py: it compiles and downloads nothing.
"""

import re
from pathlib import Path

import pytest

from fastcore_services.cli.commands import SUMMARIES
from tests.support.installation import SERVICE_CHECKS, Installation, request
from tests.support.ports import free_ports
from tests.support.processes import ROOT
from tests.support.stock_gunicorn import gunicorn_command
from tests.support.waiting import eventually


@pytest.fixture(scope="module")
def installation(tmp_path_factory: pytest.TempPathFactory) -> Installation:
    installation = Installation(tmp_path_factory.mktemp("core"))
    installation.link_source_tree()
    return installation


def test_extras_and_development_packages_are_not_importable_in_a_core_install(installation: Installation) -> None:
    script = "import importlib.util, sys; print(*filter(importlib.util.find_spec, sys.argv[1:]))"
    names = "gevent", "redis", "grpc", "psycopg", "pycrdt", "pytest", "setuptools", "Cython"
    assert installation.run("-c", script, *names).split() == ["gevent"]


@pytest.mark.full
@pytest.mark.parametrize("command", SUMMARIES)
def test_subcommand_prints_help_with_only_core_dependencies(installation: Installation, command: str) -> None:
    assert installation.fastcore(command, "--help").startswith(f"usage: fastcore {command}")


@pytest.mark.parametrize("service", SERVICE_CHECKS)
def test_service_serves_a_request_with_only_core_dependencies(
    installation: Installation, service: str, tmp_path: Path
) -> None:
    SERVICE_CHECKS[service](installation, tmp_path)


@pytest.mark.full
@pytest.mark.parametrize("package_type", ["regular", "namespace"])
def test_users_package_named_apps_does_not_conflict_with_fastcore(
    installation: Installation, package_type: str, tmp_path: Path
) -> None:
    """Many Django projects have a top-level package named `apps`."""
    (tmp_path / "apps/shop").mkdir(parents=True)
    if package_type == "regular":
        (tmp_path / "apps/__init__.py").touch()
    (tmp_path / "apps/shop/jobs.py").write_text(
        "from fastcore_client import App\napp = App()\n@app.task\ndef send_invoice() -> None: ...\n"
    )
    installation.run("-c", "import apps.shop.jobs, fastcore_services.tasks.testing", cwd=tmp_path)

    with installation.serve("tasks", tmp_path, "data: jobs\n") as (port, _):
        environ = {**installation.environ, "FASTCORE_TASKS_URL": f"tcp://127.0.0.1:{port}"}
        check = "worker", "--check", "apps.shop.jobs:app"
        assert "send_invoice" in installation.fastcore(*check, env=environ, cwd=tmp_path)
        assert "send_invoice" in installation.fastcore(*check, env={**environ, "PYTHONPATH": str(tmp_path)})


def test_helper_processes_do_not_import_from_the_working_directory(installation: Installation, tmp_path: Path) -> None:
    """`python -m` would put that directory first on the path, where a user's file can shadow a standard module."""
    for name in ("email", "logging", "random"):
        (tmp_path / f"{name}.py").write_text("raise SystemExit('imported from the working directory')\n")
    settings = "workers: 1\nupstreams: {a: {targets: ['127.0.0.1:1']}}\nroutes: [{path: /before, upstream: a}]\n"
    with installation.serve("gateway", tmp_path, settings) as (port, _):
        config = tmp_path / "gateway.yaml"
        config.write_text(config.read_text().replace("/before", "/after"))
        eventually(lambda: request(port, "/before")[0] == 404, "the changed route to be applied")

    sources = [path for path in (ROOT / "src").rglob("*.py") if re.search('executable,(?! "-P")', path.read_text())]
    assert not sources, "start Python with -P"


@pytest.mark.full
def test_helper_processes_find_packages_on_gunicorns_pythonpath(installation: Installation, tmp_path: Path) -> None:
    """The interpreter has no packages of its own, as after `pip install --target`."""
    bare = Installation(tmp_path / "bare")
    (bare.site / "gunicorn").symlink_to(installation.site / "gunicorn")
    port, control = free_ports(2)
    config = tmp_path / "gateway.yaml"
    config.write_text(
        f"control: '127.0.0.1:{control}'\n"
        "upstreams: {a: {targets: ['127.0.0.1:1']}}\nroutes: [{path: /before, upstream: a}]\n"
    )
    command = gunicorn_command("gateway", "--pythonpath", str(installation.site), "-b", f"127.0.0.1:{port}")
    environ = {"FASTCORE_GATEWAY_CONFIG": str(config)}
    with bare.start([bare.python, "-m", "gunicorn", *command[1:]], tmp_path / "gateway.log", control, environ):
        config.write_text(config.read_text().replace("/before", "/after"))
        eventually(lambda: request(port, "/before")[0] == 404, "the changed route to be applied")
