"""Changes to jobs, as `fastcore.change` takes them: each says what it was decided on, and many are made in one
transaction."""

from collections.abc import Sequence
from itertools import compress
from typing import Any, LiteralString

import msgspec
from msgspec import Struct, field
from msgspec.structs import astuple

from fastcore_services.tasks.store.interface import Refused
from fastcore_services.tasks.store.postgres.batching import Combiner
from fastcore_services.tasks.store.postgres.pool import Connections, Missed

BYTES_AT_ONCE = 16 << 20
"""About so much of jobs in one transaction, but always what one caller brings."""

ID_TAKEN = "TAKEN"
"""The code of a push whose id is in use. `Ids.judge` turns it into a reply."""

_encode = msgspec.json.Encoder().encode


class End(Struct):
    """A job is gone."""

    jid: str
    was: str
    """Its state, one of those in migrations/0001_tables.sql."""
    token: int


class Move(Struct, omit_defaults=True):
    """A job is in another state; None: as it is."""

    jid: str
    was: str
    token: int
    state: str
    run_at: int | None = None
    failed: bool | None = None
    job: bytes | None = None


class Push(Struct, omit_defaults=True):
    jid: str
    lane: int
    run_at: int
    state: str
    job: bytes
    limited: str | None = None


class Change(Struct):
    """Each list is a parameter of `fastcore.change`, which says what is in it."""

    terms: list[dict[str, Any]] = field(default_factory=list)
    ticks: list[dict[str, Any]] = field(default_factory=list)
    starts: list[dict[str, Any]] = field(default_factory=list)
    calls: list[dict[str, Any]] = field(default_factory=list)
    taken_in: list[dict[str, Any]] = field(default_factory=list)
    seen: list[str] = field(default_factory=list)
    results: list[dict[str, Any]] = field(default_factory=list)
    ends: list[End] = field(default_factory=list)
    moves: list[Move] = field(default_factory=list)
    frees: list[dict[str, Any]] = field(default_factory=list)
    counts: list[dict[str, Any]] = field(default_factory=list)
    rules: list[dict[str, Any]] = field(default_factory=list)
    uniques: list[dict[str, Any]] = field(default_factory=list)
    members: list[dict[str, Any]] = field(default_factory=list)
    guards: list[dict[str, Any]] = field(default_factory=list)
    pushes: list[Push] = field(default_factory=list)
    steps: list[str] = field(default_factory=list)
    receipts: list[dict[str, Any]] = field(default_factory=list)
    tracks: list[dict[str, Any]] = field(default_factory=list)
    removed_steps: list[dict[str, str]] = field(default_factory=list)
    added_steps: list[dict[str, str]] = field(default_factory=list)
    """These two are the parameters of `fastcore.index_steps`."""

    def names(self) -> tuple[set[str], set[str]]:
        """Return the names of its preconditions, as `Missed` reports them.

        No other change in the same transaction may have a name of the first set. Those of the second can be shared.
        """
        # This runs for every request and most sections are empty, so plain loops are cheaper than generators.
        own = {"term"} if self.terms else set()
        for jobs in (self.ends, self.moves, self.pushes):  # Refused pushes are reported by jid.
            for job in jobs:
                own.add(job.jid)
        for jid in self.steps:
            own.add(f"id {jid}")
        for tick in self.ticks:
            own.add(f"tick {tick['name']}")
        for start in self.starts:
            own.add(f"limit {start['name']}")
        for call in self.calls:
            own.add(f"group {call['bid']}")
        for text in self.taken_in:
            own.add(f"inbox {text['id']}")
        return own, {f"group {count['bid']}" for count in self.counts} - own if self.counts else set()

    @property
    def size(self) -> int:
        """Bytes of jobs."""
        return sum(len(push.job) for push in self.pushes) + sum(len(move.job or b"") for move in self.moves)

    def add(self, other: "Change") -> None:
        for name in compress(SECTIONS, astuple(other)):
            getattr(self, name).extend(getattr(other, name))


SECTIONS: tuple[LiteralString, ...] = Change.__struct_fields__


class Outcome(Struct):
    refused: dict[str, Refused]
    """By jid: of jobs that were to come."""
    limits: list[str]
    """Whose rule is another now."""


class Changes:
    """`changes(change)` makes it, together with those of others. Raises Missed."""

    def __init__(self, db: Connections):
        self._db = db
        self._make = Combiner(self._make_all)

    def __call__(self, change: Change) -> Outcome:
        return self._make(change)

    def _make_all(self, changes: list[Change]) -> Sequence[Outcome | BaseException]:
        answers: dict[int, Outcome | BaseException] = {}
        left = dict(enumerate(changes))
        while left:
            together, taken, shared, chosen, size = Change(), set[str](), set[str](), [], 0
            for number, change in left.items():
                own, common = change.names()
                # The second to change a job has to see first what the first made of it.
                is_free = taken.isdisjoint(own) and taken.isdisjoint(common) and shared.isdisjoint(own)
                if is_free and size < BYTES_AT_ONCE:
                    taken |= own
                    shared |= common
                    together.add(change)
                    chosen.append(number)
                    size += change.size
            try:
                outcome = self._send(together)
            except Missed as missed:
                wrong = [number for number in chosen if not missed.names.isdisjoint(set().union(*left[number].names()))]
                for number in wrong or chosen:
                    answers[number] = Missed(missed.names)
                    del left[number]
            else:
                for number in chosen:
                    answers[number] = outcome
                    del left[number]
        return [answers[number] for number in range(len(changes))]

    def _send(self, change: Change) -> Outcome:
        sections = [(name, section) for name in SECTIONS[:-2] if (section := getattr(change, name))]
        if not sections:
            return Outcome({}, [])
        parameters: LiteralString = ", ".join([name + " => %s" for name, _ in sections])
        statement: LiteralString = "SELECT c.* FROM fastcore.change(" + parameters + ") c"  # noqa: S608
        values = [section for _, section in sections]
        if change.removed_steps or change.added_steps:
            statement += ", fastcore.index_steps(%s, %s, c.refused)"
            values += [change.removed_steps, change.added_steps]
        [(refused, limits)] = self._db.run(statement, [_encode(value).decode() for value in values])
        return Outcome({told["jid"]: _refusal(**told) for told in refused or ()}, limits or [])


def _refusal(jid: str, code: str, by: str) -> Refused:
    if code == ID_TAKEN:
        return Refused(code, "the id is in use")
    if code == "NOTUNIQUE":
        return Refused(code, f"a job like it is there: {by}")
    return Refused(code, f"there is no open batch {by}")
