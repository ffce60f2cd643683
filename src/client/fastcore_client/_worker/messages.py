"""The control protocol between the supervisor and its templates and children. Each message is one packet."""

import contextlib
import select
import signal
import socket
from typing import Any

import msgspec
from msgspec import Struct

from fastcore_client._worker.settings import GroupConfig, Settings

PACKET_MAX = 1 << 16
PART_CHARACTERS = PACKET_MAX // 8  # In JSON, a character takes at most six bytes.

PREFETCHED_SECONDS = 0.1
"""A child sends at most one Prefetched in this time, which therefore also stands for the later fetches of that time."""

INTERRUPT_SIGNAL = signal.SIGRTMIN + 5
"""Notifies a child of an interruption in the job table. Unlike a message, a signal interrupts blocking calls."""
DUMP_STACKS_SIGNAL = signal.SIGRTMIN + 6
"""Makes a child dump its stacks to standard error with faulthandler, which works even if the interpreter hangs."""
BROKER_VARIABLE = "FASTCORE_WORKER_BROKER"
"""The environment variable that passes broker URLs to a template, overriding those of the App.

The URLs may contain passwords, so they must not appear on its command line.
"""


class Loaded(Struct, tag=True):
    """The template has loaded the App."""

    processes: int | None = None
    """The number of processes that the application's settings ask for."""


class Fork(Struct, tag=True):
    """The template must fork a child.

    The packet carries the child's descriptors: its control socket, standard output, standard error, job table and both
    ends of its job pipe. For an isolated child, a file with the JSON of its only job follows.
    """

    wid: str
    tag: str
    owner: int | None
    """For an isolated child, the id of the process that has fetched its job. Both are one worker to the broker."""
    index: int
    """The child's place in its group, from 0. A replacement gets that of its predecessor."""


class Forked(Struct, tag=True):
    """The child exists, and the supervisor is its parent. It waits for Adopted."""

    pid: int


class Adopted(Struct, tag=True):
    """The guardian knows the child, which may now run application code."""


class Ready(Struct, tag=True):
    """The child has run the start hooks."""

    wid: str
    """The worker id that the child uses. It depends on the App's hooks."""
    brokers: list[tuple[str, int, str, str, bool]]
    """For each broker: host, port, Unix socket path, password, and whether it uses TLS."""
    queues: tuple[str, ...]
    hello: dict[str, Any]
    """The fields of HELLO with which each connection of this worker describes it."""


class ManifestPart(Struct, tag=True):
    """A part of the JSON that lists the App's declared schedules. All parts are sent before Loaded."""

    text: str


class Prefetched(Struct, tag=True):
    """The child has fetched more jobs than it can start, so the supervisor must watch how long they wait."""


class Retiring(Struct, tag=True):
    """The child has stopped fetching of its own accord, and must be replaced."""

    reason: str


class Suspect(Struct, tag=True):
    """The child has fetched a job that needs a process to itself. The packet carries a descriptor with its JSON."""

    table_index: int
    timeout: float
    """The job's timeout, in seconds."""


class UseBroker(Struct, tag=True):
    """The supervisor uses this broker, and so must the child. It is sent before Start, and after each failover."""

    url: str
    """The URL without its password."""


class Start(Struct, tag=True):
    """The child is registered with the broker and may start fetching."""


class Stop(Struct, tag=True):
    """The child must stop fetching, finish its running jobs and exit. A template only tells the application."""

    is_shutdown: bool
    """Whether the whole worker stops, so that the jobs have only the grace period."""


class Cancelled(Struct, tag=True):
    jid: str


class Crash(Struct, tag=True):
    """Another child has died while it ran jobs. The recipient reports this to the application's error tracker."""

    errtype: str
    message: str
    jid: str | None
    jobtype: str | None
    """Like `jid`, None if any of several jobs may be at fault."""
    stderr: str


FromChild = Loaded | Forked | Ready | ManifestPart | Prefetched | Retiring | Suspect
ToChild = Fork | Adopted | UseBroker | Start | Stop | Cancelled | Crash

_encode = msgspec.json.Encoder().encode
from_child = msgspec.json.Decoder(FromChild).decode
to_child = msgspec.json.Decoder(ToChild).decode


class TemplateConfig(Struct):
    """The configuration of a template and its children, passed as JSON in its only command-line argument."""

    settings: Settings
    """The worker's settings, without the broker URLs."""
    group: GroupConfig
    control: int
    """File descriptor of the socket to the supervisor."""
    supervisor: int
    """The supervisor's process id."""


def has_capacity(sock: socket.socket) -> bool:
    """Return whether a Unix socket is writable, which means that at most a quarter of its send buffer is in use."""
    poller = select.poll()
    poller.register(sock, select.POLLOUT)
    return bool(poller.poll(0))


def send(sock: socket.socket, message: FromChild | ToChild) -> None:
    """Send a message. It is dropped if the peer has exited or the non-blocking socket is full."""
    with contextlib.suppress(BrokenPipeError, ConnectionResetError, BlockingIOError):
        sock.send(_encode(message))
