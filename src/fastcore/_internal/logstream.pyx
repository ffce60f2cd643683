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
import logging.handlers
import mmap
import os
import stat
import sys
import time

from libc.errno cimport EAGAIN, EINTR, errno
from libc.stdint cimport uint32_t, uint64_t
from libc.string cimport memchr
from posix.unistd cimport write


cdef extern from "fc/base/logstream.h" nogil:
    const size_t FC_LOGSTREAM_BUFFER_BYTES
    void fc_logstream_init(uint64_t *dropped)
    void fc_logstream_catch_abort()
    void fc_logstream_reserve_capacity()
    void fc_logstream_set_burst_wait(uint32_t ms)
    void fc_logstream_write(int fd, const char *text, size_t n)
    void fc_logstream_drain_file(int fd)
    bint fc_logstream_is_idle(int fd)
    void fc_logstream_prune()
    void fc_logstream_drain()

cdef extern from "fc/base/logline.h" nogil:
    void fc_logline_use_json(bint enabled)
    size_t fc_logline_format(char *line, size_t capacity, const char *level, const char *message)

cdef extern from "<string.h>" nogil:
    void *memrchr(const void *text, int byte, size_t n)

cdef extern from "<sys/mman.h>" nogil:
    int memfd_create(const char *name, unsigned flags)  # Some builds of Python lack os.memfd_create.
    unsigned MFD_CLOEXEC

cdef extern from "<sys/socket.h>" nogil:
    ssize_t c_send "send"(int fd, const void *data, size_t n, int flags)
    int MSG_DONTWAIT, MSG_NOSIGNAL

cdef extern from "<poll.h>" nogil:
    struct pollfd:
        int fd
        short events
    int poll(pollfd *fds, unsigned long count, int milliseconds)
    short POLLOUT

cdef extern from *:
    uint64_t __atomic_fetch_add(uint64_t *cell, uint64_t value, int order)
    uint64_t __atomic_exchange_n(uint64_t *cell, uint64_t value, int order)
    int __ATOMIC_RELAXED

cdef extern from "Python.h":
    void Py_IncRef(object)

__all__ = [
    "BUFFER_BYTES", "HELPER_VARIABLE", "LineWriter", "detach", "drain", "install", "publish_drops",
    "reserve_capacity", "use_json",
]

BUFFER_BYTES = FC_LOGSTREAM_BUFFER_BYTES
COUNTER_NAME = "fastcore-log-drops"
COUNTER_VARIABLE = "FASTCORE_LOG_DROP_COUNTER"
# Set this environment variable for a child process to make it add its dropped log lines to its parent's count. It has
# the same effect as calling `install(helper=True)` in the child.
HELPER_VARIABLE = "FASTCORE_LOG_HELPER"
RESERVE_CAPACITY_VARIABLE = "FASTCORE_LOG_RESERVE_CAPACITY"
SYSLOG_WAIT_SECONDS = 0.02  # Maximum time that a log call blocks while the syslog socket is full.
SYSLOG_WAIT_SHARE = 0.1  # The maximum fraction of wall-clock time that may be spent waiting for a syslog server.

cdef uint64_t *dropped = NULL  # The number of dropped log lines, in shared memory. NULL until `install` is called.
cdef bint is_reserving_capacity = False
cdef object open_blocking = None  # The logging.FileHandler._open method from before `install` replaced it.
cdef object original_exit = None  # The os._exit function from before `install` replaced it.


def install(*, bint helper=False, burst_wait=None):
    """Make `sys.stdout`, `sys.stderr` and the stream, file and syslog handlers of `logging` non-blocking.

    The change also applies to future handlers and to forked children. Call `install` again after replacing the SIGABRT
    handler, so that buffered lines are still written on abort. Lines may be dropped if the output is slow, so do not
    use this in a command whose output must be complete.

    Args:
        helper: Set this in a child process to add its dropped lines to its parent's count. If the parent has called
            `reserve_capacity`, the child does too.
        burst_wait: When the buffers are full, a write waits instead of dropping lines, provided that the output accepts
            a whole buffer within this many seconds. None keeps the current value, which is initially 0.1.
    """
    global open_blocking, original_exit
    if burst_wait is not None:
        fc_logstream_set_burst_wait(int(burst_wait * 1000))
    replaced = {}  # Maps the id() of each standard stream to its non-blocking replacement.
    if dropped is NULL:  # This is the first call.
        helper = bool(os.environ.pop(HELPER_VARIABLE, "")) or helper
        map_counter(helper)
        fc_logstream_init(dropped)
        if helper and os.environ.get(RESERVE_CAPACITY_VARIABLE):
            reserve_capacity()
        logging.handlers.SysLogHandler.socket = property(_get_syslog_socket, _set_syslog_socket)
        open_blocking = logging.FileHandler._open
        logging.FileHandler._open = _open_log_file
        # Flush buffered log lines in os._exit too, because multiprocessing children exit through it.
        original_exit = os._exit
        os._exit = _drain_and_exit
        os.register_at_fork(after_in_child=_discard_partial_lines)
        for name in ("stdout", "stderr"):
            original = getattr(sys, f"__{name}__")
            if original is not None and not original.closed:
                stream = wrap(original, owns_file=False)
                replaced[id(original)] = stream
                setattr(sys, f"__{name}__", stream)
                if getattr(sys, name) is original:
                    setattr(sys, name, stream)
        # Redirect the existing handlers, of which `logging` keeps weak references. Reading `__dict__` skips those whose
        # `stream` is a property.
        for reference in list(logging._handlerList):
            handler = reference()
            stream = getattr(handler, "__dict__", {}).get("stream")
            if id(stream) in replaced:
                handler.stream = replaced[id(stream)]
            elif isinstance(handler, logging.FileHandler) and type(stream) is io.TextIOWrapper and not stream.closed:
                handler.stream = wrap(stream, owns_file=True)
    fc_logstream_catch_abort()
    # The C log writer opens its own descriptors for stdout and stderr on the first write. Force that now with empty
    # writes, before the process can run out of descriptors or drop privileges. Skip a stream that was closed at
    # startup, because descriptor 1 or 2 may then belong to an unrelated file.
    if sys.__stdout__ is not None:
        fc_logstream_write(1, "", 0)
    if sys.__stderr__ is not None:
        fc_logstream_write(2, "", 0)
    for reference in list(logging._handlerList):
        stream = getattr(reference(), "__dict__", {}).get("stream")
        writer = getattr(stream, "buffer", None)
        if isinstance(writer, LineWriter) and not writer.closed:
            fc_logstream_write(writer.fileno(), "", 0)


def detach():
    """In a fork that becomes another program, count dropped lines separately, unless HELPER_VARIABLE is set."""
    if dropped is not NULL and not os.environ.pop(HELPER_VARIABLE, ""):
        map_counter(False)
        fc_logstream_init(dropped)


def reserve_capacity():
    """Make log writes leave free space in the kernel buffer of an output pipe or socket.

    Use this if the output is shared with a process that cannot call `install`, and that would block on a full buffer.
    """
    global is_reserving_capacity
    is_reserving_capacity = True
    os.environ[RESERVE_CAPACITY_VARIABLE] = "1"
    fc_logstream_reserve_capacity()


def use_json(bint enabled):
    """Make C code write its own log lines as JSON if `enabled` is true, and as plain text otherwise."""
    fc_logline_use_json(enabled)


def drain():
    """Flush stdout and stderr, and wait until the buffered log lines are written. Call it before exec.

    Waits for up to five seconds, or one second if the output is stalled.
    """
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(AttributeError, OSError, ValueError):  # A stream may be None, broken or closed.
            stream.flush()
    fc_logstream_drain()


def publish_drops(metrics):
    """Add the number of log lines dropped since the last call to `fastcore_log_lines_dropped_total` in `metrics`.

    The count is shared with forked children and with children that call `install(helper=True)`, so only one of these
    processes needs to call this function.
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
        self._file = file
        self._owns_file = owns_file
        self._partial = bytearray()
        self._fd = file.fileno()
        self.name = getattr(file, "name", self._fd)
        # `file` may be a text, buffered or raw file. Unwrap it layer by layer.
        buffer = getattr(file, "buffer", file)
        self.mode = getattr(buffer, "mode", "wb")
        self.raw = getattr(buffer, "raw", buffer)
        self._size = 0  # The size of the file once the buffered lines are written.

    def write(self, data):
        # Write the complete lines in `data`, and keep an incomplete last line for the next call.
        if self.closed:
            raise ValueError("write to closed file")
        cdef bytes text = data if type(data) is bytes else bytes(memoryview(data))
        cdef bytearray partial = self._partial
        self._size += len(text)
        cdef const char *start = text
        cdef const char *stop = start + len(text)
        cdef const char *newline = <const char *>memchr(start, c"\n", stop - start)
        if newline is not NULL:
            if partial:  # The first line completes the one that an earlier call began.
                extend_line(partial, start, newline - start)
                partial.append(ord("\n"))
                write_log(self._fd, <char *>partial, len(partial))
                del partial[:]
                start = newline + 1
            newline = <const char *>memrchr(start, c"\n", stop - start)
        if newline is not NULL:
            write_log(self._fd, start, newline + 1 - start)
            start = newline + 1
        extend_line(partial, start, stop - start)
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
            fc_logstream_prune()  # This frees the buffer of the closed descriptor.

    def fileno(self):
        return self._fd

    def isatty(self):
        return os.isatty(self._fd)

    def writable(self):
        return True

    def seekable(self):
        return self._owns_file and self._file.seekable()

    def seek(self, offset, whence=os.SEEK_SET):
        """Wait until the buffered lines are written, then change the file position.

        Two cases do not wait, because RotatingFileHandler uses them for every record: `tell()` and a seek to the end.
        Both return the size that the file will have once the buffered lines are written.
        """
        if offset or whence == os.SEEK_SET:  # This is neither `tell()` nor a seek to the end.
            self._drain()
            return self.raw.seek(offset, whence)
        if dropped is NULL or fc_logstream_is_idle(self._fd):
            # No lines are buffered, so forget the tracked size and rely on fstat below. The tracked size is too large
            # if log rotation has truncated the file.
            self._size = 0
        self._size = max(self._size, os.fstat(self._fd).st_size)
        return self._size

    def truncate(self, size=None):
        self._drain()
        self._size = self.raw.truncate(size)
        return self._size

    def _drain(self):
        self.flush()
        if dropped is not NULL:
            fc_logstream_drain_file(self._fd)


class _SyslogSocket:
    """Wraps the socket of a SysLogHandler, and drops the messages that do not fit in the kernel's buffer.

    Errors still reach the handler, which reconnects.
    """

    def __init__(self, socket):
        self._socket = socket
        self._pid = os.getpid()
        self._unsent = b""  # The unsent remainder of a message that a stream socket accepted only partly.
        self._wait_budget = SYSLOG_WAIT_SECONDS
        self._budget_time = time.monotonic()

    def __getattr__(self, name):
        return getattr(object.__getattribute__(self, "_socket"), name)

    def send(self, message):
        """Send `message` without blocking. Drop it if none of it fits, or if an earlier one is still incomplete."""
        if self._pid != os.getpid():  # After a fork, the unsent remainder is the parent's to send.
            self._pid = os.getpid()
            self._unsent = b""
        if self._unsent:
            sent = self._send_some(self._unsent)
            self._unsent = self._unsent[sent:]
        sent = 0 if self._unsent else self._send_some(bytes(message))
        if sent:
            self._unsent = bytes(message[sent:])
        else:
            count_drops(1)
        return len(message)

    sendall = send

    def _send_some(self, bytes data):
        """Send as much of `data` as possible and return the number of bytes sent.

        If the socket is full, wait briefly, because a Unix datagram queue may hold as few as ten messages.
        """
        cdef pollfd output
        cdef ssize_t sent
        cdef Py_ssize_t done = 0
        output.fd = self._socket.fileno()
        output.events = POLLOUT
        while done < len(data):
            sent = c_send(output.fd, <const char *>data + done, len(data) - done, MSG_DONTWAIT | MSG_NOSIGNAL)
            if sent >= 0:
                done += sent
                continue
            error = errno
            if error not in (EAGAIN, EINTR):
                raise OSError(error, os.strerror(error))
            now = time.monotonic()
            # The allowed wait is a token bucket, so that a stalled server costs only a share of the time.
            budget = min(self._wait_budget + (now - self._budget_time) * SYSLOG_WAIT_SHARE, SYSLOG_WAIT_SECONDS)
            if budget < 0.001:  # poll cannot wait for less than a millisecond.
                break
            poll(&output, 1, int(budget * 1000))
            self._budget_time = time.monotonic()
            self._wait_budget = budget - (self._budget_time - now)
        return done


def _get_syslog_socket(handler):
    socket = handler.__dict__.get("socket")
    # Wrap only the plain socket of an unmodified SysLogHandler. A subclass or an application may use another kind of
    # socket, such as one with TLS.
    if type(handler) is logging.handlers.SysLogHandler and type(socket).__name__ == "socket":
        socket = _SyslogSocket(socket)
        handler.__dict__["socket"] = socket
    return socket


def _set_syslog_socket(handler, socket):
    handler.__dict__["socket"] = socket


cdef extend_line(bytearray line, const char *text, size_t n):
    """Append `n` bytes of `text` to the incomplete `line`, without letting it grow beyond the log buffer's size.

    A line that reaches this size is too long to buffer, and is dropped when it is complete.
    """
    cdef size_t room = FC_LOGSTREAM_BUFFER_BYTES - <size_t>len(line)
    line.extend(text[:min(n, room)])


cdef wrap(file, bint owns_file):
    with contextlib.suppress(OSError):
        file.flush()
    stream = io.TextIOWrapper(LineWriter(file, owns_file), file.encoding, file.errors, write_through=True)
    stream.mode = getattr(file, "mode", "w")
    return stream


def _open_log_file(handler):
    """Replace `logging.FileHandler._open`: open the handler's file as a stream that never blocks."""
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError):
            # Opening a FIFO for writing blocks until it has a reader, so open a temporary reader first.
            if stat.S_ISFIFO(os.stat(handler.baseFilename).st_mode):
                stack.callback(os.close, os.open(handler.baseFilename, os.O_RDONLY | os.O_NONBLOCK))
        stream = open_blocking(handler)
        # Make only text logs non-blocking, because dropping lines would corrupt a binary format.
        if isinstance(stream, io.TextIOWrapper):
            stream = wrap(stream, owns_file=True)
            # The C code opens its own descriptor for the log file on the first write. Trigger that now with an empty
            # write, because the process may later run out of descriptors or drop privileges.
            fc_logstream_write(stream.fileno(), "", 0)
    return stream


def _drain_and_exit(status):
    fc_logstream_drain()
    original_exit(status)


def _discard_partial_lines():
    for stream in (sys.__stdout__, sys.__stderr__):
        if isinstance(getattr(stream, "buffer", None), LineWriter):
            stream.buffer._partial.clear()


cdef map_counter(bint helper):
    """Map the shared counter of dropped log lines. If `helper` is true, use the parent process's counter, whose path is
    in the environment.
    """
    global dropped
    memory = None
    path = os.environ.get(COUNTER_VARIABLE, "")
    with contextlib.suppress(OSError):
        # Check that the path still leads to the parent's counter. If it does not, a new counter is created below.
        if helper and COUNTER_NAME in os.readlink(path):
            # Not durable: this file is an in-memory counter (memfd), so it needs no fsync.
            with open(path, "r+b") as file:
                memory = mmap.mmap(file.fileno(), sizeof(uint64_t))
    if memory is None:
        fd = memfd_create(COUNTER_NAME.encode(), MFD_CLOEXEC)
        if fd < 0:
            raise OSError(errno, os.strerror(errno))
        os.ftruncate(fd, sizeof(uint64_t))
        memory = mmap.mmap(fd, sizeof(uint64_t))
        os.environ[COUNTER_VARIABLE] = f"/proc/{os.getpid()}/fd/{fd}"
    # Leak a reference to keep the counter mapped, because the C writer threads outlive the interpreter.
    Py_IncRef(memory)
    cdef unsigned char[::1] view = memory
    dropped = <uint64_t *>&view[0]


cdef ssize_t write_log(int fd, const void *text, size_t n) noexcept nogil:
    """Write like write(2), but without blocking once `install` has been called."""
    if dropped is NULL:
        return write(fd, text, n)
    fc_logstream_write(fd, <const char *>text, n)
    return n


cdef void write_record(int fd, const char *level, const char *message) noexcept nogil:
    """Format and write one log line without the GIL."""
    cdef char line[4096]
    write_log(fd, line, fc_logline_format(line, sizeof(line), level, message))


cdef void count_drops(size_t lines) noexcept:
    """Add `lines` to the count of dropped log lines that `publish_drops` reports."""
    if dropped is not NULL:
        __atomic_fetch_add(dropped, lines, __ATOMIC_RELAXED)


cdef bint reserves_capacity() noexcept:
    return is_reserving_capacity
