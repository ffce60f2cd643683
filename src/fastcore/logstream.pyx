"""Log output that never blocks, for long-running processes.

    logstream.install()
    print("returns at once, even if nothing reads standard output")

A line is written immediately if the output accepts it, and is otherwise buffered for a background thread. Each output
has two buffers of BUFFER_BYTES. When they are full, the oldest lines are dropped and counted, and one line reports
their number when the output resumes. Exit, `os._exit`, abort() and closing a regular log file wait for buffered lines
for up to five seconds, or one second if the output is stalled. Importing this module changes nothing.
"""

import contextlib
import io
import logging
import mmap
import os
import sys

from libc.errno cimport errno
from libc.stdint cimport uint64_t
from libc.string cimport memchr
from posix.unistd cimport write


cdef extern from "fc/logstream.h" nogil:
    const size_t FC_LOGSTREAM_BUFFER_BYTES
    void fc_logstream_init(uint64_t *dropped)
    void fc_logstream_catch_abort()
    void fc_logstream_leave_room()
    void fc_logstream_write(int fd, const char *text, size_t n)
    void fc_logstream_drain_file(int fd)
    void fc_logstream_prune()
    void fc_logstream_drain()

cdef extern from "<string.h>" nogil:
    void *memrchr(const void *text, int byte, size_t n)

cdef extern from "<sys/mman.h>" nogil:
    int memfd_create(const char *name, unsigned flags)  # Some builds of Python lack os.memfd_create.
    unsigned MFD_CLOEXEC

cdef extern from *:
    uint64_t __atomic_exchange_n(uint64_t *cell, uint64_t value, int order)
    int __ATOMIC_RELAXED

cdef extern from "Python.h":
    void Py_IncRef(object)

__all__ = ["BUFFER_BYTES", "LineWriter", "drain", "install", "leave_room", "publish_drops"]

BUFFER_BYTES = FC_LOGSTREAM_BUFFER_BYTES
COUNTER_NAME = "fastcore-log-drops"
COUNTER_VARIABLE = "FASTCORE_LOG_DROP_COUNTER"

cdef uint64_t *dropped = NULL  # In shared memory. NULL until `install`.
cdef bint is_leaving_room = False
cdef object open_blocking = None  # The original FileHandler._open.
cdef object exit_at_once = None  # The original os._exit.


def install(*, bint helper=False):
    """Make `sys.stdout`, `sys.stderr` and the stream and file handlers of `logging` non-blocking.

    This also applies to future handlers and to forked children. Call it again after replacing the handler of SIGABRT.
    Do not call it in a command whose output is its result, because lines may be dropped.

    Args:
        helper: Add this process's drops to the count of the process that started it.
    """
    global open_blocking, exit_at_once
    replaced = {}
    if dropped is NULL:
        map_counter(helper)
        fc_logstream_init(dropped)
        open_blocking, logging.FileHandler._open = logging.FileHandler._open, _open_log_file
        exit_at_once, os._exit = os._exit, _drain_and_exit  # The children of multiprocessing end this way.
        os.register_at_fork(after_in_child=_discard_partial_lines)
        for name in ("stdout", "stderr"):
            original = getattr(sys, f"__{name}__")
            if original is not None and not original.closed:
                replaced[id(original)] = stream = wrap(original, False)
                setattr(sys, f"__{name}__", stream)
                if getattr(sys, name) is original:
                    setattr(sys, name, stream)
        for reference in list(logging._handlerList):
            handler = reference()
            stream = getattr(handler, "__dict__", {}).get("stream")
            if id(stream) in replaced:
                handler.stream = replaced[id(stream)]
            elif isinstance(handler, logging.FileHandler) and type(stream) is io.TextIOWrapper and not stream.closed:
                handler.stream = wrap(stream, True)
    fc_logstream_catch_abort()
    for fd in (1, 2):  # Later, the process may lack the descriptors or the privileges to open these outputs.
        fc_logstream_write(fd, "", 0)


def leave_room():
    """Never fill a pipe or socket completely, because a process that cannot call `install` also writes to it."""
    global is_leaving_room
    is_leaving_room = True
    fc_logstream_leave_room()


def drain():
    """Wait for buffered lines as an exit does. Call it before exec."""
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(AttributeError, OSError, ValueError):
            stream.flush()
    fc_logstream_drain()


def publish_drops(metrics):
    """Add the lines dropped since the last call to `fastcore_log_lines_dropped_total` in `metrics`.

    A process shares its count with its forks and helpers, so any one of them can publish the drops of all.
    """
    counter = metrics.counter("fastcore_log_lines_dropped", "Log lines dropped because the output did not accept them")
    if dropped is not NULL:
        counter.inc(__atomic_exchange_n(dropped, 0, __ATOMIC_RELAXED))
        fc_logstream_prune()


class LineWriter(io.BufferedIOBase):
    """A binary stream that passes whole lines to the descriptor of `file`. It blocks unless `install` has been called.

    `flush` also writes an incomplete line. The methods execute no bytecode, so signal handlers and other threads cannot
    interrupt them.

    Args:
        owns_file: Close `file` when this stream is closed.
    """

    def __init__(self, file, owns_file=False):
        self._file, self._owns_file, self._partial = file, owns_file, bytearray()
        self._fd = file.fileno()
        self.name = getattr(file, "name", self._fd)

    def write(self, data):
        if self.closed:
            raise ValueError("write to closed file")
        cdef bytes text = data if type(data) is bytes else bytes(memoryview(data))
        cdef bytearray partial = self._partial
        cdef const char *first = text
        cdef const char *stop = first + len(text)
        cdef const char *newline = <const char *>memchr(first, 10, stop - first)
        if newline is not NULL:
            if partial:
                extend_line(partial, first, newline - first)
                partial.append(10)
                write_log(self._fd, <char *>partial, len(partial))
                del partial[:]
                first = newline + 1
            newline = <const char *>memrchr(first, 10, stop - first)
        if newline is not NULL:
            write_log(self._fd, first, newline + 1 - first)
            first = newline + 1
        extend_line(partial, first, stop - first)
        return len(text)

    def flush(self):
        cdef bytearray partial = self._partial
        if 0 < <size_t>len(partial) < FC_LOGSTREAM_BUFFER_BYTES:
            write_log(self._fd, <char *>partial, len(partial))
            del partial[:]

    def close(self):
        if self.closed:
            return
        io.BufferedIOBase.close(self)
        if self._owns_file:
            fc_logstream_drain_file(self._fd)
            self._file.close()
            fc_logstream_prune()

    def fileno(self):
        return self._fd

    def isatty(self):
        return os.isatty(self._fd)

    def writable(self):
        return True

    def seekable(self):
        return self._owns_file and self._file.seekable()

    def seek(self, offset, whence=os.SEEK_SET):
        """Return the size of the file, which RotatingFileHandler needs. The position cannot be changed."""
        if offset or whence == os.SEEK_SET:
            raise io.UnsupportedOperation("a log stream can only seek to its end")
        return os.fstat(self._fd).st_size


cdef extend_line(bytearray line, const char *text, size_t n):
    """Append to an incomplete line. One that reaches the size of the buffer stops growing, and is later dropped."""
    line.extend(text[:min(n, FC_LOGSTREAM_BUFFER_BYTES - <size_t>len(line))])


cdef wrap(file, bint owns_file):
    with contextlib.suppress(OSError):
        file.flush()
    stream = io.TextIOWrapper(LineWriter(file, owns_file), file.encoding, file.errors, write_through=True)
    stream.mode = getattr(file, "mode", "w")
    return stream


def _open_log_file(handler):
    return wrap(open_blocking(handler), True)


def _drain_and_exit(status):
    fc_logstream_drain()
    exit_at_once(status)


def _discard_partial_lines():
    for stream in (sys.__stdout__, sys.__stderr__):
        if isinstance(getattr(stream, "buffer", None), LineWriter):
            stream.buffer._partial.clear()


cdef map_counter(bint helper):
    """Map the count of dropped lines. A helper finds that of its parent through the environment."""
    global dropped
    memory = None
    path = os.environ.get(COUNTER_VARIABLE, "")
    with contextlib.suppress(OSError):
        if helper and COUNTER_NAME in os.readlink(path):
            # Not durable: the counter is in memory.
            with open(path, "r+b") as file:
                memory = mmap.mmap(file.fileno(), sizeof(uint64_t))
    if memory is None:
        fd = memfd_create(COUNTER_NAME.encode(), MFD_CLOEXEC)
        if fd < 0:
            raise OSError(errno, os.strerror(errno))
        os.ftruncate(fd, sizeof(uint64_t))
        memory = mmap.mmap(fd, sizeof(uint64_t))
        os.environ[COUNTER_VARIABLE] = f"/proc/{os.getpid()}/fd/{fd}"
    Py_IncRef(memory)  # The writer threads outlive the interpreter.
    cdef unsigned char[::1] view = memory
    dropped = <uint64_t *>&view[0]


cdef ssize_t write_log(int fd, const void *text, size_t n) noexcept nogil:
    """Write like write(2), but without blocking once `install` has been called."""
    if dropped is NULL:
        return write(fd, text, n)
    fc_logstream_write(fd, <const char *>text, n)
    return n


cdef bint leaves_room() noexcept:
    return is_leaving_room
