"""Locks that let one worker at a time write to a room, so that it validates updates against the latest document."""

import contextlib
import fcntl
import hashlib
import os
import struct
import time
from collections.abc import Iterator
from pathlib import Path

import gevent

FILE = "collab.lock"
POLL_SECONDS = 0.001
TIMEOUT_SECONDS = 60.0


class RoomLocks:
    """Per-room locks between worker processes, implemented as fcntl byte-range locks on one empty file.

    The kernel releases them if a worker dies. They belong to this object, so the caller must serialize the greenlets
    that use one room.
    """

    def __init__(self, directory: str):
        # Not durable: this file holds no data and is recreated if a crash loses it, so it needs no fsync.
        self._file = os.open(Path(directory) / FILE, os.O_RDWR | os.O_CREAT, 0o600)

    def close(self) -> None:
        os.close(self._file)

    @contextlib.contextmanager
    def holding(self, room: str) -> Iterator[None]:
        """Lock `room` against other workers during the block. Raises TimeoutError after TIMEOUT_SECONDS."""
        # The hash of its name gives each room two adjacent bytes, which need not exist in the file.
        turnstile = 2 * int.from_bytes(hashlib.blake2b(room.encode(), digest_size=7).digest())
        deadline = time.monotonic() + TIMEOUT_SECONDS
        try:
            # Lock two bytes of the lock file in order: first the room's turnstile, then the byte that protects the
            # room. A waiting worker holds the turnstile, so the room's current owner cannot starve it by unlocking the
            # room and immediately locking it again.
            for offset in (turnstile, turnstile + 1):
                while not self._try_lock(offset):
                    if time.monotonic() > deadline:
                        raise TimeoutError(
                            f"timed out after {TIMEOUT_SECONDS:g} s, because another worker has locked room {room!r}"
                        )
                    gevent.sleep(POLL_SECONDS)
            self._set(fcntl.F_UNLCK, turnstile, length=1)
            yield
        finally:
            self._set(fcntl.F_UNLCK, turnstile, length=2)

    def _set(self, kind: int, offset: int, length: int) -> None:
        fcntl.fcntl(self._file, fcntl.F_OFD_SETLK, struct.pack("hhqqq", kind, os.SEEK_SET, offset, length, 0))

    def _try_lock(self, offset: int) -> bool:
        try:
            self._set(fcntl.F_WRLCK, offset, 1)
        except BlockingIOError, PermissionError:
            return False
        return True
