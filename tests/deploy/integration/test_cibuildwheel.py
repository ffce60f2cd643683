"""cibuildwheel accepts its configuration."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes import ROOT


@pytest.mark.full
def test_configuration_selects_every_supported_platform_and_a_misspelt_key_is_rejected(tmp_path: Path) -> None:
    def identifiers(file: Path) -> subprocess.CompletedProcess[str]:
        flags = "--print-build-identifiers", "--platform=linux", "--archs=x86_64,aarch64", f"--config-file={file}"
        return subprocess.run([sys.executable, "-m", "cibuildwheel", *flags], cwd=ROOT, capture_output=True, text=True)

    assert identifiers(ROOT / "pyproject.toml").stdout.split() == [
        f"cp3{minor}-manylinux_{machine}" for machine in ("x86_64", "aarch64") for minor in (14, 15)
    ]
    (tmp_path / "misspelt.toml").write_text(
        (ROOT / "pyproject.toml").read_text().replace("test-command", "test-comand")
    )
    misspelt = identifiers(tmp_path / "misspelt.toml")
    assert misspelt.returncode != 0 and "test-comand" in misspelt.stderr
