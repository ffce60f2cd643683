"""Runs the command-line tools of Redis, such as redis-cli."""

import re
import shutil
import subprocess

from tests.support.waiting import SECONDS


def run(name: str, port: int, *arguments: str, stdin: str | None = None) -> str:
    """Run the tool `name` against `port`, and return its output without color codes."""
    program = shutil.which(name)
    assert program, f"{name} is not installed; run tools/system-packages test"
    command = [program, "-p", str(port), *arguments]
    result = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=SECONDS)
    return re.sub(r"\x1b\[[0-9;]*m", "", result.stdout + result.stderr)
