"""cibuildwheel accepts its configuration, and its image has the packages that the build needs."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes import ROOT


@pytest.mark.full
def test_configuration_selects_one_wheel_per_architecture_and_a_misspelt_key_is_rejected(tmp_path: Path) -> None:
    def identifiers(file: Path) -> subprocess.CompletedProcess[str]:
        flags = "--print-build-identifiers", "--platform=linux", "--archs=x86_64,aarch64", f"--config-file={file}"
        return subprocess.run([sys.executable, "-m", "cibuildwheel", *flags], cwd=ROOT, capture_output=True, text=True)

    assert identifiers(ROOT / "pyproject.toml").stdout.split() == ["cp311-manylinux_x86_64", "cp311-manylinux_aarch64"]
    (tmp_path / "misspelt.toml").write_text(
        (ROOT / "pyproject.toml").read_text().replace("test-command", "test-comand")
    )
    misspelt = identifiers(tmp_path / "misspelt.toml")
    assert misspelt.returncode != 0 and "test-comand" in misspelt.stderr


def test_builder_image_installs_the_headers_of_every_system_library() -> None:
    packages = re.findall(r'SystemLibrary\("([^"]+)"', (ROOT / "setup.py").read_text())
    assert packages and set(" ".join(packages).split()) <= set((ROOT / "deploy/wheels/Dockerfile").read_text().split())
