"""The totals that were last sent to statsd. They are kept in shared memory, so that they outlive their sender."""

import fcntl
import struct
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import msgpack

from fastcore.metrics import Metrics, section_size
from fastcore.shm import Region

Totals = dict[bytes, tuple[int, float, Sequence[int]]]
"""The count, the sum and the bucket counts of each series, by a hash of its name and labels."""

LOCK_SECONDS = 1.0
LOCK_POLL_SECONDS = 0.005
_DUE = struct.Struct("d")
_LENGTH = struct.Struct("Q")
_ACTIVE = _DUE.size  # The offset of the byte that selects the current buffer.
_HEADER_BYTES = 64
_REGION_OVERHEAD = 1 << 16


class Baseline:
    """The shared totals of one registry. They are double-buffered, so a process may be killed at any point."""

    def __init__(self, metrics: Metrics, region: Region | None):
        # The encoded totals are smaller than the registry's own description and values of the same series.
        size = section_size(series_max=metrics.series_max, slots_max=1)
        self._region = region or Region(2 * size + _REGION_OVERHEAD)
        self._memory = self._region.section("statsd.baseline", _HEADER_BYTES + 2 * size)
        self._buffers = [self._memory[start : start + size] for start in (_HEADER_BYTES, _HEADER_BYTES + size)]

    def claim(self, due: float) -> bool:
        """Record the time `due`, and return whether it is later than every time recorded before."""
        with self._lock():
            if due <= _DUE.unpack_from(self._memory)[0]:
                return False
            _DUE.pack_into(self._memory, 0, due)
            return True

    @contextmanager
    def update(self) -> Iterator[Totals]:
        """Yield the totals under a lock, and store them when the block succeeds."""
        with self._lock():
            # Double buffering: the new totals go to the spare buffer, which one last write makes active. A process that
            # dies halfway therefore leaves the old totals intact.
            active = self._memory[_ACTIVE]
            current = self._buffers[active]
            spare = self._buffers[1 - active]
            [length] = _LENGTH.unpack_from(current)
            totals: Totals = msgpack.unpackb(current[_LENGTH.size :][:length]) if length else {}
            yield totals
            encoded = msgpack.packb(totals)
            spare[: _LENGTH.size + len(encoded)] = _LENGTH.pack(len(encoded)) + encoded
            self._memory[_ACTIVE] = 1 - active

    @contextmanager
    def _lock(self) -> Iterator[None]:
        """Hold a record lock, which the kernel releases if the process dies. Raise TimeoutError after LOCK_SECONDS."""
        deadline = time.monotonic() + LOCK_SECONDS
        while True:
            try:
                fcntl.lockf(self._region.fd, fcntl.LOCK_EX | fcntl.LOCK_NB, 1)
                break
            except BlockingIOError:
                if time.monotonic() > deadline:
                    raise TimeoutError("another process holds the lock on the statsd totals") from None
                time.sleep(LOCK_POLL_SECONDS)
        try:
            yield
        finally:
            fcntl.lockf(self._region.fd, fcntl.LOCK_UN, 1)
