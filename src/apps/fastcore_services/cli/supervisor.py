"""Runs services as child processes: starts them in order, and stops them in reverse on a signal or when one exits.

Each child runs in its own session, so Ctrl-C reaches only the supervisor. It can then stop the services that accept
traffic before their dependencies.
"""

import contextlib
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from fastcore_services.common.config.units import Address
from fastcore_services.common.runtime.exits import OK, UNAVAILABLE, CommandError

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGQUIT, signal.SIGHUP)
POLL_SECONDS = 0.05
CHILD_POLL_SECONDS = 1.0  # How often the children are polled, in case a SIGCHLD is missed.


@dataclass(slots=True)
class Child:
    """A supervised service: its name, its command, and the addresses that it will listen on."""

    name: str
    command: Sequence[str]
    addresses: Sequence[Address] = ()
    environment: Mapping[str, str] = field(default_factory=dict)
    """Variables that are added to the supervisor's own environment."""
    readyz: Address | None = None
    """The HTTP address of the child's readiness probe. The child is ready once GET /readyz returns any status but 503.

    Checking for an open port is not enough, because gunicorn listens before its workers have started.
    """
    pass_fds: Sequence[int] = ()
    """File descriptors that the child inherits."""
    process: subprocess.Popen[bytes] | None = field(default=None, repr=False)


def run(
    children: Sequence[Child],
    *,
    started: Callable[[], None],
    start_seconds: float,
    stop_seconds: float,
    replace: bool = False,
) -> int:
    """Start `children` in order, and stop them in reverse order when a stop signal arrives or one of them exits.

    Args:
        started: Called once, when all children are ready.
        start_seconds: How long each child may take to accept connections.
        stop_seconds: How long each child may take to exit after TERM, before it is killed.
        replace: Restart a child that exits after start-up, instead of stopping the others.

    Returns:
        The exit status 0, after a stop signal.

    Raises:
        CommandError: A child exited or did not start in time. The other children have been stopped.
    """
    watched = {*STOP_SIGNALS, signal.SIGCHLD, signal.SIGUSR1}
    original_mask = signal.pthread_sigmask(signal.SIG_BLOCK, watched)
    try:
        for child in children:
            _start(child, original_mask)
            if not _wait_until_up(child, children, start_seconds):
                return OK
        if not all(_wait_until_ready(child, children, start_seconds) for child in children):
            return OK
        started()
        while True:
            received = _wait_for_signal(watched, CHILD_POLL_SECONDS)
            if received in STOP_SIGNALS:
                return OK
            if received == signal.SIGUSR1:  # Forward the log rotation signal.
                for child in children:
                    if child.process is not None:
                        child.process.send_signal(signal.SIGUSR1)
            if replace:
                for child in children:
                    if child.process is not None and child.process.poll() is not None:
                        _start(child, original_mask)
            else:
                _raise_if_exited(children)
    finally:
        for child in reversed(children):
            _stop(child, stop_seconds)
        signal.pthread_sigmask(signal.SIG_SETMASK, original_mask)


def _wait_for_signal(signals: Collection[int], seconds: float) -> int | None:
    """Return the signal that arrived, or None after `seconds`."""
    deadline = time.monotonic() + seconds
    # Poll with a zero timeout. CPython's sigtimedwait() returns an uninitialized result if a non-zero timeout expires
    # while the call is interrupted, for example by Ctrl-Z.
    while (received := signal.sigtimedwait(signals, 0)) is None:
        if time.monotonic() >= deadline:
            return None
        time.sleep(POLL_SECONDS)
    return received.si_signo


def _start(child: Child, mask: Iterable[int]) -> None:
    """Start `child` with the signal mask `mask`. It must not inherit the supervisor's mask, which blocks TERM."""
    child.process = subprocess.Popen(
        child.command,
        env={**os.environ, **child.environment},
        start_new_session=True,
        pass_fds=child.pass_fds,
        preexec_fn=lambda: signal.pthread_sigmask(signal.SIG_SETMASK, mask),
    )


def _wait_until_up(child: Child, children: Sequence[Child], seconds: float) -> bool:
    """Return True once all addresses of `child` accept connections, or False if a stop signal arrives first."""
    deadline = time.monotonic() + seconds
    waiting = list(child.addresses)
    while waiting:
        if _accepts_connections(waiting[0]):
            waiting.pop(0)
            continue
        _raise_if_exited(children)
        if time.monotonic() > deadline:
            raise CommandError(
                f"{child.name} did not accept connections at {waiting[0]} within {seconds:g} s", UNAVAILABLE
            )
        if _wait_for_signal(STOP_SIGNALS, POLL_SECONDS):
            return False
    _raise_if_exited(children)
    return True


def _wait_until_ready(child: Child, children: Sequence[Child], warn_seconds: float) -> bool:
    """Return True when the child is ready, or False if a stop signal arrives first.

    There is no deadline, because recovering a large store can take any amount of time.
    """
    warn_at = time.monotonic() + warn_seconds
    while child.readyz is not None and not _is_ready(child.readyz):
        _raise_if_exited(children)
        if time.monotonic() > warn_at:
            warn_at += warn_seconds
            print(f"still waiting for {child.name}; see /readyz at {child.readyz}", file=sys.stderr, flush=True)
        if _wait_for_signal(STOP_SIGNALS, POLL_SECONDS):
            return False
    _raise_if_exited(children)
    return True


def _raise_if_exited(children: Sequence[Child]) -> None:
    for child in children:
        if child.process is not None and (status := child.process.poll()) is not None:
            cause = f"signal {signal.Signals(-status).name}" if status < 0 else f"exit status {status}"
            raise CommandError(f"the child process {child.name} ended ({cause})", status if status > 0 else UNAVAILABLE)


@contextlib.contextmanager
def _connect(address: Address) -> Iterator[socket.socket]:
    family = socket.AF_UNIX if address.path else socket.AF_INET6 if ":" in address.host else socket.AF_INET
    host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(address.host, address.host)  # noqa: S104
    with socket.socket(family, socket.SOCK_STREAM) as client:
        client.settimeout(1)
        client.connect(address.path or (host, address.port))
        yield client


def _accepts_connections(address: Address) -> bool:
    with contextlib.suppress(OSError), _connect(address):
        return True
    return False


def _is_ready(address: Address) -> bool:
    with contextlib.suppress(OSError), _connect(address) as client, client.makefile("rb") as stream:
        client.sendall(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        response = stream.read()
        return response.startswith(b"HTTP/1.") and response[9:12] != b"503"
    return False


def _stop(child: Child, seconds: float) -> None:
    process = child.process
    if process is None or process.poll() is not None:
        return
    process.terminate()
    try:
        process.wait(seconds)
    except subprocess.TimeoutExpired:
        # Kill the whole process group, or the workers of a gunicorn master would survive.
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()
