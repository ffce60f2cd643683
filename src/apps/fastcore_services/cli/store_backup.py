"""Lets root back up another user's store into a directory that this user cannot access."""

import contextlib
import os
import shutil
from collections.abc import Callable
from pathlib import Path

from fastcore._internal.descriptors import raise_file_limit
from fastcore.lsm import Store
from fastcore.lsm.backup import CHECKPOINT, COPY_BYTES, Backup, backup_from
from fastcore_services.cli.directory_owner import acting_as_owner


def back_up_for_root(
    directory: Path, open_store: Callable[[], Store], backups: str, progress: Callable[[int, int], object]
) -> Backup:
    """Open the files of a checkpoint as the owner of the store's `directory`, and copy them to `backups` as root."""
    raise_file_limit()
    checkpoint = directory / CHECKPOINT
    with contextlib.ExitStack() as stack:
        with acting_as_owner(directory), open_store() as store:
            shutil.rmtree(checkpoint, ignore_errors=True)  # A crashed backup may have left its checkpoint.
            try:
                store.checkpoint(checkpoint)
                # The open files stay readable after the checkpoint has been removed.
                files = {path.name: stack.enter_context(path.open("rb")) for path in checkpoint.iterdir()}
            finally:
                shutil.rmtree(checkpoint, ignore_errors=True)

        def copy_files(target: Path) -> None:
            statuses = {name: os.fstat(file.fileno()) for name, file in files.items()}
            copied_bytes = 0
            total_bytes = sum(status.st_size for status in statuses.values())
            for name, status in statuses.items():
                # Not durable: the files are temporary, and the backup syncs its own copies.
                with (target / name).open("wb") as copy:
                    # Copy no more than the size that was seen, because the owner could keep appending to the file.
                    while chunk := files[name].read(min(COPY_BYTES, status.st_size - copy.tell())):
                        copied_bytes += copy.write(chunk)
                        progress(copied_bytes, total_bytes)
                os.utime(target / name, ns=(status.st_atime_ns, status.st_mtime_ns))

        return backup_from(copy_files, backups)
