"""The supervisor's side of the guardian, a process that cleans up after a supervisor that was killed."""

import logging
import os
import subprocess
import sys
from collections.abc import Iterable

from fastcore.tasks._worker import process_tree
from fastcore.tasks._worker.process_tree import Process

log = logging.getLogger("fastcore.tasks.worker")


class Guardian:
    def __init__(self) -> None:
        self._pipe = _start()

    def update(self, children: Iterable[tuple[Process, str]]) -> None:
        """Send the current children and their tags to the guardian. Start a new guardian if it has been killed."""
        line = " ".join(f"{process.pid}:{process.started}:{tag}" for process, tag in children).encode() + b"\n"
        try:
            os.write(self._pipe, line)
        except BrokenPipeError:
            log.warning("the guardian process has exited; starting another")
            self.close()
            self._pipe = _start()
            os.write(self._pipe, line)

    def close(self) -> None:
        os.close(self._pipe)


def _start() -> int:
    """Start a guardian, and return the pipe to its standard input."""
    read, write = os.pipe()
    command = [sys.executable, "-I", "-S", process_tree.__file__]
    subprocess.run(command, stdin=read, stdout=subprocess.DEVNULL, start_new_session=True, check=True)
    os.close(read)
    return write
