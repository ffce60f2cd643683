"""The command line and environment of a Python process that a service starts, such as the span exporter."""

import os
import sys
from pathlib import Path

from fastcore_services import INITIAL_SYS_PATH

PACKAGE_ROOT = Path(__file__).parents[3]


def helper_command(module: str, *arguments: str) -> list[str]:
    """Return the command that runs `module`. With -P, files in the working directory cannot shadow its imports."""
    return [sys.executable, "-P", "-m", module, *arguments]


def helper_environment() -> dict[str, str]:
    """Return an environment in which a helper finds the same packages as we did, also under gunicorn's --pythonpath.

    gunicorn adds the working directory to the path. It is passed on only if fastcore itself is installed there.
    """
    path = [
        entry
        for entry in INITIAL_SYS_PATH
        if _is_working_directory(PACKAGE_ROOT) or not _is_working_directory(Path(entry))
    ]
    return {**os.environ, "PYTHONPATH": os.pathsep.join(path)}


def _is_working_directory(path: Path) -> bool:
    # Unlike resolve(), samefile() also works after the working directory has been deleted.
    try:
        return path.samefile(".")
    except OSError:
        return False
