"""Clients in JavaScript: what npm/package-lock.json names is installed once, under build/."""

import fcntl
import hashlib
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from tests.support.processes import ROOT

SOURCES = Path(__file__).with_name("npm")


def command(program: str, *words: str) -> list[str]:
    """Runs a program of the folder npm."""
    return ["node", str(SOURCES / program), *words]


def environment() -> dict[str, str]:
    """In which it finds its packages."""
    return {**os.environ, "NODE_PATH": str(_installed() / "node_modules")}


def _installed() -> Path:
    files = [SOURCES / "package.json", SOURCES / "package-lock.json"]
    place = ROOT / "build/npm" / hashlib.sha256(b"".join(file.read_bytes() for file in files)).hexdigest()[:16]
    place.parent.mkdir(parents=True, exist_ok=True)
    with (place.parent / "install.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # Several pytest workers may need the packages at the same time.
        if not place.exists():
            with tempfile.TemporaryDirectory(dir=place.parent) as directory:
                staging = Path(directory) / "packages"
                staging.mkdir()
                for file in files:
                    shutil.copy(file, staging)
                command = ["npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund"]
                done = subprocess.run(command, cwd=staging, capture_output=True, text=True)
                assert done.returncode == 0, done.stderr
                staging.rename(place)
    return place
