"""Checks what a store already holds, before a restore or an import writes to it."""

import hashlib
from collections import defaultdict
from collections.abc import Iterable, Iterator

from fastcore._internal.kvtransfer import MARKER, Batch, LargeValue
from fastcore.resp import pack
from fastcore_services.kv.transfer import leaderless
from fastcore_services.kv.transfer.client import Connection, StoreClient
from fastcore_services.kv.transfer.writer import PARTS_PREFIX, create_request_reader

SCAN_COUNT = 1000

Key = tuple[int, bytes]
"""A database and a name."""


def list_keys(batches: Iterable[Batch | LargeValue]) -> Iterator[Key]:
    for batch in batches:
        if isinstance(batch, LargeValue):
            yield batch.db, batch.key
        else:
            yield from ((batch.db, words[1]) for words in create_request_reader().feed(batch.requests))


def find_key(store: StoreClient, keys: Iterable[Key] = (), *, is_among: bool = False) -> Key | None:
    """Return a key of the store that is among `keys` if `is_among`, or else one that is not. None if there is none.

    `keys` is read only if the store has any key.
    """
    # This is a compact set of `keys`. The first two bytes of a key's hash select a bucket, and the other eight are
    # appended to it.
    buckets = defaultdict[bytes, bytearray](bytearray)
    unread = iter(keys)
    found = list[Key]()

    def locate(key: Key) -> tuple[bytearray, bytes]:
        digest = hashlib.blake2b(b"%d %b" % key, digest_size=10).digest()
        return buckets[digest[:2]], digest[2:]

    def matches(key: Key) -> bool:
        _, name = key
        if key == (0, MARKER) or name.startswith(PARTS_PREFIX):  # These belong to the transfer itself.
            return False
        # Index the digests of `keys` on first use. Later calls find the iterator exhausted.
        for bucket, digest in map(locate, unread):
            bucket += digest
        bucket, digest = locate(key)
        return (digest in bucket) == is_among

    def search(node: Connection) -> None:
        for key in _scan(node):
            if matches(key):
                found.append(key)
                return

    store.run_on_leaders(search)
    if found:
        return found[0]
    for name in leaderless.list_all_keys(store):
        if matches((0, name)):
            return 0, name
    return None


def _scan(node: Connection) -> Iterator[Key]:
    """Yield the keys of all databases of one node. Its connection is back in database 0 after each page."""
    node.execute("DBSIZE")  # Unlike INFO, this makes a follower catch up.
    for name in node.read_info("keyspace"):
        db = int(name.removeprefix("db"))
        cursor = None
        while cursor != b"0":
            node.send(pack("SELECT", db) + pack("SCAN", cursor or 0, "COUNT", SCAN_COUNT) + pack("SELECT", 0))
            node.read_result()  # The reply to the first SELECT.
            cursor, keys = node.read_result()
            node.read_result()  # The reply to the second SELECT.
            for key in keys:
                yield db, key
