"""The choice of the broker in use, which all clients of a process share if they have the same addresses.

A long poll cannot tell a frozen broker from an idle one. So the first connection that fails moves the whole process.
"""

import logging
import math
import threading
import time
import weakref
from collections.abc import Callable, Sequence
from typing import TypeVar

from fastcore_client._internal.forks import after_fork
from fastcore_client._internal.handshake import BaseConnection
from fastcore_client._shared.broker_address import Address

log = logging.getLogger("fastcore.tasks")

# Minimum seconds between two log lines about one broker. While all brokers are down, each retry is a failover.
LOG_INTERVAL = 60.0

C = TypeVar("C", bound=BaseConnection)


class Failover:
    """Knows which of the brokers with the URLs `names` is in use, and moves all connections when that changes."""

    def __init__(self, names: Sequence[str]):
        self._names = names
        self.index = 0
        """The position of the broker in use."""
        self._logged_at: dict[str, float] = {}
        self._mutex = threading.Lock()
        self._connections = weakref.WeakSet[BaseConnection]()
        """The connections that were created since the last switch. Only their failures concern the broker in use."""

    def connect(self, create: Callable[[int], C]) -> C:
        """Return a new connection to the broker in use. `create` gets that broker's position, and must not block."""
        with self._mutex:
            connection = create(self.index)
            self._connections.add(connection)
        return connection

    def report_failure(self, connection: BaseConnection, reason: object) -> None:
        """Switch to the next broker, unless the process has switched since `connection` was created."""
        with self._mutex:
            if len(self._names) == 1 or connection not in self._connections:
                return
            failed = self._names[self.index]
            self._switch((self.index + 1) % len(self._names))
            successor = self._names[self.index]
        now = time.monotonic()
        if now - self._logged_at.get(failed, -math.inf) >= LOG_INTERVAL:
            self._logged_at[failed] = now
            log.warning("failing over from the broker at %s to %s: %s", failed, successor, reason)

    def switch_to(self, name: str) -> None:
        """Use the broker with the URL `name`, as another process does. An unknown one is ignored."""
        with self._mutex:
            if name in self._names and name != self._names[self.index]:
                self._switch(self._names.index(name))

    def _switch(self, index: int) -> None:
        self.index = index
        for connection in self._connections:
            connection.leave_broker()
        self._connections.clear()

    def after_fork(self) -> None:
        """Forget the parent's connections. The child starts with the broker that its parent was using."""
        self._mutex = threading.Lock()  # Another thread may have held the lock during the fork.
        self._connections = weakref.WeakSet()


_failovers: dict[tuple[Address, ...], Failover] = {}
"""An entry outlives its clients, so that short-lived ones do not each wait for the same frozen broker."""


def failover_for(addresses: Sequence[Address]) -> Failover:
    """Return this process's Failover for a list of brokers."""
    # Clients of the same brokers may each have their own TLS context.
    key = tuple(address._replace(tls=None) for address in addresses)
    return _failovers.setdefault(key, Failover([str(address) for address in addresses]))


def _after_fork() -> None:
    for failover in _failovers.values():
        failover.after_fork()


after_fork(_after_fork)
