"""Keeps production out of a release's directory, which a deploy replaces and later deletes."""

import contextlib
import os
from pathlib import Path

from fastcore_client._shared.exits import USAGE, CommandError

# These are the names in Capistrano, and in the tools that follow it.
LINK_NAME = "current"
RELEASES_NAME = "releases"


def refuse_release_directory() -> None:
    """Raise CommandError if the working directory has been reached through a link, which a deploy may change."""
    directory = Path.cwd()
    if link := _find_release_link(directory):
        raise CommandError(_explain(link, directory), USAGE)
    # Any other link shows only in a shell's PWD. A process manager, such as systemd, does not set that.
    named = Path(os.environ.get("PWD", ""))
    if named.is_absolute() and named != directory and named.resolve() == directory:
        raise CommandError(f"{_explain(named, directory)}. If the link never changes, run `cd -P .` first", USAGE)


def _find_release_link(directory: Path) -> Path | None:
    """Return the link in a parent of `directory` that names it, or a release that contains it, as the current one."""
    for parent in directory.parents:
        releases = parent / RELEASES_NAME
        with contextlib.suppress(OSError):
            links = parent.iterdir() if releases in directory.parents else [parent / LINK_NAME]
            for link in links:
                if link.is_symlink() and directory.is_relative_to(link.resolve()):
                    return link
    return None


def _explain(path: Path, directory: Path) -> str:
    return (
        f"{path} leads through a symbolic link, and a deploy that changes it would leave the services and their data "
        f"behind in {directory}. Start in a directory that stays, with commands such as "
        "`web: cd current && gunicorn ...` in its Procfile"
    )
