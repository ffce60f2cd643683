"""Keys of a backup into a store that has none: as commands, so that each goes where it belongs there."""

import errno
from pathlib import Path

from fastcore._internal.kvsnapshot import Copy
from fastcore.hashing import crc16_slot
from fastcore.resp import ReplyError, RequestReader
from fastcore_services.kv.backup import leaderless
from fastcore_services.kv.backup.client import PASSING, SLOTS, Place, Store
from fastcore_services.kv.backup.manifest import Backup, Progress, verify


def restore(folder: Path, store: Store, progress: Progress = lambda done, total: None) -> Backup:
    """All of the backup is looked at first. Raises OSError and ReplyError."""
    backup = verify(folder)
    leaderless.check_kinds(store, backup.spaces)
    if any(store.at(place).ask("DBSIZE") for _, _, place in store.leaders) or leaderless.has_keys(store):
        raise FileExistsError(errno.EEXIST, "the store has keys already: a backup is restored into an empty one")
    done = 0
    for group in backup.groups:
        with Copy(folder / group.file) as copy:
            while _restore_piece(copy, store):
                progress(done + copy.position, backup.bytes)
        done += group.bytes
    for space in backup.spaces:
        for position in leaderless.load(store, folder / space.file):
            progress(done + position, backup.bytes)
        done += space.bytes
    return backup


def _restore_piece(copy: Copy, store: Store) -> bool:
    places = sorted({place for _, _, place in store.leaders})
    node_of_slot = bytearray(SLOTS)
    for first, last, place in store.leaders:
        node_of_slot[first : last + 1] = bytes([places.index(place)]) * (last + 1 - first)
    parts = copy.read(bytes(node_of_slot))
    if parts is None:
        return False
    given = [(place, *part) for place, part in zip(places, parts, strict=False) if part[1]]
    for place, requests, _ in given:  # all nodes work at once
        _send(store, place, requests)
    # Repeated when nobody's answers wait any more: they would be taken for those of what is repeated.
    failed = [requests for place, requests, count in given if not _were_done(store, place, count)]
    for requests in failed:
        _repeat(store, requests)
    return True


def _send(store: Store, place: Place, requests: bytes) -> None:
    try:
        store.at(place).send(requests)
    except OSError:
        store.lose(place)


def _were_done(store: Store, place: Place, count: int) -> bool:
    """False: some were not, or nobody knows."""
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


def _repeat(store: Store, requests: bytes) -> None:
    """One by one, to whoever leads now. What makes a key begins with its first value or its deletion, so that what was
    done already is done anew."""
    for command in RequestReader().feed(requests):
        store.ask(crc16_slot(command[1]), *command)
