"""Sends the commands of a restore so that a retry or a second run cannot apply any of them twice.

The key MARKER exists while a restore is incomplete. Its value names the backup and the run that owns the store.

All commands for a key are repeated together, and the first one replaces the key. That is safe only if no command from
an abandoned connection runs later, which a stalled node could cause. Such connections are therefore fenced off:

* Without shards, they may be on any node behind a load balancer. Each write is a transaction that watches and rewrites
  the marker, so it fails if another has committed since it began.
* With shards, a transaction cannot span slots, but only a slot's leader accepts writes. Each new connection to a node
  closes the earlier ones.
"""

import contextlib
import errno
import re
import secrets
import sys
from collections.abc import Iterator, Sequence
from itertools import groupby

from fastcore.hashing import crc16_slot
from fastcore.resp import ReplyError, pack
from fastcore_services.kv.backup.client import Connection, StoreClient, is_about_to_evict
from fastcore_services.kv.backup.large_values import REQUEST_OVERHEAD, convert_to_parts

MARKER = b"fastcore:restore"
MARKER_SLOT = crc16_slot(MARKER)
CLIENT_NAME = b"fastcore-restore"
TRANSACTION_BYTES = 512 << 10
REQUEST_BYTES_MAX = 6 << 20
"""A larger request could exceed the limit of 2^20 arguments, whatever `limits.request` is."""

Command = tuple[int, int, bytes, bytes]
"""A database, a hash slot, a key and an encoded request."""


def find_interrupted_backup(store: StoreClient) -> str | None:
    """Return the ID of the backup whose restore into `store` is incomplete, or None."""
    value: bytes | None = store.execute(MARKER_SLOT, "GET", MARKER)
    return value.decode(errors="replace").partition(" ")[0] if value else None


class RestoreWriter:
    """Takes ownership of the store for one run of a restore. Its methods raise OSError or ReplyError."""

    def __init__(self, store: StoreClient, backup_id: str, is_resumed: bool):
        self._store = store
        request_bytes = REQUEST_BYTES_MAX
        with contextlib.suppress(ReplyError):  # The user may not be allowed to run CONFIG.
            request_bytes = min(request_bytes, int(store.execute(0, "CONFIG", "GET", "proto-max-bulk-len")[1]))
        self._transaction_bytes = min(TRANSACTION_BYTES, request_bytes // 2)
        self._request_bytes = request_bytes - REQUEST_OVERHEAD if store.is_fastcore() else sys.maxsize
        self._evicted_before: dict[str, int] = {}
        self._owner = f"{backup_id} {secrets.token_hex(8)}".encode()
        store.prepare_connections(self._prepare)
        store.execute(MARKER_SLOT, "SET", MARKER, self._owner, "XX" if is_resumed else "NX")

    def _prepare(self, connection: Connection) -> None:
        # A weaker level could lose writes that are not repeated. Redis and nodes without a log have no such levels.
        with contextlib.suppress(ReplyError):
            connection.execute("CONSISTENCY", "READ", "linearizable", "WRITE", "flushed")
        if self._store.is_sharded:
            for number in re.findall(rb"(?m)^id=(\d+) .* name=%b " % CLIENT_NAME, connection.execute("CLIENT", "LIST")):
                connection.execute("CLIENT", "KILL", "ID", number)
            connection.execute("CLIENT", "SETNAME", CLIENT_NAME)

    def write(self, commands: Sequence[Command]) -> None:
        """Run `commands`, which must include all commands for their keys."""
        self._store.run_on_leaders(self._check_evictions)
        if any(len(request) > self._request_bytes for *_, request in commands):
            commands = list(_fit_requests(commands, self._request_bytes))
        if self._store.is_sharded:
            self._check_owner(self._store.execute(MARKER_SLOT, "GET", MARKER))
            _raise_first_error(self._store.pipeline(0, [(slot, request) for _, slot, _, request in commands]))
            return

        def write_all(connection: Connection) -> None:
            for requests in _split(commands, self._transaction_bytes):
                self._check_owner(_watch_marker(connection))
                _commit(connection, [*requests, pack("SET", MARKER, self._owner)])

        self._store.run(0, write_all)

    def load_library(self, source: bytes) -> None:
        self._check_owner(self._store.execute(MARKER_SLOT, "GET", MARKER))
        self._store.execute_on_leaders("FUNCTION", "LOAD", "REPLACE", source)

    def finish(self, requests: Sequence[bytes]) -> None:
        """Run the idempotent `requests`, which have no keys, and mark the restore as complete.

        Without shards, both happen atomically, because the requests may change the credentials that a second run needs.
        """
        self._store.run_on_leaders(self._check_evictions)
        self._check_owner(self._store.execute(MARKER_SLOT, "GET", MARKER))

        def finish_once(connection: Connection) -> None:
            if (owner := _watch_marker(connection)) is not None:  # Otherwise an earlier attempt has succeeded.
                self._check_owner(owner)
                _commit(connection, [*requests, pack("DEL", MARKER)])

        self._store.run(MARKER_SLOT, finish_once)

    def _check_evictions(self, node: Connection) -> None:
        """Raise OSError if the node has evicted keys since the first call for it, or is about to.

        Counting keys would not be enough: a key that is evicted between two of its commands exists, but lacks items.
        """
        node.execute("DBSIZE")  # Unlike INFO, this makes a follower catch up.
        info = node.read_info()
        evicted = int(info.get("evicted_keys", 0))
        if evicted > self._evicted_before.setdefault(info.get("run_id", ""), evicted) or is_about_to_evict(info):
            raise OSError(
                errno.ENOMEM,
                "the backup does not fit in the store's memory limit, so restored keys are evicted; raise "
                "`maxmemory`, empty the store and run the restore again",
            )

    def _check_owner(self, owner: bytes | None) -> None:
        if owner is None:
            raise OSError(
                errno.ECANCELED,
                f"the key {MARKER.decode()} was deleted or evicted, so the store may have lost restored keys; check "
                "that the backup fits in `maxmemory`, empty the store and run the restore again",
            )
        if owner != self._owner:
            raise OSError(errno.EBUSY, "another restore into this store has started; wait until it has finished")


def _fit_requests(commands: Sequence[Command], max_bytes: int) -> Iterator[Command]:
    """Yield `commands`, but replace all those of a key if one of them exceeds `max_bytes`."""
    for (db, slot, key), of_key in groupby(commands, lambda command: command[:3]):
        requests = [request for *_, request in of_key]
        if max(map(len, requests)) > max_bytes:
            requests = list(convert_to_parts(key, requests, max_bytes))
        yield from ((db, slot, key, request) for request in requests)


def _split(commands: Sequence[Command], max_bytes: int) -> Iterator[list[bytes]]:
    """Yield the requests of each transaction, which starts and ends in database 0."""
    for db, in_database in groupby(commands, lambda command: command[0]):
        batches: list[list[bytes]] = []
        size = max_bytes
        for *_, request in in_database:
            if (size := size + len(request)) > max_bytes:
                batches.append([])
                size = len(request)
            batches[-1].append(request)
        for batch in batches:
            yield [pack("SELECT", db), *batch, pack("SELECT", 0)] if db else batch


def _watch_marker(connection: Connection) -> bytes | None:
    connection.execute("WATCH", MARKER)
    owner: bytes | None = connection.execute("GET", MARKER)
    return owner


def _commit(connection: Connection, requests: list[bytes]) -> None:
    connection.send(b"".join([pack("MULTI"), *requests, pack("EXEC")]))
    replies = [connection.read_reply() for _ in range(len(requests) + 2)]
    _raise_first_error(replies)
    if replies[-1] is None:
        raise ConnectionAbortedError("a transaction of another connection has committed first")
    _raise_first_error(replies[-1])


def _raise_first_error(replies: list[object]) -> None:
    for reply in replies:
        if isinstance(reply, ReplyError):
            raise reply
