"""Reads and writes keys and function libraries in the store that receives an import."""

import itertools
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from fastcore.hashing import crc16_slot
from fastcore.resp import ReplyError, pack
from fastcore_services.kv.backup import leaderless
from fastcore_services.kv.backup.client import Connection, StoreClient, is_about_to_evict
from fastcore_services.kv.backup.large_values import PART_BYTES, PARTS_TTL_MS, REQUEST_OVERHEAD, name_parts
from fastcore_services.kv.importer.errors import ImportFailedError, describe_key
from fastcore_services.kv.importer.index import Action, Row


class Target:
    """A store of any mode. Its methods survive leader changes, and raise OSError, ReplyError and ImportFailedError."""

    def __init__(self, store: StoreClient) -> None:
        if not store.is_fastcore():
            raise ImportFailedError("the target is not a fastcore node; --host and --port must name the new store")
        self._store = store
        self._request_bytes = int(store.execute(0, "CONFIG", "GET", "proto-max-bulk-len")[1]) - REQUEST_OVERHEAD
        self._leaderless = tuple(prefix.encode() for prefix in leaderless.fetch_kinds(store))
        self._databases = {0}

    def read_time_ms(self) -> int:
        seconds, microseconds = self._store.execute(0, "TIME")
        return int(seconds) * 1000 + int(microseconds) // 1000

    def check_key(self, db: int, name: bytes) -> None:
        """Raise ImportFailedError unless the store can have this key."""
        if db not in self._databases:
            try:
                self._store.execute(0, "SELECT", db)
                self._store.execute(0, "SELECT", 0)
            except ReplyError as error:
                raise ImportFailedError(
                    f"the store has no database {db} ({error}); choose databases with --db, or renumber them, as in "
                    f"--db {db}:0"
                ) from None
            self._databases.add(db)
        if db == 0 and name.startswith(self._leaderless):
            raise ImportFailedError(
                f"the key {describe_key(db, name)} has a leaderless prefix, and such keys cannot be imported; rename "
                "it, or use another prefix in `leaderless`"
            )
        if len(name) > self._request_bytes:
            raise ImportFailedError(f"the name of the key {describe_key(db, name)} exceeds `limits.request`; raise it")

    def check_memory(self) -> None:
        """Raise ImportFailedError if a node is about to evict keys, which their checksums would not reveal yet."""

        def check(node: Connection) -> None:
            node.execute("DBSIZE")  # Unlike INFO, this makes a follower catch up.
            if is_about_to_evict(node.read_info("memory")):
                raise ImportFailedError("the store exceeds its memory limit, so it evicts keys; raise `maxmemory`")

        self._store.run_on_leaders(check)

    def read_checksums(self, rows: Sequence[Row]) -> list[int | None]:
        """Return the checksum of each key in the store, or None where it is missing."""
        return self._run(rows, [pack("CHECKSUM", row.name) for row in rows])

    def delete(self, rows: Sequence[Row]) -> None:
        self._run(rows, [pack("DEL", row.name) for row in rows])

    def restore(self, keys: Sequence[tuple[Row, bytes]]) -> None:
        """Write keys, given with their payloads. Each key appears completely or not at all."""
        small = []
        for row, payload in keys:
            if len(row.name) + len(payload) <= self._request_bytes:
                small.append((row, payload))
            else:
                self._restore_in_parts(row, payload)
        self._run([row for row, _ in small], [_pack_restore("RESTORE", row, payload) for row, payload in small])

    def read_libraries(self) -> dict[bytes, bytes]:
        """Return the source code of each function library, by name."""
        reply = self._store.execute(0, "FUNCTION", "LIST", "WITHCODE")
        libraries = [dict(zip(fields[::2], fields[1::2], strict=True)) for fields in reply]
        return {library[b"library_name"]: library[b"library_code"] for library in libraries}

    def load_library(self, name: bytes, code: bytes) -> None:
        problem = f"cannot load the function library '{name.decode()}'"
        if len(code) > self._request_bytes:
            raise ImportFailedError(f"{problem}: it exceeds `limits.request`; raise that")
        try:
            self._store.execute_on_leaders("FUNCTION", "LOAD", "REPLACE", code)
        except ReplyError as error:
            raise ImportFailedError(f"{problem}: {error}") from None

    def _restore_in_parts(self, row: Row, payload: bytes) -> None:
        parts, size = name_parts(row.name), min(PART_BYTES, self._request_bytes)
        delete, expire = pack("DEL", parts), pack("PEXPIRE", parts, PARTS_TTL_MS)
        self._run([row], [delete])
        try:
            for number, start in enumerate(range(0, len(payload), size)):
                # LTRIM removes the second copy of a part that was sent again after a connection loss.
                push, trim = pack("RPUSH", parts, payload[start : start + size]), pack("LTRIM", parts, 0, number)
                self._run([row] * 3, [push, trim, expire])
            self._run([row] * 2, [_pack_restore("RESTOREFROM", row, parts), delete])
        except ImportFailedError:
            with suppress(OSError):
                self._run([row], [delete])
            raise

    def _run(self, rows: Sequence[Row], requests: list[bytes]) -> list[Any]:
        """Run each request in the database and hash slot of its row, and return the replies."""
        replies: list[Any] = []
        for db, group in itertools.groupby(zip(rows, requests, strict=True), lambda pair: pair[0].db):
            replies += self._store.pipeline(db, [(crc16_slot(row.name), request) for row, request in group])
        for row, reply in zip(rows, replies, strict=True):
            # A repeated RESTORE or RESTOREFROM gets these errors. If they have another cause, verification fails.
            if isinstance(reply, ReplyError) and not str(reply).startswith(("BUSYKEY", "ERR no such key")):
                raise ImportFailedError(f"the store rejected the key {describe_key(row.db, row.name)}: {reply}")
        return replies


def _pack_restore(command: str, row: Row, source: bytes) -> bytes:
    return pack(command, row.name, row.expires_ms, source, "ABSTTL", *["REPLACE"] * (row.action == Action.REPLACE))
