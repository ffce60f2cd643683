"""The config files and secrets that `fastcore up` generates under var/."""

import fcntl
import re
import secrets
import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import BinaryIO

from fastcore._internal import durable
from fastcore_client._shared.exits import CONFIG, NO_PERMISSION, UNAVAILABLE, CommandError
from fastcore_services.cli import process_table
from fastcore_services.common.config.damage import is_blank, with_end_marker
from fastcore_services.common.runtime.gitignore import ignore_file, make_ignored_directory

# Suffix of the unmodified copy of a generated config file. Comparing the two files reveals edits by the user.
ORIGINAL_SUFFIX = ".generated"
# `fastcore restore` builds its result in the first of these directories. It puts the stores that belong outside the
# directory of `fastcore up` in the second.
RESTORING = ".restoring"
TO_MOVE = "to-move"
COMMENT_LINE = re.compile(rb"^ *#.*\n", re.MULTILINE)


class Files:
    """Writes the config files and secrets that `fastcore up` generates for its services in `directory`.

    The methods raise CommandError if a file cannot be written.
    """

    def __init__(self, directory: Path):
        self.directory = directory
        self.environment = directory / "env"
        self.processes = directory.absolute() / process_table.FILE_NAME

    def lock(self) -> BinaryIO:
        """Lock the directory until the returned file is closed here and in every process that inherited it.

        A running gateway reloads its config file, so a second `fastcore up` must not write to the same directory.
        """
        path = self.directory / process_table.LOCK_NAME
        try:
            make_ignored_directory(self.directory, 0o777)
            file = path.open("ab")  # Not durable: a lock file has no contents, so it needs no fsync.
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                durable.remove(self.processes)  # An earlier run that crashed may have left its process table.
            except OSError:
                file.close()
                raise
        except BlockingIOError:
            raise CommandError(
                f"directory {self.directory} is in use by another `fastcore up` or its services, or by a backup or "
                "restore: stop them, or choose another directory (--var)",
                UNAVAILABLE,
            ) from None
        except OSError as error:
            raise CommandError(f"{path}: {error.strerror}", NO_PERMISSION) from None
        return file

    def refuse_unfinished_restore(self) -> None:
        """Raise CommandError if the services would start without some of the restored data."""
        if (self.directory / RESTORING).exists():
            raise CommandError(f"{self.directory}: a restore was interrupted; run `fastcore restore` again", CONFIG)
        if waiting := sorted(self.directory.glob(f"{TO_MOVE}/*")):
            raise CommandError(
                f"{', '.join(map(str, waiting))}: move this restored data to where your settings expect it", CONFIG
            )

    def find_modified_gateway(self) -> str | None:
        """Return the path of the generated gateway.yaml if the user has edited it, and otherwise None."""
        path = self.directory / "gateway.yaml"
        return str(path) if _is_modified(path) else None

    def write_gateway(self, settings: str) -> str:
        """Write the gateway's config file and return its path."""
        path = self.directory / "gateway.yaml"
        text = with_end_marker(f"# Written by `fastcore up` at each start, unless it has been modified.\n{settings}")
        try:
            make_ignored_directory(self.directory, 0o777)
            _write_unless_modified(path, text.encode())
        except OSError as error:
            raise CommandError(f"{path}: {error.strerror}", NO_PERMISSION) from None
        return str(path)

    def write_environment(self, variables: Mapping[str, str]) -> None:
        """Write a shell script that exports `variables`. Only its owner can read it, because it has secrets."""
        text = "".join(f"export {name}={shlex.quote(value)}\n" for name, value in variables.items())
        try:
            ignore_file(self.environment)
            durable.write(self.environment, text.encode())
        except OSError as error:
            raise CommandError(f"{self.environment}: {error.strerror}", NO_PERMISSION) from None

    def read_environment(self) -> dict[str, str]:
        """Return the variables that `write_environment` has written."""
        try:
            words = shlex.split(self.environment.read_text())
        except OSError as error:
            raise CommandError(f"{self.environment}: {error.strerror}", NO_PERMISSION) from None
        return dict(word.split("=", 1) for word in words if "=" in word)

    def ensure_secret(self, name: str) -> str:
        """Return the random secret in the file `<name>.secret`. It is created once, and stays valid across restarts."""
        path = self.directory.absolute() / f"{name}.secret"
        try:
            make_ignored_directory(self.directory, 0o777)
            ignore_file(path)
            durable.create(path, secrets.token_urlsafe(32).encode())
            if is_blank(secret := path.read_bytes()):
                raise CommandError(f"{path}: the file is empty; restore it, or delete it to get a new secret", CONFIG)
        except OSError as error:
            raise CommandError(f"{path}: {error.strerror}", NO_PERMISSION) from None
        return secret.decode(errors="replace").strip()


def _is_modified(path: Path) -> bool:
    try:
        return path.read_bytes() != path.with_suffix(ORIGINAL_SUFFIX).read_bytes()
    except FileNotFoundError, NotADirectoryError:
        return False
    except OSError as error:
        raise CommandError(f"{error.filename}: {error.strerror}", NO_PERMISSION) from None


def _write_unless_modified(path: Path, text: bytes) -> None:
    """Write a generated config file, unless the user has modified it.

    Overwriting the file could remove authentication that the user has added to a route.
    """
    original = path.with_suffix(ORIGINAL_SUFFIX)
    if not _is_modified(path):
        # User edits are detected by comparing `path` with its copy `original`. Delete the copy first, so that a crash
        # between the two writes is not mistaken for an edit.
        durable.remove(original)
        durable.write(path, text, 0o666)
        durable.write(original, text, 0o666)
    elif COMMENT_LINE.sub(b"", original.read_bytes()) != COMMENT_LINE.sub(b"", text):
        raise CommandError(
            f"{path} is out of date, but it has been modified by hand and will not be overwritten. "
            "To generate a new file, rename this one. To keep it, check its upstream addresses, make sure that "
            f"its /tasks routes are not public, and run `fastcore up -c {path}`",
            CONFIG,
        )
