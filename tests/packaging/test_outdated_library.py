"""tools/repair-wheel bundles a system library only if its package has no pending update."""

import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from tests.support.installation import fake_programs, run_checked
from tests.support.processes import ROOT

pytestmark = [pytest.mark.full, pytest.mark.skipif(not shutil.which("dpkg"), reason="the test imitates apt")]

SOURCE = "unsigned BrotliEncoderVersion(void); unsigned version(void) { return BrotliEncoderVersion(); }"


def build_wheel(directory: Path) -> Path:
    """Return a wheel with one module, which links Brotli."""
    metadata = directory / "contents/sample-1.dist-info"
    metadata.mkdir(parents=True)
    platform = sysconfig.get_platform().replace("-", "_")
    (metadata / "WHEEL").write_text(f"Wheel-Version: 1.0\nRoot-Is-Purelib: false\nTag: py3-none-{platform}\n")
    (metadata / "METADATA").write_text("Metadata-Version: 2.1\nName: sample\nVersion: 1\n")
    source = directory / "sample.c"
    source.write_text(SOURCE)
    run_checked("cc", "-shared", "-fPIC", "-o", metadata.with_name("sample.so"), source, "-lbrotlienc")
    run_checked(sys.executable, "-m", "wheel", "pack", "--dest-dir", directory, metadata.parent)
    [wheel] = directory.glob("*.whl")
    return wheel


@pytest.mark.parametrize(("candidate", "is_bundled"), [("1", True), ("2", False)])
def test_only_a_current_library_is_bundled(tmp_path: Path, candidate: str, is_bundled: bool) -> None:
    policy = f"libbrotli1:\n  Installed: 1\n  Candidate: {candidate}\n"
    path = fake_programs(tmp_path, {"apt-get": "true", "apt-cache": f"printf '{policy}'"})
    environment = {"PATH": f"{path}:{Path(sys.executable).parent}"}
    command = [sys.executable, ROOT / "tools/repair-wheel", build_wheel(tmp_path), tmp_path / "repaired"]
    done = subprocess.run(command, env=environment, capture_output=True, text=True)
    assert any((tmp_path / "repaired").iterdir()) == is_bundled, done.stderr
    assert ("libbrotli1 1 -> 2" in done.stderr) != is_bundled
