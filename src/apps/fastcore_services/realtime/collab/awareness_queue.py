"""The rate limit on a room's outgoing awareness entries.

Any editor can send entries, even without write access. Only a client's latest entry matters, so a newer one replaces
the one that is waiting. The queue is therefore no larger than the room's states, however fast they change.
"""

from collections.abc import Callable, Iterable

import gevent

from fastcore_services.realtime.collab.awareness import Entry

BYTES_PER_SECOND = 1 << 20
BATCH_BYTES = 256 << 10  # Smaller batches would fall short of that rate on a busy worker, where each pause ends late.
ENTRY_COST_BYTES = 512  # Added to each entry's size, which also limits the rate to 2,000 entries per second.


class AwarenessQueue:
    """Passes entries to `send` at up to BYTES_PER_SECOND. Clients take turns, so a flood cannot starve any of them."""

    def __init__(self, send: Callable[[list[Entry]], None]):
        self._send = send
        self._entries: dict[int, Entry] = {}
        self._sender: gevent.Greenlet[[], None] | None = None

    def put(self, entries: Iterable[Entry]) -> None:
        self._entries.update((entry.client_id, entry) for entry in entries)  # A replaced entry keeps its turn.
        if self._entries and not self._sender:  # A greenlet that has finished is false.
            self._sender = gevent.spawn(self._send_all)

    def take_all(self) -> list[Entry]:
        """Remove and return the entries that are still waiting."""
        entries = self._entries
        self._entries = {}
        return list(entries.values())

    def _send_all(self) -> None:
        """Send the queued entries in batches, and pause after each one for as long as its cost requires."""
        while self._entries:
            batch = []
            cost = 0
            while self._entries and cost < BATCH_BYTES:
                oldest_client_id = next(iter(self._entries))
                entry = self._entries.pop(oldest_client_id)
                batch.append(entry)
                cost += entry.echo_bytes() + ENTRY_COST_BYTES
            self._send(batch)
            gevent.sleep(cost / BYTES_PER_SECOND)
