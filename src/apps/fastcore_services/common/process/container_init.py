"""A minimal init process, for commands that are started as PID 1 of a container.

PID 1 inherits every orphaned process, and the kernel discards the signals for which it has no handler. A command
cannot reap orphans itself without taking exit statuses from `subprocess`, gevent or asyncio. It therefore forks and
runs as an ordinary process, while PID 1 only forwards signals and reaps.

This module must stay cheap to import, because a TERM that arrives before `run_under_init` is lost.
"""

import contextlib
import os
import signal
import time

INIT_NAME = b"fastcore-init"
STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT)
CONTROL_SIGNALS = (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2, signal.SIGTTIN, signal.SIGTTOU)
# During a live upgrade (SIGUSR2), the new gunicorn master sends this signal to the init process, so that the container
# keeps running when the old master exits.
SUCCESSOR_SIGNAL = signal.SIGRTMIN
CLEANUP_SECONDS = 2.0  # How long the container's other processes get to exit after the main process has exited.


def run_under_init() -> None:
    """If this process is PID 1, fork: the parent acts as the container's init, and only the child returns.

    Call this before starting any threads.
    """
    if os.getpid() != 1:
        _announce_successor()
        return
    original_mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # An inherited SIG_IGN would discard exit statuses.
    # Put the init process and its child in separate process groups. Otherwise the child would receive Ctrl-C twice,
    # from the terminal and forwarded by init, and a second SIGINT forces an immediate stop.
    is_group_leader = os.getpgrp() == 1
    if child_pid := os.fork():
        if not is_group_leader:
            os.setpgid(0, 0)
        with contextlib.suppress(OSError), open("/proc/self/comm", "wb") as name:  # noqa: PTH123
            name.write(INIT_NAME)
        os._exit(_supervise(child_pid))
    if is_group_leader:
        _move_to_new_group()
    if os.environ.get("LISTEN_PID") == "1":  # systemd socket activation must now refer to this child process.
        os.environ["LISTEN_PID"] = str(os.getpid())
    for number in CONTROL_SIGNALS:
        discard_signal(number)
    signal.pthread_sigmask(signal.SIG_SETMASK, original_mask)


def discard_signal(number: int) -> None:
    """Ignore signal `number` by installing a handler that does nothing, unless its action is already customized.

    SIG_IGN is not used, because programs started with exec would inherit it.
    """
    if signal.getsignal(number) == signal.SIG_DFL:
        signal.signal(number, lambda *_: None)


def remove_stale_pid_file(path: str | None) -> None:
    """Delete the pid file at `path` if it contains the PID of this process or of the container's init process.

    A restarted container reuses the same PIDs, so a leftover file would look as if the service were already running.
    """
    if path:
        with contextlib.suppress(OSError, ValueError), open(path, "rb") as file:  # noqa: PTH123
            pid = int(file.read())
            if pid == os.getpid() or (pid == 1 and _has_our_init()):
                os.unlink(path)  # noqa: PTH108


def _supervise(command: int) -> int:
    """Forward signals to the process with PID `command`, and reap children until it exits. Return its exit status.

    If a USR2 upgrade has replaced that process with a new gunicorn master, supervise the new master instead.
    """
    successor = 0
    stop_signal = 0
    while True:
        received = signal.sigwaitinfo(signal.valid_signals())
        if received.si_signo == signal.SIGCHLD:
            while child := os.waitid(os.P_ALL, 0, os.WEXITED | os.WSTOPPED | os.WNOHANG):
                if child.si_pid != command:
                    continue
                if child.si_code == os.CLD_STOPPED:
                    # Resume the child if Ctrl-Z has suspended it. Skip this if getpgid() returns 0: the child's process
                    # group then belongs to a shell outside the container, and that shell handles job control.
                    if child.si_status == signal.SIGTSTP:
                        group = os.getpgid(command)
                        if group:
                            _send(-group, signal.SIGCONT)
                elif _parent_of(successor) == 1:
                    # The old master has exited, and this process, PID 1, has inherited its announced successor.
                    command = successor
                    successor = 0
                elif child.si_code == os.CLD_EXITED:
                    _stop_remaining_processes()
                    return child.si_status
                else:
                    return 128 + child.si_status  # Shells report death by a signal in this way.
        elif received.si_signo == SUCCESSOR_SIGNAL:
            if _parent_of(received.si_pid) == command:
                successor = received.si_pid
                # If the container is already stopping, forward the stop signal to the new gunicorn master too. If it is
                # not, `stop_signal` is 0 and this call does nothing.
                _send(successor, stop_signal)
        else:
            if received.si_signo in STOP_SIGNALS:
                stop_signal = received.si_signo
                if _parent_of(successor) == command:
                    _send(successor, stop_signal)
            _send(command, received.si_signo)


def _stop_remaining_processes() -> None:
    """Give helper processes time to flush and clean up. The kernel kills them all when PID 1 exits."""
    # PID -1 means all other processes. ChildProcessError ends the wait once none is left.
    _send(-1, signal.SIGTERM)
    deadline = time.monotonic() + CLEANUP_SECONDS
    with contextlib.suppress(ChildProcessError):
        while (remaining := deadline - time.monotonic()) > 0:
            if not os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG):
                signal.sigtimedwait([signal.SIGCHLD], remaining)


def _move_to_new_group() -> None:
    """Move this process to a new process group. If PID 1 is in the terminal's foreground, take over the foreground."""
    os.setpgid(0, 0)
    with contextlib.suppress(OSError), open("/dev/tty", "rb", buffering=0) as terminal:  # noqa: PTH123
        if os.tcgetpgrp(terminal.fileno()) == 1:
            os.tcsetpgrp(terminal.fileno(), os.getpid())


def _announce_successor() -> None:
    """In the new master of a USR2 upgrade, ask the init process to keep running when the old master exits."""
    if os.environ.get("GUNICORN_PID") == str(os.getppid()) and _has_our_init():
        _send(1, SUCCESSOR_SIGNAL)


def _has_our_init() -> bool:
    return _read_status(1, b"Name") == INIT_NAME


def _parent_of(pid: int) -> int:
    """Return the parent's process ID, or 0 if there is no such process."""
    return int(_read_status(pid, b"PPid") or 0)


def _read_status(pid: int, field: bytes) -> bytes:
    with contextlib.suppress(OSError), open(f"/proc/{pid}/status", "rb") as status:  # noqa: PTH123
        for line in status:
            name, _, value = line.partition(b":")
            if name == field:
                return value.strip()
    return b""


def _send(pid: int, number: int) -> None:
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.kill(pid, number)
