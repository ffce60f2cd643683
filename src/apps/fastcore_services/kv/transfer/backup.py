"""Creates an online backup: an up-to-date replica of each Raft group writes a snapshot, which is then downloaded."""

import errno
import time
from pathlib import Path

from fastcore._internal import directories, durable
from fastcore_services.kv.transfer import leaderless
from fastcore_services.kv.transfer.client import SLOTS, Connection, StoreClient
from fastcore_services.kv.transfer.manifest import Backup, Progress, SnapshotFile, verify, write_manifest

CHUNK_BYTES = 256 << 10
POLL_SECONDS = 0.05


def create_backup(store: StoreClient, directory: Path, progress: Progress = lambda done, total: None) -> Backup:
    """Back up `store` into `directory`, which must be absent or empty. Raises OSError and ReplyError."""
    durable.make_directory(directory)
    if not directories.is_empty(directory):
        raise FileExistsError(
            errno.EEXIST, "the directory is not empty; use a new directory for each backup", str(directory)
        )
    created = time.time()
    for first, _, _ in store.leaders:  # Start all snapshots now, so that the nodes write them in parallel.
        store.execute(first, "BACKUP", "BEGIN", first)
    groups: list[SnapshotFile] = []
    slot = 0
    while slot < SLOTS:
        group = _download_snapshot(store, slot, directory, sum(group.bytes for group in groups), progress)
        groups.append(group)
        slot = group.last + 1
    backup = Backup(created, groups)

    def report_progress(done: int, fraction: float) -> None:
        estimated_bytes = int(done / fraction)
        progress(backup.bytes + done, backup.bytes + estimated_bytes)

    for number, (prefix, kind) in enumerate(leaderless.fetch_kinds(store).items()):
        backup.leaderless.append(leaderless.save(store, prefix, kind, directory / f"{number}.resp", report_progress))
    write_manifest(directory, backup)
    return verify(directory)


def _download_snapshot(store: StoreClient, slot: int, directory: Path, saved: int, progress: Progress) -> SnapshotFile:
    """Download the snapshot of the Raft group that owns `slot`, starting over on another node if one fails.

    `saved` is the size in bytes of the backup's earlier snapshots, which is used to report the overall progress.
    """

    def download(connection: Connection) -> SnapshotFile:
        # OPEN returns null until the node has a snapshot that includes the writes that BEGIN has counted.
        writes = connection.execute("BACKUP", "BEGIN", slot)
        while (opened := connection.execute("BACKUP", "OPEN", slot, writes)) is None:
            time.sleep(POLL_SECONDS)
        number, *fields = opened
        group = SnapshotFile(f"{number}.copy", *fields)
        # Extrapolate from the share of the hash slots that has been covered so far.
        covered_slots = group.last + 1
        estimated_total = (saved + group.bytes) * SLOTS // covered_slots
        done = 0
        with durable.replacing(directory / group.file) as writer:
            while done < group.bytes:
                done += writer.write(connection.execute("BACKUP", "READ", done, CHUNK_BYTES))
                progress(saved + done, estimated_total)
        return group

    return store.run(slot, download)
