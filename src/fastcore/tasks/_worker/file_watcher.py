"""Python files below the current folder, for who develops."""

import os
from pathlib import Path


class Files:
    def __init__(self) -> None:
        self._newest = _newest(Path())

    def have_changed(self) -> bool:
        """Since it was last asked."""
        before, self._newest = self._newest, _newest(Path())
        return before != self._newest


def _newest(folder: Path) -> tuple[int, int]:
    """When the last one was changed, and how many there are."""
    latest = count = 0
    for place, folders, names in os.walk(folder):
        folders[:] = [name for name in folders if not name.startswith((".", "__")) and name != "node_modules"]
        if "pyvenv.cfg" in names:
            folders.clear()
            continue
        for name in names:
            if name.endswith(".py"):
                count += 1
                latest = max(latest, Path(place, name).stat(follow_symlinks=False).st_mtime_ns)
    return latest, count
