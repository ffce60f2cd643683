"""Finds and kills the processes that a child process has started, and guards against the supervisor's death.

A process is found through its parent, its session, or a tag in its environment. The tag identifies those that have
left the session and lost their parent, as daemons do.

Run as a script, this file is the guardian. It imports only the standard library, to stay small.
"""

import contextlib
import functools
import os
import signal
import socket
import time
from collections.abc import Collection, Iterator, Mapping
from typing import NamedTuple

TAG_VARIABLE = "FASTCORE_PROCESS_TAG"
"""The environment variable with the tag of a child process."""
KILL_SECONDS = 2.0  # Maximum wait for killed processes. One in uninterruptible sleep may take longer.
PROBE = b"probe"  # A message that the guardian ignores. Sending it fails if the guardian has exited.
MESSAGE_MAX = 256
WNOTHREAD = 0x20000000  # Makes waitid(2) ignore the children of other threads.


class Process(NamedTuple):
    pid: int
    started: int
    """Clock ticks since boot. Together with `pid`, this identifies a process even after its id is reused."""


class _Status(NamedTuple):
    process: Process
    parent: int
    session: int
    is_alive: bool


@functools.cache
def has_own_proc() -> bool:
    """Return whether /proc belongs to this process's PID namespace. If not, its ids name other processes."""
    rows = (line.split() for line in _read("self", "status").splitlines())
    ids = {row[0]: row[1:] for row in rows if row}
    # NSpid has one id for each namespace from that of /proc to that of the process. Some sandboxes omit it.
    return ids.get(b"NSpid:", ids.get(b"Pid:")) == [b"%d" % os.getpid()]


def _read(pid: int | str, name: str) -> bytes:
    try:
        with open(f"/proc/{pid}/{name}", "rb") as file:  # noqa: PTH123
            return file.read()
    except OSError:
        return b""


def _status(pid: int) -> _Status | None:
    """Parse /proc/PID/stat, as described in proc(5). Return None if there is no such process."""
    if not has_own_proc():
        return None
    _, _, after_name = _read(pid, "stat").rpartition(b")")  # The name is in parentheses, and may contain any text.
    fields = after_name.split()
    if not fields:
        return None
    state = fields[0]
    parent = int(fields[1])
    session = int(fields[3])
    threads = int(fields[17])
    start_time = int(fields[19])
    # The states Z (zombie) and X (dead) describe only the main thread, which other threads may outlive.
    is_alive = state not in b"ZX" or threads > 1
    return _Status(Process(pid, start_time), parent, session, is_alive)


def find(pid: int) -> Process | None:
    """Return the process with this id, or None if there is none. It may be a zombie."""
    status = _status(pid)
    return None if status is None else status.process


def _started_since(ticks: float) -> list[_Status]:
    statuses = (_status(int(name)) for name in os.listdir("/proc") if name.isdigit())  # noqa: PTH208
    return [status for status in statuses if status and status.process.started >= ticks]


def _to_ticks(monotonic: float) -> float:
    """Convert a monotonic time to clock ticks since boot."""
    # /proc counts from the boot, including the time in suspension, which the monotonic clock leaves out.
    suspended = time.clock_gettime(time.CLOCK_BOOTTIME) - time.monotonic()
    return (monotonic + suspended) * os.sysconf("SC_CLK_TCK")


def _has_tag(environment: bytes, tag: str) -> bool:
    """Return whether the content of /proc/PID/environ, in which NUL bytes separate the variables, has `tag`."""
    return f"\0{TAG_VARIABLE}={tag}".encode() in b"\0" + environment


def children_of_thread(since: float) -> list[Process]:
    """Return the live processes that the calling thread has started since a monotonic time."""
    found = []
    since_ticks = _to_ticks(since) - 1  # /proc rounds start times down to a tick.
    for status in _started_since(since_ticks):
        with contextlib.suppress(OSError):  # The process is not a child of this thread.
            # This call neither blocks nor reaps the process.
            exited = os.waitid(os.P_PID, status.process.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT | WNOTHREAD)
            if not exited:
                found.append(status.process)
    return found


def _members(roots: Collection[Process], tag: str | None, since: int) -> Iterator[Process]:
    """Yield the live `roots`, the processes in their sessions or with `tag`, and the descendants of all of these."""
    candidates = {status.process.pid: status for status in _started_since(since)}
    # A session's id is the pid of its leader, and the kernel does not reuse that pid while the session exists. The
    # session of a root that has just exited thus still counts. It does not if another process now has the root's pid.
    sessions = {root.pid for root in roots if root.pid not in candidates or candidates[root.pid].process == root}
    others_by_parent: dict[int, list[_Status]] = {}
    found = []
    for pid, status in candidates.items():
        is_in_session = pid in sessions or status.session in sessions
        if is_in_session or (tag and _has_tag(_read(pid, "environ"), tag)):
            found.append(status)
        else:
            others_by_parent.setdefault(status.parent, []).append(status)
    # Add the descendants of the processes that matched directly.
    while found:
        status = found.pop()
        found += others_by_parent.pop(status.process.pid, ())
        if status.is_alive:
            yield status.process


def has_subprocesses(root: Process, tag: str) -> bool:
    """Return whether `kill_tree` would find a process other than `root`."""
    return any(process != root for process in _members([root], tag, root.started))


def subprocesses_by_child(tags: Mapping[int, str], started_before: float) -> dict[int, list[int]]:
    """Return the ids of the subprocesses of several children of this process, from a single scan of /proc.

    The caller must be a subreaper, so that the subprocesses that have lost their parent are its own children.

    Args:
        tags: The tag of each child, by its process id.
        started_before: Leave out the processes that have started after this monotonic time.
    """
    by_parent: dict[int, list[_Status]] = {}
    for status in _started_since(0):
        by_parent.setdefault(status.parent, []).append(status)
    own_children = by_parent.pop(os.getpid(), [])
    orphans = {
        status: _read(status.process.pid, "environ") for status in own_children if status.process.pid not in tags
    }
    latest_start = _to_ticks(started_before)
    found: dict[int, list[int]] = {}
    for pid, tag in tags.items():
        found[pid] = []
        pending = by_parent.pop(pid, [])
        pending += [status for status, environ in orphans.items() if status.session == pid or _has_tag(environ, tag)]
        while pending:
            status = pending.pop()
            pending += by_parent.pop(status.process.pid, ())
            if status.process.started <= latest_start:
                found[pid].append(status.process.pid)
    return found


def kill_tree(roots: Collection[Process], tag: str | None, since: int, spare: int = 0) -> None:
    """Kill `roots` and everything that they have started, and wait until those processes have exited.

    Args:
        roots: Processes that exist, or that exited a moment ago. An older id may name an unrelated session by now.
        tag: Also kill the processes that have this tag.
        since: Ignore processes that started before this time, in clock ticks since boot.
        spare: The id of a process that is not killed.
    """
    deadline = time.monotonic() + KILL_SECONDS
    roots = set(roots)
    forbidden = set[Process]()
    # Search again after each round, because a process may fork before it dies.
    while True:
        members = {process for process in _members(roots, tag, since) if process.pid != spare}
        members -= forbidden
        if not members:
            return
        roots |= members  # The next round must also search the sessions that these processes have started.
        for process in members:
            try:
                os.kill(process.pid, signal.SIGKILL)
            except ProcessLookupError:
                pass
            except PermissionError:  # It runs as another user.
                forbidden.add(process)
        if time.monotonic() > deadline:
            return
        time.sleep(0.002)


def _guard() -> None:
    """Run the guardian process, which kills the supervisor's children and their subprocesses if the supervisor dies.

    Standard input is a socket from the supervisor, so its end of file means that the supervisor is gone.
    """
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):  # systemd sends these to all processes.
        signal.signal(number, signal.SIG_IGN)
    if os.fork():  # The launcher's exit tells the supervisor that the guardian is running.
        os._exit(0)
    supervisor = socket.socket(fileno=0)
    children = _track_children(supervisor)
    for entry in children:
        pid, started, tag = entry.decode().split(":")
        child = Process(int(pid), int(started))
        # The kernel also stops the child when the supervisor dies, but possibly later than this.
        _signal(child, signal.SIGSTOP)
        # The child dies last. That closes its connections, and the broker then requeues its jobs.
        kill_tree([child], tag, child.started, spare=child.pid)
        _signal(child, signal.SIGKILL)


def _track_children(supervisor: socket.socket) -> dict[bytes, list[int]]:
    """Read the supervisor's messages until end of file. Return the kill pipe of each child that is left, by its entry.

    A message is an entry of the form `pid:start time:tag`. It adds that child if it carries the two descriptors of a
    kill pipe (see `guardian.py`), and removes the child if it carries none.
    """
    children: dict[bytes, list[int]] = {}
    while True:
        entry, pipe_fds, _, _ = socket.recv_fds(supervisor, MESSAGE_MAX, maxfds=2)
        if not entry:
            return children
        for fd in children.pop(entry, ()):
            os.close(fd)
        if pipe_fds:
            children[entry] = pipe_fds


def _signal(process: Process, number: int) -> None:
    if find(process.pid) == process:
        with contextlib.suppress(ProcessLookupError):
            os.kill(process.pid, number)


if __name__ == "__main__":
    _guard()
