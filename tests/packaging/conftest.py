"""Fixtures that run the script of `make dist` for this interpreter, and install its wheel in an empty environment.

pip installs the wheel's dependencies from the package index, so these tests need the network.
"""

import sys
from pathlib import Path

import pytest

from tests.support.installation import Installation, build_environ, fake_programs, run_build
from tests.support.processes import ROOT


@pytest.fixture(scope="session")
def built(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("dist")
    # These wheels are not released, so the machine's libraries may be outdated. With empty lists, apt knows no update.
    path = fake_programs(tmp_path_factory.mktemp("bin"), {"apt-get": "true", "dnf": "true"})
    run_build(ROOT / "tools/dist", sys.executable, directory, env=build_environ(PYTHONS=sys.executable, PATH=path))
    return directory


@pytest.fixture(scope="session")
def wheel(built: Path) -> Path:
    (wheel,) = built.glob("fastcore_services-*.whl")
    return wheel


@pytest.fixture(scope="session")
def installed(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Installation:
    installation = Installation(tmp_path_factory.mktemp("installed"))
    installation.install("--only-binary", ":all:", wheel)
    return installation
