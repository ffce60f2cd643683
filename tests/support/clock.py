"""A clock for tests that detect blocking, which is not affected by other processes competing for the CPU."""

import time
from pathlib import Path


def unloaded_time() -> float:
    """Return `time.monotonic()` less the seconds that the calling thread has spent waiting for a CPU.

    Time spent running or blocked still counts. Only compare readings from the same thread. The waiting time is the second
    field of schedstat (Linux, Documentation/scheduler/sched-stats.rst); a kernel without that file gives the plain clock.
    """
    while True:
        waited = _seconds_on_run_queue()
        now = time.monotonic()
        if _seconds_on_run_queue() == waited:  # Otherwise the thread was preempted, and the two readings disagree.
            return now - waited


def _seconds_on_run_queue() -> float:
    try:
        return int(Path("/proc/thread-self/schedstat").read_bytes().split()[1]) / 1e9
    except FileNotFoundError:
        return 0.0
