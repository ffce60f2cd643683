"""Watches a directory for changes with inotify.

    watch = DirectoryWatch("/etc/app")
    gevent.socket.wait_read(watch.fileno())
    watch.read()  # {"app.yaml"}

A file is reported when it is created, closed after writing, moved or deleted. Writes in progress are not reported, and
neither are changes that other machines make on a network file system.
"""

import os

from typing_extensions import disjoint_base

__all__ = ["DirectoryWatch"]

@disjoint_base
class DirectoryWatch:
    """Watches the entries of one directory.

    Raises:
        OSError: The directory does not exist, or an inotify limit is reached (ENOSPC: fs.inotify.max_user_watches;
            EMFILE: fs.inotify.max_user_instances).
    """
    def __init__(self, directory: str | os.PathLike[str]) -> None: ...
    def fileno(self) -> int:
        """Return a descriptor that is readable while events are pending, or -1 after `close`."""
    def close(self) -> None: ...
    def read(self) -> set[str] | None:
        """Return the set of names that changed since the last call, without blocking.

        None means that any file may have changed: the event queue overflowed, or the directory was moved or deleted.
        """
