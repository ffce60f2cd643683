"""A no-op task for each queue library, which only records that it started.

Each module provides `enqueue()` and `enqueue_many(n)`, the latter using the library's fastest method. An asyncio
library provides `enqueue_for(seconds, callers)` instead of `enqueue()`. TASKS_URL is the broker's address, and
TASKS_RAN is the path of the counter file.
"""

import itertools
import mmap
import os
import time
from pathlib import Path

_RAN = Path(os.environ["TASKS_RAN"])
with _RAN.open("r+b") as _file:
    _words = memoryview(mmap.mmap(_file.fileno(), 16)).cast("Q")
_numbers = itertools.count(1)


def record_start() -> None:
    """Record a task start and its time.

    Only one process may call this. If its threads race, the count can be too low until the next call.
    """
    _words[1] = time.monotonic_ns()
    _words[0] = next(_numbers)


def progress() -> tuple[int, int]:
    """Return the number of started tasks and the last start time (`time.monotonic_ns`)."""
    return _words[0], _words[1]
