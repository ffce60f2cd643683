"""Restores a backup into an empty store. Keys are sent as commands, so the target may have a different topology."""

import errno
from pathlib import Path

from fastcore._internal.kvsnapshot import Copy
from fastcore.hashing import crc16_slot
from fastcore.resp import ReplyError, RequestReader
from fastcore_services.kv.backup import leaderless
from fastcore_services.kv.backup.client import PASSING, SLOTS, Place, Store
from fastcore_services.kv.backup.manifest import Backup, Progress, verify


def restore(folder: Path, store: Store, progress: Progress = lambda done, total: None) -> Backup:
    """Verify the whole backup, restore it into `store` and return its manifest. Raises OSError or ReplyError."""
    backup = verify(folder)
    leaderless.check_kinds(store, backup.spaces)
    if any(store.at(place).ask("DBSIZE") for _, _, place in store.leaders) or leaderless.has_keys(store):
        raise FileExistsError(errno.EEXIST, "cannot restore: the store must be empty, but it already has keys")
    done = 0
    for group in backup.groups:
        with Copy(folder / group.file) as snapshot:
            while _restore_block(snapshot, store):
                progress(done + snapshot.position, backup.bytes)
        done += group.bytes
    for entry in backup.spaces:
        for position in leaderless.load(store, folder / entry.file):
            progress(done + position, backup.bytes)
        done += entry.bytes
    return backup


def _restore_block(snapshot: Copy, store: Store) -> bool:
    places = sorted({place for _, _, place in store.leaders})
    node_of_slot = bytearray(SLOTS)
    for first, last, place in store.leaders:
        node_of_slot[first : last + 1] = bytes([places.index(place)]) * (last + 1 - first)
    parts = snapshot.read(bytes(node_of_slot))
    if parts is None:
        return False
    batches = [(place, *part) for place, part in zip(places, parts, strict=False) if part[1]]
    for place, requests, _ in batches:  # Send before reading any reply, so that the nodes work in parallel.
        _send(store, place, requests)
    # Read all outstanding replies before retrying, or they would be mistaken for replies to the retries.
    failed = [requests for place, requests, count in batches if not _check_replies(store, place, count)]
    for requests in failed:
        _retry(store, requests)
    return True


def _send(store: Store, place: Place, requests: bytes) -> None:
    try:
        store.at(place).send(requests)
    except OSError:
        store.lose(place)


def _check_replies(store: Store, place: Place, count: int) -> bool:
    """Read `count` replies. Return False if a command must be retried or its outcome is unknown."""
    try:
        connection = store.at(place)
        errors = [answer for _ in range(count) if isinstance(answer := connection.answer(), ReplyError)]
    except OSError:
        store.lose(place)
        return False
    for error in errors:
        if not str(error).startswith(PASSING):
            raise error
    return not errors


def _retry(store: Store, requests: bytes) -> None:
    """Resend the commands one at a time to the current leaders.

    This is idempotent, because the first command for each key overwrites or deletes it.
    """
    for command in RequestReader().feed(requests):
        store.ask(crc16_slot(command[1]), *command)
