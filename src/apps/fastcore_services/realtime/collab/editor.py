"""The session of one Yjs editor, which uses the y-websocket protocol."""

import logging
import time
from collections import deque
from typing import TYPE_CHECKING

import gevent

from fastcore._internal.fanout import Client, Reservation
from fastcore._internal.yjs import MalformedError
from fastcore_services.common.runtime.store_errors import StoreUnavailableError
from fastcore_services.common.runtime.time_slice import TimeSlice
from fastcore_services.realtime.collab import awareness
from fastcore_services.realtime.collab.awareness import read_editor_entries
from fastcore_services.realtime.collab.compaction import UnreadableDocumentError
from fastcore_services.realtime.collab.protocol import (
    AWARENESS,
    KEEPALIVE,
    STEP1,
    STEP2,
    SYNC,
    Message,
    permission_denied_message,
    read_messages,
    sync_message,
)
from fastcore_services.realtime.collab.store.base import StorageLimitError
from fastcore_services.realtime.collab.store.log_sync import SyncFailedError
from fastcore_services.realtime.core import codes
from fastcore_services.realtime.core.codes import CloseReason
from fastcore_services.realtime.core.room_access import Permit

if TYPE_CHECKING:
    from fastcore_services.realtime.collab.room import Room
    from fastcore_services.realtime.collab.room_manager import RoomManager

log = logging.getLogger("fastcore.realtime")

# After close codes 4400 to 4499, y-websocket 3.1 emits `closed` and does not reconnect. It does after all others.
MALFORMED = 4400
UNAUTHORIZED = 4401
FORBIDDEN = 4403
REMOVED = 4404
FULL_DOCUMENT = 4413
LONG_NAME = 4414
FAILED = 4500
BUSY = 4503
FULL_STORE = 4507
NO_CHANGE = b"\0\0"  # The update that y-websocket sends when it has no changes.
# Yjs awareness messages up to this size are handled immediately. Longer ones are handled in a greenlet, so that
# validating them does not block other clients.
INLINE_BYTES = 2048
# Estimated memory overhead of each queued incoming message, added to its length when queue limits are checked.
MESSAGE_BYTES = 128
POLL_SECONDS = 0.1  # Interval for checking whether there is memory to send a document.
# The WebSocket close code for each `StorageLimitError.limit`.
CLOSE_CODES = {"document": FULL_DOCUMENT, "structs": FULL_DOCUMENT, "rooms": FULL_STORE, "pending": BUSY}
TRANSPORT_FAILURES = codes.TRANSPORT_FAILURES | {FULL_DOCUMENT: "a message is larger than collab.limits.document"}
# While the store is unavailable, a message is retried for this long, so that a short outage disconnects no editor.
OUTAGE_SECONDS = 10.0
RETRY_SECONDS = 0.5
# Queued updates are stored together up to this size, so that an editor can type faster than the store commits.
BATCH_BYTES = 32 << 10


class Editor:
    """The server side of one Yjs editor's WebSocket connection.

    Messages that need the document are queued, and a greenlet handles them in order. The server stops reading the
    socket only when that queue is full, because an editor that exits loses the data that it could not transmit yet.
    """

    __slots__ = (
        "_close_code",
        "_inbox",
        "_is_refused",
        "_is_warned",
        "_own_id",
        "_reservation",
        "_rooms",
        "_time_slice",
        "address",
        "client",
        "connected_at",
        "has_document",
        "key",
        "permit",
        "room",
    )

    def __init__(self, rooms: RoomManager, room: Room, permit: Permit, address: str, connected_at: int, key: int):
        self.address = address
        self.key = key
        self.connected_at = connected_at
        """The time at which the handshake began, as Unix time in seconds."""
        self.client: Client
        self.room = room
        self.permit = permit
        self.has_document = False
        """Whether the editor has read or written the stored document on this connection."""
        self._rooms = rooms
        self._time_slice = TimeSlice()
        self._own_id: int | None = None
        """The Yjs client ID in the editor's first awareness entry, which describes the editor itself."""
        self._is_refused = False
        self._is_warned = False
        self._inbox: deque[Message] = deque()
        self._reservation: Reservation | None = None
        """Accounts for the messages that are queued or being handled, while `_handle_inbox` is scheduled or running."""
        self._close_code: int | None = None

    # --- incoming messages ---

    def message(self, data: bytes, is_binary: bool) -> None:
        """Handle a WebSocket message: apply a small awareness update at once, and queue everything else."""
        # Editors send back each awareness message that they receive. Such an echo changes nothing.
        if self._own_id is not None and data in self.room.echoes:
            return
        began = time.monotonic()
        try:
            if not is_binary:
                raise MalformedError("Yjs messages must be binary, not text")
            messages = list(read_messages(data))
            # A message is cheap if it is small, and holds at most one awareness update and nothing else.
            is_cheap = len(data) <= INLINE_BYTES and [message.kind for message in messages] in ([], [AWARENESS])
            # A reservation means that earlier messages are queued, which this one must not overtake.
            if is_cheap and not self._reservation and not self._time_slice.is_used_up:
                for message in messages:
                    self._update_awareness(message.body)
                return
        except MalformedError as error:
            # Close the connection without clearing the message queue, so that earlier valid messages are still
            # processed.
            self._close(MALFORMED, str(error))
            return
        finally:
            self._time_slice.charge(began)
        if messages:
            if self._reservation is None:
                self._reservation = Reservation(self.client, 0)
                gevent.spawn(self._handle_inbox, self._reservation)
            self._inbox += messages
            self._adjust_inbox_size(self._reservation, sum(len(message.body) + MESSAGE_BYTES for message in messages))

    def _adjust_inbox_size(self, queued: Reservation, size: int) -> None:
        """Add `size`, which may be negative, to the queued bytes. Read on only if another large message would fit."""
        queued.add(size)
        inbox_max = self._rooms.inbox_max
        is_full = queued.size >= inbox_max
        # With an empty inbox, reading always goes on, because no later call would resume it.
        if is_full or (queued.size and not self.client.has_room(2 * inbox_max)):
            self.client.pause()
        else:
            self.client.resume()

    def _handle_inbox(self, queued: Reservation) -> None:
        """Handle the queued messages until none is left. Any error closes the connection with a fitting code."""
        try:
            self._time_slice.yield_if_used_up()
            while self._inbox:
                batch = self._take_batch()
                began = time.monotonic()
                self._handle_with_retries(batch)
                self._time_slice.charge(began)
                self._time_slice.yield_if_used_up()
                batch_bytes = sum(len(message.body) + MESSAGE_BYTES for message in batch)
                self._adjust_inbox_size(queued, -batch_bytes)
        except MalformedError as error:
            self.reject(MALFORMED, str(error))
        except StorageLimitError as error:
            self.reject(CLOSE_CODES[error.limit], str(error))
        except UnreadableDocumentError as error:
            log.error("%s", error)
            self.reject(FAILED, "the stored document is invalid; see the server log")
        except StoreUnavailableError:
            self.reject(FAILED, "the document store is unavailable; see the server log")
        except SyncFailedError as error:
            self.reject(FAILED, str(error))
        except Exception:
            log.exception("room %r: failed to handle an editor's message", self.room.name)
            self.reject(FAILED, "the document is unavailable; see the server log")
        finally:
            self._adjust_inbox_size(queued, -queued.size)
            self._reservation = None
            if self._close_code is not None:  # The connection has closed meanwhile, and `closed` has left this step.
                self._rooms.leave(self, self._close_code)

    def _take_batch(self) -> list[Message]:
        """Remove the next message from the inbox. If it is an update, also remove the updates that follow it.

        Those can overtake awareness messages, because editors send one with each keystroke.
        """
        first = self._inbox.popleft()
        batch = [first]
        if not first.is_update:
            return batch
        overtaken: list[Message] = []
        size = len(first.body)
        while self._inbox:
            following = self._inbox[0]
            if not following.is_update and following.kind != AWARENESS:
                break
            size += len(following.body) + MESSAGE_BYTES
            if size > BATCH_BYTES:
                break
            self._inbox.popleft()
            if following.is_update:
                batch.append(following)
            else:
                overtaken.append(following)
        self._inbox.extendleft(reversed(overtaken))
        return batch

    def _handle_with_retries(self, batch: list[Message]) -> None:
        """Handle `batch`, and retry it for up to OUTAGE_SECONDS while the store is unavailable."""
        deadline = time.monotonic() + OUTAGE_SECONDS
        while True:
            try:
                self._handle(batch)
            except StoreUnavailableError:
                if time.monotonic() >= deadline:
                    raise
                gevent.sleep(RETRY_SECONDS)
            else:
                return

    def _handle(self, batch: list[Message]) -> None:
        """Handle a result of `_take_batch`: either several document updates, or a single other message."""
        message = batch[0]
        if message.is_update:
            self._write([update.body for update in batch if update.body != NO_CHANGE])
        elif self.client.closing:
            return  # On a closing connection, only document updates (handled above) matter, so that no edit is lost.
        elif message.kind == SYNC:  # STEP1, whose body is the editor's state vector.
            self._send_diff(message.body)
        elif message.kind == AWARENESS:
            self._update_awareness(message.body)
        else:  # QUERY_AWARENESS
            self._send_awareness()

    def _update_awareness(self, update: bytes) -> None:
        """Apply the editor's awareness update, and publish the changes. Its first entry shows its own client ID."""
        received = read_editor_entries(update)
        if self.client.closing or not received:
            return
        is_first = self._own_id is None
        if is_first:
            self._own_id = received[0].client_id
        entries = self.room.awareness.drop_oversized(received)
        if len(entries) < len(received):
            self._rooms.log_oversized_awareness(self)
            # The editor times out unless it receives something, which is normally the echo of its own state.
            self.client.send(KEEPALIVE, binary=True)
        changes = self.room.awareness.apply(entries, self, time.monotonic(), is_first=is_first, own_id=self._own_id)
        self.room.publish_awareness(changes)

    def _write(self, updates: list[bytes]) -> None:
        """Store the editor's updates. Those of a read-only editor are dropped, with one warning per connection."""
        if not updates:
            return
        if self.permit.access != "write":
            if not self._is_warned:
                reason = "the editor sent an update, but its access is read-only"
                self._rooms.log_refusal(FORBIDDEN, reason, self.address, self.room.name, self.permit.user)
                self.client.send(permission_denied_message("access to this room is read-only"), binary=True)
            self._is_warned = True
        else:
            # The access is checked again once the room is locked, because `evict` may revoke it during the wait.
            self._rooms.documents.write(self.room.name, *updates, is_allowed=lambda: self.permit.access == "write")
            self.has_document = True

    # --- outgoing messages ---

    def _send_diff(self, state_vector: bytes) -> None:
        """Reply to an editor's Yjs sync request (SyncStep1) with the document changes that its `state_vector` lacks.

        The room's awareness states are sent too. An editor with write access also gets the server's state vector, so
        that it can send its own changes.
        """
        while True:
            server_state_vector, missing_update = self._rooms.documents.diff(self.room.name, state_vector)
            size = len(server_state_vector) + len(missing_update) + MESSAGE_BYTES
            if self.client.has_room(size):
                break
            del server_state_vector, missing_update  # A waiting editor must not hold a copy of the document.
            while not self.client.has_room(size):
                if self.client.closing:
                    return
                gevent.sleep(POLL_SECONDS)
        self.has_document = True
        self._send_awareness()
        if self.permit.access == "write":
            self.client.send(sync_message(STEP1, server_state_vector), binary=True)
        self.client.send(sync_message(STEP2, missing_update), binary=True)

    def _send_awareness(self) -> None:
        for message in awareness.messages(self.room.awareness.present(time.monotonic())):
            self.client.send(message, binary=True)

    # --- disconnection ---

    def _close(self, code: int, reason: str) -> None:
        """Log a refusal and close the connection. Unlike `reject`, this still handles the queued messages."""
        self._log_refusal(code, reason)
        reject(self.client, code, reason)

    def _log_refusal(self, code: int, reason: str) -> None:
        if not self._is_refused:
            self._is_refused = True
            self._rooms.log_refusal(code, reason, self.address, self.room.name, self.permit.user)

    def reject(self, code: int, reason: str) -> None:
        self._inbox.clear()
        self._close(code, reason)

    def evict(self) -> None:
        """Disconnect the editor because its document was removed."""
        self.permit = Permit("none")  # Revoking write access discards the editor's queued updates.
        self.reject(REMOVED, "the document was removed")

    def missed(self, slot: int) -> None:
        """Disconnect the editor because some of the room's updates were not delivered to it.

        The editor then reconnects and fetches the missing updates.
        """
        self._log_refusal(codes.MISSED.code, "the editor missed an update, and has to synchronize again")
        self.disconnect(codes.MISSED)

    def overrun(self) -> None:
        self._log_refusal(codes.SLOW.code, "the editor fell further behind than memory.ring holds")
        self.disconnect(codes.SLOW)

    def disconnect(self, close_reason: CloseReason) -> None:
        # If the connection is already closing, closing it again would discard document updates that the server has not
        # yet read from the socket.
        if not self.client.closing:
            self.client.close(close_reason.code, close_reason.reason)

    def closed(self, code: int) -> None:
        """Handle the end of the connection.

        The editor stays in its room until its queued messages are processed, so that deleting the document can still
        cancel its queued updates.
        """
        self._close_code = code
        if code in TRANSPORT_FAILURES:
            self._log_refusal(code, TRANSPORT_FAILURES[code])
        if not self._reservation:  # Otherwise `_handle_inbox` is pending, and leaves the room when it has finished.
            self._rooms.leave(self, code)


def reject(client: Client, code: int, reason: str) -> None:
    """Send a permission-denied message, which y-websocket logs to the browser console, and close the connection."""
    client.send(permission_denied_message(reason), binary=True)
    client.close(code, reason)
