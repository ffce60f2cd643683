"""Watches files in a root master, because workers that have dropped root can neither read them nor request a reload."""

import fcntl
import logging
import os
import signal
import time
from collections.abc import Iterable

from fastcore_services.common.config.referenced_files import file_version

log = logging.getLogger("fastcore.gateway")

WRITER_PAUSE_SECONDS_MAX = 60  # A limit is needed because NFS and SMB can refuse a lease even without a writer.


class MasterWatch:
    """Polls files for completed changes.

    Args:
        versions: The `file_version` with which each file was loaded.
        trusted: The files that root may open, because the workers' user cannot redirect them.
    """

    def __init__(self, versions: dict[str, str], trusted: Iterable[str]):
        self._versions, self._trusted = versions, set(trusted)
        self._awaited: str | None = None

    def needs_reload(self) -> bool:
        """Return True once for each change, as soon as no changed trusted file is being written."""
        changed = {file: new for file, old in self._versions.items() if (new := file_version(file)) != old}
        # Half of a config file can be valid, and lack a route's access checks.
        previous, self._awaited = self._awaited, next(filter(_has_writer, changed.keys() & self._trusted), None)
        if self._awaited is not None:
            if self._awaited != previous:
                log.info("%s is open for writing; reloading when it is closed", self._awaited)
            return False
        self._versions.update(changed)
        return bool(changed)


def _has_writer(file: str) -> bool:
    """Return whether the kernel refuses a read lease because the file is open for writing (fcntl(2))."""
    try:
        with os.fdopen(os.open(file, os.O_RDONLY | os.O_NONBLOCK), "rb") as stream:
            if abs(time.time() - os.fstat(stream.fileno()).st_mtime) > WRITER_PAUSE_SECONDS_MAX:
                return False
            # A writer that arrives during the lease causes a signal. Unlike the default, SIGIO, this one is ignored.
            fcntl.fcntl(stream, fcntl.F_SETSIG, signal.SIGURG)
            fcntl.fcntl(stream, fcntl.F_SETLEASE, fcntl.F_RDLCK)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False
