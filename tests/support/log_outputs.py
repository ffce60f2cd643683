"""Outputs whose reader can stall, and a way to make any Python process log errors."""

import contextlib
import fcntl
import os
import pty
import select
import signal
import socket
import struct
import termios
import threading
import tty
from pathlib import Path

from tests.support.waiting import SECONDS, eventually

KINDS = ("pipe", "socket", "terminal", "fifo")
FLOOD_SIGNAL = signal.SIGRTMIN + 1
WAKE_SIGNAL = signal.SIGRTMIN + 2
FLOOD_BYTES = 1 << 20
SITE_CUSTOMIZE = f"""\
import logging, os, signal, sys, warnings

class Unraisable:
    def __del__(self):
        raise OSError("flood")

def flood(*_):
    text = "flood " + "x" * 994
    for _ in range({FLOOD_BYTES} // 4000):
        logging.getLogger("fastcore").error("%s", text)
        logging.getLogger("gunicorn.error").error("%s", text)
        print(text)
        warnings.showwarning(text, UserWarning, "flood", 1)
    Unraisable()
    with open(os.path.join(os.path.dirname(__file__), "floods"), "ab") as file:
        file.write(b".")

signal.signal({int(FLOOD_SIGNAL)}, flood)
signal.signal({int(WAKE_SIGNAL)}, lambda *_: None)
"""
WATCH = """
def handle(logger, record, original=logging.Logger.handle):
    if {text!r} in record.getMessage():
        open({marker!r}, "w").close()
    original(logger, record)

logging.Logger.handle = handle
"""


class StalledOutput:
    """An output that nothing reads until `resume`. Pass `fd` to the process under test."""

    def __init__(self, kind: str = "pipe", directory: Path | None = None):
        if kind == "pipe":
            self._source, self.fd = os.pipe()
        elif kind == "socket":
            self._source, self.fd = (end.detach() for end in socket.socketpair())
        elif kind == "terminal":
            self._source, self.fd = pty.openpty()
            tty.setraw(self.fd)
        else:
            assert directory is not None
            self.path = directory / "fifo"
            os.mkfifo(self.path)
            self._source = os.open(self.path, os.O_RDONLY | os.O_NONBLOCK)
            self.fd = os.open(self.path, os.O_WRONLY)
        self.data = bytearray()
        self._stop = threading.Event()
        self._reader: threading.Thread | None = None

    def is_full(self) -> bool:
        poll = select.poll()
        poll.register(self.fd, select.POLLOUT)
        return not poll.poll(0)

    def unread_bytes(self) -> int:
        count: int = struct.unpack("i", fcntl.ioctl(self._source, termios.FIONREAD, bytes(4)))[0]
        return count

    def fill(self) -> None:
        """Fill a pipe to its last byte."""
        with Path(f"/proc/self/fd/{self.fd}").open("wb", buffering=0) as own:
            os.set_blocking(own.fileno(), False)
            for size in (4096, 1):
                while own.write(b"\n" * size):
                    pass

    def resume(self, pause: float = 0.0, size: int = 65536) -> None:
        """Start reading into `data`, with `pause` seconds between reads of `size` bytes."""

        def read() -> None:
            poll = select.poll()
            poll.register(self._source, select.POLLIN)
            while True:
                is_last = self._stop.is_set()
                if poll.poll(20):
                    self.data += os.read(self._source, size)
                    self._stop.wait(pause)
                elif is_last:
                    return

        self._reader = threading.Thread(target=read, daemon=True)
        self._reader.start()

    def wait_for(self, text: bytes) -> None:
        eventually(lambda: text in self.data, f"{text!r} in the output")

    def finish(self) -> list[str]:
        """Read what is left after the writers have exited, and return all lines."""
        if self._reader is None:
            self.resume()
        assert self._reader is not None
        self._stop.set()
        self._reader.join(SECONDS)
        return self.data.decode().splitlines()

    def close(self) -> None:
        self.finish()
        for fd in (self._source, self.fd):
            with contextlib.suppress(OSError):
                os.close(fd)


class Flooder:
    """Makes a process that was started with `environment` log about FLOOD_BYTES from its main thread."""

    def __init__(self, directory: Path):
        site = directory / "site"
        site.mkdir()
        self._module = site / "sitecustomize.py"
        self._module.write_text(SITE_CUSTOMIZE)
        self._finished = site / "floods"
        self._finished.touch()
        paths = filter(None, [str(site), os.environ.get("PYTHONPATH")])
        self.environment = {**os.environ, "PYTHONPATH": os.pathsep.join(paths)}

    def watch(self, text: str) -> Path:
        """Return a file that processes started from now on create just before they log a message containing `text`."""
        marker = self._module.with_name("logged")
        self._module.write_text(SITE_CUSTOMIZE + WATCH.format(text=text, marker=str(marker)))
        return marker

    def flood(self, pid: int, times: int = 1) -> None:
        def has_logged(before: int) -> bool:
            if self._finished.stat().st_size > before:
                return True
            # If a signal arrives just before a blocking call, Python runs its handler only when that call returns.
            os.kill(pid, WAKE_SIGNAL)
            return False

        for _ in range(times):
            before = self._finished.stat().st_size
            os.kill(pid, FLOOD_SIGNAL)
            eventually(lambda before=before: has_logged(before), f"process {pid} has logged")
