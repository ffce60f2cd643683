"""The data directory under repair: its format, its lock, and the replacement of its files.

New files are prepared in STAGING. Renaming it to PENDING commits the repair. The old files are then moved to a backup
directory and the new ones into place. A node refuses to start while PENDING exists, and the next repair completes it.
"""

import contextlib
import errno
import json
import re
import shlex
import shutil
from collections.abc import Iterable, Iterator
from pathlib import Path

from fastcore._internal import directories, durable
from fastcore.disk import Disk
from fastcore_services.kv.cluster import node_record

STAGING = "repair.staging"
PENDING = "repair.pending"
MANIFEST = "manifest.json"
BACKUP = "repair-backup-"
LOCK = "wal.lock"
LEADERLESS = "available"
LEADERLESS_MARKER = "available.expected"
SNAPSHOT = re.compile(r"(\d+)-([0-9a-f]{16})\.copy")
SNAPSHOT_MARKER = re.compile(r"snapshot-(\d+)\.expected")
SNAPSHOT_MAGIC = b"fckvcop3"
SEGMENT = re.compile(r"[0-9a-f]{16}\.wal")
PREALLOCATED = ("ballast.tmp", "spare.tmp", "next.tmp")
"""Preallocated files that hold no data. The write-ahead log recreates them, so a repair does not back them up."""


class RepairError(Exception):
    """The repair was refused or could not finish. The data has not been changed."""


def repair_command(path: Path | str, flags: str = "") -> str:
    """Return the `fastcore kv repair` command line for `path`, quoted for use in a message."""
    return f"`fastcore kv repair --data {shlex.quote(str(Path(path).absolute()))} {flags}".rstrip() + "`"


def check_no_pending_repair(path: Path) -> None:
    """Raise OSError if an interrupted repair has left a mixture of old and new files in the data directory."""
    if (path / PENDING).exists():
        raise OSError(
            errno.EILSEQ,
            "a conversion or a repair was interrupted and left a mixture of old and new files in the data directory",
        )


def names_matching(path: Path, pattern: re.Pattern[str]) -> list[re.Match[str]]:
    """Return the match for each file in `path` whose whole name matches `pattern`, sorted by name."""
    matches = [pattern.fullmatch(file.name) for file in sorted(path.iterdir())]
    return [match for match in matches if match]


def data_files(path: Path) -> list[str]:
    """Return the names of the write-ahead log, snapshot and node identity files in the data directory `path`."""
    names = []
    for pattern in (SEGMENT, SNAPSHOT, SNAPSHOT_MARKER):
        names += [match[0] for match in names_matching(path, pattern)]
    fixed = ("wal.state", node_record.SERVER_ID_FILE, node_record.NAME, *PREALLOCATED)
    return names + [name for name in fixed if (path / name).exists()]


def check_format(path: Path) -> None:
    """Raise RepairError if `path` is not a key-value data directory, or has a snapshot in another release's format."""
    found = directories.identify(path)
    if found is not directories.Format.KV:
        contents = found.value if found else "no data"
        raise RepairError(f"this is not the data directory of a key-value node; it contains {contents}")
    try:
        check_snapshot_versions(path)
    except OSError as error:
        if error.errno == errno.ENOTSUP:
            raise RepairError(error.strerror) from None
        raise


def check_snapshot_versions(path: Path) -> None:
    """Raise OSError if a snapshot in `path` has the format of another version. The server would call it corrupt."""
    for match in names_matching(path, SNAPSHOT):
        # The worker that still owns the directory during a reload may delete a snapshot.
        with contextlib.suppress(FileNotFoundError), (path / match[0]).open("rb") as file:
            magic = file.read(len(SNAPSHOT_MAGIC))
            # The last byte of the magic is the format's version.
            if magic != SNAPSHOT_MAGIC and magic[:-1] == SNAPSHOT_MAGIC[:-1]:
                raise OSError(errno.ENOTSUP, node_record.OTHER_FORMAT.format(match[0]))


@contextlib.contextmanager
def locked(path: Path, create: bool) -> Iterator[None]:
    """Lock the data directory against nodes and other repairs. Raises RepairError if it is in use.

    If the lock file is missing and `create` is false, the directory is assumed to be unused and is not locked.
    """
    with contextlib.ExitStack() as stack:
        if create or (path / LOCK).exists():
            try:
                disk = stack.enter_context(Disk(path, create=False))
                stack.enter_context(disk.lock(LOCK))
            except BlockingIOError:
                raise RepairError("the data directory is in use by another process; stop the node first") from None
        yield


@contextlib.contextmanager
def staging(path: Path) -> Iterator[Path]:
    """Yield an empty temporary directory, inside the data directory `path`, in which to write repaired files.

    Call `commit` within the `with` block to install the files. Otherwise they are deleted when the block ends.
    """
    shutil.rmtree(path / STAGING, ignore_errors=True)
    (path / STAGING).mkdir(0o700)  # Not durable: the staging directory needs no fsync here, because `commit` syncs it.
    try:
        yield path / STAGING
    finally:
        shutil.rmtree(path / STAGING, ignore_errors=True)


def commit(path: Path, replaced: Iterable[str], prefix: str = BACKUP) -> Path:
    """Install the repaired files from the staging directory into the data directory `path`.

    The old files named in `replaced` are moved to a new backup directory, whose name starts with `prefix` and whose
    path is returned.
    """
    number = 1
    while (path / f"{prefix}{number}").exists():
        number += 1
    backup = f"{prefix}{number}"
    for file in (path / STAGING).rglob("*"):
        durable.sync(file)
    durable.write(path / STAGING / MANIFEST, json.dumps({"backup": backup, "replaced": list(replaced)}).encode())
    # This rename is the commit point. After it, an interrupted repair is completed instead of discarded.
    durable.rename(path / STAGING, path / PENDING)
    complete(path)
    return path / backup


def _read_manifest(file: Path) -> tuple[str, list[str]]:
    """Return the names of the backup directory and of the replaced files. Raises RepairError if any is a path."""
    with contextlib.suppress(ValueError, KeyError, TypeError):
        manifest = json.loads(file.read_text())
        backup = manifest["backup"]
        replaced = list(manifest["replaced"])
        if all(re.fullmatch(r"\w[\w.-]*", name) for name in (backup, *replaced)):
            return backup, replaced
    raise RepairError(f"{PENDING}/{MANIFEST} is invalid: it must name only files in the data directory")


def complete(path: Path) -> None:
    """Move the replaced files to the backup directory, and the repaired files from `repair.pending` into `path`.

    This is the last step of `commit`. It is idempotent, so it can be run again after a crash.
    """
    pending = path / PENDING
    # The manifest is removed once the old files are gone, so that a second run cannot take new files for old ones.
    if (pending / MANIFEST).exists():
        backup_name, replaced = _read_manifest(pending / MANIFEST)
        backup = path / backup_name
        backup.mkdir(0o700, exist_ok=True)
        for name in replaced:
            if name in PREALLOCATED:
                (path / name).unlink(missing_ok=True)
            elif not (backup / name).exists():
                (path / name).rename(backup / name)
        durable.sync(backup)
        durable.sync(path)
        durable.remove(pending / MANIFEST)
    for file in list(pending.iterdir()):
        file.rename(path / file.name)
    durable.sync(path)
    pending.rmdir()
    durable.sync(path)
