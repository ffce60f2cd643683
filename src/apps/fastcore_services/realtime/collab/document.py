"""One document: the only file that knows the library which merges what editors write."""

from collections.abc import Sequence

from pycrdt import Doc, get_state, get_update, merge_updates

from fastcore_services.realtime.collab.protocol import Malformed, lies_within, read_state_vector


class Document:
    """Everything that was written in a room, merged. Belongs to the thread that made it.

    After Malformed nothing is to be done with it any more: a hostile update makes the library stop half-way (a panic of
    Rust's, which is no Exception), and what it would do next is not defined.
    """

    def __init__(self) -> None:
        self._doc: Doc[object] = Doc()  # type: ignore[type-var]
        self._news: list[bytes] = []
        self._subscription = self._doc.observe(lambda event: self._news.append(event.update))
        self.waiting: list[bytes] = []
        """Updates that build on others which have not come. The library hands them out only once those are there."""

    def load(self, snapshot: bytes, updates: Sequence[bytes]) -> None:
        """What `apply` and `snapshot` have let through before; no snapshot: b"". Raises Malformed."""
        try:
            with self._doc.transaction():
                for update in (snapshot, *updates) if snapshot else updates:
                    self._doc.apply_update(update)
            state_vector = self.state_vector()
            self.waiting = [
                update for update in dict.fromkeys((*self.waiting, *updates)) if not _is_in(update, state_vector)
            ]
        except BaseException as error:
            raise Malformed(f"no document: {error}") from None

    def apply(self, update: bytes) -> bytes:
        """What it brings that was not known; empty: nothing. Raises Malformed."""
        try:
            self._news.clear()
            self._doc.apply_update(update)
            for new in self._news:
                get_state(new)  # what the library writes, it cannot always read
            state_vector = self.state_vector()
            is_whole = _is_in(update, state_vector)
            if self.waiting and self._news:
                self.waiting = [late for late in self.waiting if not _is_in(late, state_vector)]
        except BaseException as error:
            raise Malformed(f"no update of a document: {error}") from None
        if not is_whole:
            self.waiting.append(merge_updates(update, *self._news))
            return self.waiting[-1]
        return self._news[-1] if self._news else b""

    def state_vector(self) -> bytes:
        return self._doc.get_state()

    def missing(self, state_vector: bytes) -> bytes:
        """What an editor lacks who has this. He gets what waits, too, for what that waits for may come to him alone.
        Raises Malformed."""
        try:
            missing = self._doc.get_update(state_vector)
            return merge_updates(missing, *self.waiting) if self.waiting else missing
        except BaseException as error:
            raise Malformed(f"no state of a document: {error}") from None

    def snapshot(self) -> bytes:
        """All but what waits, as one update. Raises Malformed when that would not be the same document."""
        try:
            written = self._doc.get_update()
            again: Doc[object] = Doc()  # type: ignore[type-var]
            again.apply_update(written)
            is_same = read_state_vector(again.get_state()) == read_state_vector(self.state_vector())
        except BaseException as error:
            raise Malformed(f"the document cannot be written: {error}") from None
        if not is_same:
            raise Malformed("the document cannot be written whole")
        return written


def _is_in(update: bytes, state_vector: bytes) -> bool:
    """Is all of it in the document with this state vector?"""
    return lies_within(get_update(update, state_vector), read_state_vector(state_vector))
