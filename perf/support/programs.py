"""Locates the programs that the benchmarks run, and records the versions of the peer servers among them."""

import os
import shutil
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PEERS = ROOT / "build/peers/bin"
VERSION_OPTIONS = {"nginx": "-v", "redis-server": "--version", "valkey-server": "--version", "etcd": "--version"}
"""The servers that tools/benchmark-peers installs in PEERS."""

_started: dict[str, str] = {}


def find_system(name: str) -> str | None:
    """Return the path of the system's program. Debian has nginx in /usr/sbin, which only root has on its PATH."""
    return shutil.which(name, path=f"{os.environ.get('PATH', os.defpath)}:/usr/sbin")


def find(name: str) -> str | None:
    """Return the path of a program, and prefer the current release in PEERS to the system's version."""
    return shutil.which(name, path=PEERS) or find_system(name)


def require(*names: str) -> None:
    """Exit with an error unless all of these programs are installed."""
    if missing := [name for name in names if not find(name)]:
        raise SystemExit(f"{', '.join(missing)} must be installed: tools/system-packages bench; tools/benchmark-peers")


def resolve(name: str) -> str:
    """Return the path with which to start a program, and record it for `started_versions` and `fallback_notes`."""
    path = find(name) or name
    if name in VERSION_OPTIONS:
        _started[name] = path
    return path


def version(*command: str) -> str:
    """Return the first line of a version command's output, or "not installed"."""
    path = find(command[0])
    if not path:
        return "not installed"
    done = subprocess.run([path, *command[1:]], capture_output=True, text=True, check=False)
    lines = (done.stdout + done.stderr).strip().splitlines()
    return lines[0] if lines else "unknown"


def started_versions() -> dict[str, str]:
    """Return the version of each peer server that this process has started."""
    return {name: version(path, VERSION_OPTIONS[name]) for name, path in _started.items()}


def fallback_notes() -> list[str]:
    """Return a warning for each started peer server that was the system's version."""
    return [
        f"The current release of {name} was not installed, so this run used the system's version ({text})."
        for name, text in started_versions().items()
        if Path(_started[name]).parent != PEERS
    ]
