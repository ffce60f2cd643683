"""A worker's state for one collaboration room. It exists while the worker has editors in that room."""

import logging
import time
from typing import TYPE_CHECKING

import gevent

from fastcore.channels import ChannelsError
from fastcore.fanout import Fanout
from fastcore_services.realtime.collab import awareness
from fastcore_services.realtime.collab.awareness import Awareness, Entry, read_entries
from fastcore_services.realtime.collab.protocol import AWARENESS, KEEPALIVE, UPDATE, read_messages, sync_message

if TYPE_CHECKING:
    from fastcore_services.realtime.collab.editor import Editor

log = logging.getLogger("fastcore.realtime")

RETRY_SECONDS = 0.1
ECHOES_MAX = 256


def room_channel(name: str) -> str:
    """Return the internal pub/sub channel for a room's updates. Its NUL prefix keeps clients from subscribing to it."""
    return f"\0collab {name}"


def publish_update(fanout: Fanout, name: str, update: bytes) -> None:
    """Send a Yjs update to the editors of room `name` on all workers.

    If publishing times out, it is retried, because editors cannot apply later updates without this one.
    """
    while True:
        try:
            fanout.channels.publish(room_channel(name), sync_message(UPDATE, update), binary=True)
            return
        except TimeoutError as error:
            log.warning("room %r: publishing an update timed out; retrying: %s", name, error)
            gevent.sleep(RETRY_SECONDS)
        except ChannelsError as error:
            log.error("room %r: cannot publish an update; editors will receive it when they reconnect: %s", name, error)
            return


class Room:
    """The editors and awareness states of one room in this worker."""

    def __init__(self, fanout: Fanout, name: str, awareness_max: int):
        self.name = name
        self.editors: set[Editor] = set()
        self.awareness = Awareness(awareness_max)
        self.echoes: dict[bytes, None] = {}
        """The awareness messages that were recently sent to the room. Yjs editors send each one back unchanged.
        Recognizing such a duplicate by a lookup here is 20 times faster than parsing it.
        """
        self._fanout = fanout
        self._channel = room_channel(name)
        self._slot = fanout.listen(self._channel, self._on_message)

    def close(self) -> None:
        self._fanout.unlisten(self._slot)

    def enter(self, editor: "Editor") -> None:
        """Subscribe an editor to the room's updates.

        An update may reach the editor twice, through this subscription and with the initial document. Yjs ignores
        duplicates.
        """
        cursor = editor.client.subscribe(self._channel)
        editor.client.follow(cursor.slot, cursor.ring)
        self.editors.add(editor)

    def leave(self, editor: "Editor") -> None:
        self.editors.discard(editor)
        self.publish_awareness(self.awareness.leave(editor))

    def send_keepalives(self) -> None:
        """Send a keepalive to each editor that has no awareness state, so that it does not time out.

        Editors with a state need none, because the server echoes their periodic awareness updates.
        """
        self.echoes.clear()
        self.awareness.expire(time.monotonic())
        for editor in self.editors - self.awareness.editors():
            editor.client.send(KEEPALIVE, binary=True)

    def publish_local_awareness(self) -> None:
        """Publish the awareness states of this worker's editors, for a worker that has just opened the room."""
        self.publish_awareness(self.awareness.present_locally(time.monotonic()))

    def publish_awareness(self, entries: list[Entry]) -> None:
        if entries:
            try:
                self._fanout.channels.publish(self._channel, awareness.message(entries), binary=True)
            except TimeoutError as error:
                # Losing the update is harmless, because editors resend their awareness state within 15 s.
                log.warning("room %r: cannot publish an awareness update: %s", self.name, error)

    def _on_message(self, message: bytes) -> None:
        """Apply an awareness message that any worker, including this one, has published to the room."""
        if message[0] == AWARENESS:
            self.echoes[message] = None
            if len(self.echoes) > ECHOES_MAX:
                del self.echoes[next(iter(self.echoes))]
            for _, _, body in read_messages(message):
                self.awareness.apply(read_entries(body), None, time.monotonic())
