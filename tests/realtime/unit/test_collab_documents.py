"""What is kept of a document is what was written, however updates are folded, forgotten by memory, late, or come twice.
pycrdt, which merges them in the server too, is the judge: one document of its own that gets every update as it came."""

import tempfile
from unittest import mock

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule
from pycrdt import Doc, Text

from fastcore_services.realtime.collab import library
from fastcore_services.realtime.collab.library import Library, Written
from fastcore_services.realtime.config_collab import Collab

ROOMS = ("notes", "plans")
writers = st.integers(0, 2)
workers = st.integers(0, 1)
rooms = st.sampled_from(ROOMS)


def text_of(updates: list[bytes]) -> str:
    doc: Doc[Text] = Doc()
    for update in updates:
        doc.apply_update(update)
    return str(doc.get("text", type=Text))


class Writer:
    """Somebody's document, and what of it nobody else has yet."""

    def __init__(self) -> None:
        self.doc: Doc[Text] = Doc()
        self.text = self.doc.get("text", type=Text)
        self.unsent: list[bytes] = []
        self.is_there = False
        """He has fetched the document, and gets what is new."""
        self._subscription = self.doc.observe(lambda event: self.unsent.append(event.update))

    def apply(self, updates: list[bytes]) -> None:
        before = list(self.unsent)
        for update in updates:
            self.doc.apply_update(update)
        self.unsent = before  # what others wrote is not his to send


class Documents(RuleBasedStateMachine):
    """Two workers with one folder, each with room in its memory for one document."""

    def __init__(self) -> None:
        super().__init__()
        self._held = [tempfile.TemporaryDirectory(), mock.patch.object(library, "FOLD_UPDATES", 4)]
        folder, _ = (held.__enter__() for held in self._held)
        self._settings = Collab(folder=str(folder)).model_copy(update={"memory": 1})
        self._workers = [Library(self._settings), Library(self._settings)]
        self._writers = {room: [Writer() for _ in range(3)] for room in ROOMS}
        self._written: dict[str, list[bytes]] = {room: [] for room in ROOMS}

    def teardown(self) -> None:
        for room in ROOMS:
            for writer in range(3):
                while self._writers[room][writer].unsent:
                    self.send(room, writer, 0, 0)
        self.every_worker_has_what_was_written()
        for room, written in self._written.items():
            for writer in self._writers[room]:
                assert not writer.is_there or str(writer.text) == text_of(written)
        for worker in self._workers:
            worker.close()
        for held in reversed(self._held):
            held.__exit__(None, None, None)

    @rule(room=rooms, writer=writers, at=st.integers(0, 50), words=st.text("abc", min_size=1, max_size=4))
    def insert(self, room: str, writer: int, at: int, words: str) -> None:
        """Letter by letter: each is an update that builds on the one before."""
        text = self._writers[room][writer].text
        for place, letter in enumerate(words, min(at, len(text))):
            text.insert(place, letter)

    @rule(room=rooms, writer=writers, at=st.integers(0, 50), count=st.integers(1, 9))
    def delete(self, room: str, writer: int, at: int, count: int) -> None:
        text = self._writers[room][writer].text
        if at < len(text):
            del text[at : min(at + count, len(text))]

    @rule(room=rooms, writer=writers, worker=workers, which=st.integers(0, 3))
    def send(self, room: str, writer: int, worker: int, which: int) -> None:
        """One update; not always the first that waits."""
        unsent = self._writers[room][writer].unsent
        if unsent:
            self._take(worker, room, unsent.pop(which % len(unsent)))

    @rule(room=rooms, writer=writers, worker=workers)
    def bring(self, room: str, writer: int, worker: int) -> None:
        """All that the server lacks, as after a cut."""
        known, _ = self._workers[worker].missing(room, b"\0")
        mine = self._writers[room][writer]
        self._take(worker, room, mine.doc.get_update(known))
        mine.unsent.clear()

    def _take(self, worker: int, room: str, update: bytes) -> None:
        before = text_of(self._written[room])
        self._written[room].append(update)
        (news,) = self._workers[worker].take([Written(room, update)])
        assert isinstance(news, bytes)
        assert news or text_of(self._written[room]) == before
        for writer in self._writers[room]:
            if writer.is_there and news:
                writer.apply([news])

    @rule(room=rooms, writer=writers, worker=workers)
    def fetch(self, room: str, writer: int, worker: int) -> None:
        mine = self._writers[room][writer]
        mine.apply([self._workers[worker].missing(room, mine.doc.get_state())[1]])
        mine.is_there = True

    @rule(worker=workers)
    def restart(self, worker: int) -> None:
        self._workers[worker].close()
        self._workers[worker] = Library(self._settings)

    @invariant()
    def every_worker_has_what_was_written(self) -> None:
        for room, written in self._written.items():
            for worker in self._workers:
                assert text_of([worker.missing(room, b"\0")[1]]) == text_of(written)


TestDocuments = Documents.TestCase
TestDocuments.settings = settings(max_examples=25, stateful_step_count=40)
