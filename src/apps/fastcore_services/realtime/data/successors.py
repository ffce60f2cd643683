"""Finds out whether anything can take over the clients of a worker that is stopping."""

from collections.abc import Callable
from typing import TYPE_CHECKING

import gevent

from fastcore_services.realtime.data.messenger import IncompleteError
from fastcore_services.realtime.engine.base import EngineError

if TYPE_CHECKING:
    from fastcore_services.realtime.data.node import Node

POLL_SECONDS = 0.5


class Successors:
    """Tells the other workers whether this one accepts clients, and asks them the same.

    Args:
        are_starting: Returns whether a reload is starting workers that cannot reply yet.
    """

    def __init__(self, node: Node, are_starting: Callable[[], bool]):
        self._node = node
        self._are_starting = are_starting
        self._accepts_clients = True
        node.messenger.register("accepts_clients", lambda details: self._accepts_clients)

    def withdraw(self) -> None:
        """Record that this worker no longer accepts clients."""
        self._accepts_clients = False
        self._node.metrics.serving_workers.set(0)

    def wait_until_none(self) -> None:
        """Return once no worker of any node can take over the clients."""
        while self._exist():
            gevent.sleep(POLL_SECONDS)

    def _exist(self) -> bool:
        # The gauge is summed over this machine's workers, and needs no backbone. It is read second, so that a worker
        # cannot be missed just as it finishes starting.
        if self._are_starting() or self._node.metrics.serving_workers.value:
            return True
        try:
            # Version 0.1.0 does not know the query, and replies with None.
            return any(reply is not False for reply in self._node.messenger.query("accepts_clients"))
        except IncompleteError:  # The silent worker may only be busy. If it is dead, it is soon forgotten.
            return True
        except EngineError:  # Without the backbone, this worker is of no use to its clients.
            return False
