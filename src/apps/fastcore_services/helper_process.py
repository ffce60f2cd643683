"""The command line and environment of a Python process that a service starts, such as the span exporter."""

import os
import sys
from pathlib import Path

from fastcore_services import INITIAL_SYS_PATH

PACKAGE_ROOT = Path(__file__).parents[1]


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
        if Path(entry).resolve() == PACKAGE_ROOT.resolve() or Path(entry).resolve() != Path().resolve()
    ]
    return {**os.environ, "PYTHONPATH": os.pathsep.join(path)}
