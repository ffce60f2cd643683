"""What a command's handler may use. It does not know how requests are executed."""

import time
from collections.abc import Callable, Sequence
from typing import Protocol

from fastcore.cache import LRUCache
from fastcore_services.tasks.data.connection import ClientConnection
from fastcore_services.tasks.data.replies import Reply
from fastcore_services.tasks.data.watches import Watches
from fastcore_services.tasks.store.interface import JobStore
from fastcore_services.tasks.store.round_robin import RoundRobin

ROTATION_QUEUES_MAX = 100_000  # Maximum total number of queues in the remembered round-robin rotations.


class ServerState(Protocol):
    """The part of `TaskServer` that commands read."""

    passwords: Sequence[str]
    line_bytes: int
    result_bytes: int
    clients: set[ClientConnection]


class CommandContext:
    """The store, the server, and the state that the commands of all connections share."""

    def __init__(self, store: JobStore, server: ServerState):
        self.store = store
        self.server = server
        self.started = time.time()
        self.command_count = 0
        self.watches = Watches()
        # The key is the (queue, weight) pairs. The size of a rotation is its number of queues.
        self._rotations: LRUCache[tuple[tuple[str, int], ...], RoundRobin] = LRUCache(
            ROTATION_QUEUES_MAX, getsizeof=len
        )

    def round_robin(self, weights: dict[str, int]) -> RoundRobin:
        """Return the rotation that all workers with these queues and weights share."""
        key = tuple(weights.items())
        rotation = self._rotations.get(key)
        if rotation is None:
            rotation = RoundRobin(self.store, weights)
            self._rotations[key] = rotation
        return rotation


CommandHandler = Callable[[CommandContext, ClientConnection, bytes, int], Reply]
