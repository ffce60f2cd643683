"""The Yjs awareness protocol (y-protocols): ephemeral state of each client, such as its name and cursor position.

Each client has an ID and a clock that it increments with every update. A `null` state means that it has left. Editors
echo every update back to the server, so entries that are not newer must be dropped, or they would circulate forever.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import accumulate
from typing import Any, NamedTuple

from fastcore._internal.yjs import CLOCK_MAX, Reader, check_json, number
from fastcore_services.common.runtime.time_slice import checkpoint
from fastcore_services.realtime.collab.protocol import awareness_message, block
from fastcore_services.realtime.config.collab import AWARENESS_MAX

# Yjs clients discard an awareness state that is not renewed for this long. They renew their own every 15 s.
STATE_TTL_SECONDS = 30.0
REMOVED = b"null"
CLIENT_IDS_MAX = 64  # Maximum number of client IDs per connection. Browser tabs can share a connection.
CONNECTION_BYTES_MAX = 64 << 10  # Maximum total size of the states that a connection sends besides its own.
# Maximum entries in one awareness update from an editor. The limit is high because editors also send back the entries
# that they have received about other clients.
ENTRIES_MAX = 10_000
# Outgoing entries are split into messages of this size. An editor sends each message back, and would be disconnected
# if that exceeded ENTRIES_MAX or the size limit for messages.
MESSAGE_BYTES = 32 << 10
# An editor encodes the states again before it sends them back, which turns "1e20" into 21 digits.
EXPONENT = re.compile(rb"[0-9][eE]")
EXPONENT_GROWTH = 17
ENTRY_HEADER_BYTES = 16  # Upper bound for an entry's client ID, clock and length.
# Maximum number of client IDs per room. An editor reports all states that have expired in one message, which must stay
# below ENTRIES_MAX even in a background tab, whose timers run only once a minute.
ROOM_CLIENT_IDS_MAX = 3_000
# Maximum size of the states that are sent to a joining editor or worker. More could fill an editor's output queue
# before the document is sent. The remaining states arrive when they are renewed.
INITIAL_STATES_BYTES = 512 << 10


class Entry(NamedTuple):
    """One client's presence information, such as its name and cursor position, in a Yjs awareness update."""

    client_id: int
    clock: int
    state: bytes
    """The client's state as JSON."""

    def encode(self) -> bytes:
        return number(self.client_id) + number(self.clock) + block(self.state)

    def echo_bytes(self) -> int:
        """Estimate the size of this entry when an editor sends it back."""
        return ENTRY_HEADER_BYTES + len(self.state) + EXPONENT_GROWTH * len(EXPONENT.findall(self.state))


@dataclass(slots=True, eq=False)
class ClientState:
    """A client's latest awareness entry, with its owning connection and the time of its last renewal."""

    entry: Entry
    editor: Any
    """The connection that owns this Yjs client ID, or None if the client is connected to another worker."""
    updated_at: float
    echo_bytes: int
    sender: Any = None
    """The connection that `echo_bytes` is charged to. It sent the entry, but need not own the client ID."""


def read_entries(update: bytes) -> list[Entry]:
    """Split a Yjs awareness (presence) update into per-client entries, without checking the JSON inside them.

    Raises MalformedError if the update is incorrectly encoded.
    """
    return list(_scan_entries(update))


def _scan_entries(update: bytes, limit: int | None = None) -> Iterator[Entry]:
    reader = Reader(update)
    count = reader.number() if limit is None else reader.count(limit, "awareness entries")
    for _ in range(count):
        yield Entry(reader.number(), reader.number(), reader.block())
    reader.finish()


def read_editor_entries(update: bytes) -> list[Entry]:
    """Parse and validate an editor's Yjs awareness update, and return the last entry for each client ID in it.

    Raises:
        MalformedError: The update is incorrectly encoded, has too many entries or contains invalid JSON.
    """
    # Validate in a first pass that keeps no entries. Validation yields to other connections, so building the list first
    # would let many large lists pile up in memory.
    for entry in _scan_entries(update, ENTRIES_MAX):
        checkpoint()
        if len(entry.state) <= AWARENESS_MAX:  # Larger states are dropped, and checking one would block the worker.
            check_json(entry.state)
    entries = read_entries(update)
    # Ignore entries whose clock exceeds CLOCK_MAX, instead of disconnecting the sender. An attacker can make an honest
    # Yjs client send one: the attacker announces the client's removal at CLOCK_MAX, and the client replies with
    # CLOCK_MAX + 1.
    return list({entry.client_id: entry for entry in entries if entry.clock <= CLOCK_MAX}.values())


class Awareness:
    """Tracks the Yjs awareness states (user names, cursor positions) of one room in one worker.

    The `editor` argument of the methods can be any object that identifies a connection.
    """

    def __init__(self, state_max: int, total_max: int = INITIAL_STATES_BYTES):
        """Create an empty room. `total_max` limits the sum of the states' `echo_bytes`."""
        self._state_max = state_max
        self._free_bytes = total_max
        self._clients: dict[int, ClientState] = {}
        self._sender_max = max(CONNECTION_BYTES_MAX, 2 * state_max)
        self._sender_bytes = Counter[Any]()

    def drop_oversized(self, entries: Sequence[Entry]) -> list[Entry]:
        """Return `entries` without those whose state exceeds the size limit."""
        return [entry for entry in entries if len(entry.state) <= self._state_max]

    def apply(
        self, entries: Sequence[Entry], editor: Any, now: float, *, is_first: bool = False, own_id: int | None = None
    ) -> list[Entry]:
        """Apply Yjs awareness entries, such as cursor positions, and return those that changed the room's state.

        Args:
            editor: The connection that sent the entries, or None if another worker relayed them.
            is_first: Whether this is the connection's first update, which describes the editor itself. The connection
                then becomes the owner of these entries, even if the editor's previous connection is still open.
            own_id: The editor's own client ID. Its state does not count toward the connection's share, which the
                editor may have used up by passing on what another browser tab has received.
        """
        changed = []
        # Number of client IDs that this connection owns. Recently removed IDs count too; otherwise an editor could add
        # and remove IDs without limit.
        owned_count: int | None = None
        for entry in entries:
            client = self._clients.get(entry.client_id)
            # `sender` is the connection whose share the entry counts toward, if any.
            sender = None if entry.client_id == own_id else editor
            if client is None:
                if entry.state == REMOVED or len(self._clients) >= ROOM_CLIENT_IDS_MAX:
                    continue
                if editor is not None:
                    if owned_count is None:
                        owned_count = sum(other.editor is editor for other in self._clients.values())
                    if owned_count >= CLIENT_IDS_MAX:
                        continue
                    owned_count += 1
                client = ClientState(entry, editor, now, echo_bytes=0)
                if not self._store(client, entry, sender):
                    continue
            elif entry.clock > client.entry.clock:
                was_removed = client.entry.state == REMOVED
                if not self._store(client, entry, sender):
                    continue
                # Editors also pass on the entries of others, so a newer entry changes the owner only in these cases.
                if editor is None or is_first or was_removed:
                    client.editor = editor
                client.updated_at = now
            elif entry.clock == client.entry.clock and entry.state == REMOVED and client.entry.state != REMOVED:
                # As in y-protocols, a removal does not need a newer clock.
                self._store(client, entry, sender)
            else:
                # The entry is not new, but a reconnecting editor still takes over its own client ID.
                if is_first:
                    client.editor = editor
                continue
            changed.append(entry)
        return changed

    def _store(self, client: ClientState, entry: Entry, sender: Any) -> bool:
        """Make `entry` the client's latest entry, or return False if it does not fit. A removal always fits."""
        size = 0 if entry.state == REMOVED else entry.echo_bytes()
        charged = self._sender_bytes[sender]
        if client.sender is sender:
            charged -= client.echo_bytes  # The entry that this one replaces.
        growth = size - client.echo_bytes
        exceeds_sender_limit = sender is not None and charged + size > self._sender_max
        if growth > self._free_bytes or exceeds_sender_limit:
            return False
        self._release(client)
        self._free_bytes -= size
        self._sender_bytes[sender] += size
        client.entry = entry
        client.echo_bytes = size
        client.sender = sender
        self._clients[entry.client_id] = client
        return True

    def _release(self, client: ClientState) -> None:
        self._free_bytes += client.echo_bytes
        self._sender_bytes[client.sender] -= client.echo_bytes

    def client_ids(self, editor: Any) -> list[int]:
        """Return the Yjs client IDs whose awareness state is active and belongs to the connection `editor`."""
        return [
            client_id
            for client_id, client in self._clients.items()
            if client.editor is editor and client.entry.state != REMOVED
        ]

    def editors(self) -> set[Any]:
        """Return the connections that currently have an awareness state in this room."""
        return {client.editor for client in self._clients.values() if client.entry.state != REMOVED}

    def leave(self, editor: Any) -> list[Entry]:
        """Remove the awareness (presence) states that belong to the closed connection `editor`.

        Returns the entries to broadcast so that the other editors remove those states too.
        """
        removals = [self._clients[client_id].entry._replace(state=REMOVED) for client_id in self.client_ids(editor)]
        return self.apply(removals, editor, 0.0)

    def expire(self, now: float) -> None:
        """Drop the awareness (presence) state of each client that has not updated it for STATE_TTL_SECONDS."""
        for client_id, client in list(self._clients.items()):
            if now - client.updated_at > STATE_TTL_SECONDS:
                self._release(self._clients.pop(client_id))
        self._sender_bytes = +self._sender_bytes  # Forget the connections that have no states left.

    def present(self, now: float) -> list[Entry]:
        """Return the entries for a joining editor: those of all clients, up to INITIAL_STATES_BYTES."""
        self.expire(now)
        return _smallest_entries(self._clients.values())

    def latest(self, now: float) -> list[Entry]:
        """Return the entries for an editor that has missed some: those of `present`, and the recent removals."""
        return self.present(now) + [client.entry for client in self._clients.values() if client.entry.state == REMOVED]

    def present_locally(self, now: float) -> list[Entry]:
        """Return the entries for a joining worker: those of this worker's clients, up to INITIAL_STATES_BYTES."""
        self.expire(now)
        return _smallest_entries(client for client in self._clients.values() if client.editor is not None)


def _smallest_entries(clients: Iterable[ClientState]) -> list[Entry]:
    entries = [client.entry for client in clients if client.entry.state != REMOVED]
    entries.sort(key=lambda entry: len(entry.state))
    totals = accumulate(len(entry.state) for entry in entries)
    return [entry for entry, total in zip(entries, totals, strict=True) if total <= INITIAL_STATES_BYTES]


def message(entries: Sequence[Entry]) -> bytes:
    """Encode `entries` as an awareness message."""
    return awareness_message([entry.encode() for entry in entries])


def messages(entries: Iterable[Entry]) -> list[bytes]:
    """Encode `entries` as awareness messages, each with one entry or with at most MESSAGE_BYTES of entries."""
    batches: list[list[bytes]] = []
    size = 0
    for encoded in map(Entry.encode, entries):
        size += len(encoded)
        if not batches or size > MESSAGE_BYTES:
            batches.append([])
            size = len(encoded)
        batches[-1].append(encoded)
    return [awareness_message(batch) for batch in batches]
