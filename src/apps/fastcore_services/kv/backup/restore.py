"""Restores a backup into an empty store. Keys are sent as commands, so the target may have a different topology."""

import errno
from pathlib import Path

from fastcore._internal.kvsnapshot import SnapshotReader
from fastcore.hashing import crc16_slot
from fastcore.resp import ReplyError, RequestReader
from fastcore_services.kv.backup import leaderless
from fastcore_services.kv.backup.client import RETRYABLE_ERRORS, SLOTS, Address, StoreClient
from fastcore_services.kv.backup.manifest import Backup, Progress, verify


def restore(directory: Path, store: StoreClient, progress: Progress = lambda done, total: None) -> Backup:
    """Verify the whole backup, restore it into `store` and return its manifest. Raises OSError or ReplyError."""
    backup = verify(directory)
    leaderless.check_kinds(store, backup.leaderless)
    if any(store.connection(address).execute("DBSIZE") for _, _, address in store.leaders) or leaderless.has_keys(
        store
    ):
        raise FileExistsError(errno.EEXIST, "cannot restore: the store must be empty, but it already has keys")
    done = 0
    for group in backup.groups:
        with SnapshotReader(directory / group.file) as snapshot:
            while _restore_block(snapshot, store):
                progress(done + snapshot.position, backup.bytes)
        done += group.bytes
    for entry in backup.leaderless:
        for position in leaderless.load(store, directory / entry.file):
            progress(done + position, backup.bytes)
        done += entry.bytes
    return backup


def _restore_block(snapshot: SnapshotReader, store: StoreClient) -> bool:
    addresses = sorted({address for _, _, address in store.leaders})
    node_of_slot = bytearray(SLOTS)
    for first, last, address in store.leaders:
        node_of_slot[first : last + 1] = bytes([addresses.index(address)]) * (last + 1 - first)
    parts = snapshot.read(bytes(node_of_slot))
    if parts is None:
        return False
    batches = [(address, *part) for address, part in zip(addresses, parts, strict=False) if part[1]]
    for address, requests, _ in batches:  # Send before reading any reply, so that the nodes work in parallel.
        _send(store, address, requests)
    # Read all outstanding replies before retrying, or they would be mistaken for replies to the retries.
    failed = [requests for address, requests, count in batches if not _check_replies(store, address, count)]
    for requests in failed:
        _retry(store, requests)
    return True


def _send(store: StoreClient, address: Address, requests: bytes) -> None:
    try:
        store.connection(address).send(requests)
    except OSError:
        store.disconnect(address)


def _check_replies(store: StoreClient, address: Address, count: int) -> bool:
    """Read `count` replies. Return False if a command must be retried or its outcome is unknown."""
    try:
        connection = store.connection(address)
        errors = [reply for _ in range(count) if isinstance(reply := connection.read_reply(), ReplyError)]
    except OSError:
        store.disconnect(address)
        return False
    for error in errors:
        if not str(error).startswith(RETRYABLE_ERRORS):
            raise error
    return not errors


def _retry(store: StoreClient, requests: bytes) -> None:
    """Resend a failed batch of restore commands one at a time, each to the current leader of its key.

    Repeating commands that already succeeded is safe, because the first command for each key overwrites or deletes that
    key.
    """
    for command in RequestReader().feed(requests):
        store.execute(crc16_slot(command[1]), *command)
