"""A no-op task for each queue library, which only records that it started.

Each module provides `enqueue()` and `enqueue_many(n)`, the latter using the library's fastest method. An asyncio
library provides `enqueue_for(seconds, callers)` instead of `enqueue()`. TASKS_URL is the broker's address, and
TASKS_RAN is the path of the counter file. TASKS_RECYCLED makes the import as slow and as large as that of a web
application, for a worker that replaces its child process.
"""

import itertools
import mmap
import os
import time
from collections.abc import Iterator
from pathlib import Path

_RAN = Path(os.environ["TASKS_RAN"])
with _RAN.open("r+b") as _file:
    _words = memoryview(mmap.mmap(_file.fileno(), 16)).cast("Q")
_numbers: Iterator[int] = itertools.count(1)
if os.environ.get("TASKS_RECYCLED"):
    _numbers = iter(lambda: _words[0] + 1, None)  # Each child continues the count of the previous one.
    _classes = [type(f"Model{n}", (), {f"field{i}": [str(i)] for i in range(20)}) for n in range(20_000)]
    while time.process_time() < 1:
        pass


def record_start() -> None:
    """Record a task start and its time.

    Only one process may call this. If its threads race, the count can be too low until the next call.
    """
    _words[1] = time.monotonic_ns()
    _words[0] = next(_numbers)


def progress() -> tuple[int, int]:
    """Return the number of started tasks and the last start time (`time.monotonic_ns`)."""
    return _words[0], _words[1]
