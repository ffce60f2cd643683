"""Hides what macOS or Windows lacks from every Python process that has this directory on PYTHONPATH."""

import asyncio  # noqa: F401 (like subprocess)
import os
import select
import selectors
import signal
import socket
import subprocess  # noqa: F401 (its POSIX implementation must be loaded first; Windows has another)
import sys
import time

HIDDEN = {
    os: "fork forkpty register_at_fork waitid wait3 wait4 memfd_create pidfd_open eventfd pipe2 sched_getaffinity "
    "sched_setaffinity setsid killpg getpgid setpgid geteuid sysconf pread pwrite fdatasync mkfifo uname",
    select: "epoll poll",
    signal: "SIGRTMIN SIGRTMAX SIGHUP SIGKILL SIGSTOP SIGCONT SIGCHLD SIGQUIT SIGPIPE SIGBUS SIGUSR1 SIGUSR2 SIGALRM "
    "SIGVTALRM alarm setitimer pthread_kill pthread_sigmask sigwait sigwaitinfo sigtimedwait pidfd_send_signal",
    socket: "SOCK_CLOEXEC SOCK_NONBLOCK MSG_DONTWAIT MSG_NOSIGNAL TCP_USER_TIMEOUT TCP_KEEPIDLE TCP_QUICKACK "
    "TCP_CORK send_fds recv_fds",
    time: "CLOCK_BOOTTIME clock_gettime",
}

for module, names in HIDDEN.items():
    for name in names.split():
        vars(module).pop(name, None)
for name in ("fcntl", "resource", "pwd", "grp", "termios"):
    sys.modules[name] = None  # type: ignore[assignment]
selectors.DefaultSelector = selectors.SelectSelector  # type: ignore[misc, assignment]
if hasattr(os, "process_cpu_count"):  # Python 3.13 defines it in this way where `sched_getaffinity` is missing.
    os.process_cpu_count = os.cpu_count
