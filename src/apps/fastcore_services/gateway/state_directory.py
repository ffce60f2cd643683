"""The directory in which the gateway keeps its default store, and usage that it could not send."""

import os
from pathlib import Path


def state_directory() -> Path:
    """Return the directory's path. It may not exist yet."""
    # systemd sets this variable to a list of paths.
    first, _, _ = os.environ.get("STATE_DIRECTORY", "").partition(":")
    return Path(first or "var/gateway")
