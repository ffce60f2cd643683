"""Creates an online backup: each group's leader writes a regular snapshot, which is then downloaded."""

import errno
import time
from pathlib import Path

from fastcore import directories, durable
from fastcore.resp import ReplyError
from fastcore_services.kv.backup import leaderless
from fastcore_services.kv.backup.client import PASSING, SLOTS, Connection, Store
from fastcore_services.kv.backup.manifest import Backup, Group, Progress, verify, write_list

CHUNK_BYTES = 256 << 10
LOOK_SECONDS = 0.05


def make(store: Store, folder: Path, progress: Progress = lambda done, total: None) -> Backup:
    """Back up `store` into `folder`, which must be absent or empty. Raises OSError and ReplyError."""
    durable.make_directory(folder)
    if not directories.is_empty(folder):
        raise FileExistsError(
            errno.EEXIST, "the directory is not empty; use a new directory for each backup", str(folder)
        )
    created = time.time()
    for first, _, _ in store.leaders:  # Start all snapshots now, so that the nodes write them in parallel.
        store.ask(first, "BACKUP", "BEGIN", first)
    groups: list[Group] = []
    slot = 0
    while slot < SLOTS:
        group = _download_snapshot(store, slot, folder, _ProgressEstimator(groups, progress))
        groups.append(group)
        slot = group.last + 1
    backup = Backup(created, groups)

    def report_progress(done: int, fraction: float) -> None:
        progress(backup.bytes + done, backup.bytes + int(done / fraction))

    for number, (prefix, kind) in enumerate(leaderless.kinds(store).items()):
        backup.spaces.append(leaderless.save(store, prefix, kind, folder / f"{number}.resp", report_progress))
    write_list(folder, backup)
    return verify(folder)


class _ProgressEstimator:
    """Reports overall progress, extrapolating the total size from the groups seen so far."""

    def __init__(self, before: list[Group], progress: Progress):
        self._done, self._progress = sum(group.bytes for group in before), progress

    def __call__(self, group: Group, done: int) -> None:
        self._progress(self._done + done, (self._done + group.bytes) * SLOTS // (group.last + 1))


def _download_snapshot(store: Store, slot: int, folder: Path, progress: _ProgressEstimator) -> Group:
    """Download the snapshot of the slot's group. Start over if its leader changes during the transfer."""
    writes = store.ask(slot, "BACKUP", "BEGIN", slot)
    for place in store.attempts(slot):
        try:
            connection = store.at(place)
            while (opened := connection.ask("BACKUP", "OPEN", slot, writes)) is None:
                time.sleep(LOOK_SECONDS)
            number, *fields = opened
            group = Group(f"{number}.copy", *fields)
            _download_file(connection, folder / group.file, group, progress)
        except ReplyError as error:
            if not str(error).startswith(PASSING):
                raise
        except ConnectionError:
            store.lose(place)
        else:
            return group
    raise AssertionError


def _download_file(connection: Connection, file: Path, group: Group, progress: _ProgressEstimator) -> None:
    done = 0
    with durable.replacing(file) as writer:
        while done < group.bytes:
            done += writer.write(connection.ask("BACKUP", "READ", done, CHUNK_BYTES))
            progress(group, done)
