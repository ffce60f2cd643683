"""Recognizes the format of a data directory, so that fastcore never writes into a directory of another format.

Directories are only listed and read. Nothing is created or locked.
"""

import enum
import errno
import os
import re
from pathlib import Path

__all__ = ["Format", "identify", "is_empty", "require"]

AnyPath = str | bytes | os.PathLike[str] | os.PathLike[bytes]


class Format(enum.Enum):
    """The kind of data in a directory. Each value is a description for use in error messages."""

    STORE = "a fastcore.lsm store, as used by `fastcore tasks` and `fastcore store`"
    STORE_BACKUPS = "backups made by `fastcore store backup`"
    INCOMPLETE_RESTORE = "an unfinished `fastcore store restore`"
    LOG = "a fastcore write-ahead log"
    KV = "the data of a `fastcore kv` node"
    KV_BACKUP = "a backup made by `fastcore kv backup`"
    DOCUMENTS = "the Yjs documents of `fastcore realtime`"
    LEVELDB = "a LevelDB database"
    ROCKSDB = "a RocksDB database"
    REDIS = "Redis data"
    POSTGRESQL = "a PostgreSQL database cluster"
    UNRELATED = "unrelated files"


# Names of files that may occur in any data directory, such as settings, logs and locks. A directory that contains only
# such files is treated as holding no data.
NEUTRAL = re.compile(
    r"""
    \..* | lost\+found                                                       # of file systems and tools
    | .*\.(ya?ml|json|toml|ini|conf|env|secret|pem|crt|key|pid)              # settings of a service
    | logs? | (?!\d+\.log).*\.(log|out|err)([.-].*)?                         # its logs; 000003.log is LevelDB's
    | LOCK | wal\.lock | (next|spare|ballast)\.tmp                           # of an interrupted first start
    | CURRENT(\.new)? | MANIFEST-\d+ | cluster\.json\.new
    """,
    re.VERBOSE,
)
LOG_FILE = r"[0-9a-f]{16}\.wal|wal\.state"
# The name and the first bytes of a file by which another program's data is recognized. The first match applies.
FOREIGN_FILES = (
    (Format.POSTGRESQL, "PG_VERSION", b""),
    (Format.ROCKSDB, r"IDENTITY|OPTIONS-\d+", b""),
    (Format.LEVELDB, "CURRENT", rb"MANIFEST-\d+\n"),
    (Format.LEVELDB, r"\d{6,}\.(ldb|sst)", b""),
    (Format.REDIS, r".*\.(rdb|aof)|appendonlydir", b""),
)
FIRST_SEGMENT = "0000000000000000.wal"
FIRST_RECORD = slice(32, 48)  # The byte range of the first record's header in a write-ahead log segment.
HEAD_BYTES = 64
# The subdirectory in which `fastcore store restore` collects files before it moves them into the data directory.
RESTORING = "restore.incomplete"


def identify(path: AnyPath) -> Format | None:
    """Detect from its files what kind of data the directory `path` holds. Return None if it is missing or has no data.

    A fastcore data directory is recognized even if some of its files are missing or unrelated files were added.
    """
    directory = Path(os.fsdecode(path))
    names = _list_names(directory)

    def has(pattern: str, content: bytes = b"") -> bool:
        """Return whether an entry's name matches `pattern` and, if `content` is given, its first bytes match that."""
        matching = (directory / name for name in names if re.fullmatch(pattern, name))
        return any(not content or re.match(content, _read_head(file)) for file in matching)

    # The first test that matches decides. Formats share some file names, so the more specific tests come first.
    if has(r"backup\.json") and has(r"\d+\.(copy|resp)"):
        return Format.KV_BACKUP
    if RESTORING in names and "CURRENT" not in names and _list_names(directory / RESTORING):
        return Format.INCOMPLETE_RESTORE
    if has(r"MANIFEST-\d+", b"fcman") or has("CURRENT", rb"MANIFEST-\d+ [0-9a-f]{8}\n") or has(r"\d{6,}\.tbl"):
        return Format.STORE
    has_snapshots = has(r"\d+-[0-9a-f]{16}\.copy|(snapshot-\d+|available)\.expected")
    if has_snapshots or has(r"repair-backup-\d+|repair\.pending"):
        return Format.KV
    if has("node", rb"[0-9a-f]{40}\Z") or has(r"cluster\.json", rb'\{"node":'):
        return Format.KV
    if has(r"node|cluster\.json|available") and has(r"wal\.lock"):
        return Format.KV
    if has(LOG_FILE):
        return Format.STORE if has("LOCK") else Format.LOG
    if has(r"collab\.(sqlite(-wal|-shm)?|lock)"):
        return Format.DOCUMENTS
    for found, pattern, content in FOREIGN_FILES:
        if has(pattern, content):
            return found
    if has("tables") and (has("LOCK") or any(directory.glob("[1-9]*/backup.json"))):
        return Format.STORE_BACKUPS
    return None if all(NEUTRAL.fullmatch(name) for name in names) else Format.UNRELATED


def require(path: AnyPath, expected: Format, error: type[OSError] = OSError) -> None:
    """Check that the directory at `path` has the `expected` format or holds no data.

    Otherwise, raise an exception of class `error` whose message describes what the directory contains.
    """
    found = identify(path)
    if found is None or found is expected:
        return
    directory = Path(os.fsdecode(path))
    advice = "Use another directory"
    if found is Format.INCOMPLETE_RESTORE:
        advice = "Wait for the restore or, if it was interrupted, run the restore again"
    if (found, expected) == (Format.LOG, Format.KV):
        # A new KV node creates its write-ahead log before its other files. A directory with only an empty log can
        # therefore be left by an interrupted first start, and is safe to use.
        if _is_empty_log(directory):
            return
        advice += ". If a node wrote this log, create an empty file `node` there and run `fastcore kv repair`"
    contents = found.value
    if found is Format.UNRELATED:
        names = [name for name in _list_names(directory) if not NEUTRAL.fullmatch(name)]
        example = min(names, default="")
        contents += f" such as {example!r}"
    message = f"this directory contains {contents}, not {expected.value}; nothing was changed. {advice}"
    raise error(errno.EBADMSG, message, os.fsdecode(path))


def is_empty(directory: Path, ignore: str = "") -> bool:
    """Return whether `directory` is empty, ignoring `lost+found` and hidden files, which a new volume may contain.

    Args:
        ignore: An additional file name to ignore.
    """
    return all(entry.name in ("lost+found", ignore) or entry.name.startswith(".") for entry in directory.iterdir())


def _is_empty_log(directory: Path) -> bool:
    header = _read_head(directory / FIRST_SEGMENT)[FIRST_RECORD]
    return bool(header) and not any(header)


def _list_names(directory: Path) -> list[str]:
    try:
        return [entry.name for entry in directory.iterdir() if not entry.is_socket()]
    except FileNotFoundError, NotADirectoryError:
        return []


def _read_head(file: Path) -> bytes:
    try:
        if not file.is_file():
            return b""
        with file.open("rb") as reader:
            return reader.read(HEAD_BYTES)
    except FileNotFoundError:  # A running service deleted the file after it was listed.
        return b""
