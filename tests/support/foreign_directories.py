"""Data directories of other programs, and a way to show that they were not touched."""

from pathlib import Path

import plyvel


def fingerprint(directory: Path) -> dict[Path, tuple[int, bytes]]:
    """Return the modification time and content of everything in `directory`, including the directory itself."""
    paths = [directory, *directory.rglob("*")]
    return {path: (path.stat().st_mtime_ns, path.read_bytes() if path.is_file() else b"") for path in paths}


def make_leveldb(directory: Path) -> Path:
    with plyvel.DB(str(directory), create_if_missing=True) as db:
        db.put(b"in a table", b"1")
        db.compact_range()
        db.put(b"in the log", b"2")
    return directory
