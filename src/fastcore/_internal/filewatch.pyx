"""Watches a directory for changes with inotify.

    watch = DirectoryWatch("/etc/app")
    gevent.socket.wait_read(watch.fileno())
    watch.read()  # {"app.yaml"}

A file is reported when it is created, closed after writing, moved or deleted. Writes in progress are not reported, and
neither are changes that other machines make on a network file system.
"""

import os

from libc.errno cimport EAGAIN, EINTR, errno
from libc.stdint cimport uint32_t
from posix cimport unistd

__all__ = ["DirectoryWatch"]


cdef extern from "<sys/inotify.h>" nogil:
    int inotify_init1(int flags)
    int inotify_add_watch(int fd, const char *path, uint32_t mask)
    int IN_NONBLOCK, IN_CLOEXEC
    uint32_t IN_CLOSE_WRITE, IN_MOVED_TO, IN_MOVED_FROM, IN_CREATE, IN_DELETE, IN_ONLYDIR
    uint32_t IN_DELETE_SELF, IN_MOVE_SELF, IN_Q_OVERFLOW, IN_IGNORED
    struct inotify_event:
        uint32_t mask
        uint32_t len
        char name[0]


cdef class DirectoryWatch:
    """Watches the entries of one directory.

    Raises:
        OSError: The directory does not exist, or an inotify limit is reached (ENOSPC: fs.inotify.max_user_watches;
            EMFILE: fs.inotify.max_user_instances).
    """

    cdef int fd

    def __cinit__(self):
        self.fd = -1

    def __init__(self, directory):
        cdef bytes path = os.fsencode(directory)
        self.close()
        self.fd = inotify_init1(IN_NONBLOCK | IN_CLOEXEC)
        if self.fd < 0:
            raise OSError(errno, os.strerror(errno), directory)
        cdef unsigned int entry_events = IN_CLOSE_WRITE | IN_MOVED_TO | IN_MOVED_FROM | IN_CREATE | IN_DELETE
        cdef unsigned int own_events = IN_DELETE_SELF | IN_MOVE_SELF
        if inotify_add_watch(self.fd, path, entry_events | own_events | IN_ONLYDIR) < 0:
            saved_errno = errno
            self.close()
            raise OSError(saved_errno, os.strerror(saved_errno), directory)

    def __dealloc__(self):
        self.close()

    def fileno(self):
        """Return a descriptor that is readable while events are pending, or -1 after `close`."""
        return self.fd

    cpdef void close(self):
        if self.fd >= 0:
            unistd.close(self.fd)
        self.fd = -1

    def read(self):
        """Return the set of names that changed since the last call, without blocking.

        None means that any file may have changed: the event queue overflowed, or the directory was moved or deleted.
        """
        cdef char buffer[8192]
        cdef inotify_event *event
        cdef ssize_t size, offset
        cdef bint rescan = False
        names = set()
        while True:
            size = unistd.read(self.fd, buffer, sizeof(buffer))
            if size < 0 and errno == EINTR:
                continue
            if size < 0 and errno != EAGAIN:
                raise OSError(errno, os.strerror(errno))
            if size <= 0:
                return None if rescan else names
            offset = 0
            while offset < size:
                event = <inotify_event *>(buffer + offset)
                offset += <ssize_t>(sizeof(inotify_event) + event.len)
                if event.mask & (IN_DELETE_SELF | IN_MOVE_SELF | IN_Q_OVERFLOW | IN_IGNORED):
                    rescan = True
                elif event.len:
                    names.add(os.fsdecode(<bytes><char *>event.name))  # The kernel NUL-terminates the name.
