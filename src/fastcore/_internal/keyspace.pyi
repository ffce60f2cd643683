"""An in-process Redis-compatible keyspace: the state machine of a key-value node (fc/kv/keyspace.h).

It executes Redis commands and returns RESP-encoded replies, without networking, persistence or locking.
"""

from collections.abc import Iterator
from typing import Literal, NamedTuple, final

__all__ = ["Keyspace", "KeyspaceStats"]

_Word = bytes | str | int

class KeyspaceStats(NamedTuple):
    """Statistics for a Keyspace.

    Attributes:
        keys: The number of keys, including expired keys that have not been freed yet.
        expires: The number of keys with a TTL.
        bytes: Total memory used.
        hits, misses: Successful and failed key lookups by read commands.
        expired: The number of keys that have expired.
    """

    keys: int
    expires: int
    bytes: int
    hits: int
    misses: int
    expired: int

@final
class Keyspace:
    """An in-memory database that executes Redis commands deterministically.

    It is not thread-safe, and its methods do not release the GIL.

    Args:
        seed: A secret 16-byte key for its hash tables, random by default. Command results do not depend on it.
    """
    @property
    def index(self) -> int:
        """The replication log index of the last write command that was executed. See the `index` argument of `run`."""
    def __new__(cls, *, seed: bytes | None = None) -> Keyspace: ...
    def run(
        self,
        *words: _Word,
        db: int = 0,
        now: int | None = None,
        index: int | None = None,
        seed: int | None = None,
        protocol: Literal[2, 3] = 2,
    ) -> bytes | None:
        """Execute a command and return its RESP-encoded reply, which `fastcore.resp.Reader` can parse.

        Any keyspace that runs the same commands with the same `now`, `index` and `seed` produces the same results.

        Args:
            *words: The command name and its arguments, as bytes, str or int.
            db: The database in which the command runs, from 0 to 15.
            now: The time in Unix milliseconds, by default from the system clock. Expired keys do not reappear if it
                decreases.
            index: The command's log index, which becomes the version of the keys it changes. Defaults to the index of
                the
                last write plus 1.
            seed: A 64-bit seed for randomized commands such as SPOP, random by default.
            protocol: The RESP version of the reply, 2 or 3.

        Returns:
            The reply, which may be an error reply, or None if a blocking command such as BLPOP would block.

        Raises:
            LookupError: The command is unknown.
        """
    def version(self, key: _Word, /, *, db: int = 0, now: int | None = None) -> int:
        """Return the key's version: the replication log index of the last command that changed it (see `run`).

        Returns 0 if the key does not exist in database `db` at `now`, in Unix milliseconds.
        """
    def sweep(self, now: int | None = None, *, seconds: float = 0.001) -> int:
        """Free the memory of expired keys, and return how many were freed. Stops after about `seconds` of work.

        Args:
            now: The time in Unix milliseconds, by default that of the last command.
        """
    def stats(self) -> KeyspaceStats:
        """Return key counts, memory usage and hit counters as KeyspaceStats."""
    def checksum(self, now: int, *, step_bytes: int = 65536) -> Iterator[int | None]:
        """Compute a checksum of the keys that exist at `now`, in milliseconds since 1970.

        Yields None after each step of about `step_bytes`, and finally the checksum. Commands may run between steps;
        the result describes the keyspace at the first step. Raises RuntimeError if a snapshot or checksum is running.
        """
    def snapshot(self, *, chunk_bytes: int = 65536) -> Iterator[bytes]:
        """Yield a serialized snapshot in chunks of about `chunk_bytes`, which `load` can restore.

        The snapshot captures the state when the first chunk is requested. Commands may run between chunks.

        Raises:
            RuntimeError: Another snapshot or checksum is in progress.
        """
    def load(self, chunk: bytes, /) -> None:
        """Load the next chunk of a snapshot into an initially empty keyspace. Raises ValueError if it is damaged."""
