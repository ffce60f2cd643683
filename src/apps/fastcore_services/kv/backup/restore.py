"""Restores a backup into an empty store, or completes an interrupted restore of the same backup.

Keys are sent as commands, so the target may have a different mode and topology.
"""

import errno
import hashlib
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from fastcore._internal.kvsnapshot import SnapshotReader
from fastcore.resp import RequestReader, pack
from fastcore_services.kv.backup import leaderless, server_state
from fastcore_services.kv.backup.client import Connection, StoreClient
from fastcore_services.kv.backup.large_values import PARTS_PREFIX
from fastcore_services.kv.backup.manifest import Backup, Progress, verify
from fastcore_services.kv.backup.writer import MARKER, Command, RestoreWriter, find_interrupted_backup

SCAN_COUNT = 1000


class KeySet:
    """A set of keys with their databases, which needs only eight bytes per key."""

    def __init__(self) -> None:
        self._buckets = defaultdict[bytes, bytearray](bytearray)

    def _locate(self, db: int, key: bytes) -> tuple[bytearray, bytes]:
        digest = hashlib.blake2b(b"%d %b" % (db, key), digest_size=10).digest()
        return self._buckets[digest[:2]], digest[2:]

    def add(self, db: int, key: bytes) -> None:
        bucket, digest = self._locate(db, key)
        if not bucket.endswith(digest):  # The commands for one key are consecutive.
            bucket += digest

    def has(self, db: int, key: bytes) -> bool:
        bucket, digest = self._locate(db, key)
        return digest in bucket


def restore(
    directory: Path, store: StoreClient, progress: Progress = lambda done, total: None, skip_settings: bool = False
) -> Backup:
    """Verify the whole backup, restore it into `store` and return its manifest. Raises OSError or ReplyError.

    Args:
        skip_settings: Whether to leave out ACL users and values from CONFIG SET.
    """
    backup = verify(directory)
    leaderless.check_kinds(store, backup.leaderless)
    interrupted = find_interrupted_backup(store)
    if interrupted not in (None, backup.id):
        raise FileExistsError(
            errno.EEXIST,
            "cannot restore: the store already has keys from an interrupted restore of another backup; run that "
            "restore again, or empty the store",
        )
    is_resumed = interrupted is not None
    if not is_resumed:
        _check_no_other_keys(store, None)
    databases, system, keys = _inspect(directory, backup, list_keys=is_resumed)
    if is_resumed:
        _check_no_other_keys(store, keys)
    _check_databases(store, databases)
    libraries = server_state.find_libraries(store, system)
    settings = [] if skip_settings else server_state.find_settings(store, system)

    writer = RestoreWriter(store, backup.id, is_resumed)
    for commands, done in _read_blocks(directory, backup):
        writer.write([command for command in commands if command[0] != server_state.SYSTEM_DB])
        progress(done, backup.bytes)
    done = sum(group.bytes for group in backup.groups)
    for entry in backup.leaderless:
        for position in leaderless.load(store, directory / entry.file, entry.kind, is_resumed):
            progress(done + position, backup.bytes)
        done += entry.bytes
    for source in libraries:
        writer.load_library(source)
    writer.finish(settings)
    return backup


def _read_blocks(directory: Path, backup: Backup) -> Iterator[tuple[list[Command], int]]:
    """Yield the commands of each block of the snapshots, with the number of bytes read so far."""
    done = 0
    for group in backup.groups:
        with SnapshotReader(directory / group.file) as snapshot:
            while (commands := snapshot.read()) is not None:
                # The backup has a marker of its own if it was taken during a restore.
                yield [command for command in commands if command[2] != MARKER or command[0]], done + snapshot.position
        done += group.bytes


def _inspect(directory: Path, backup: Backup, list_keys: bool) -> tuple[set[int], dict[bytes, bytes], KeySet]:
    """Return the backup's databases, the strings in its system database and, if `list_keys` is set, its keys."""
    databases, system, keys = set[int](), dict[bytes, bytes](), KeySet()
    for commands, _ in _read_blocks(directory, backup):
        for db, _, key, request in commands:
            if db == server_state.SYSTEM_DB:
                [[name, _, value]] = RequestReader().feed(request)
                system[key] = system[key] + value if name == b"APPEND" else value
                continue
            databases.add(db)
            if list_keys:
                keys.add(db, key)
    for entry in backup.leaderless if list_keys else ():
        for batch, _ in leaderless.read_commands(directory / entry.file):
            for command in batch:
                keys.add(0, command[1])
    return databases, system, keys


def _check_databases(store: StoreClient, databases: set[int]) -> None:
    others = sorted(databases - {0})
    if others and store.is_sharded:
        raise OSError(
            errno.EINVAL,
            f"cannot restore: the backup has keys in database {', '.join(map(str, others))}, but a sharded cluster has "
            "only database 0; restore it into a standalone node or a cluster in replicated mode",
        )
    if others:  # A Redis may be configured with fewer databases.
        store.pipeline(others[-1], [(0, pack("PING"))])


def _check_no_other_keys(store: StoreClient, restored: KeySet | None) -> None:
    """Raise FileExistsError if the store has any key that is not in `restored`."""

    def check(db: int, key: bytes) -> None:
        if restored is None:
            raise FileExistsError(
                errno.EEXIST,
                "cannot restore: the store must be empty, but it already has keys. There is no interrupted restore to "
                "continue: if one was killed after it had written keys, it was already complete",
            )
        if (db, key) != (0, MARKER) and not key.startswith(PARTS_PREFIX) and not restored.has(db, key):
            raise FileExistsError(
                errno.EEXIST,
                f"cannot continue the interrupted restore: the store already has keys that are not in the backup, such "
                f"as {key[:100].decode(errors='replace')!r} in database {db}; delete them, or empty the store",
            )

    def check_node(node: Connection) -> None:
        for db, key in _scan(node):
            check(db, key)

    store.run_on_leaders(check_node)
    for key in leaderless.list_all_keys(store):
        check(0, key)


def _scan(node: Connection) -> Iterator[tuple[int, bytes]]:
    """Yield the database and name of each key that the node serves."""
    node.execute("DBSIZE")  # Unlike INFO, this makes a follower catch up.
    for db in (int(name.removeprefix("db")) for name in node.read_info("keyspace")):
        cursor = None
        while cursor != b"0":
            node.send(pack("SELECT", db) + pack("SCAN", cursor or 0, "COUNT", SCAN_COUNT) + pack("SELECT", 0))
            _, (cursor, keys), _ = (node.read_result() for _ in range(3))
            yield from ((db, key) for key in keys)
