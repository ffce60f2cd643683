"""Copies the output of child processes to this process's output, and labels each line with its service."""

import contextlib
import logging
import os
import selectors
import subprocess
import sys
from dataclasses import dataclass
from typing import IO, TextIO

import msgspec

from fastcore._internal import logformat

LINE_BYTES_MAX = 64 * 1024  # Longer lines are split.
NAME_WIDTH = len("realtime")
OWN_NAME = "up"
COLORS = {"gateway": 36, "tasks": 33, "realtime": 35, "kv": 34, "app": 32, "demo": 32, "worker": 93}

_decode_object = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


@dataclass(slots=True)
class _Stream:
    name: str
    source: IO[bytes]
    target: TextIO
    partial: bytes = b""


class OutputRelay(logging.Handler):
    """Labels the lines of children, and as a log handler those of this process.

    Text gets a prefix. In the JSON log format, every line becomes an object with a `service` field. Call
    `logstream.install` first, so that a stalled or closed output drops lines instead of blocking the children.
    """

    def __init__(self, is_json: bool):
        super().__init__()
        self._is_json = is_json
        self._selector = selectors.EpollSelector()

    def add(self, name: str, process: subprocess.Popen[bytes]) -> None:
        """Relay the standard output and standard error of `process`, which must be pipes, until they close."""
        for source, target in ((process.stdout, sys.stdout), (process.stderr, sys.stderr)):
            assert source is not None
            self._selector.register(source, selectors.EVENT_READ, _Stream(name, source, target))

    def fileno(self) -> int:
        """Return a descriptor that is readable while `copy` has work."""
        return self._selector.fileno()

    def copy(self) -> None:
        """Relay the output that has arrived."""
        for key, _ in self._selector.select(0):
            self._read(key.data)

    def finish(self) -> None:
        """Relay the output that the stopped children have left, and close their pipes."""
        # A daemon that a child has started may keep a pipe open, so do not wait for the end of the file.
        if streams := self._selector.get_map():
            self.copy()
            for key in list(streams.values()):
                self._finish(key.data)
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
        stream.partial = lines.pop()
        self._write(stream.name, stream.target, lines)

    def _finish(self, stream: _Stream) -> None:
        if stream.partial:
            self._write(stream.name, stream.target, [stream.partial])
        self._selector.unregister(stream.source)
        stream.source.close()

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
    field = "fastcore_service" if "service" in record else "service"  # The child's own `service` field is kept.
    return msgspec.json.encode({field: name, **record})
