"""Restores a backup into an empty store, or completes an interrupted restore of the same backup.

Keys are sent with RESTORE, so the target may have a different mode and topology.
"""

from collections.abc import Iterator
from pathlib import Path

from fastcore._internal.kvtransfer import Batch, Batcher, LargeValue, SnapshotReader
from fastcore_services.kv.transfer import leaderless, server_state
from fastcore_services.kv.transfer.client import StoreClient
from fastcore_services.kv.transfer.existing import Key, find_key, list_keys
from fastcore_services.kv.transfer.manifest import Backup, Progress, verify
from fastcore_services.kv.transfer.writer import TransferError, Writer, describe_key


def restore(
    directory: Path, store: StoreClient, progress: Progress = lambda done, total: None, skip_settings: bool = False
) -> Backup:
    """Verify the whole backup, restore it into `store` and return its manifest. Raises OSError or ReplyError.

    Args:
        skip_settings: Whether to leave out ACL users and values from CONFIG SET.
    """
    contents = Batcher()
    backup = verify(directory, batcher=contents)
    leaderless.check_kinds(store, backup.leaderless)
    writer = Writer(store, backup.id)
    if writer.is_taken:
        raise FileExistsError(
            "cannot restore: the store already has keys from an interrupted import, or restore of another backup; run "
            "that again, or empty the store"
        )
    if not writer.is_resumed and find_key(store):
        raise FileExistsError(
            "cannot restore: the store must be empty, but it already has keys. There is no interrupted restore to "
            "continue: if one was killed after it had written keys, it was already complete"
        )
    foreign_key = None
    if writer.is_resumed:
        foreign_key = find_key(store, _list_keys(directory, backup, writer.create_batcher()))
    if foreign_key:
        raise FileExistsError(
            "cannot continue the interrupted restore: the store already has keys that are not in the backup, such as "
            f"{describe_key(*foreign_key)}; delete them, or empty the store"
        )
    other_databases = sorted(contents.databases - {0})
    if other_databases and store.is_sharded:
        raise TransferError(
            f"cannot restore: the backup has keys in database {', '.join(map(str, other_databases))}, but a sharded "
            "cluster has only database 0; restore it into a standalone node or a cluster in replicated mode"
        )
    store.check_database(max(other_databases, default=0))
    libraries = server_state.find_libraries(store, contents.system)
    settings = [] if skip_settings else server_state.find_settings(store, contents.system)

    writer.commit()
    for batch, done in _read_batches(directory, backup, writer.create_batcher()):
        writer.write(batch)
        progress(done, backup.bytes)
    done = sum(group.bytes for group in backup.groups)
    for entry in backup.leaderless:
        for position in leaderless.load(store, directory / entry.file, entry.kind, writer.is_resumed):
            progress(done + position, backup.bytes)
        done += entry.bytes
    for source in libraries:
        store.execute_on_leaders("FUNCTION", "LOAD", "REPLACE", source)
    writer.finish(settings)
    return backup


def _read_batches(directory: Path, backup: Backup, batcher: Batcher) -> Iterator[tuple[Batch | LargeValue, int]]:
    """Yield the keys of the snapshots, with the number of bytes read so far."""
    done = 0
    for group in backup.groups:
        with SnapshotReader(directory / group.file) as snapshot:
            while snapshot.read(batcher):
                yield from ((batch, done + snapshot.position) for batch in batcher.take())
        done += group.bytes
    yield from ((batch, done) for batch in batcher.take(is_last=True))


def _list_keys(directory: Path, backup: Backup, batcher: Batcher) -> Iterator[Key]:
    yield from list_keys(batch for batch, _ in _read_batches(directory, backup, batcher))
    for entry in backup.leaderless:
        for commands, _ in leaderless.read_commands(directory / entry.file):
            yield from ((0, command[1]) for command in commands)
