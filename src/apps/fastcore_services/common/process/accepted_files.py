"""Lets a service that `fastcore up` restarts after a crash come back with the settings that it last accepted.

Its clients still use the old addresses and secrets, while its files may have been edited, broken or deleted. The
service therefore saves their contents whenever it accepts them. The supervisor cannot do that, because it does not know
which reloads succeed.
"""

import contextlib
import logging
import os
from collections.abc import Iterator, Mapping
from pathlib import Path

import msgspec

from fastcore._internal import durable
from fastcore_services.common.config.referenced_files import read_prefix, reading_from, recorded_files

VARIABLE = "FASTCORE_UP_ACCEPTED_FILES"
"""Names the file that has the saved contents. Without it, nothing is saved or restored."""

log = logging.getLogger("fastcore")


@contextlib.contextmanager
def recording() -> Iterator[dict[str, bytes]]:
    """Yield a dict that receives the contents of the config files and secrets that the block reads."""
    files: dict[str, bytes] = {}
    token = recorded_files.set(files)
    try:
        yield files
    finally:
        recorded_files.reset(token)


def save(files: Mapping[str, bytes]) -> None:
    """Replace the saved contents with `files`, from which the active settings were loaded."""
    if path := os.environ.get(VARIABLE):
        by_name = {os.fsencode(file): data for file, data in files.items()}
        try:
            durable.write(path, msgspec.msgpack.encode(by_name))
        except OSError as error:
            log.error("cannot save the active settings, so a restart after a crash may use others: %s", error)


@contextlib.contextmanager
def restoring() -> Iterator[list[str]]:
    """Make the block read the saved contents of the files that have changed since, and yield their names."""
    saved = {}
    if path := os.environ.get(VARIABLE):
        with contextlib.suppress(FileNotFoundError):
            saved = msgspec.msgpack.decode(Path(path).read_bytes())
    changed = {}
    for name, data in saved.items():
        file = os.fsdecode(name)
        if not _has_contents(file, data):
            changed[file] = data
    with reading_from(changed):
        yield list(changed)


def _has_contents(file: str, data: bytes) -> bool:
    with contextlib.suppress(OSError):
        return read_prefix(file, len(data) + 1) == data
    return False
