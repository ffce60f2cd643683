"""Back-off on behalf of editors that reconnect after a refusal.

y-websocket resets its own back-off when a handshake succeeds, or from version 3.1 on when it has synchronized. Before
3.1 it also ignores close codes. The server therefore delays the next handshakes of a client that it has just refused.
Delaying the refusal itself would also hold up the clients that do react to its code.
"""

from typing import Any

import gevent
from cachetools import TTLCache

DELAY_SECONDS = 2.5  # The default of y-websocket's `maxBackoffTime`.
# Each worker remembers only its own refusals, so they must last until a client comes back from all the other workers.
MEMORY_SECONDS = 120
CLIENTS_MAX = 50_000


def client_key(environ: dict[str, Any], address: str) -> int:
    """Identify a client by its address, room and token. It is not delayed once it has a new token."""
    return hash((address, environ["PATH_INFO"], environ["QUERY_STRING"]))


class Backoff:
    """The clients that this worker has recently refused, by `client_key`."""

    def __init__(self) -> None:
        self._refused: TTLCache[int, None] = TTLCache(CLIENTS_MAX, MEMORY_SECONDS)

    def record(self, key: int) -> None:
        self._refused[key] = None

    def wait(self, key: int) -> None:
        """Block the calling greenlet if this worker has recently refused the client."""
        if key in self._refused:
            gevent.sleep(DELAY_SECONDS)
