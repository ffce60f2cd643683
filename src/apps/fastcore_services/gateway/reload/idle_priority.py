"""Runs a helper process only while a CPU is idle, and detects when that starves it.

A high nice value is not enough: the scheduler may let such a process finish its time slice of several milliseconds
before it runs a worker that has woken up. A process with the policy SCHED_IDLE is preempted at once (sched(7)).
"""

import contextlib
import os
import time
from collections.abc import Iterator

import gevent

from fastcore_services.common.process.process_directory import process_stat

CHECK_SECONDS = 1.0
CPU_SHARE_MIN = 0.25
SECONDS_MAX = 20.0


class StarvedError(Exception):
    """The helper process makes too little progress at idle priority."""


@contextlib.contextmanager
def idle_priority(pid: int) -> Iterator[None]:
    """Permanently lower the priority of the child process `pid`, and watch it while the block waits for it.

    Raises:
        StarvedError: The process got less than CPU_SHARE_MIN of a CPU, or the block has lasted for SECONDS_MAX.
    """
    with contextlib.suppress(OSError):  # Some sandboxes do not support scheduling policies.
        os.sched_setscheduler(pid, os.SCHED_IDLE, os.sched_param(0))
    waiter = gevent.getcurrent()
    used = _cpu_seconds(pid)
    deadline = time.monotonic() + SECONDS_MAX

    def check() -> None:
        """Interrupt the waiting greenlet if the process got too little CPU time since the last check."""
        nonlocal used
        before = used
        used = _cpu_seconds(pid)
        if used - before < CPU_SHARE_MIN * CHECK_SECONDS or time.monotonic() > deadline:
            waiter.throw(StarvedError())

    with contextlib.closing(gevent.get_hub().loop.timer(CHECK_SECONDS, CHECK_SECONDS)) as timer:
        timer.start(check, update=True)
        yield


def _cpu_seconds(pid: int) -> float:
    """Return the CPU time of a process and its exited children, or 0 if that is unavailable."""
    try:
        # Fields 14 to 17 in proc(5) are the user and system times of the process, and those of its children.
        # `process_stat` starts with field 3.
        ticks = sum(map(int, process_stat(pid)[14 - 3 : 18 - 3]))
        return ticks / os.sysconf("SC_CLK_TCK")
    except OSError:
        return 0
