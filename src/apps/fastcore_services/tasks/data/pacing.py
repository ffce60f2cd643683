"""Keeps the clients that handle large jobs from delaying the others in the inline executor.

The executor cannot interrupt a request, and cannot know beforehand that a fetch will find a large job. It therefore
expects the next requests of a client that has sent a slow one to be slow too. After each slow request, such suspects
wait for half of its duration, in which the other clients can complete many round trips.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from fastcore_services.tasks.data.connection import ClientConnection

SLOW_MS = 40
PAUSE_MS_MAX = 100
FAST_REQUESTS = 2  # A worker alternates between a slow fetch and a report, which is fast after a success.


class Pacer:
    """Decides which clients must wait. Times are Unix milliseconds."""

    def __init__(self) -> None:
        self._suspects: dict[ClientConnection, int] = {}
        """The number of fast requests after which each suspect is cleared."""
        self._paused: list[ClientConnection] = []
        self._pause = range(0)
        """The times at which suspects must wait. A clock that is set back leaves this range too."""

    @property
    def resume_at(self) -> int | None:
        return self._pause.stop if self._paused else None

    def record(self, client: ClientConnection, began: int, ended: int) -> None:
        """Record when a request of `client` has been executed."""
        if ended - began >= SLOW_MS:
            self._suspects[client] = FAST_REQUESTS
            self._pause = range(began, ended + min((ended - began) // 2, PAUSE_MS_MAX))
        elif client in self._suspects:
            self._suspects[client] -= 1
            if not self._suspects[client]:
                del self._suspects[client]

    def pause(self, client: ClientConnection, now: int) -> bool:
        """Make `client` busy until `resume` returns it, if it must wait. Return whether it must."""
        if client not in self._suspects or now not in self._pause:
            return False
        client.busy = True
        self._paused.append(client)
        return True

    def resume(self, now: int) -> list[ClientConnection]:
        """Return the clients whose pause is over, in the order in which they began to wait."""
        if not self._paused or now in self._pause:
            return []
        resumed = self._paused
        self._paused = []
        for client in resumed:
            client.busy = False
        return resumed

    def forget(self, client: ClientConnection) -> None:
        self._suspects.pop(client, None)
