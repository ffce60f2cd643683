"""The same task for each queue: it does nothing but say that it ran.

Each module has `enqueue()`, which sends one, and `enqueue_many(n)`, as the library does it best. TASKS_URL is the
broker's address, TASKS_RAN the file in which `ran` counts."""

import itertools
import mmap
import os
import time
from pathlib import Path

_RAN = Path(os.environ["TASKS_RAN"])
with _RAN.open("r+b") as _file:
    _words = memoryview(mmap.mmap(_file.fileno(), 16)).cast("Q")
_numbers = itertools.count(1)


def ran() -> None:
    """Says that one more has started, and when. Of one process, whose threads may race: the count can then stand one
    too low until the next."""
    _words[1] = time.monotonic_ns()
    _words[0] = next(_numbers)


def seen() -> tuple[int, int]:
    """How many have started, and when the last did, in nanoseconds of the monotonic clock."""
    return _words[0], _words[1]
