"""A child's in-flight jobs in shared memory, which the supervisor can read even if the child hangs or dies.

A job occupies an entry from its fetch until the broker has stored its outcome durably. Each entry has one owner at a
time: the fetcher while it is FREE, then the slot that runs the job, then the reporter. The indexes of queued jobs pass
through a pipe, and reading an index claims the job. The supervisor can therefore reclaim jobs from a blocked child
without a lock, which a dying process could leave held.
"""

import array
import mmap
import os
import struct
from collections.abc import Callable, Sequence
from typing import NamedTuple

from fastcore_client._shared.memory_file import create_memory_file
from fastcore_client.errors import JobCancelled, SoftTimeLimitError, WorkerShutdown

CAPACITY = 4096
# Maximum concurrent jobs per process. The other half of the job table is left for finished jobs whose outcome the
# broker has not yet acknowledged.
SLOTS_MAX = CAPACITY // 2
FREE, QUEUED, RUNNING, DONE, STREAMED, ENDED, ISOLATED, INTERRUPTED = range(8)
"""The states of a job table entry. DONE, STREAMED and ENDED mean that the job has finished but is not yet reported.

DONE is a success without a result value, which the supervisor can report from the table alone if the child process
crashes or is blocked. STREAMED is the same for a job whose stream the child has yet to end, so only a crash lets the
supervisor report it. ENDED is any other outcome. An ISOLATED job runs in another process, and the supervisor frees its
entry. An INTERRUPTED job was ended by a shutdown, and the supervisor requeues it once the child's subprocesses end.
"""

# Layout of a job table entry: the fencing token, the job id and the task name. Each string has up to 255 bytes.
_ENTRY = struct.Struct("Q256p256p")
_DEADLINES = 64
_INTERRUPTED = _DEADLINES + 8 * CAPACITY
_CLEANUPS = _INTERRUPTED + 8 * CAPACITY
_ERRORS = _CLEANUPS + 8 * CAPACITY
_STATES = _ERRORS + CAPACITY
_ENTRIES = _STATES + CAPACITY
SIZE = _ENTRIES + _ENTRY.size * CAPACITY

_INTERRUPTIONS: tuple[type[BaseException], ...] = SoftTimeLimitError, JobCancelled, WorkerShutdown

OVERDUE, FETCHED = range(2)

END = 0xFFFF
"""Sentinel in the job pipe that makes the thread or pool that reads it stop taking jobs."""


class Entry(NamedTuple):
    table_index: int
    jid: str
    token: int
    jobtype: str


class JobTable:
    """The table in the shared memory `fd`. If that is -1, only this process uses the table."""

    def __init__(self, fd: int = -1):
        # The default of -1 maps anonymous memory. The header has seven values of 8 bytes, up to `subprocess_bytes`.
        memory = mmap.mmap(fd, SIZE)
        self._entries = memoryview(memory)[_ENTRIES:]
        self.times = memoryview(memory)[:16].cast("d")
        """Two monotonic timestamps.

        `times[OVERDUE]` is when jobs that have not started must be returned to the broker. `times[FETCHED]` is when the
        last fetch completed.
        """
        self.counts = memoryview(memory)[16:40].cast("Q")
        """The numbers of jobs that succeeded, failed and were requeued, in that order."""
        self.lent = memoryview(memory)[40:48].cast("Q")
        """One number: the slots that must stay empty, because a process that this one replaces still uses them."""
        self.subprocess_bytes = memoryview(memory)[48:56].cast("Q")
        """One number: the memory that the child's subprocesses added to its own at the supervisor's last check."""
        self.deadlines = memoryview(memory)[_DEADLINES:_INTERRUPTED].cast("d")
        """The monotonic deadline of each running job, by index. It also distinguishes the jobs that use one entry."""
        self._interrupted = memoryview(memory)[_INTERRUPTED:_CLEANUPS].cast("d")
        self.cleanups = memoryview(memory)[_CLEANUPS:_ERRORS].cast("d")
        """The seconds that each running job has requested between its exception and the kill, or 0."""
        self._errors = memoryview(memory)[_ERRORS:_STATES]
        self.states = memoryview(memory)[_STATES:_ENTRIES]

    @staticmethod
    def create() -> int:
        """Create the shared memory and return its file descriptor."""
        fd = create_memory_file(b"fastcore-job-table")
        os.ftruncate(fd, SIZE)
        return fd

    def write(self, index: int, jid: str, token: int, jobtype: str) -> None:
        _ENTRY.pack_into(self._entries, index * _ENTRY.size, token, jid.encode(), jobtype.encode())
        self.states[index] = QUEUED

    def read(self, index: int) -> Entry:
        """Return an entry. If its owner is reusing it just now, the result can be a mixture of two jobs."""
        token, jid, jobtype = _ENTRY.unpack_from(self._entries, index * _ENTRY.size)
        return Entry(index, jid.decode("utf-8", "replace"), token, jobtype.decode("utf-8", "replace"))

    def interrupt(self, index: int, deadline: float, error: type[BaseException]) -> None:
        """Request that `error` be raised in the job with this index and deadline. A later job is not affected."""
        self._errors[index] = _INTERRUPTIONS.index(error)
        self._interrupted[index] = deadline

    def interruption(self, index: int) -> type[BaseException] | None:
        """Return the exception that `interrupt` has requested for a running job, if any."""
        if self.states[index] == RUNNING and self._interrupted[index] == self.deadlines[index]:
            return _INTERRUPTIONS[self._errors[index]]
        return None

    def indexes(self, state: int, limit: int = CAPACITY) -> list[int]:
        """Return the indexes of up to `limit` entries that are in `state`."""
        states = self.states.tobytes()
        found: list[int] = []
        index = states.find(state)
        while index >= 0 and len(found) < limit:
            found.append(index)
            index = states.find(state, index + 1)
        return found

    def count(self, state: int) -> int:
        return self.states.tobytes().count(state)


class JobPipe:
    """A pipe that carries the indexes of queued jobs.

    The read end is reopened, so that O_NONBLOCK does not affect the caller's descriptor. The caller still owns `read`
    and `write`.
    """

    def __init__(self, read: int, write: int):
        self.fd = os.open(f"/proc/self/fd/{read}", os.O_RDONLY | os.O_NONBLOCK)
        self._read = read
        self._write = write

    def put(self, indexes: Sequence[int]) -> None:
        """Write the table indexes of jobs to the pipe. Pass at most 2048, so that the write is atomic (PIPE_BUF)."""
        os.write(self._write, array.array("H", indexes).tobytes())

    def next(self, idle: Callable[[], None]) -> int:
        """Claim a job and return its index, or END. If none is queued, call `idle` and wait for one."""
        try:
            data = os.read(self.fd, 2)  # An index has two bytes.
        except BlockingIOError:
            idle()
            data = os.read(self._read, 2)  # Unlike `fd`, this descriptor of the pipe blocks.
        return int.from_bytes(data, "little")

    def take(self, limit: int = CAPACITY) -> list[int]:
        """Read up to `limit` job table indexes from the pipe without blocking. They may include the shutdown marker
        END.
        """
        try:
            data = os.read(self.fd, 2 * limit)  # Each index is an unsigned number of two bytes.
            return array.array("H", data).tolist()
        except BlockingIOError:
            return []

    def reclaim(self) -> list[int]:
        """Remove all queued jobs from the pipe and return their table indexes. END (shutdown) markers are put back."""
        taken = self.take()
        if sentinels := taken.count(END):
            self.put([END] * sentinels)
        return [index for index in taken if index != END]

    def close(self) -> None:
        os.close(self.fd)
