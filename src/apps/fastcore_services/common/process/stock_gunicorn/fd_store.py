"""A process that holds file descriptors and one message for a gunicorn master, like systemd's descriptor store.

Shared memory and listening sockets must outlive each worker, so that rate limits survive a reload and clients queue
instead of being refused. The fd store holds them and exits when the master does. It serves one connection at a time,
which makes a connection a lock among the workers.

The fd store listens on an abstract Unix socket (unix(7)), so no file is left behind. Abstract sockets have no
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

from fastcore_services.common.process.helper_process import helper_command, helper_environment
from fastcore_services.common.process.process_directory import hold_directory, is_alive, start_ticks

DESCRIPTORS_MAX = 253  # The most file descriptors that Linux passes in one socket message (SCM_MAX_FD).
POLL_SECONDS = 0.05
LOCK_SECONDS = 120.0  # Timeout for the fd store's lock, so that a stuck worker cannot block the others forever.
HEADER = struct.Struct("=qQ")  # Header of each message: the sender's process ID and the payload length.
CREDENTIALS = struct.Struct("=iII")  # Layout of the C `struct ucred`: the peer's PID, UID and GID.


class StoreContents(NamedTuple):
    """The data and file descriptors that the fd store, a helper process, keeps across worker restarts.

    `data` is opaque to that process. It deletes `directory` when it exits.
    """

    data: bytes = b""
    directory: str = ""
    descriptors: Sequence[int] = ()


class StoreLock:
    """Exclusive access to the fd store, the helper process that keeps file descriptors open for the workers.

    `master` is the gunicorn master's process ID. If that master has no fd store, one is started.

    Attributes:
        contents: What the fd store held when the lock was taken. The descriptors belong to the caller.
        store_pid: The store's process ID.

    Raises:
        OSError: The fd store cannot be started, has died, or belongs to another user.
    """

    def __init__(self, master: int):
        self._socket = _connect(master)
        try:
            _verify_peer(self._socket)
            self.store_pid, self.contents = _receive(self._socket)
        except BaseException:
            self._socket.close()
            raise

    def replace(self, contents: StoreContents) -> None:
        """Replace the data and file descriptors that the fd store process keeps for the workers.

        Call this at most once on each StoreLock. The caller's own descriptors stay open.
        """
        _send(self._socket, contents)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self._socket.close()


def _connect(master: int) -> socket.socket:
    """Connect to the fd store of the gunicorn master with PID `master`, starting it if there is none."""
    # Add the PID namespace and the master's start time to the socket name. Its PID alone is not unique, because PIDs
    # are reused and containers can share a network namespace.
    name = f"\0fastcore-fd-store-{Path('/proc/self/ns/pid').stat().st_ino}-{master}-{start_ticks(master)}"
    deadline = time.monotonic() + LOCK_SECONDS
    while time.monotonic() < deadline:
        client = socket.socket(socket.AF_UNIX)
        if client.connect_ex(name) == 0:
            return client
        client.close()
        _start_store(name, master)
    raise TimeoutError(
        errno.ETIMEDOUT,
        f"timed out connecting to the helper process that holds the workers' sockets (the fd store) at @{name[1:]}",
    )


def _start_store(name: str, master: int) -> None:
    """Bind the abstract socket `name` and pass it to a new fd store. Only one worker can win that race."""
    with socket.socket(socket.AF_UNIX) as listener:
        try:
            listener.bind(name)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            time.sleep(POLL_SECONDS)  # Another worker is starting the fd store.
            return
        listener.listen(socket.SOMAXCONN)
        command = helper_command(__name__, str(listener.fileno()), str(master))
        subprocess.Popen(command, env=helper_environment(), stdin=subprocess.DEVNULL, pass_fds=[listener.fileno()])


def _verify_peer(connection: socket.socket) -> None:
    """Raise PermissionError unless the peer runs as this user. An abstract socket has no permissions."""
    _, user, _ = CREDENTIALS.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, CREDENTIALS.size))
    if user != os.geteuid():
        raise PermissionError(
            errno.EPERM,
            f"a process of user {user} listens on the fd store's socket, but this worker runs as user "
            f"{os.geteuid()}; stop that process",
        )


def _send(connection: socket.socket, contents: StoreContents) -> None:
    message = pickle.dumps((contents.data, contents.directory))
    socket.send_fds(connection, [HEADER.pack(os.getpid(), len(message))], contents.descriptors)
    connection.sendall(message)


def _receive(connection: socket.socket) -> tuple[int, StoreContents]:
    """Receive one message, and return the sender's process ID and the data and file descriptors that it sent.

    Raises ConnectionError if the peer disconnects before the message is complete.
    """
    header, descriptors, _, _ = socket.recv_fds(connection, HEADER.size, DESCRIPTORS_MAX)
    try:
        for descriptor in descriptors:
            os.set_inheritable(descriptor, False)
        if len(header) == HEADER.size:
            sender, length = HEADER.unpack(header)
            with connection.makefile("rb") as stream:
                message = stream.read(length)
            if len(message) == length:
                # Unpickling is safe, because the sending process runs as the same OS user.
                data, directory = pickle.loads(message)  # noqa: S301
                return sender, StoreContents(data, directory, descriptors)
        raise ConnectionResetError(
            errno.ECONNRESET,
            "the connection between a worker and the file descriptor store was closed before a complete "
            "message arrived",
        )
    except BaseException:
        _close(descriptors)
        raise


def _close(descriptors: Sequence[int]) -> None:
    for descriptor in descriptors:
        os.close(descriptor)


def _serve(listener: socket.socket, master: int) -> None:
    """Send the held contents to each worker that connects, and keep its replacement, until the master exits."""
    # Ignore the signals that a terminal or systemd sends to every process of the service. This helper process holds the
    # workers' shared state, so it must keep running until they have exited.
    for number in (signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(number, signal.SIG_IGN)
    listener.settimeout(POLL_SECONDS)
    held = StoreContents()
    while is_alive(master):
        # The suppressed errors include the accept timeout, and a worker that disconnects without storing anything.
        with contextlib.suppress(OSError), listener.accept()[0] as connection:
            connection.settimeout(LOCK_SECONDS)
            _verify_peer(connection)
            _send(connection, held)
            _, replacement = _receive(connection)
            _close(held.descriptors)
            previous = held
            held = replacement
            # Lock a newly stored directory, so that another process does not remove it as a leftover.
            if held.directory not in ("", previous.directory):
                hold_directory(Path(held.directory))
    _close(held.descriptors)
    if held.directory:
        shutil.rmtree(held.directory, ignore_errors=True)


if __name__ == "__main__":
    _serve(socket.socket(fileno=int(sys.argv[1])), int(sys.argv[2]))
