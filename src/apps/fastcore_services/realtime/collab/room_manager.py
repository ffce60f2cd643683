"""All rooms of a worker, and the way into them: `/collab/ROOM`."""

import contextlib
import itertools
import logging
import time
from collections.abc import Mapping
from typing import Any

import gevent

from fastcore.channels import ChannelsError
from fastcore.fanout import Client, Manner
from fastcore_services.common.runtime import background
from fastcore_services.realtime.collab.authorizer import OVER, Denied, Gate
from fastcore_services.realtime.collab.document_cache import DELETION_HEADROOM, DocumentCache
from fastcore_services.realtime.collab.editor import BUSY, FAILED, FORBIDDEN, REMOVED, UNAUTHORIZED, Editor, refuse
from fastcore_services.realtime.collab.room import Room, tell_update
from fastcore_services.realtime.config.collab import Collab
from fastcore_services.realtime.core.room_access import Permit
from fastcore_services.realtime.data.node import Node
from fastcore_services.realtime.data.upgrade import Door

log = logging.getLogger("fastcore.realtime")

CARE_SECONDS = 5.0  # between looks at whose time is over; editors wait 30 s for a sign of life
CARES_AN_HOUR = 720
HEAD_BYTES = 16  # of a message, before the update
GREETING_BYTES = 2 << 20  # For the awareness states and the state vector, which are sent before the document.
INPUT_DOCUMENTS = 32  # A worker holds this many times `limits.document` in incomplete messages, and again in inboxes.
WHO = "\0collab"  # workers with editors in a room are asked here who they are


class Outsider:
    """One who is told that, and goes."""

    client: Client

    def message(self, data: bytes, is_binary: bool) -> None:
        """He does not know yet."""

    def overtaken(self) -> None:
        """He has no channels."""

    def closed(self, code: int) -> None:
        """That was all."""


class Rooms:
    def __init__(self, node: Node, door: Door, settings: Collab):
        self._node, self._door, self._settings = node, door, settings
        self.gate = Gate(node, settings)
        self.documents = DocumentCache(settings, self._tell, node.figures.document_sync_failures.inc)
        self._rooms: dict[str, Room] = {}
        self.inbox_max, self.input_max = settings.limits.document, INPUT_DOCUMENTS * settings.limits.document
        self.inbox_bytes = 0
        """The total of all editors."""
        queue = GREETING_BYTES + DELETION_HEADROOM * settings.limits.document
        self._manner = Manner(**node.timeouts, queue=queue, incomplete=self.input_max, reads_to_end=True)
        node.fanout.listen(WHO, self._asked)
        node.on_order("collab_remove", self._remove)
        node.on_order("collab_disconnect", self._disconnect)
        node.on_order("collab_refresh", self._refresh)
        self._care = background.spawn(self._take_care)

    def stop(self) -> None:
        self._care.kill()
        self.documents.stop()

    def editors(self) -> list[Editor]:
        return [editor for room in self._rooms.values() for editor in room.editors]

    def connect(self, environ: dict[str, Any], path: str, headers: Mapping[str, str]) -> None:
        """path: behind `/collab/`, as WSGI has it. headers: what webhooks want of the handshake. Raises TurnedAway.

        Who may not come in is told so on a connection: browsers do not show their pages why a handshake has failed, and
        y-websocket would try again for ever."""
        manner, longest = self._manner, self._settings.limits.document + HEAD_BYTES
        try:
            name = self.gate.room(path.encode("latin-1"))
            permit = self.gate.permit(name, environ["QUERY_STRING"], headers)
            room = self._rooms.get(name)
            if room is None:
                room = self._open(name)
            if len(room.editors) >= self._settings.limits.editors:
                raise Denied(BUSY, "collab.limits.editors: too many are in this room")
        except Denied as denied:
            refuse(self._door.let_in(environ, Outsider(), manner), denied.code, str(denied))
            return
        editor = Editor(self, room, permit)
        try:
            self._door.let_in(environ, editor, manner, message_max=longest)
            self._node.figures.connects.inc()
            room.enter(editor)
        except (ChannelsError, TimeoutError) as error:
            editor.refuse(FAILED, str(error))
        finally:
            self._close_if_empty(room)

    def _open(self, name: str) -> Room:
        fanout = self._node.fanout
        try:
            room = self._rooms[name] = Room(fanout, name, self._settings.limits.awareness)
        except (ChannelsError, TimeoutError) as error:
            raise Denied(FAILED, str(error)) from None
        with contextlib.suppress(TimeoutError):  # everybody says again who he is within 15 s
            fanout.channels.publish(WHO, name.encode())
        return room

    def _tell(self, name: str, update: bytes) -> None:
        self._node.figures.updates.inc()
        tell_update(self._node.fanout, name, update)

    def remove(self, name: str) -> None:
        """Editors go first, for what they write builds on the document."""
        self.documents.log_sync.check()
        self._node.ask("collab_remove", room=name)
        self.documents.remove(name)

    def _remove(self, details: Mapping[str, Any]) -> bool:
        room = self._rooms.get(details["room"])
        for editor in list(room.editors) if room is not None else ():
            editor.permit = Permit("none")  # Discards the updates that are not stored yet.
            editor.refuse(REMOVED, "the document was removed")
        return True

    def _disconnect(self, details: Mapping[str, Any]) -> None:
        """As far as y-websocket can be told not to come back, it is."""
        code = details["code"]
        for editor in self.editors():
            if editor.permit.user == details["user"]:
                editor.refuse(FORBIDDEN if 3500 <= code < 4000 else code, details["reason"])

    def _refresh(self, details: Mapping[str, Any]) -> None:
        for editor in self.editors():
            if editor.permit.user == details["user"]:
                editor.permit = editor.permit._replace(expires=details["expire_at"])

    # --- what ends ---

    def leave(self, editor: Editor, code: int) -> None:
        """He has gone."""
        self._node.figures.disconnected(code)
        editor.room.leave(editor)
        self._close_if_empty(editor.room)

    def _close_if_empty(self, room: Room) -> None:
        if not room.editors and self._rooms.get(room.name) is room:
            del self._rooms[room.name]
            room.close()

    def _asked(self, name: bytes) -> None:
        if (room := self._rooms.get(name.decode())) is not None:
            room.tell_who_is_here()

    def _take_care(self) -> None:
        for turn in itertools.count():
            gevent.sleep(CARE_SECONDS)
            now, editors = time.time(), self.editors()
            self._node.figures.editors.set(len(editors))
            self._node.figures.rooms.set(len(self._rooms))
            for room in list(self._rooms.values()):
                room.show_life()
            for editor in editors:
                if 0 < editor.permit.expires <= now:
                    editor.refuse(UNAUTHORIZED, OVER)
            if turn % CARES_AN_HOUR == 0:
                self._note_use()

    def _note_use(self) -> None:
        try:
            self.documents.expire(list(self._rooms))
        except Exception:
            log.exception("collab.keep")
