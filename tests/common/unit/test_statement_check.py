"""The check of `make lint` for packed assignments and nested conditional expressions."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes import ROOT


def check(path: Path, statement: str) -> subprocess.CompletedProcess[str]:
    path.write_text(f"def f():\n    {statement}\n")
    return subprocess.run([sys.executable, ROOT / "tools/check-statements", path], capture_output=True, text=True)


@pytest.mark.parametrize(
    ("name", "statement"),
    [
        ("a.py", "count, size = 0, len(jobs)"),
        ("a.py", "count = size = 0"),
        ("a.py", "[count, size] = [0, 1]"),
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


@pytest.mark.parametrize(
    ("name", "statement"),
    [
        ("a.py", "return a if x else b if y else c"),
        ("a.py", "return g(a if y else b) if x else c"),
        ("a.py", "return a if (x if y else z) else b"),
        ("a.pyx", "cdef char *p = <char *>a if x else &b if y else NULL"),
        ("a.pyx", "g(c'(' if x  # A comment with a (.\n      else c')' if y else 0)"),
        ("a.pxi", "elif (a if x else b if y else c):  # A comment."),
    ],
)
def test_a_nested_conditional_expression_is_rejected_with_its_line(tmp_path: Path, name: str, statement: str) -> None:
    result = check(tmp_path / name, statement)
    advice = "replace the nested conditional expression with if statements"
    assert (result.returncode, result.stdout) == (1, f"{tmp_path / name}:2: {advice}\n")


@pytest.mark.parametrize("name", ["a.py", "a.pyx"])
@pytest.mark.parametrize("statement", ["g(a if x else b, c if y else d)", '"""a if x else b if y else c"""'])
def test_separate_or_quoted_conditional_expressions_are_accepted(tmp_path: Path, name: str, statement: str) -> None:
    assert check(tmp_path / name, statement).returncode == 0
