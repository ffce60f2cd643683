"""TCP ports for servers that tests start in other processes.

A port is unbound between its allocation and the start of its server, and again while that server restarts. Two rules keep
other processes from taking it in the meantime. The ports lie below the kernel's ephemeral range, and each test process
allocates from a block of its own. A block is reserved by binding a name in the abstract Unix socket namespace. The kernel
releases that name when the process exits, so the reservation also works between separate pytest runs.
"""

import contextlib
import itertools
import os
import socket
import threading
from collections.abc import Iterator
from pathlib import Path

FIRST_PORT = 11_000  # Browsers refuse to connect to some ports up to 10,080.
BLOCK_SIZE = 500


def reserve_block() -> tuple[int, range]:
    """Reserve a block of ports. Return the file descriptor that holds the reservation, and the ports."""
    ephemeral = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    # If the ephemeral range has been extended below 20,000, an overlap with it cannot be avoided.
    for first in range(FIRST_PORT, max(ephemeral, 20_000) - BLOCK_SIZE + 1, BLOCK_SIZE):
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as reservation:
            reservation.bind(f"\0fastcore-test-ports-{first}")
            return reservation.detach(), range(first, first + BLOCK_SIZE)
    raise OSError("every block of test ports is reserved; run fewer test processes at once")


_lock = threading.Lock()
_candidates: dict[int, Iterator[int]] = {}  # Keyed by process ID, because a forked child needs its own block.


def free_ports(count: int) -> list[int]:
    """Return `count` distinct ports that are free on 127.0.0.1. A port recurs only after the whole block has been used."""
    with _lock:
        if os.getpid() not in _candidates:
            _, block = reserve_block()
            _candidates[os.getpid()] = itertools.cycle(block)
        found: list[int] = []
        for port in itertools.islice(_candidates[os.getpid()], BLOCK_SIZE):
            with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
                found.append(port)
            if len(found) == count:
                return found
    raise OSError(f"fewer than {count} of this process's {BLOCK_SIZE} test ports are free")


def peer_uses_keepalive(sock: socket.socket) -> bool:
    """Return whether the TCP keepalive timer is running at the other end of a connection on 127.0.0.1."""
    ends = f":{sock.getpeername()[1]:04X} 0100007F:{sock.getsockname()[1]:04X} "
    return any(
        ends in row and row.split()[5].startswith("02:") for row in Path("/proc/net/tcp").read_text().splitlines()
    )
