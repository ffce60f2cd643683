"""Reports the log entry that a worker was applying when it crashed or hung, and stops the resulting crash loop."""

import errno
import logging
import os
import time

import gevent

from fastcore.shm import Region

log = logging.getLogger("fastcore.kv")

SLOW_SECONDS = 5.0
POLL_SECONDS = 0.5


class ApplyMonitor:
    """Detects write-ahead log entries that crash or hang the server when they are applied.

    The ID of the entry being applied is kept in shared memory, where the next worker can read it after a crash.
    """

    def __init__(self, region: Region, advice: str):
        # Seven 64-bit words in shared memory, which outlives a worker that crashes.
        words = region.section("kv_apply", 7 * 8).cast("Q")
        self.current = words[:3]
        """The Raft group, log position and term of the entry being applied, or zeros between entries. The storage
        engine updates this buffer, which it receives as its `progress` argument.
        """
        self._previous = words[3:6]
        """The entry during which an earlier worker died. A second death at the same entry stops the restarts."""
        self._pid = words[6:]
        """The process ID of the worker that writes to `current`, or 0."""
        self._advice = advice

    def check_predecessor(self) -> None:
        """If the previous worker crashed while applying a write-ahead log entry, log which entry it was.

        Raises OSError after two such crashes in a row.
        """
        has_died = any(self.current) and self._pid[0] != 0 and not _is_alive(self._pid[0])
        self._pid[0] = os.getpid()
        if not has_died:
            return
        entry = self._describe()
        if self.current == self._previous:
            raise OSError(errno.EILSEQ, f"the server crashed or hung twice while applying {entry}")
        self._previous[:] = self.current
        self.current[:] = memoryview(bytes(self.current.nbytes)).cast("Q")  # Reset it to zeros.
        log.error("the previous worker crashed or hung while applying %s; trying once more", entry)

    def record_interruption(self) -> None:
        """Record that this worker was told to stop, so that the next worker does not mistake its exit for a crash."""
        self._pid[0] = 0

    def watch_startup(self) -> None:
        """Warn whenever one log entry takes more than SLOW_SECONDS to replay on the loading thread. Runs forever."""
        seen = self.current.tolist()
        since = time.monotonic()
        while True:
            gevent.sleep(POLL_SECONDS)
            if self.current.tolist() != seen:
                seen = self.current.tolist()
                since = time.monotonic()
            # The buffer holds only zeros while no entry is being applied.
            elif any(seen) and time.monotonic() >= since + SLOW_SECONDS:
                message = "still applying %s after %.0f s. If it does not finish, kill the node and run %s"
                log.warning(message, self._describe(), SLOW_SECONDS, self._advice)
                since = float("inf")  # Warn only once per entry.

    def _describe(self) -> str:
        group, position, term = self.current
        return f"log entry {group}:{position}:{term}" if term else f"the log entry at position {position}"


def _is_alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except OSError:
        return False
    return True
