"""Keeps the usage of quotas across restarts, as a snapshot of the rate limit tables in the state directory.

The file holds a CRC-32 of the rest, the tables' hash key, the offset of Unix time from the monotonic clock, and the
records of `Limits.export_usage`.
"""

import fcntl
import logging
import struct
import time
import zlib

from fastcore._internal import durable
from fastcore._internal.proxy.limits import Limits
from fastcore_services.common.config.referenced_files import describe_error
from fastcore_services.common.runtime.gitignore import make_ignored_directory
from fastcore_services.gateway.state_directory import state_directory

log = logging.getLogger("fastcore.gateway")

BYTES_PER_SECOND = 500_000  # Larger snapshots are written less often than once per second.
_MAGIC = b"fcquota1"
_HEAD = struct.Struct("=8s16sq")


class QuotaFile:
    """The snapshot file. Its methods block, and log their errors."""

    def __init__(self) -> None:
        self._path = state_directory() / "quotas"
        self._checksum = -1
        self._has_failed = False

    def load(self) -> tuple[bytes | None, bytes, int]:
        """Return the hash key, the records, and the nanoseconds to add to their times."""
        try:
            data = self._path.read_bytes()
            checksum = data[:4]
            content = data[4:]
            if not content.startswith(_MAGIC) or checksum != zlib.crc32(content).to_bytes(4, "little"):
                raise OSError("the file is damaged or has another format")
        except FileNotFoundError:
            return None, b"", 0
        except OSError as error:
            log.error("cannot read %s: %s; quotas start unused", self._path, describe_error(error))
            return None, b"", 0
        _, hash_key, saved_clock_offset = _HEAD.unpack_from(content)
        # The records have monotonic times, and that clock restarts at boot, so they are shifted through Unix time.
        return hash_key, content[_HEAD.size :], saved_clock_offset - _clock_offset()

    def save(self, limits: Limits) -> float:
        """Replace the snapshot if the usage has changed, and return the seconds until the next one is due."""
        records = b""
        try:
            if not self._path.parent.exists():
                make_ignored_directory(self._path.parent)
            # Not durable: a lock file has no contents. It keeps an older snapshot from replacing a newer one.
            with self._path.with_name(".quotas.lock").open("wb") as lock:
                fcntl.flock(lock, fcntl.LOCK_EX)
                records = limits.export_usage()
                checksum = zlib.crc32(records, 1)
                if checksum != self._checksum:
                    data = _HEAD.pack(_MAGIC, limits.hash_key, _clock_offset()) + records
                    durable.write(self._path, zlib.crc32(data).to_bytes(4, "little") + data)
            self._checksum = checksum
            self._has_failed = False
        except OSError as error:
            if not self._has_failed:
                log.error("cannot write %s: %s; a restart will reset quotas", self._path, describe_error(error))
            self._has_failed = True
        return max(1.0, len(records) / BYTES_PER_SECOND)  # Larger snapshots are rarer, to bound the disk traffic.


def _clock_offset() -> int:
    return time.time_ns() - time.monotonic_ns()
