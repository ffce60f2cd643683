"""The documents that a worker's editors have open: what they write is merged, checked, and kept.

Everything here waits for the disk or works on large documents, so one thread does it (`Keeper`), while the worker's
greenlets go on; the merging lets go of the interpreter's lock.
"""

import contextlib
import time
from collections import OrderedDict
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from fastcore_services.realtime.collab.document import Document
from fastcore_services.realtime.collab.protocol import Malformed
from fastcore_services.realtime.collab.store import Full, Room, Store
from fastcore_services.realtime.config_collab import Collab

DOCUMENT_BYTES = 4096  # what one takes in memory however little there is in it
FOLD_UPDATES = 500  # that came since the last snapshot; who opens the document reads so many at most


class Written(NamedTuple):
    room: str
    update: bytes


class Unreadable(Exception):
    """What is kept of a document cannot be merged. It needs write access and malice to get there."""


Outcome = bytes | Malformed | Full | Unreadable
"""What was new in it, and is kept now; or why nothing is."""


class _Open:
    """A document in memory."""

    def __init__(self) -> None:
        self.document = Document()
        self.room: Room | None = None
        """As it was last seen in the store; None: nobody has written yet."""
        self.seen = 0
        """Number of the last update that was read from there."""
        self.is_foldable = True
        self.size = 0


class Library:
    """Belongs to the thread that made it."""

    def __init__(self, settings: Collab):
        self._store = Store(settings.folder, settings.limits)
        self._memory, self._keep = settings.memory, settings.keep // 1000
        self._open: OrderedDict[str, _Open] = OrderedDict()
        self._bytes = 0

    def close(self) -> None:
        self._open.clear()
        self._store.close()

    def missing(self, name: str, state_vector: bytes) -> tuple[bytes, bytes]:
        """How far the document has come, and what an editor lacks who has this. Raises Malformed and Unreadable."""
        document = self._up_to_date(name).document
        if self._keep:
            with self._store.writing():
                self._store.use([name], int(time.time()))
        answer = document.state_vector(), document.missing(state_vector)
        self._make_room()
        return answer

    def take(self, batch: Sequence[Written]) -> list[Outcome]:
        """What is kept when this returns."""
        outcomes = [self._news(written) for written in batch]
        names = {written.room for written in batch}
        try:
            with self._store.writing():
                self._store.begin_batch()
                for at, written in enumerate(batch):
                    if isinstance(news := outcomes[at], bytes):
                        outcomes[at] = self._add(written.room, news)
        except BaseException:
            for name in names:
                self._close(name)  # it has what the store has not
            raise
        for at, written in enumerate(batch):
            if isinstance(full := outcomes[at], Full) and full.limit == "document":
                outcomes[at] = self._take_folded(written, full)
        for name in names:
            with contextlib.suppress(Unreadable):
                self._fold(name, FOLD_UPDATES)
        self._make_room()
        return outcomes

    def untold(self) -> tuple[int, list[Written]]:
        """What was kept, and a worker that was killed may have told nobody; and a number for `told`."""
        last, found = self._store.untold()
        return last, [Written(name, self.missing(name, b"\0")[1] if data is None else data) for name, data in found]

    def told(self, number: int) -> None:
        self._store.told(number)

    def listing(self, prefix: str, after: str, limit: int) -> list[tuple[str, int, int]]:
        """Name, bytes and last use of documents."""
        return self._store.listing(prefix, after, limit)

    def remove(self, name: str) -> None:
        """Nobody may have it open."""
        with self._store.writing():
            self._store.remove(name)

    def care(self, used: Iterable[str]) -> None:
        """At least once an hour. used: rooms with editors. Those that nobody has used for long go."""
        if not self._keep:
            return
        now = int(time.time())
        with self._store.writing():
            self._store.use(used, now)
            for name in self._store.unused(now - self._keep):
                self._store.remove(name)

    def _news(self, written: Written) -> Outcome:
        try:
            return self._up_to_date(written.room).document.apply(written.update)
        except Malformed as error:
            self._close(written.room)
            return error
        except Unreadable as error:
            return error

    def _add(self, name: str, news: bytes) -> Outcome:
        try:
            if news:
                self._store.add(name, news)
        except Full as full:
            self._close(name)  # it has what nobody keeps
            return full
        return news

    def _take_folded(self, written: Written, full: Full) -> Outcome:
        """Once more, when folding has made room."""
        if not self._fold(written.room, 1):
            return full
        news = self._news(written)
        if not isinstance(news, bytes):
            return news
        with self._store.writing():
            return self._add(written.room, news)

    def _fold(self, name: str, least: int) -> bool:
        """When there are at least so many updates to fold. Raises Unreadable."""
        opened = self._up_to_date(name)
        room, waiting = opened.room, opened.document.waiting
        if room is None or not opened.is_foldable or room.last - room.folded - len(waiting) < least:
            return False
        try:
            snapshot = opened.document.snapshot()
        except Malformed:
            opened.is_foldable = False
            return False
        with self._store.writing():
            self._store.fold(name, room, opened.seen, snapshot, waiting)
        return True

    def _up_to_date(self, name: str) -> _Open:
        """Raises Unreadable."""
        room = self._store.room(name)
        opened = self._open.get(name)
        if opened is not None and opened.room is not None and (room is None or room.id != opened.room.id):
            self._close(name)  # it was removed
            opened = None
        if opened is None:
            opened = self._open[name] = _Open()
        if room is not None and room.last > opened.seen:
            snapshot, updates, seen = self._store.since(room, opened.seen)
            try:
                opened.document.load(snapshot, updates)
            except Malformed as error:
                self._close(name)
                raise Unreadable(f"the document of {name!r} cannot be read: {error}") from None
            opened.seen = seen
        opened.room = room
        self._bytes -= opened.size
        opened.size = DOCUMENT_BYTES + (room.bytes if room else 0)
        self._bytes += opened.size
        self._open.move_to_end(name)
        return opened

    def _make_room(self) -> None:
        """Those that nobody asked for lately go. Not while something is applied and not yet kept."""
        while self._bytes > self._memory and len(self._open) > 1:
            self._close(next(iter(self._open)))

    def _close(self, name: str) -> None:
        if (opened := self._open.pop(name, None)) is not None:
            self._bytes -= opened.size
