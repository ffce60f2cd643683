"""Finds the address at which the web process listens, because most development servers ignore PORT."""

import contextlib
import os
import time

from fastcore_client._shared.units import Address
from fastcore_services.cli.process_group import open_files
from fastcore_services.cli.readiness import through_loopback
from fastcore_services.cli.up import tcp_table

USUAL_PORTS = 8000, 5000, 3000
SETTLE_SECONDS = 30.0  # A port other than the offered one may be a debugger's, so the search goes on for this long.


class WebAddress:
    """Chooses among the listening sockets of a process tree, which may include those of a debugger or a bundler.

    It prefers the port of `offered`, then the usual ports of development servers, and then the lowest. With
    `is_fixed`, the user has chosen `offered`, which may belong to a container. With `takes_offer`, the server is known
    to listen at `offered`, so any other port is that of a library.
    """

    def __init__(self, offered: Address, *, is_fixed: bool = False, takes_offer: bool = False):
        self._offered = offered
        self._is_fixed = is_fixed
        self._takes_offer = takes_offer
        self._link = ""
        self._target = ""
        """The descriptor in /proc of the chosen socket, and what it points to."""
        self._settled_at = time.monotonic() + SETTLE_SECONDS
        self._passed_over: set[int] = set()
        """These ports remain open while the server reloads, and must not be chosen then."""
        self.found = offered if is_fixed else None
        """The chosen address. It is kept while the server reloads, unless another program takes the port."""
        self.exposed: Address | None = None
        """The address at which other machines can reach the chosen port, if there is one."""

    def update(self, group: int) -> bool:
        """Update `found` for the process group `group`, and return whether it is listening there."""
        if self._is_fixed:
            return True
        with contextlib.suppress(OSError):
            # Once the choice is settled, it is enough that the chosen socket is still open.
            if time.monotonic() > self._settled_at and os.readlink(self._link) == self._target:  # noqa: PTH115
                return True
        all_listeners = list(tcp_table.listening())
        link_by_socket = dict(open_files(group))
        own_listeners = {
            address: name
            for address, name in all_listeners
            if name in link_by_socket and self._is_candidate(address.port)
        }
        if own_listeners:
            best = min(own_listeners, key=self._rank)
            self.found = through_loopback(best)
            exposed = [address for address in own_listeners if address.port == best.port and not address.is_loopback]
            self.exposed = exposed[0] if exposed else None
            self._link = link_by_socket[own_listeners[best]]
            self._target = own_listeners[best]
            # The other ports stay open while the server reloads, and must not be chosen then.
            self._passed_over |= {address.port for address in own_listeners} - {best.port}
            if best.port == self._offered.port:
                self._settled_at = 0  # No other port can be better.
        elif self.found and any(address.port == self.found.port for address, _ in all_listeners):
            self.found = None  # Another program has taken the port.
        return bool(own_listeners)

    def _is_candidate(self, port: int) -> bool:
        if self._takes_offer:
            return port == self._offered.port
        return port not in self._passed_over

    def _rank(self, address: Address) -> tuple[object, ...]:
        return address.port != self._offered.port, address.port not in USUAL_PORTS, address.port, ":" in address.host


def find_public_address(group: int) -> Address | None:
    """Return an address at which other machines can reach the process group `group`, if there is one."""
    sockets = {name for name, _ in open_files(group)}
    public = (address for address, name in tcp_table.listening() if name in sockets and not address.is_loopback)
    return next(public, None)
