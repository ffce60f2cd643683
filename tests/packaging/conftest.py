"""What a user installs: an sdist, a wheel built from that sdist, and an empty environment with that wheel.

pip installs the wheel's dependencies from the package index, so these tests need the network.
"""

import sys
from pathlib import Path

import pytest

from tests.support.installation import Installation, build_environ, run_checked
from tests.support.processes import ROOT


@pytest.fixture(scope="session")
def built(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("dist")
    run_checked(sys.executable, "-m", "build", "--no-isolation", "--outdir", folder, ROOT, env=build_environ())
    return folder


@pytest.fixture(scope="session")
def installed(built: Path, tmp_path_factory: pytest.TempPathFactory) -> Installation:
    installation = Installation(tmp_path_factory.mktemp("installed"))
    installation.install(*built.glob("*.whl"))
    return installation
