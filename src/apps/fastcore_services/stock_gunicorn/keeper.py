"""The keeper: a process that holds file descriptors and one message on behalf of a gunicorn master.

Shared memory and listening sockets must outlive each worker, so that rate limits survive a reload and clients queue
instead of being refused. The keeper holds them and exits when the master does. It serves one connection at a time,
which makes an open `Session` a lock among the workers.

The keeper listens on an abstract Unix socket (unix(7)), so no file is left behind. Abstract sockets have no
permissions; both sides therefore verify that the peer runs as the same user before they exchange anything.
"""

import contextlib
import errno
import os
import pickle
import shutil
import signal
import socket
import struct
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple, Self

from fastcore_services.process_folder import is_alive

DESCRIPTORS_MAX = 253  # SCM_MAX_FD in the kernel
POLL_SECONDS = 0.05
SESSION_SECONDS = 120.0  # A stuck worker must not lock the others out forever.
HEADER = struct.Struct("=qQ")  # the sender's process ID and the length of the message
CREDENTIALS = struct.Struct("=iII")  # struct ucred


class Deposit(NamedTuple):
    """What the keeper holds. It does not interpret `data`, and it removes `directory` when it exits."""

    data: bytes = b""
    directory: str = ""
    descriptors: Sequence[int] = ()


class Session:
    """Exclusive access to the keeper of the master process `master`. Starts a keeper if none is running.

    Attributes:
        deposit: What the keeper held when the session began. The descriptors belong to the caller.
        keeper: The keeper's process ID.

    Raises:
        OSError: The keeper cannot be started, has died, or belongs to another user.
    """

    def __init__(self, master: int):
        self._socket = _connect(master)
        try:
            _verify_peer(self._socket)
            self.keeper, self.deposit = _receive(self._socket)
        except BaseException:
            self._socket.close()
            raise

    def store(self, deposit: Deposit) -> None:
        """Replace what the keeper holds, at most once per session. The caller keeps its own descriptors."""
        _send(self._socket, deposit)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self._socket.close()


def start_ticks(pid: int) -> int:
    """Return when a process started, in clock ticks since boot. Raises OSError if it does not exist."""
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()[19])


def _connect(master: int) -> socket.socket:
    # Containers can share a network namespace, and process IDs are reused, so the ID alone is not unique.
    name = f"\0fastcore-keeper-{Path('/proc/self/ns/pid').stat().st_ino}-{master}-{start_ticks(master)}"
    deadline = time.monotonic() + SESSION_SECONDS
    while time.monotonic() < deadline:
        client = socket.socket(socket.AF_UNIX)
        if client.connect_ex(name) == 0:
            return client
        client.close()
        _start_keeper(name, master)
    raise TimeoutError(errno.ETIMEDOUT, f"the keeper process does not accept connections at @{name[1:]}")


def _start_keeper(name: str, master: int) -> None:
    with socket.socket(socket.AF_UNIX) as listener:
        try:
            listener.bind(name)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            time.sleep(POLL_SECONDS)  # Another worker is starting the keeper.
            return
        listener.listen(socket.SOMAXCONN)
        command = [sys.executable, "-P", "-m", __name__, str(listener.fileno()), str(master)]
        subprocess.Popen(command, stdin=subprocess.DEVNULL, pass_fds=[listener.fileno()])


def _verify_peer(connection: socket.socket) -> None:
    _, user, _ = CREDENTIALS.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, CREDENTIALS.size))
    if user != os.geteuid():
        raise PermissionError(errno.EPERM, f"the keeper's socket is held by user {user}, not by user {os.geteuid()}")


def _send(connection: socket.socket, deposit: Deposit) -> None:
    message = pickle.dumps((deposit.data, deposit.directory))
    socket.send_fds(connection, [HEADER.pack(os.getpid(), len(message))], deposit.descriptors)
    connection.sendall(message)


def _receive(connection: socket.socket) -> tuple[int, Deposit]:
    """Return the sender's process ID and its deposit. Raises ConnectionError if the peer closes early."""
    header, descriptors, _, _ = socket.recv_fds(connection, HEADER.size, DESCRIPTORS_MAX)
    try:
        for descriptor in descriptors:
            os.set_inheritable(descriptor, False)
        if len(header) == HEADER.size:
            sender, length = HEADER.unpack(header)
            with connection.makefile("rb") as stream:
                message = stream.read(length)
            if len(message) == length:
                data, directory = pickle.loads(message)  # noqa: S301 (the peer runs as our user)
                return sender, Deposit(data, directory, descriptors)
        raise ConnectionResetError(errno.ECONNRESET, "the connection to the keeper process was closed")
    except BaseException:
        _close(descriptors)
        raise


def _close(descriptors: Sequence[int]) -> None:
    for descriptor in descriptors:
        os.close(descriptor)


def _serve(listener: socket.socket, master: int) -> None:
    # Terminals and systemd signal every process of a service. The keeper must stay until the workers have drained.
    for number in (signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(number, signal.SIG_IGN)
    listener.settimeout(POLL_SECONDS)
    held = Deposit()
    while is_alive(master):
        # This also covers the accept timeout, and a worker that closes its session without storing anything.
        with contextlib.suppress(OSError), listener.accept()[0] as connection:
            connection.settimeout(SESSION_SECONDS)
            _verify_peer(connection)
            _send(connection, held)
            _, replacement = _receive(connection)
            _close(held.descriptors)
            held = replacement
    _close(held.descriptors)
    if held.directory:
        shutil.rmtree(held.directory, ignore_errors=True)


if __name__ == "__main__":
    _serve(socket.socket(fileno=int(sys.argv[1])), int(sys.argv[2]))
