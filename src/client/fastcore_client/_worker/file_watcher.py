"""Detects changes to Python files, for `--reload`."""

import contextlib
import os
from collections.abc import Iterable
from pathlib import Path


class FileWatcher:
    def __init__(self, directories: Iterable[str] = (".",)) -> None:
        self._roots = [Path(directory) for directory in directories]
        self._fingerprint = [_scan(root) for root in self._roots]

    def has_changes(self) -> bool:
        """Return whether any file has changed since the previous call."""
        before = self._fingerprint
        self._fingerprint = [_scan(root) for root in self._roots]
        return before != self._fingerprint


def _scan(root: Path) -> tuple[int, int]:
    """Return the latest modification time and the number of Python files under `root`."""
    latest = 0
    count = 0
    for directory, subdirectories, names in os.walk(root):
        subdirectories[:] = [
            name for name in subdirectories if not name.startswith((".", "__")) and name != "node_modules"
        ]
        if "pyvenv.cfg" in names:  # This directory is a virtual environment.
            subdirectories.clear()
            continue
        for name in names:
            if name.endswith(".py"):
                with contextlib.suppress(OSError):  # The file may have been deleted since it was listed.
                    latest = max(latest, Path(directory, name).stat(follow_symlinks=False).st_mtime_ns)
                    count += 1
    return latest, count
