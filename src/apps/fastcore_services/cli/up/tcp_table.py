"""Reads the kernel's table of TCP sockets (proc_net(5))."""

import contextlib
import ipaddress
import struct
from collections.abc import Iterator
from pathlib import Path

from fastcore_client._shared.units import Address

ESTABLISHED = "01"
LISTENING = "0A"
NOT_ACCEPTED = "socket:[0]"


def listening() -> Iterator[tuple[Address, str]]:
    """Yield the address and the name, such as "socket:[1234]", of each listening socket."""
    return _sockets(LISTENING)


def has_connections(port: int) -> bool:
    """Return whether a client is connected to the local `port`."""
    return any(address.port == port for address, _ in _sockets(ESTABLISHED))


def connections(port: int) -> set[str]:
    """Return the names of the sockets that were accepted on the local `port`, and that their clients keep open."""
    return {name for address, name in _sockets(ESTABLISHED) if address.port == port and name != NOT_ACCEPTED}


def _sockets(wanted_state: str) -> Iterator[tuple[Address, str]]:
    for table in ("tcp", "tcp6"):
        with contextlib.suppress(OSError):  # IPv6 may be disabled.
            for line in Path("/proc/net", table).read_text().splitlines():
                _, local_address, _, state, _, _, _, _, _, inode, *_ = line.split()
                if state == wanted_state:
                    hex_host, hex_port = local_address.split(":")
                    yield Address(_parse_host(hex_host), int(hex_port, 16)), f"socket:[{inode}]"


def _parse_host(text: str) -> str:
    """Parse an address that consists of hexadecimal 32-bit words in the machine's byte order."""
    words = struct.iter_unpack(">I", bytes.fromhex(text))
    packed = b"".join(struct.pack("=I", word) for (word,) in words)
    return str(ipaddress.ip_address(packed))
