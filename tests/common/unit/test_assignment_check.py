"""The check of `make lint` for packed assignments."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes import ROOT


def check(path: Path, statement: str) -> subprocess.CompletedProcess[str]:
    path.write_text(f"def f():\n    {statement}\n")
    return subprocess.run([sys.executable, ROOT / "tools/check-assignments", path], capture_output=True, text=True)


@pytest.mark.parametrize(
    ("name", "statement"),
    [
        ("a.py", "count, size = 0, len(jobs)"),
        ("a.py", "count = size = 0"),
        ("a.py", "old, self.jobs = self.jobs, []"),
        ("a.pyx", "p, n = <char *>view.buf, &view.len"),
        ("a.pyx", "cdef size_t at = min(a, b), end = 0"),
    ],
)
def test_a_packed_assignment_is_rejected_with_its_line(tmp_path: Path, name: str, statement: str) -> None:
    result = check(tmp_path / name, statement)
    assert (result.returncode, result.stdout) == (1, f"{tmp_path / name}:2: write one assignment per line\n")


@pytest.mark.parametrize("statement", ["a, b = b, a", "host, port = address", "first, *rest = 1, 2, 3", "pair = a, b"])
def test_a_swap_or_an_unpacked_value_is_accepted(tmp_path: Path, statement: str) -> None:
    assert check(tmp_path / "a.py", statement).returncode == 0
