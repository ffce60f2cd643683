"""Copies the output of child processes to this process's output, and labels each line with its service.

In the JSON format, a traceback becomes one record. That of the web process is held back until the gateway has listed
its request as failed, so that the record can have the request's ID.
"""

import contextlib
import logging
import os
import selectors
import subprocess
import sys
import time
from dataclasses import dataclass, field
from typing import IO, TYPE_CHECKING, NamedTuple, TextIO

import msgspec

from fastcore._internal import logformat
from fastcore_services.cli.exception_records import Record, parse_json_record, record_of, request_fields
from fastcore_services.cli.tracebacks import MARKER, Traceback, TracebackFinder

if TYPE_CHECKING:  # `fastcore kv cluster` also has a relay, and must not import the gateway.
    from fastcore_services.cli.up.exception_log import ExceptionLog
    from fastcore_services.gateway.statistics.app_exceptions import AppException

LINE_BYTES_MAX = 64 * 1024  # Longer lines are split.
NAME_WIDTH = len("realtime")
OWN_NAME = "up"
WEB_NAME = "web"
TICK_SECONDS = 0.25  # The timer runs only while a traceback waits.
PAUSE_SECONDS = 0.25  # A traceback has ended if no line follows for this long.
HOLD_SECONDS = 1.25  # Each worker of the gateway shares its failed requests once per second.
HELD_MAX = 200
COLORS = {"gateway": 36, "tasks": 33, "realtime": 35, "kv": 34, "app": 32, "demo": 32, "worker": 93}

_decode_object = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


@dataclass(slots=True)
class _Stream:
    name: str
    source: IO[bytes]
    target: TextIO
    partial: bytes = b""
    finder: TracebackFinder = field(default_factory=TracebackFinder)
    read_at: float = 0


class _Held(NamedTuple):
    """The record of an exception, which waits for its request until the monotonic time `until`."""

    until: float
    target: TextIO
    record: Record
    exception: AppException


class OutputRelay(logging.Handler):
    """Labels the lines of children, and as a log handler those of this process.

    Text gets a prefix. In the JSON log format, every line becomes an object with a `service` field. Call
    `logstream.install` first, so that a stalled or closed output drops lines instead of blocking the children.
    """

    def __init__(self, is_json: bool):
        super().__init__()
        self._is_json = is_json
        self._selector = selectors.EpollSelector()
        self._streams: list[_Stream] = []
        self._timer = os.timerfd_create(time.CLOCK_MONOTONIC, flags=os.TFD_NONBLOCK)
        self._selector.register(self._timer, selectors.EVENT_READ)
        self._is_timer_set = False
        self._held: list[_Held] = []
        self.exceptions: ExceptionLog | None = None
        """Receives the exceptions of the web process."""

    def add(self, name: str, process: subprocess.Popen[bytes]) -> None:
        """Relay the standard output and standard error of `process`, which must be pipes, until they close."""
        for source, target in ((process.stdout, sys.stdout), (process.stderr, sys.stderr)):
            assert source is not None
            stream = _Stream(name, source, target)
            self._streams.append(stream)
            self._selector.register(source, selectors.EVENT_READ, stream)

    def fileno(self) -> int:
        """Return a descriptor that is readable while `copy` has work."""
        return self._selector.fileno()

    def copy(self) -> None:
        """Relay the output that has arrived."""
        ready = [key.data for key, _ in self._selector.select(0)]
        for stream in filter(None, ready):
            self._read(stream)
        if None in ready:  # The timer has no stream.
            self._tick()

    def finish(self) -> None:
        """Relay the output that the stopped children have left, and close their pipes."""
        # A daemon that a child has started may keep a pipe open, so do not wait for the end of the file.
        if self._selector.get_map():
            self.copy()
            for stream in list(self._streams):
                self._finish(stream)
            os.close(self._timer)
        self._selector.close()
        logging.root.removeHandler(self)

    def emit(self, record: logging.LogRecord) -> None:
        text = logformat.FORMATTER.format(record)
        lines = text.encode(errors="replace").split(b"\n")
        self._write(OWN_NAME, sys.stderr, lines)

    def _read(self, stream: _Stream) -> None:
        """Read from a child's pipe, and relay the complete lines. The unfinished last line waits for more data."""
        if not (data := os.read(stream.source.fileno(), LINE_BYTES_MAX)):
            self._finish(stream)
            return
        first, *lines = (stream.partial + data).split(b"\n")
        # Only the first line can exceed the size of one read.
        if len(first) > LINE_BYTES_MAX:
            lines = [first[:LINE_BYTES_MAX], first[LINE_BYTES_MAX:], *lines]
        else:
            lines = [first, *lines]
        continues_write = bool(stream.partial)
        stream.partial = lines.pop()
        stream.read_at = time.monotonic()
        self._relay(stream, lines, continues_write=continues_write)

    def _finish(self, stream: _Stream) -> None:
        if stream.partial:
            self._relay(stream, [stream.partial], continues_write=True)
        self._dispatch(stream, stream.finder.close())
        if stream.name == WEB_NAME:  # The cause of a crash must precede its report.
            self._release(len(self._held))
        self._streams.remove(stream)
        self._selector.unregister(stream.source)
        stream.source.close()

    def _relay(self, stream: _Stream, lines: list[bytes], *, continues_write: bool) -> None:
        has_traceback = stream.finder.is_open or any(MARKER in line for line in lines)
        if not (self._is_json and has_traceback):
            self._write(stream.name, stream.target, lines)
        if has_traceback:
            self._dispatch(stream, stream.finder.feed(lines, continues_write=continues_write))
            self._set_timer()

    def _dispatch(self, stream: _Stream, found: list[bytes | Traceback]) -> None:
        """Keep the exceptions of the web process, and write JSON records. Text has been written as it arrived."""
        exceptions = self.exceptions if stream.name == WEB_NAME else None
        lines = []
        for item in found:
            if isinstance(item, Traceback):
                record = record_of(item)
                if exceptions is None:
                    lines.append(msgspec.json.encode(record))
                else:
                    self._hold(stream, record, exceptions.add(item.time, record["message"], record["exception"]))
            elif exceptions is not None and (parsed := parse_json_record(item)):
                record, message, traceback = parsed
                self._hold(stream, record, exceptions.add(time.time(), message, traceback))
            else:
                lines.append(item)
        if self._is_json:
            self._write(stream.name, stream.target, lines)

    def _hold(self, stream: _Stream, record: Record, exception: AppException) -> None:
        self._set_timer()  # Its next tick shares the exception with the console.
        if self._is_json:
            self._held.append(_Held(time.monotonic() + HOLD_SECONDS, stream.target, record, exception))
        if len(self._held) >= HELD_MAX:
            self._release(HELD_MAX // 2)

    def _release(self, count: int) -> None:
        """Write the oldest `count` held records, with the fields that name their requests."""
        if not count or self.exceptions is None:
            return
        released = self._held[:count]
        del self._held[:count]
        matches = self.exceptions.find_requests([held.exception for held in released])
        for held, match in zip(released, matches, strict=True):
            fields = request_fields(match)
            if not fields.keys().isdisjoint(held.record):  # The application's own fields are kept.
                fields = {f"fastcore_{name}": value for name, value in fields.items()}
            self._write(WEB_NAME, held.target, [msgspec.json.encode(held.record | fields)])

    def _set_timer(self) -> None:
        if not self._is_timer_set:
            os.timerfd_settime(self._timer, initial=TICK_SECONDS)
            self._is_timer_set = True

    def _tick(self) -> None:
        """End the tracebacks whose streams have paused, and write the records that have waited long enough."""
        os.read(self._timer, 8)
        self._is_timer_set = False
        now = time.monotonic()
        for stream in self._streams:
            if now - stream.read_at >= PAUSE_SECONDS:
                self._dispatch(stream, stream.finder.close())
        if self.exceptions is not None:
            self.exceptions.save()
        self._release(sum(held.until <= now for held in self._held))
        if self._held or any(stream.finder.is_open for stream in self._streams):
            self._set_timer()

    def _write(self, name: str, target: TextIO, lines: list[bytes]) -> None:
        """Write `lines` to `target`, each labeled with the service `name`. A closed output is ignored."""
        if self._is_json:
            labeled = [_add_field(name, line) for line in lines if line]
        else:
            prefix = f"{name:{NAME_WIDTH}} | "
            if target.isatty() and not os.environ.get("NO_COLOR"):
                style = COLORS.get(name, 1)  # These are ANSI codes, and 1 is bold.
                prefix = f"\x1b[{style}m{prefix}\x1b[0m"
            labeled = [prefix.encode() + line for line in lines]
        with contextlib.suppress(OSError):
            target.buffer.write(b"".join(line + b"\n" for line in labeled))
            target.buffer.flush()


def _add_field(name: str, line: bytes) -> bytes:
    """Return `line` as a JSON object that names the service. A line that is not an object becomes its `message`."""
    text = line.decode(errors="replace")
    try:
        record = _decode_object(text)
    except msgspec.DecodeError, RecursionError:
        return msgspec.json.encode({"service": name, "message": text})
    key = "fastcore_service" if "service" in record else "service"  # The child's own `service` field is kept.
    return msgspec.json.encode({key: name, **record})
