"""The contents of the sdist and the wheel, and running the wheel on a machine without a compiler."""

import re
import sysconfig
import tarfile
import zipfile
from pathlib import Path

import pytest

from fastcore_services.cli.commands import SUMMARIES
from tests.support.installation import BUILD_SECONDS, PYPROJECT, SERVICE_CHECKS, Installation, toolkit_modules
from tests.support.processes import ROOT

pytestmark = pytest.mark.timeout(BUILD_SECONDS)  # The first test waits for a complete build.


def test_both_distributions_have_an_sdist_and_a_wheel_of_the_same_version(built: Path, wheel: Path) -> None:
    version = PYPROJECT["project"]["version"]
    assert wheel.name.startswith(f"fastcore_services-{version}-")
    assert {file.name for file in built.iterdir() if file != wheel} == {
        f"fastcore_services-{version}.tar.gz",
        f"fastcore_client-{version}.tar.gz",
        f"fastcore_client-{version}-py3-none-any.whl",
    }


def test_sdist_contains_all_sources_and_no_binaries(built: Path) -> None:
    (sdist,) = built.glob("fastcore_services-*.tar.gz")
    with tarfile.open(sdist) as archive:
        names = {name.partition("/")[2] for name in archive.getnames()}
    sources = [
        *ROOT.glob("cext/**/*.[ch]"),
        *ROOT.glob("cext/**/*.cc"),
        *ROOT.glob("cext/**/*.lua"),
        *ROOT.glob("src/**/*.p[yx][xdi]"),
        ROOT / "cext/libraries",
        ROOT / "LICENSE",
    ]
    missing = {str(path.relative_to(ROOT)) for path in sources} - names
    assert not missing
    assert not [name for name in names if name.endswith((".so", ".o"))]


def test_wheel_contains_stubs_headers_and_ui_files_but_no_generated_c(wheel: Path) -> None:
    names = {re.sub(r"^[^/]+\.data/(pure|plat)lib/", "", name) for name in zipfile.ZipFile(wheel).namelist()}
    assert {
        "fastcore/py.typed",
        "fastcore_services/common/ui/index.html",
        "fastcore_services/realtime/core/client_protocol.binpb",
        "fastcore_services/tasks/rpc/fastcore_tasks_v1.binpb",
        "fastcore_services/tasks/rpc/fastcore_tasks_v1.proto",
        "fastcore_services/tasks/control/page/main.js",
        "fastcore_services/common/ui/static/style.css",
        "fastcore_services/common/ui/static/icon.svg",
        "fastcore_services/demo/modules.json",
        "fastcore_services/demo/page/frame.html",
        "fastcore_services/cli/main.py",
    } <= names
    assert {
        f"fastcore/include/fc/{header.parent.name}/{header.name}" for header in ROOT.glob("cext/include/fc/*/*.h")
    } <= names
    assert {str(pxd.relative_to(ROOT / "src")) for pxd in ROOT.glob("src/fastcore/**/*.pxd")} <= names
    assert any(name.endswith("/LICENSE") for name in names)
    for name in toolkit_modules(".pyx"):
        module = name.replace(".", "/")
        assert f"fastcore/{module}{sysconfig.get_config_var('EXT_SUFFIX')}" in names
        assert f"fastcore/{module}.pyi" in names
        assert f"fastcore/{module}.c" not in names


def test_wheel_installs_and_runs_without_a_compiler(installed: Installation, tmp_path: Path) -> None:
    bare = {"PATH": str(installed.home / "bin"), "HOME": str(tmp_path), "CC": "/nonexistent"}
    modules = [
        "fastcore",
        "fastcore_services.cli.main",
        *(f"fastcore.{name}" for name in toolkit_modules(".pyx")),
    ]
    imported = installed.run(
        "-c",
        "import importlib, sys\nfor name in sys.argv[1:]: print(importlib.import_module(name).__file__)",
        *modules,
        env=bare,
        cwd=tmp_path,
    )
    assert all(line.startswith(str(installed.home)) for line in imported.splitlines()), imported
    assert installed.fastcore("--version", env=bare, cwd=tmp_path).startswith("fastcore ")
    settings = tmp_path / "gateway.yaml"
    settings.write_text("upstreams: {u: {targets: [a:1]}}\nroutes: [{path: /, upstream: u}]\n")
    assert "ok (1 routes, 1 upstreams)" in installed.fastcore("check", "-c", settings, env=bare, cwd=tmp_path)


def test_wheel_installs_only_our_three_packages(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        top_level = {name.partition("/")[0] for name in archive.namelist() if ".dist-info/" not in name}
    assert top_level == {"fastcore", "fastcore_client", "fastcore_services", "fastcore_services.libs"}


@pytest.mark.parametrize("command", SUMMARIES)
def test_subcommand_prints_help_when_installed_from_the_wheel(installed: Installation, command: str) -> None:
    assert installed.fastcore(command, "--help").startswith(f"usage: fastcore {command}")


@pytest.mark.parametrize("service", SERVICE_CHECKS)
def test_service_serves_a_request_when_installed_from_the_wheel(
    installed: Installation, service: str, tmp_path: Path
) -> None:
    SERVICE_CHECKS[service](installed, tmp_path)
