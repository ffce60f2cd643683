"""The supervisor's standard output and standard error, which also carry those of its children.

A thread does the writing, so that a reader that has stalled blocks neither a job nor a heartbeat.
"""

import functools
import logging
import os
import select
import sys
import threading
import time

log = logging.getLogger("fastcore.tasks.worker")

BUFFER_BYTES = 1 << 20
BURST_SECONDS = 0.5
"""If the buffer is full, a write waits only while the output has spent less than this on the previous buffer."""
DRAIN_SECONDS = 2.0  # Maximum wait for the buffered lines at exit.
PARTIAL_LINE_SECONDS = 0.1  # How long an incomplete line, such as a progress bar, waits for its newline.
CHUNK = 1 << 16


class Output:
    """A bounded buffer in front of the file descriptor `fd`. It drops and counts the lines that do not fit."""

    def __init__(self, fd: int):
        self._fd = fd
        self.dropped = 0
        self._buffer = bytearray()
        self._changed = threading.Condition()
        self._writing_since: float | None = None
        threading.Thread(target=self._run, name="output", daemon=True).start()

    def write(self, data: bytes | str) -> None:
        """Add `data` to the buffer. If that is full and the output has stalled for BURST_SECONDS, drop it instead."""
        if isinstance(data, str):
            data = data.encode(errors="backslashreplace")
        with self._changed:
            now = time.monotonic()
            writing_since = self._writing_since or now  # It is unset while no write is in progress.
            wait_seconds = writing_since + BURST_SECONDS - now
            if self._changed.wait_for(lambda: len(self._buffer) < BUFFER_BYTES, wait_seconds):
                self._buffer += data
                self._changed.notify_all()
            else:
                self.dropped += data.count(b"\n")

    def drain(self) -> None:
        with self._changed:
            self._changed.wait_for(lambda: not self._buffer and self._writing_since is None, DRAIN_SECONDS)

    def _run(self) -> None:
        """Write out the buffer for as long as the process runs, and log how many lines were dropped meanwhile."""
        reported_drops = 0
        while True:
            with self._changed:
                self._writing_since = None
                self._changed.notify_all()
                self._changed.wait_for(lambda: self._buffer)
                # Take the whole buffer, so that other threads can fill a new one during the write.
                data = self._buffer
                self._buffer = bytearray()
                self._writing_since = time.monotonic()
                self._changed.notify_all()
            if not self._write_all(data):
                continue
            dropped = self.dropped
            if dropped > reported_drops:
                log.warning("dropped %d log lines: the output did not accept them", dropped - reported_drops)
                reported_drops = dropped

    def _write_all(self, data: bytearray) -> bool:
        """Write and consume `data`. If the output fails, count the remaining lines as dropped and return False."""
        while data:
            try:
                written = os.write(self._fd, data)
                del data[:written]
            except BlockingIOError:  # Another process that shares the output has made it non-blocking.
                select.select([], [self._fd], [])
            except OSError:
                with self._changed:
                    self.dropped += data.count(b"\n")
                return False
        return True


@functools.cache
def outputs() -> tuple[Output, Output]:
    """Return standard output and standard error. They are one object if they are one file, so that lines do not mix."""
    stderr = Output(2)
    stdout = stderr if os.path.sameopenfile(1, 2) else Output(1)
    return stdout, stderr


def redirect_logging() -> None:
    """Make the log handlers that write to standard error use its buffer."""
    for handler in logging.root.handlers:
        if isinstance(handler, logging.StreamHandler) and handler.stream is sys.stderr:
            handler.setStream(outputs()[1])


class Relay:
    """A pipe from a child to an output. It passes on whole lines, so that those of different children do not mix."""

    def __init__(self, output: Output):
        self._output = output
        self.fd, self.child_fd = os.pipe()
        os.set_blocking(self.fd, False)
        self._partial = b""
        self._flush_at = 0.0

    def forward(self) -> bytes | None:
        """Forward and return the available data. Return b"" at end of file, and None if there is no data."""
        try:
            data = os.read(self.fd, CHUNK)
        except BlockingIOError:
            return None
        # If a new incomplete line begins with this data, its wait starts now.
        if not self._partial or b"\n" in data:
            self._flush_at = time.monotonic() + PARTIAL_LINE_SECONDS
        lines, newline, self._partial = (self._partial + data).rpartition(b"\n")
        if newline:
            self._output.write(lines + newline)
        return data

    def flush(self, now: float) -> None:
        """Forward an incomplete line that has waited too long at monotonic time `now`, or that fills a buffer."""
        if self._partial and (now >= self._flush_at or len(self._partial) >= BUFFER_BYTES):
            self._output.write(self._partial)
            self._partial = b""
