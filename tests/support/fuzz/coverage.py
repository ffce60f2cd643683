"""The line coverage of cext/, from the gcov data of the sanitized build."""

import collections
import re
import subprocess
from pathlib import Path

from tests.support.sanitizers.environment import BUILD


def clear_coverage() -> None:
    for file in BUILD.rglob("*.gcda"):
        file.unlink()


def print_coverage() -> None:
    """Print a row for each file and directory."""
    notes = [file for file in BUILD.rglob("*.gcno") if "modules" not in file.relative_to(BUILD).parts]
    summary = subprocess.run(["gcov", "-n", *notes], capture_output=True, text=True, check=True).stdout
    executed, total = collections.Counter[str](), collections.Counter[str]()
    for file, percent, lines in re.findall(r"File '(.+\.c)'\nLines executed:(.+)% of (\d+)", summary):
        for name in (file, *(f"{parent}/" for parent in Path(file).parents[:-1])):
            executed[name] += round(float(percent) * int(lines) / 100)
            total[name] += int(lines)
    for name, lines in sorted(total.items()):
        print(f"cext/{name:50} {executed[name] / lines:4.0%} of {lines}")
