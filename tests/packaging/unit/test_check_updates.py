"""tools/check-updates, with which `make dist` refuses to bundle a library that has a pending update."""

import subprocess
import sys
from pathlib import Path

from tests.support.installation import fake_programs
from tests.support.processes import ROOT

POLICY = """\
libbrotli1:
  Installed: 1.0.9-2+b6
  Candidate: {brotli}
  Version table:
libre2-9:
  Installed: 20220601+dfsg-1+b1
  Candidate: 20220601+dfsg-1+b1
  Version table:
"""


def check(directory: Path, kind: str, scripts: dict[str, str]) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, ROOT / "tools/check-updates", kind, "libbrotli1", "libre2-9", "libbrotli1"]
    return subprocess.run(command, env={"PATH": fake_programs(directory, scripts)}, capture_output=True, text=True)


def apt(brotli: str) -> dict[str, str]:
    return {"apt-get": "true", "apt-cache": f"printf '{POLICY.format(brotli=brotli)}'"}


def test_current_packages_pass(tmp_path: Path) -> None:
    assert check(tmp_path, "deb", apt("1.0.9-2+b6")).returncode == 0
    assert check(tmp_path, "rpm", {"dnf": "true"}).returncode == 0


def test_package_with_an_update_is_refused_by_name(tmp_path: Path) -> None:
    done = check(tmp_path, "deb", apt("1.0.9-2+deb12u1"))
    assert done.returncode == 1
    assert done.stderr.endswith("first:\n  libbrotli1 1.0.9-2+b6 -> 1.0.9-2+deb12u1\n")
    done = check(tmp_path, "rpm", {"dnf": "echo; echo 'libbrotli.x86_64   1.0.9-9.el9   baseos'; exit 100"})
    assert done.returncode == 1
    assert done.stderr.endswith("first:\n  libbrotli.x86_64 1.0.9-9.el9 baseos\n")


def test_failure_to_learn_about_updates_is_an_error(tmp_path: Path) -> None:
    for failure in ({"apt-get": "exit 100"}, {"apt-cache": "true"}):
        assert check(tmp_path, "deb", apt("1.0.9-2+b6") | failure).returncode == 1
    assert check(tmp_path, "rpm", {"dnf": "exit 1"}).returncode == 1
