"""What a supervisor and its child say to each other, one packet a message."""

import contextlib
import signal
import socket

import msgspec
from msgspec import Struct

from fastcore.logformat import LogFormat, LogLevel

PACKET_MAX = 1 << 16

TIME_OVER = signal.SIGRTMIN + 5
"""A signal, for it gets a child out of what it waits for."""
SHOW_STACKS = signal.SIGRTMIN + 6
"""A child writes the stacks of all its threads to standard error: without the interpreter, which may be what hangs."""
BROKER_VARIABLE = "FASTCORE_WORKER_BROKER"
"""Overrides the App's brokers. It is not part of the Order, because URLs contain passwords and arguments are public."""
LOG_BURST_WAIT = 0.5  # Seconds, for processes without an event loop. Well below the shortest heartbeat timeout.
NOT_LOADED = 78
"""Exit status of a child whose App cannot be imported: EX_CONFIG."""


class Ready(Struct, tag=True):
    """The App is loaded."""

    brokers: list[tuple[str, int, str, str, bool]]
    """For each broker: host, port, Unix socket path, password, and whether it uses TLS."""
    queues: tuple[str, ...]


class Last(Struct, tag=True):
    """The child has taken the last jobs it will."""


class Work(Struct, tag=True):
    """The broker knows of the child: it may fetch."""


class Stop(Struct, tag=True):
    """No more jobs. The child ends with those it has begun."""


class Cancelled(Struct, tag=True):
    jid: str


FromChild = Ready | Last
ToChild = Work | Stop | Cancelled

_encode = msgspec.json.Encoder().encode
from_child = msgspec.json.Decoder(FromChild).decode
to_child = msgspec.json.Decoder(ToChild).decode


class Order(Struct, kw_only=True):
    """What a child is started with, as its only argument."""

    app: str
    wid: str
    timeout: float
    """Seconds of silence after which the broker takes it for lost."""
    queues: tuple[str, ...]
    others: tuple[str, ...]
    """Queues that other children have: not taken when `queues` is empty."""
    pool: str
    slots: int
    max_jobs: int | None
    control: int
    """File descriptors: the socket for these messages, the ledger, both ends of the pipe for jobs not begun."""
    ledger: int
    pipe: tuple[int, int]
    supervisor: int
    """Its process id."""
    log_level: LogLevel = "info"
    log_format: LogFormat = "auto"


def send(sock: socket.socket, message: FromChild | ToChild) -> None:
    """A message to one who is gone is nobody's."""
    with contextlib.suppress(BrokenPipeError, ConnectionResetError, BlockingIOError):
        sock.send(_encode(message))
