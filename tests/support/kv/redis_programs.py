"""What comes with Redis, as its users call it."""

import re
import shutil
import subprocess

from tests.support.waiting import SECONDS


def run(name: str, port: int, *words: str, said: str | None = None) -> str:
    """What the program prints, without its colours. said: its standard input."""
    program = shutil.which(name)
    assert program, f"{name} is not installed; tools/system-packages test says how to get it"
    command = [program, "-p", str(port), *words]
    done = subprocess.run(command, input=said, capture_output=True, text=True, timeout=SECONDS)
    return re.sub(r"\x1b\[[0-9;]*m", "", done.stdout + done.stderr)
