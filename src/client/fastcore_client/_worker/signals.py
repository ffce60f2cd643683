"""The signal handling of a process that runs jobs, and its removal from the processes that a task forks."""

import ctypes
import faulthandler
import os
import signal
import threading
from collections.abc import Iterable

from fastcore_client._worker import slots
from fastcore_client._worker.messages import DUMP_STACKS_SIGNAL, INTERRUPT_SIGNAL
from fastcore_client.context import running

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
PR_SET_PDEATHSIG = 1

_masks: dict[int, Iterable[int]] = {}
"""The signal mask that each forking thread had before the fork."""


def stop_with_parent(supervisor: int) -> None:
    """Have the kernel stop this process when the supervisor dies. This works even if a task holds the GIL.

    The guardian then kills the process, after its subprocesses.
    """
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGSTOP)
    if os.getppid() != supervisor:  # The supervisor died before the prctl call.
        os.kill(os.getpid(), signal.SIGKILL)


def ignore_stop_signals() -> None:
    for number in STOP_SIGNALS:
        signal.signal(number, _ignore)


def reset_in_forks(descriptors: Iterable[int]) -> None:
    """Make forked processes start without the worker's handlers and `descriptors`."""
    for fd in descriptors:
        os.set_inheritable(fd, False)
    os.register_at_fork(before=_block, after_in_parent=_unblock, after_in_child=_reset)
    close_in_forks(descriptors)


def close_in_forks(descriptors: Iterable[int]) -> None:
    """Replace `descriptors` with /dev/null in forked processes. Python objects still own the numbers."""

    def close() -> None:
        null = os.open(os.devnull, os.O_RDWR)
        while remaining:  # A fork of a fork may use the numbers for something else.
            os.dup2(null, remaining.pop(), inheritable=False)
        os.close(null)

    remaining = list(descriptors)
    os.register_at_fork(after_in_child=close)


def _ignore(*_: object) -> None:
    """Ignore a stop or reload signal. systemd sends it to all processes, but only the supervisor should react to it.

    An empty handler is used instead of SIG_IGN, which subprocesses started by tasks would inherit.
    """


def _block() -> None:
    """Hold back stop signals, so that one that is sent right after the fork does not reach `_ignore`."""
    _masks[threading.get_ident()] = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)


def _unblock() -> None:
    signal.pthread_sigmask(signal.SIG_SETMASK, _masks.pop(threading.get_ident()))


def _reset() -> None:
    """Undo the worker's signal handling in a process that a task has forked, and mark the process as a fork."""
    slots.is_fork = True
    context = running()
    if context is not None:
        context.is_fork = True
    for number in STOP_SIGNALS:
        if signal.getsignal(number) is _ignore:
            handler = signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL
            signal.signal(number, handler)
    signal.signal(INTERRUPT_SIGNAL, signal.SIG_DFL)
    faulthandler.unregister(DUMP_STACKS_SIGNAL)
    signal.set_wakeup_fd(-1)  # It leads to the event loop of the parent.
    _unblock()
