"""Detects completed changes of files. Half of a config file can be valid, and lack a route's access checks."""

import fcntl
import logging
import math
import os
import signal
import time
from collections.abc import Callable, Iterable

from fastcore_services.common.config.referenced_files import file_version, files_of

log = logging.getLogger("fastcore")

WRITER_PAUSE_SECONDS_MAX = 60  # A limit is needed because NFS and SMB can refuse a lease even without a writer.
PROPOSAL_SECONDS_MAX = 30  # The master replaces workers that have not handled a proposal within this time.
SETTLE_SECONDS = 1  # Without leases, a file counts as complete once it has been unchanged for this long.


class WriterCheck:
    """Finds files that are still being written, and logs each wait once."""

    def __init__(self) -> None:
        self._awaited: set[str] = set()

    def must_wait(self, files: Iterable[str]) -> bool:
        """Return whether any of the files is being written."""
        return bool(self.find_incomplete(files))

    def find_incomplete(self, files: Iterable[str]) -> set[str]:
        """Return the files that are being written."""
        previous = self._awaited
        self._awaited = set(filter(_has_writer, files))
        for file in self._awaited - previous:
            log.info("%s may be open for writing; reloading when it is complete", file)
        return self._awaited


class MasterWatch:
    """Polls files in a root master, because workers that have dropped root can neither read them nor request a reload.

    Args:
        versions: The `file_version` with which each file was loaded.
        trusted: The files that root may open, because the workers' user cannot redirect them.
        propose: Receives the changed files, and returns whether it has passed the change to the running workers.
        has_proposal: Returns whether the workers have yet to handle that change.
    """

    def __init__(
        self,
        versions: dict[str, str],
        trusted: Iterable[str],
        propose: Callable[[set[str]], bool] = lambda changed: False,
        has_proposal: Callable[[], bool] = lambda: False,
    ):
        self._versions = versions
        self._trusted = set(trusted)
        self._propose = propose
        self._has_proposal = has_proposal
        self._deadline: float | None = None
        self._writers = WriterCheck()

    def needs_reload(self) -> bool:
        """Return True once for each change that needs new workers, when no changed trusted file is being written."""
        # Handle one change at a time, so that a slow worker cannot activate an older edit after a newer one.
        if self._deadline is not None and self._has_proposal():
            if time.monotonic() < self._deadline:
                return False
            self._deadline = None
            return True  # The workers have not handled the proposal in time, so replace them.
        self._deadline = None
        changed = {}
        for file, old_version in self._versions.items():
            version = file_version(file)
            if version != old_version:
                changed[file] = version
        if self._writers.must_wait(changed.keys() & self._trusted):
            return False
        self._versions.update(changed)
        if changed and self._propose(set(changed)):
            self._deadline = time.monotonic() + PROPOSAL_SECONDS_MAX
            return False
        return bool(changed)


def _has_writer(file: str) -> bool:
    """Return whether the file is open for writing, in which case the kernel refuses a read lease (fcntl(2))."""
    age = math.inf  # Seconds since the last write. A file that cannot be opened counts as old.
    try:
        listed = files_of(file)
        if listed != [file]:  # `file` is a listing, which stands for the files that match a pattern.
            return any(map(_has_writer, listed))
        with open(file, "rb", opener=lambda path, flags: os.open(path, flags | os.O_NONBLOCK)) as stream:
            age = abs(time.time() - os.fstat(stream.fileno()).st_mtime)
            # A writer that arrives during the lease causes a signal. Unlike the default, SIGIO, this one is ignored.
            fcntl.fcntl(stream, fcntl.F_SETSIG, signal.SIGURG)
            fcntl.fcntl(stream, fcntl.F_SETLEASE, fcntl.F_RDLCK)
    except BlockingIOError:
        # The lease was refused, so there is a writer. One that has been idle for long is ignored.
        return age < WRITER_PAUSE_SECONDS_MAX
    except OSError:  # Only root and the file's owner may take a lease. Otherwise, assume a writer after a recent write.
        return age < SETTLE_SECONDS
    return False
