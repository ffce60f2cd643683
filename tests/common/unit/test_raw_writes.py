"""Code that writes files uses fastcore._internal.durable, or says why the write need not survive a power cut."""

import ast
import re
from collections.abc import Iterator

import pytest

from tests.support.processes import ROOT

RAW_WRITE = re.compile(
    r"""
    \.(write_text|write_bytes|mkdir|symlink_to|hardlink_to)\( | \.touch\((0o\d+|mode=.*)\) | (\)|path|file)\.touch\(
    | \bos\.(makedirs|rename|replace|link|symlink)\( | \bO_CREAT\b | \bshutil\.(copy\w*|move)\( | \bmk[sd]temp\(
    | \bopen\(([^()]*,\s*)?(mode=)?"(r\+|[wax])[bt+]*"
    | (?<!self)\.rename\( | \.replace\((\w+|[\w.]+ / [^,]+)\)$
    """,
    re.VERBOSE,
)
CANDIDATE = re.compile(
    r"write_|mk|link|touch|makedirs|rename|replace|O_CREAT|shutil|open"
)  # Much faster to search for.
JUSTIFIED = re.compile(r"# Not durable: \w|\bdurable\.\w+\(")
EXEMPT = {"durable.py", "disk.pyx"}  # The implementations.


def unjustified_writes(source: str, is_python: bool = True) -> Iterator[int]:
    """Yield the line numbers of raw writes whose function neither calls fastcore._internal.durable nor has a reason."""
    lines = source.splitlines()
    for number, line in enumerate(lines, 1):
        if (
            CANDIDATE.search(line)
            and '"/proc/' not in line
            and RAW_WRITE.search(line.partition("  # ")[0])
            and not JUSTIFIED.search(line)
        ):
            first = max(number - 1, 1)
            last = number
            for node in ast.walk(ast.parse(source)) if is_python else ():
                if isinstance(node, ast.FunctionDef) and node.lineno <= number <= (node.end_lineno or 0):
                    first = node.lineno
                    last = node.end_lineno or 0
            if not JUSTIFIED.search("\n".join(lines[first - 1 : last])):
                yield number


@pytest.mark.parametrize(
    "call", ["p.write_text(t)", 'open(p, "w")', 'p.open("ab")', "p.mkdir()", "p.replace(q)", "os.rename(p, q)"]
)
def test_source_scan_finds_a_file_write_that_bypasses_the_durable_module(call: str) -> None:
    assert list(unjustified_writes(f"def f():\n    {call}\n")) == [2]
    assert not list(unjustified_writes(f"def f():\n    {call}  # Not durable: a cache.\n"))


def test_every_direct_file_write_is_synced_or_has_a_documented_exemption() -> None:
    found = [
        f"{file.relative_to(ROOT)}:{number}"
        for pattern in ("*.py", "*.pyx", "*.pxi")
        for file in (ROOT / "src").rglob(pattern)
        if file.name not in EXEMPT
        for number in unjustified_writes(file.read_text(), file.suffix == ".py")
    ]
    assert not found, "use fastcore._internal.durable, or add a comment `# Not durable: <reason>`"
