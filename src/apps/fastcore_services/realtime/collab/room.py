"""One worker's part of a room: there for as long as it has editors in it."""

import logging
import time
from typing import TYPE_CHECKING

import gevent

from fastcore.channels import ChannelsError
from fastcore.fanout import Fanout
from fastcore_services.realtime.collab import awareness
from fastcore_services.realtime.collab.awareness import Awareness, Entry, read_entries
from fastcore_services.realtime.collab.protocol import AWARENESS, LIFE_SIGN, UPDATE, read_messages, sync_message

if TYPE_CHECKING:
    from fastcore_services.realtime.collab.editor import Editor

log = logging.getLogger("fastcore.realtime")

RETRY_SECONDS = 0.1
ECHOES_MAX = 256


def channel_of(name: str) -> str:
    """No client's channel has such a name."""
    return f"\0collab {name}"


def tell_update(fanout: Fanout, name: str, update: bytes) -> None:
    """To all editors of a room. Waits until it is published: who misses one cannot show those that build on it."""
    while True:
        try:
            fanout.channels.publish(channel_of(name), sync_message(UPDATE, update), binary=True)
            return
        except TimeoutError as error:
            log.warning("room %r: %s", name, error)
            gevent.sleep(RETRY_SECONDS)
        except ChannelsError as error:
            log.error("room %r: its editors get this update when they connect again: %s", name, error)
            return


class Room:
    def __init__(self, fanout: Fanout, name: str, awareness_max: int):
        self.name = name
        self.editors: set[Editor] = set()
        self.awareness = Awareness(awareness_max)
        self.echoes: dict[bytes, None] = {}
        """What was last said of who is here. Each editor repeats it word for word, so it comes as often as there are
        editors: to know it again costs a twentieth of reading it."""
        self._fanout = fanout
        self._channel = channel_of(name)
        self._slot = fanout.listen(self._channel, self._heard)

    def close(self) -> None:
        self._fanout.unlisten(self._slot)

    def enter(self, editor: "Editor") -> None:
        """From now on he gets what others write. What was written before he gets later, and it does no harm when that
        has some of it again."""
        where = editor.client.enter(self._channel)
        editor.client.follow(where.slot, where.ring)
        self.editors.add(editor)

    def leave(self, editor: "Editor") -> None:
        self.editors.discard(editor)
        self.tell_of(self.awareness.leave(editor))

    def show_life(self) -> None:
        """To those who say nothing of themselves, and so do not hear themselves either."""
        self.echoes.clear()
        self.awareness.expire(time.monotonic())
        for editor in self.editors - self.awareness.editors():
            editor.client.send(LIFE_SIGN, binary=True)

    def tell_who_is_here(self) -> None:
        """Another worker has asked."""
        self.tell_of(self.awareness.present_here(time.monotonic()))

    def tell_of(self, people: list[Entry]) -> None:
        if people:
            try:
                self._fanout.channels.publish(self._channel, awareness.message(people), binary=True)
            except TimeoutError as error:
                log.warning("room %r: %s", self.name, error)  # they say it again within 15 s

    def _heard(self, message: bytes) -> None:
        """What any worker has published here, this one too."""
        if message[0] == AWARENESS:
            self.echoes[message] = None
            if len(self.echoes) > ECHOES_MAX:
                del self.echoes[next(iter(self.echoes))]
            for _, _, body in read_messages(message):
                self.awareness.hear(read_entries(body), None, time.monotonic())
