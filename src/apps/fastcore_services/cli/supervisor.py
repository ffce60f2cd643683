"""Runs services as child processes: starts them in order, stops them in reverse, ends when one dies.

Each child leads a session of its own, so that Ctrl-C in a terminal reaches only this process and the order of stopping
is ours: first what takes traffic, then what it leans on.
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

STOPPING = (signal.SIGINT, signal.SIGTERM, signal.SIGQUIT, signal.SIGHUP)
POLL_SECONDS = 0.05
LOOK_SECONDS = 1.0  # between looks at the children, should a death have been told to nobody


@dataclass(slots=True)
class Child:
    """A service: what it is called, how it starts, and where it answers once it has."""

    name: str
    command: Sequence[str]
    addresses: Sequence[Address] = ()
    environment: Mapping[str, str] = field(default_factory=dict)
    """Beside what this process has."""
    readyz: Address | None = None
    """HTTP address to poll until GET /readyz returns a status other than 503. An open port proves little, because
    gunicorn listens before its workers have started."""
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
    """Start `children` in order, call `started` once all are ready, and stop them in reverse after a signal or a death.

    Returns the exit status: 0 after a signal. Raises CommandError when a child dies or does not answer within
    `start_seconds`; the others are stopped first. A child that has not ended `stop_seconds` after TERM is killed.
    replace: who dies once all are up is started again, for the others can do without.
    """
    watched = {*STOPPING, signal.SIGCHLD, signal.SIGUSR1}
    before = signal.pthread_sigmask(signal.SIG_BLOCK, watched)
    try:
        for child in children:
            _start(child, before)
            if not _wait_until_up(child, children, start_seconds):
                return OK
        if not all(_wait_until_ready(child, children, start_seconds) for child in children):
            return OK
        started()
        while True:
            told = _wait_for_signal(watched, LOOK_SECONDS)
            if told in STOPPING:
                return OK
            if told == signal.SIGUSR1:  # log rotation
                for child in children:
                    if child.process is not None:
                        child.process.send_signal(signal.SIGUSR1)
            if replace:
                for child in children:
                    if child.process is not None and child.process.poll() is not None:
                        _start(child, before)
            else:
                _refuse_dead(children)
    finally:
        for child in reversed(children):
            _stop(child, stop_seconds)
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _wait_for_signal(signals: Collection[int], seconds: float) -> int | None:
    """Return the signal that arrived, or None after `seconds`."""
    deadline = time.monotonic() + seconds
    # With a timeout, CPython returns an uninitialized result if it expires during an interruption, such as Ctrl-Z.
    while (received := signal.sigtimedwait(signals, 0)) is None:
        if time.monotonic() >= deadline:
            return None
        time.sleep(POLL_SECONDS)
    return received.si_signo


def _start(child: Child, mask: Iterable[int]) -> None:
    """mask: of signals, as it was. With ours, which blocks them, TERM would never reach it."""
    child.process = subprocess.Popen(
        child.command,
        env={**os.environ, **child.environment},
        start_new_session=True,
        pass_fds=child.pass_fds,
        preexec_fn=lambda: signal.pthread_sigmask(signal.SIG_SETMASK, mask),
    )


def _wait_until_up(child: Child, children: Sequence[Child], seconds: float) -> bool:
    """True when all its addresses answer, False when a signal asked to stop meanwhile."""
    deadline = time.monotonic() + seconds
    waiting = list(child.addresses)
    while waiting:
        if _answers(waiting[0]):
            waiting.pop(0)
            continue
        _refuse_dead(children)
        if time.monotonic() > deadline:
            raise CommandError(f"{child.name} did not answer at {waiting[0]} within {seconds:g} s", UNAVAILABLE)
        if _wait_for_signal(STOPPING, POLL_SECONDS):
            return False
    _refuse_dead(children)
    return True


def _wait_until_ready(child: Child, children: Sequence[Child], warn_seconds: float) -> bool:
    """Return True when the child is ready, or False if a stop signal arrives first.

    There is no deadline, because recovering a large store can take any amount of time.
    """
    warn_at = time.monotonic() + warn_seconds
    while child.readyz is not None and not _is_ready(child.readyz):
        _refuse_dead(children)
        if time.monotonic() > warn_at:
            warn_at += warn_seconds
            print(f"still waiting for {child.name}; see /readyz at {child.readyz}", file=sys.stderr, flush=True)
        if _wait_for_signal(STOPPING, POLL_SECONDS):
            return False
    _refuse_dead(children)
    return True


def _refuse_dead(children: Sequence[Child]) -> None:
    for child in children:
        if child.process is not None and (status := child.process.poll()) is not None:
            how = f"signal {signal.Signals(-status).name}" if status < 0 else f"exit status {status}"
            raise CommandError(f"{child.name} ended ({how})", status if status > 0 else UNAVAILABLE)


@contextlib.contextmanager
def _connect(address: Address) -> Iterator[socket.socket]:
    family = socket.AF_UNIX if address.path else socket.AF_INET6 if ":" in address.host else socket.AF_INET
    host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(address.host, address.host)  # noqa: S104
    with socket.socket(family, socket.SOCK_STREAM) as client:
        client.settimeout(1)
        client.connect(address.path or (host, address.port))
        yield client


def _answers(address: Address) -> bool:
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
        os.killpg(process.pid, signal.SIGKILL)  # the whole session: a gunicorn master killed alone leaves its workers
        process.wait()
