"""An interactive shell on a pseudo-terminal, in which a test types as a user would."""

import contextlib
import fcntl
import os
import subprocess
import termios
import threading
from collections.abc import Mapping
from pathlib import Path

from tests.support.processes import kill_tree
from tests.support.waiting import SECONDS, eventually

PROMPT = "[status $?] "


class Shell:
    """dash with job control. Unlike bash, it does not repair the terminal's modes."""

    def __init__(self, directory: Path, environment: Mapping[str, str]):
        self.terminal, side = os.openpty()
        self.process = subprocess.Popen(
            ["dash", "-i"],
            cwd=directory,
            env={**environment, "PS1": PROMPT},
            stdin=side,
            stdout=side,
            stderr=side,
            start_new_session=True,
            preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0),
        )
        os.close(side)
        self.output = ""
        self._position = 0
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()
        self.expect("[status 0]")

    def _read(self) -> None:
        with contextlib.suppress(OSError):
            while data := os.read(self.terminal, 65536):
                self.output += data.decode(errors="replace")

    def type(self, text: str) -> None:
        os.write(self.terminal, text.encode())

    def expect(self, text: str) -> None:
        """Wait until `text` appears after the text that was expected before."""
        eventually(lambda: text in self.output[self._position :], repr(text), 3 * SECONDS)
        self._position = self.output.index(text, self._position) + len(text)

    def close(self) -> None:
        kill_tree(self.process.pid)
        self.process.wait()
        self._reader.join(SECONDS)
        os.close(self.terminal)
        print(self.output)  # pytest shows it if the test fails.
