"""Finds the address at which the web process listens, because most development servers ignore PORT."""

import contextlib
import ipaddress
import os
import struct
import time
from collections.abc import Iterator
from pathlib import Path

from fastcore_client._shared.units import Address
from fastcore_services.cli.child_process import group_members

LISTENING = "0A"  # The state TCP_LISTEN in /proc/net/tcp.
USUAL_PORTS = 8000, 5000, 3000
SETTLE_SECONDS = 30.0  # An unusual port may be a debugger's, so the search goes on for this long.


class WebAddress:
    """Chooses among the listening sockets of a process tree, which may include those of a debugger or a bundler.

    It prefers the port of `offered`, then the usual ports of development servers, and then the lowest. With
    `is_fixed`, the user has chosen `offered`, which may belong to a container.
    """

    def __init__(self, offered: Address, *, is_fixed: bool = False):
        self._offered = offered
        self._is_fixed = is_fixed
        self._link = ""
        self._target = ""
        """The descriptor in /proc of the chosen socket, and what it points to."""
        self._settled_at = time.monotonic() + SETTLE_SECONDS
        self._passed_over: set[int] = set()
        """These ports remain open while the server reloads, and must not be chosen then."""
        self.found = offered if is_fixed else None
        """The chosen address. It is kept while the server reloads, unless another program takes the port."""

    def update(self, group: int) -> bool:
        """Update `found` for the process group `group`, and return whether it is listening there."""
        if self._is_fixed:
            return True
        with contextlib.suppress(OSError):
            # Once the choice is settled, it is enough that the chosen socket is still open.
            if time.monotonic() > self._settled_at and os.readlink(self._link) == self._target:  # noqa: PTH115
                return True
        all_listeners = list(_listening())
        link_by_socket = dict(_open_sockets(group))
        own_listeners = {
            address: name
            for address, name in all_listeners
            if name in link_by_socket and address.port not in self._passed_over
        }
        if own_listeners:
            best = min(own_listeners, key=self._rank)
            self.found = best
            self._link = link_by_socket[own_listeners[best]]
            self._target = own_listeners[best]
            # The other ports stay open while the server reloads, and must not be chosen then.
            self._passed_over |= {address.port for address in own_listeners} - {best.port}
            if best.port in (self._offered.port, *USUAL_PORTS):
                self._settled_at = 0  # An expected port settles the choice at once.
        elif self.found and any(address.port == self.found.port for address, _ in all_listeners):
            self.found = None  # Another program has taken the port.
        return bool(own_listeners)

    def _rank(self, address: Address) -> tuple[object, ...]:
        return address.port != self._offered.port, address.port not in USUAL_PORTS, address.port, ":" in address.host


def _open_sockets(group: int) -> Iterator[tuple[str, str]]:
    """Yield the name, such as "socket:[1234]", and the path in /proc of each socket of a group or its descendants."""
    pids = group_members(group)
    for pid in pids:  # The list grows as the loop finds descendants.
        with contextlib.suppress(OSError):
            for file in Path(f"/proc/{pid}/task").glob("*/children"):
                children = set(map(int, file.read_text().split()))
                pids.extend(children - set(pids))
            for name in os.listdir(f"/proc/{pid}/fd"):  # noqa: PTH208
                with contextlib.suppress(OSError):
                    link = f"/proc/{pid}/fd/{name}"
                    target = os.readlink(link)  # noqa: PTH115
                    if target.startswith("socket:"):
                        yield target, link


def _parse_host(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    """Parse an address of /proc/net/tcp, which consists of hexadecimal 32-bit words in the machine's byte order."""
    words = struct.iter_unpack(">I", bytes.fromhex(text))
    return ipaddress.ip_address(b"".join(struct.pack("=I", word) for (word,) in words))


def _listening() -> Iterator[tuple[Address, str]]:
    """Yield the name of each listening socket, after the address at which a local client reaches it (proc_net(5))."""
    for table, loopback in (("tcp", "127.0.0.1"), ("tcp6", "::1")):
        with contextlib.suppress(OSError):  # IPv6 may be disabled.
            for line in Path("/proc/net", table).read_text().splitlines():
                _, local_address, _, state, _, _, _, _, _, inode, *_ = line.split()
                if state != LISTENING:
                    continue
                hex_host, hex_port = local_address.split(":")
                address = _parse_host(hex_host)
                host = loopback if address.is_unspecified else str(address)
                yield Address(host, int(hex_port, 16)), f"socket:[{inode}]"
