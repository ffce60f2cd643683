"""The interface of the two databases.

Statements use `%s` for parameters and the schema name `fastcore`. Every method raises StoreUnavailableError if the
database fails. Methods yield to the event loop while they wait.
"""

import itertools
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from typing import Any, Protocol

import msgspec

CHUNK_ROWS = 5000
# Neither a stalled database nor a stalled gateway that holds a lock can block the others for longer.
TIMEOUT_SECONDS = 10

Row = tuple[Any, ...]


class Session(Protocol):
    """Runs statements, either in a transaction or each in one of its own."""

    now: str
    """An SQL expression for the Unix time on the database's clock."""

    def run(self, statement: str, *parameters: object) -> list[Row]:
        """Execute one statement, and return its rows."""
        ...

    def rows_of(self, **types: str) -> str:
        """Return a subquery with these columns. Its one parameter is a JSON array of rows, each of them an array."""
        ...


class Database(Session, Protocol):
    """A database whose schema is brought up to date on first use."""

    name: str
    """How messages refer to the database. It contains no secret."""

    def exists(self) -> bool:
        """Return False if the database would be created by its first use, and so is empty."""
        ...

    def age(self) -> float:
        """Return the seconds since the tables were created, or infinity if no running gateway can have lost them."""
        ...

    def reading(self) -> AbstractContextManager[Session]:
        """Begin a transaction in which all statements see the same state."""
        ...

    def writing(self, *, is_durable: bool = True) -> AbstractContextManager[Session]:
        """Begin a transaction that is committed if the block succeeds.

        Concurrent transactions are isolated only by the counters that they lock; see `journal.lock`.
        """
        ...

    def disconnect(self) -> None:
        """Close the idle connections."""
        ...


def run_for_rows(session: Session, statement: str, rows: Iterable[Sequence[object]]) -> list[Row]:
    """Execute a statement that contains `Session.rows_of` once for each chunk of `rows`, and return all results."""
    results = []
    # Each row is encoded at once, because thousands of waiting tuples would cause a garbage collection.
    for chunk in chunks(map(msgspec.json.encode, rows), CHUNK_ROWS):
        json_array = b"[%b]" % b",".join(chunk)
        results += session.run(statement, json_array.decode())
    return results


def chunks[T](items: Iterable[T], size: int) -> Iterator[list[T]]:
    """Yield lists of up to `size` items."""
    iterator = iter(items)
    while chunk := list(itertools.islice(iterator, size)):
        yield chunk
