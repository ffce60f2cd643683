"""Accepts editor connections at `/collab/ROOM` and manages the worker's open rooms."""

import contextlib
import logging
import math
import time
from collections.abc import Mapping
from typing import Any

import gevent

from fastcore._internal.channels import ChannelsError
from fastcore._internal.fanout import ConnectionOptions
from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.store_errors import StoreUnavailableError
from fastcore_services.realtime.collab.authorizer import EXPIRED_REASON, AccessDeniedError, Authorizer
from fastcore_services.realtime.collab.awareness import Awareness
from fastcore_services.realtime.collab.backoff import DELAY_SECONDS, Backoff, client_key
from fastcore_services.realtime.collab.change_notifier import ChangeNotifier
from fastcore_services.realtime.collab.document_cache import DELETION_HEADROOM, Changes, DocumentCache
from fastcore_services.realtime.collab.editor import (
    BUSY,
    FAILED,
    FORBIDDEN,
    FULL_DOCUMENT,
    UNAUTHORIZED,
    Editor,
    reject,
)
from fastcore_services.realtime.collab.relay import Relay
from fastcore_services.realtime.collab.room import Room
from fastcore_services.realtime.collab.store.base import Position, Store
from fastcore_services.realtime.collab.store.local import LocalStore
from fastcore_services.realtime.config.collab import Collab
from fastcore_services.realtime.core.client_address import client_address
from fastcore_services.realtime.core.codes import CloseReason
from fastcore_services.realtime.data.node import Node
from fastcore_services.realtime.data.upgrade import RejectedSession, UpgradeHandler
from fastcore_services.realtime.engine.base import EngineError

log = logging.getLogger("fastcore.realtime")

MAINTENANCE_SECONDS = 5.0  # Interval of expiry checks and keepalives. Editors time out after 30 s without a message.
RETENTION_SECONDS = 3600.0  # Interval at which open rooms are marked as used, and unused documents are deleted.
HEADER_BYTES = 16  # Upper bound for the header that precedes the update in a sync message.
MESSAGE_MAX_FLOOR = 1 << 20  # Leaves space for a room's awareness states even if `limits.document` is small.
AWARENESS_BYTES_MAX = 2 << 20  # Limit on the total size of a room's awareness states.
# Extra output buffer space per editor, for the awareness states and state vector that are sent before the document.
INITIAL_SYNC_BYTES = 2 << 20
# Interval at which open rooms are compared with the store. It bounds the delay of an update whose relay was lost.
POLL_SECONDS = 1.0
CLIENT_CODES = (1000, 1001, 1005, 1006)  # The close codes of an editor that leaves or loses its connection.
POLL_ROOMS = 1_000  # Maximum number of rooms in one query.


class RoomManager:
    """Owns a worker's open rooms, their editors and the document cache."""

    def __init__(self, node: Node, upgrade_handler: UpgradeHandler, settings: Collab):
        self._node = node
        self._upgrade_handler = upgrade_handler
        self._settings = settings
        self.authorizer = Authorizer(node, settings)
        self.documents = DocumentCache(settings, _open_store(node, settings), self._on_stored, self._on_read)
        self.backoff = Backoff()
        self._relay = Relay(node.engine)
        self._rooms: dict[str, Room] = {}
        self.inbox_max = settings.limits.document
        # A message must be able to carry a whole document, or several awareness states.
        self._message_max = max(settings.limits.document, MESSAGE_MAX_FLOOR, 4 * settings.limits.awareness)
        self._message_max += HEADER_BYTES
        # An editor's output buffer must hold the initial sync of the largest possible stored document.
        queue = INITIAL_SYNC_BYTES + DELETION_HEADROOM * settings.limits.document
        self._connection_options = ConnectionOptions(
            **node.timeouts, queue=queue, reads_to_end=True, too_big_code=FULL_DOCUMENT
        )
        node.messenger.register("collab_remove", self._remove)
        node.messenger.register("collab_disconnect", self._disconnect)
        node.messenger.register("collab_refresh", self._refresh)
        self._notifier: ChangeNotifier | None = None
        webhook = node.settings.webhooks.collab_change
        if webhook is not None:
            self._notifier = ChangeNotifier(self.documents.store, node.webhooks.report_change, webhook.timeout / 1000)
        self._loops = [
            background.spawn(loop) for loop in (self._run_maintenance, self._poll_store, self._expire_documents)
        ]

    def stop(self) -> None:
        gevent.killall(self._loops)
        if self._notifier is not None:
            self._notifier.stop()
        self.documents.stop()
        self._relay.stop()

    def editors(self) -> list[Editor]:
        return [editor for room in self._rooms.values() for editor in room.editors]

    def connect(self, environ: dict[str, Any], path: str, headers: Mapping[str, str]) -> None:
        """Upgrade a request to a WebSocket and add the editor to its room.

        An unauthorized editor is upgraded and then closed with a code. Browsers hide the reason for a failed handshake
        from scripts, so y-websocket would otherwise retry forever.

        Args:
            path: The part of PATH_INFO after `/collab/`.
            headers: The handshake headers to forward to webhooks.

        Raises:
            UpgradeRejectedError: The handshake is invalid, or a connection limit is reached.
        """
        connection_options = self._connection_options
        message_max = self._message_max
        address = client_address(environ, self._node.settings.trusted_proxies)
        connected_at = int(time.time())
        backoff_key = client_key(environ, address)
        try:
            # WSGI decodes the path as Latin-1, so this restores the original bytes.
            name = self.authorizer.parse_room_name(path.encode("latin-1"))
            permit = self.authorizer.authorize(name, environ["QUERY_STRING"], headers, address)
            room = self._rooms.get(name) or self._open(name)
            if len(room.editors) >= self._settings.limits.editors:
                raise AccessDeniedError(BUSY, "too many editors in this room (collab.limits.editors)")
        except AccessDeniedError as denied:
            self.log_refusal(denied.code, denied.detail, address, path, denied.user)
            self.backoff.record(backoff_key)
            rejected_client = self._upgrade_handler.accept(environ, RejectedSession(), connection_options)
            reject(rejected_client, denied.code, str(denied))
            return
        editor = Editor(self, room, permit, address, connected_at, backoff_key)
        try:
            self._upgrade_handler.accept(environ, editor, connection_options, message_max=message_max, user=permit.user)
            self._node.metrics.connects.inc()
            room.enter(editor)
        except (ChannelsError, TimeoutError) as error:
            editor.reject(FAILED, str(error))
        finally:
            self._close_if_empty(room)

    def _open(self, name: str) -> Room:
        """Create and register this worker's state for a room. Raises AccessDeniedError if the engine fails."""
        # A new browser tab gets all states from another tab, and sends them to the server in one message. Half of that
        # message is reserved for states that have expired here, but not yet in the other tab.
        states = Awareness(self._settings.limits.awareness, min(self._message_max // 2, AWARENESS_BYTES_MAX))
        try:
            room = Room(name, self._node.fanout, self._relay, self.documents, states)
        except EngineError as error:
            raise AccessDeniedError(FAILED, str(error)) from None
        self._rooms[name] = room
        return room

    def log_oversized_awareness(self, editor: Editor) -> None:
        limit = self._settings.limits.awareness
        reason = f"the state exceeds collab.limits.awareness ({limit} bytes), so other editors do not see it"
        self._node.refusals.record(
            "awareness", 0, reason, address=editor.address, room=editor.room.name, user=editor.permit.user
        )

    def _on_stored(self, name: str, changes: Changes) -> None:
        self._node.metrics.updates.inc(len(changes.updates))
        room = self._rooms.get(name)
        if room is not None:
            room.deliver(changes)
        self._relay.send_changes(name, changes)

    def _on_read(self, name: str, position: Position) -> None:
        room = self._rooms.get(name)
        if room is not None:
            room.observe(position)

    def _poll_store(self) -> None:
        """Find the open rooms that have missed a change, for example because its writer was killed before the relay."""
        while True:
            rooms = list(self._rooms.values())
            with contextlib.suppress(StoreUnavailableError):  # The store has logged the outage.
                # Query the store even without rooms. That creates the schema, and shows an outage in `/readyz`.
                for begin in range(0, len(rooms) or 1, POLL_ROOMS):
                    batch = rooms[begin : begin + POLL_ROOMS]
                    positions = self.documents.store.positions([room.name for room in batch])
                    for room, stored in zip(batch, positions, strict=True):
                        if room.position != stored:
                            room.catch_up()
            background.wait_for_tick(POLL_SECONDS if rooms else MAINTENANCE_SECONDS)

    def remove(self, name: str) -> None:
        """Delete a room's document.

        The room's editors on all workers are disconnected first, because their next updates would refer to deleted
        content. A worker that misses the command disconnects its editors when it next reads the store.
        """
        store = self.documents.store
        store.sync()  # These two calls raise if the store cannot be used, before any editor is disconnected.
        store.positions([name])
        with contextlib.suppress(EngineError):
            self._node.messenger.query("collab_remove", room=name)
        self.documents.remove(name)

    def _remove(self, details: Mapping[str, Any]) -> bool:
        room = self._rooms.get(details["room"])
        for editor in list(room.editors) if room is not None else ():
            editor.evict()
        return True

    def _disconnect(self, details: Mapping[str, Any]) -> None:
        """Disconnect a user's Yjs editors, as requested through the server API.

        The API uses Centrifugo's close codes, where 3500 to 3999 and 4500 to 4999 mean "do not reconnect". Yjs clients
        would reconnect after those, so they get 4403 instead.
        """
        requested = CloseReason(details["code"], details["reason"])
        for editor in self._selected_editors(details):
            editor.reject(FORBIDDEN if requested.is_final else requested.code, requested.reason)

    def _refresh(self, details: Mapping[str, Any]) -> None:
        for editor in self._selected_editors(details):
            editor.permit = editor.permit._replace(expires=details["expire_at"])

    def _selected_editors(self, details: Mapping[str, Any]) -> list[Editor]:
        """Return the editors of a request's user, except those that have connected since a late request was sent."""
        user = details["user"]
        sent_at = details.get("sent_at", math.inf)
        return [editor for editor in self.editors() if editor.permit.user == user and editor.connected_at <= sent_at]

    # --- disconnection and maintenance ---

    def log_refusal(self, code: int, reason: str, address: str, room: str, user: str) -> None:
        self._node.refusals.record("editor", code, reason, address=address, room=room, user=user)

    def leave(self, editor: Editor, code: int) -> None:
        """Remove a disconnected editor from its room, and close the room if it is now empty.

        `code` is the WebSocket close code, which is counted in the metrics.
        """
        self._node.metrics.disconnected(code)
        # Delay the next attempt of an editor that the server has closed soon after it connected, because it may be in a
        # reconnect loop. One that has lasted longer, for example until its token expired, is not.
        if code not in CLIENT_CODES and time.time() < editor.connected_at + 2 * DELAY_SECONDS:
            self.backoff.record(editor.key)
        editor.room.leave(editor)
        self._close_if_empty(editor.room)

    def _close_if_empty(self, room: Room) -> None:
        if not room.editors and self._rooms.get(room.name) is room:
            del self._rooms[room.name]
            room.close()

    def _run_maintenance(self) -> None:
        """Periodically update the gauges, send keepalives, and disconnect the editors whose access has expired."""
        while True:
            background.wait_for_tick(MAINTENANCE_SECONDS)
            now = time.time()
            editors = self.editors()
            self._node.metrics.editors.set(len(editors))
            self._node.metrics.rooms.set(len(self._rooms))
            for room in list(self._rooms.values()):
                room.send_keepalives()
            for editor in editors:
                # An expiry of 0 means never.
                if 0 < editor.permit.expires <= now:
                    editor.reject(UNAUTHORIZED, EXPIRED_REASON)

    def _expire_documents(self) -> None:
        """Apply `collab.retention` shortly after the start, and then every RETENTION_SECONDS."""
        delay = MAINTENANCE_SECONDS
        while True:
            gevent.sleep(delay)
            delay = RETENTION_SECONDS
            try:
                self.documents.expire(list(self._rooms))
            except StoreUnavailableError:
                delay = MAINTENANCE_SECONDS  # Other nodes must soon learn that this worker's rooms are in use.
            except Exception:
                log.exception("failed to remove expired documents (collab.retention)")


def _open_store(node: Node, settings: Collab) -> Store:
    notifies = node.settings.webhooks.collab_change is not None
    if settings.store is None:
        return LocalStore(settings, notifies=notifies, on_failure=node.metrics.document_sync_failures.inc)
    from fastcore_services.realtime.collab.store.postgres import PostgresStore  # psycopg is an optional dependency.

    return PostgresStore(settings, notifies=notifies, on_failure=node.metrics.document_store_errors.inc)
