"""A worker's state for one collaboration room. It exists while the worker has editors in that room.

The room tracks the position in the document's log up to which its editors have been sent the updates. It passes on a
relayed update only if that update is the next one. Anything else makes it read the store, which is the source of truth.
"""

import logging
import time

import gevent
import gevent.pool

from fastcore._internal.channels import ChannelsError
from fastcore._internal.fanout import Fanout
from fastcore_services.common.runtime.store_errors import StoreUnavailableError
from fastcore_services.common.runtime.time_slice import TimeSlice
from fastcore_services.realtime.collab import awareness
from fastcore_services.realtime.collab.awareness import Awareness, Entry, read_entries
from fastcore_services.realtime.collab.awareness_queue import AwarenessQueue
from fastcore_services.realtime.collab.document_cache import Changes, DocumentCache
from fastcore_services.realtime.collab.editor import FAILED, POLL_SECONDS, Editor
from fastcore_services.realtime.collab.protocol import KEEPALIVE, UPDATE, read_messages, sync_message
from fastcore_services.realtime.collab.relay import UPDATE_BYTES_MAX, AwarenessQuery, AwarenessUpdate, Message, Relay
from fastcore_services.realtime.collab.store.base import Position
from fastcore_services.realtime.core import codes

log = logging.getLogger("fastcore.realtime")

ECHOES_MAX = 1024
BACKLOG_BYTES_MAX = 64 << 10  # An editor with more unsent output than this gets no awareness entries.
# A large update waits this long for buffer memory in each editor's share. Those that still have none are disconnected.
WAIT_SECONDS = 30.0
_waiting_updates = gevent.pool.Pool(4)  # Each occupies memory outside of those shares. Further ones do not wait.


class Room:
    """The editors and awareness states of one room in this worker."""

    def __init__(self, name: str, fanout: Fanout, relay: Relay, documents: DocumentCache, states: Awareness):
        """Open the room. Raises EngineError."""
        self.name = name
        self.editors: set[Editor] = set()
        self.awareness = states
        self.echoes: dict[bytes, None] = {}
        """The awareness messages that were recently sent to the room. Yjs editors send each one back unchanged.
        Recognizing such a duplicate by a lookup here is 20 times faster than parsing it.
        """
        self.position: Position | None = None
        """None until this worker first reads the document. Editors that sync later get at least that version."""
        self._ring = fanout.channels
        self._relay = relay
        self._documents = documents
        # The channel of this worker's editors. Its NUL prefix keeps clients from subscribing to it.
        self._channel = f"\0editors {self._ring.reader_id} {name}"
        self._is_behind = False
        self._reader: gevent.Greenlet[[], None] | None = None
        self._to_editors = AwarenessQueue(self._deliver_awareness)
        self._to_workers = AwarenessQueue(self._relay_awareness)
        self._skipped: set[Editor] = set()
        """The editors that have missed awareness entries because they were not reading fast enough."""
        self._stop_listening = relay.listen(name, self._on_message)
        relay.send(name, AwarenessQuery())

    def close(self) -> None:
        self._stop_listening()
        self._relay_awareness(self._to_workers.take_all())  # The worker may exit before these departures are due.
        if self._reader is not None:
            self._reader.kill(block=False)

    def enter(self, editor: Editor) -> None:
        """Subscribe an editor to the room's updates.

        An update may reach the editor twice, through this subscription and with the initial document. Yjs ignores
        duplicates.
        """
        cursor = editor.client.subscribe(self._channel)
        editor.client.follow(cursor.slot, cursor.ring)
        self.editors.add(editor)

    def leave(self, editor: Editor) -> None:
        self.editors.discard(editor)
        self._skipped.discard(editor)
        self.publish_awareness(self.awareness.leave(editor))

    def _on_message(self, message: Message) -> None:
        """Handle a message about this room from another worker."""
        if isinstance(message, AwarenessQuery):
            self._to_workers.put(self.awareness.present_locally(time.monotonic()))
        elif isinstance(message, AwarenessUpdate):
            for _, _, body in read_messages(message.message):
                changed = self.awareness.apply(read_entries(body), editor=None, now=time.monotonic())
                self._to_editors.put(changed)
        elif message.changes is None:  # The updates were too large to relay.
            self.catch_up()
        else:
            self.deliver(message.changes)

    # --- document updates ---

    def observe(self, stored: Position) -> None:
        """Check that the editors still have the document that this worker has just found in the store."""
        known = self.position
        if known is None:
            self.position = stored
        elif known.document == (stored.epoch, 0):  # The ID 0 means that the room had no document.
            self.position = stored._replace(last=0)  # The document is new, so the editors lack all of it.
        elif known.document != stored.document:
            self.position = stored
            for editor in [editor for editor in self.editors if editor.has_document]:
                if known.epoch == stored.epoch:  # The store is the same, so the document was removed.
                    editor.evict()
                else:
                    # The store may have lost updates. An editor uploads them again when it reconnects.
                    editor.disconnect(codes.MISSED)

    def deliver(self, changes: Changes) -> None:
        """Send stored updates to the editors, unless they already have them or lack earlier ones.

        Updates that would take up much of the ring buffer are read from the store again, and sent directly.
        """
        known = self.position
        if known is not None:
            is_large = sum(map(len, changes.updates)) > self._ring.frame_max // 2
            # Updates of another document, or updates that follow a gap, cannot be delivered as they are.
            if is_large or known.document != changes.position.document or known.last < changes.after:
                self.catch_up()
                return
            if known.last >= changes.position.last:
                return
        try:
            for update in changes.updates:
                self._ring.publish(self._channel, sync_message(UPDATE, update), binary=True)
        except (ChannelsError, TimeoutError, ValueError) as error:
            log.warning("room %r: cannot publish an update, so its editors must reconnect: %s", self.name, error)
            for editor in list(self.editors):
                editor.disconnect(codes.MISSED)
        if known is not None:
            self.position = changes.position

    def catch_up(self) -> None:
        """Start reading the updates that the editors lack from the store."""
        self._is_behind = True
        if self._reader is None:
            self._reader = gevent.spawn(self._read_missed)

    def _read_missed(self) -> None:
        """Read from the store the updates that the relay has not delivered, until the room has caught up."""
        try:
            while self._is_behind and self.editors and self.position is not None:
                self._is_behind = False
                changes = self._documents.changes_since(self.name, self.position)
                if not changes:
                    continue
                if sum(map(len, changes.updates)) > UPDATE_BYTES_MAX:
                    [update] = changes.updates  # `changes_since` has merged them into one.
                    message = sync_message(UPDATE, update)
                    if _waiting_updates.full():  # Each waiting update occupies memory, so this one must not wait.
                        self._send_directly(message, seconds=0)
                    else:
                        _waiting_updates.spawn(self._send_directly, message, WAIT_SECONDS)
                    # The update has been taken care of, so `deliver` only advances the position.
                    changes = changes._replace(updates=[])
                self.deliver(changes)
        except StoreUnavailableError:
            pass  # The store has logged the outage, and the next poll tries again.
        except Exception:
            log.exception("room %r: cannot read the updates of other workers", self.name)
            for editor in list(self.editors):
                editor.reject(FAILED, "the document is unavailable; see the server log")
        finally:
            self._reader = None

    def _send_directly(self, message: bytes, seconds: float) -> None:
        """Send a large message without the ring buffer, which a copy from every worker could overrun.

        It waits up to `seconds` for buffer memory, and can overtake other messages. Yjs accepts them in any order.
        """
        clients = [editor.client for editor in self.editors]
        deadline = time.monotonic() + seconds
        time_slice = TimeSlice()
        while clients:
            waiting = []
            for client in clients:
                began = time.monotonic()
                # After the deadline, sending disconnects a client that still has no room.
                if client.closing or client.has_room(len(message)) or began >= deadline:
                    client.send(message, binary=True)
                else:
                    waiting.append(client)
                time_slice.charge(began)
                time_slice.yield_if_used_up()
            clients = waiting
            if clients:
                gevent.sleep(POLL_SECONDS)

    # --- awareness ---

    def send_keepalives(self) -> None:
        """Send a keepalive to each editor that has no awareness state, so that it does not time out.

        Editors with a state need none, because the server echoes their periodic awareness updates.
        """
        self.echoes.clear()
        self.awareness.expire(time.monotonic())
        for editor in self.editors - self.awareness.editors():
            editor.client.send(KEEPALIVE, binary=True)
        if self._skipped:
            # The editors that have missed awareness entries must catch up even if there are no new ones.
            gevent.spawn(self._deliver_awareness, [])

    def publish_awareness(self, entries: list[Entry]) -> None:
        """Send awareness entries of this worker's editors to the room's editors on all workers."""
        self._to_editors.put(entries)
        self._to_workers.put(entries)

    def _relay_awareness(self, entries: list[Entry]) -> None:
        for message in awareness.messages(entries):
            self._relay.send(self.name, AwarenessUpdate(message))

    def _deliver_awareness(self, entries: list[Entry]) -> None:
        """Send entries to the editors that keep up. The others get the current states once they have caught up.

        The ring buffer is not used, because it cannot skip messages and would disconnect an editor that falls behind.
        """
        # Yjs editors send back what they receive, and `echoes` recognizes that without parsing. An editor omits its own
        # entry when it does so. Each entry therefore gets its own message, which comes back unchanged or not at all.
        messages = [awareness.message([entry]) for entry in entries]
        self.echoes.update(dict.fromkeys(messages))
        while len(self.echoes) > ECHOES_MAX:
            del self.echoes[next(iter(self.echoes))]
        time_slice = TimeSlice()
        for editor in list(self.editors):
            began = time.monotonic()
            client = editor.client
            if client.closing:
                continue
            if client.lagging or client.unread > BACKLOG_BYTES_MAX:
                self._skipped.add(editor)
            else:
                missed = awareness.messages(self.awareness.latest(began)) if editor in self._skipped else []
                self._skipped.discard(editor)
                for message in missed + messages:
                    client.send(message, binary=True)
            time_slice.charge(began)
            time_slice.yield_if_used_up()
