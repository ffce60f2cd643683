"""Which jobs a child has in hand, in memory it shares with its supervisor, who can read it when the child hangs or is
dead.

A job has a place from when it was fetched until what became of it is on the broker's disk. A place belongs to one at a
time: to the fetching thread while it is FREE, to the slot that runs it, to the thread that reports it. Jobs not begun
lie in a pipe, as numbers of their places: whoever reads a number has the job. So the supervisor can take them back from
a child whose interpreter stands still, and neither needs a lock, nor can die holding one.
"""

import array
import ctypes
import mmap
import os
import struct
from collections.abc import Sequence
from typing import NamedTuple

PLACES = 4096
SLOTS_MAX = PLACES // 2  # so that jobs can gather whose reports are on their way
FREE, PARKED, RUNNING, DONE, ENDED = range(5)
"""DONE: without a result, so a supervisor can report it; ENDED otherwise."""

_MFD_CLOEXEC = 1
_ENTRY = struct.Struct("Q256p256p")  # p: a length, and up to 255 bytes
_ENDS = 64
_STATES = _ENDS + 8 * PLACES
_ENTRIES = _STATES + PLACES
SIZE = _ENTRIES + _ENTRY.size * PLACES

OVERDUE, FETCHED = range(2)

END = 0xFFFF
"""In the pipe: there will be no more."""


class Entry(NamedTuple):
    place: int
    jid: str
    token: int
    jobtype: str


class Ledger:
    def __init__(self, fd: int):
        memory = mmap.mmap(fd, SIZE)
        self._entries = memoryview(memory)[_ENTRIES:]
        self.times = memoryview(memory)[:16].cast("d")
        """By time.monotonic: when jobs in the pipe will have waited too long (OVERDUE), and when the broker answered a
        fetch last (FETCHED)."""
        self.counts = memoryview(memory)[16:40].cast("Q")
        """Jobs done, failed and given back."""
        self.ends = memoryview(memory)[_ENDS:_STATES].cast("d")
        """By place: when the time of a job that runs is over."""
        self.states = memoryview(memory)[_STATES:_ENTRIES]

    @staticmethod
    def create() -> int:
        """Create the shared memory and return its file descriptor."""
        # Call libc directly: CPython builds that target an old glibc, such as conda-forge's, lack os.memfd_create.
        fd: int = ctypes.CDLL(None, use_errno=True).memfd_create(b"fastcore-ledger", _MFD_CLOEXEC)
        if fd < 0:
            raise OSError(ctypes.get_errno(), f"memfd_create: {os.strerror(ctypes.get_errno())}")
        os.ftruncate(fd, SIZE)
        return fd

    def write(self, place: int, jid: str, token: int, jobtype: str) -> None:
        _ENTRY.pack_into(self._entries, place * _ENTRY.size, token, jid.encode(), jobtype.encode())
        self.states[place] = PARKED

    def read(self, place: int) -> Entry:
        token, jid, jobtype = _ENTRY.unpack_from(self._entries, place * _ENTRY.size)
        return Entry(place, jid.decode(), token, jobtype.decode("utf-8", "replace"))

    def places(self, state: int, most: int = PLACES) -> list[int]:
        """The first `most` that are in it."""
        states = self.states.tobytes()
        found: list[int] = []
        place = states.find(state)
        while place >= 0 and len(found) < most:
            found.append(place)
            place = states.find(state, place + 1)
        return found

    def count(self, state: int) -> int:
        return self.states.tobytes().count(state)


class Pipe:
    """Of jobs not begun. read, write: its ends, which stay as they are: this opens one of its own for reading, because
    only that may be non-blocking."""

    def __init__(self, read: int, write: int):
        self.fd = os.open(f"/proc/self/fd/{read}", os.O_RDONLY | os.O_NONBLOCK)
        self._write = write

    def put(self, places: Sequence[int]) -> None:
        """At most 2048 (PIPE_BUF), so they come in one piece."""
        os.write(self._write, array.array("H", places).tobytes())

    def take(self, most: int = PLACES) -> list[int]:
        """Places of jobs that are now the caller's, and maybe END."""
        try:
            return array.array("H", os.read(self.fd, 2 * most)).tolist()
        except BlockingIOError:
            return []

    def take_back(self) -> list[int]:
        """Places of all jobs in it. END stays, for slots wait for it."""
        taken = self.take()
        if ends := taken.count(END):
            self.put([END] * ends)
        return [place for place in taken if place != END]

    def close(self) -> None:
        os.close(self.fd)
