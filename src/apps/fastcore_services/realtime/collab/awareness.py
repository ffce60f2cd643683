"""Who is in a room, and where his cursor is: what editors say of themselves, with the rules of y-protocols' awareness.

Everybody has a number and a clock that he moves on with each thing he says; `null` means that he has gone. Editors
repeat to the server whatever they hear, so what is not newer has to be dropped: passed on, it would go round for ever.
"""

from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from fastcore_services.realtime.collab.protocol import CLOCK_MAX, Malformed, Reader, awareness_message, block, number
from fastcore_services.realtime.collab.values import check_json

SILENT_SECONDS = 30.0  # after which editors take others for gone; they repeat themselves every 15 s
GONE = b"null"
NAMES_MAX = 64  # numbers of one editor: tabs of a browser may share a connection
ENTRIES_MAX = 10_000  # In one update from an editor, which may repeat everything that it has received.


class Entry(NamedTuple):
    person: int
    clock: int
    state: bytes
    """JSON."""

    def written(self) -> bytes:
        return number(self.person) + number(self.clock) + block(self.state)


class Person:
    __slots__ = ("at", "editor", "entry")

    def __init__(self, entry: Entry, editor: Any, at: float):
        self.entry = entry
        """The last thing he said."""
        self.editor = editor
        """Who speaks for him here; None: somebody of another worker."""
        self.at = at


def read_entries(update: bytes) -> list[Entry]:
    """Parse an awareness update without validating its states. Raises Malformed."""
    return list(_scan_entries(update))


def _scan_entries(update: bytes, limit: int | None = None) -> Iterator[Entry]:
    reader = Reader(update)
    count = reader.number() if limit is None else reader.count(limit, "awareness entries")
    for _ in range(count):
        yield Entry(reader.number(), reader.number(), reader.block())
    reader.finish()


def read_editor_entries(update: bytes) -> list[Entry]:
    """Parse an editor's awareness update, and return the last entry of each client.

    Raises:
        Malformed: Other editors could not read the update.
    """
    for entry in _scan_entries(update, ENTRIES_MAX):  # No list yet: many editors can be suspended in this loop.
        check_json(entry.state)
    entries = read_entries(update)
    # A client responds to its own removal with the next clock. If the server disconnected it for a clock that is too
    # large, any editor could get any other disconnected, so these entries are only dropped.
    return list({entry.person: entry for entry in entries if entry.clock <= CLOCK_MAX}.values())


class Awareness:
    """Of one room, in one worker. An editor is anything that can be told from others."""

    def __init__(self, state_max: int):
        self._state_max = state_max
        self._people: dict[int, Person] = {}

    def hear(self, entries: Sequence[Entry], editor: Any, now: float, *, is_first: bool = False) -> list[Entry]:
        """Apply valid entries, and return those that changed the state.

        Args:
            editor: The connection that sent them, or None for another worker.
            is_first: Whether this is the connection's first update. That one describes the editor itself, so the
                connection takes over its entries, even if the editor's previous connection is still open.

        Raises:
            Malformed: A new state is too long. No entry was applied.
        """
        for entry in entries:
            # Editors repeat the states of others in their own JSON formatting, which can be longer than the original.
            known = self._people.get(entry.person)
            if len(entry.state) > self._state_max and (known is None or entry.clock > known.entry.clock):
                raise Malformed(f"an awareness state of {len(entry.state)} bytes exceeds collab.limits.awareness")
        news = []
        owned: int | None = None  # Includes recent departures, or an editor could add and remove ids without bound.
        for entry in entries:
            person = self._people.get(entry.person)
            if person is None:
                if entry.state == GONE:
                    continue
                if editor is not None:
                    if owned is None:
                        owned = sum(other.editor is editor for other in self._people.values())
                    if owned >= NAMES_MAX:
                        continue
                    owned += 1
                self._people[entry.person] = Person(entry, editor, now)
            elif entry.clock > person.entry.clock:
                if editor is None or is_first or person.entry.state == GONE:
                    person.editor = editor
                person.entry, person.at = entry, now
            elif entry.clock == person.entry.clock and entry.state == GONE != person.entry.state:
                person.entry = entry
            else:
                if is_first:
                    person.editor = editor
                continue
            news.append(entry)
        return news

    def names(self, editor: Any) -> list[int]:
        """Those he speaks for who are here."""
        return [name for name, person in self._people.items() if person.editor is editor and person.entry.state != GONE]

    def editors(self) -> set[Any]:
        """Those who speak for somebody."""
        return {person.editor for person in self._people.values() if person.entry.state != GONE}

    def leave(self, editor: Any) -> list[Entry]:
        """He has gone, and with him all he spoke for: what others have to be told."""
        gone = [self._people[name].entry._replace(state=GONE) for name in self.names(editor)]
        return self.hear(gone, editor, 0.0)

    def expire(self, now: float) -> None:
        """Remove the entries that have not been renewed for SILENT_SECONDS."""
        for name, person in list(self._people.items()):
            if now - person.at > SILENT_SECONDS:
                del self._people[name]

    def present(self, now: float) -> list[Entry]:
        """Return the latest entry of everyone in the room."""
        self.expire(now)
        return [person.entry for person in self._people.values() if person.entry.state != GONE]

    def present_here(self, now: float) -> list[Entry]:
        """Of them, those with an editor of this worker."""
        return [entry for entry in self.present(now) if self._people[entry.person].editor is not None]


def message(entries: Sequence[Entry]) -> bytes:
    return awareness_message([entry.written() for entry in entries])
