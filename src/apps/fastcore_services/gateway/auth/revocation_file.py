"""Persists revocations, so that revoked credentials stay invalid after a restart.

Each line is a JSON object: {"mark": hex string, "at": Unix time, "until": Unix time}. A mark is a hash (see
`revocations.tag`), so the file contains no credentials. Each line is synced when it is appended. When most lines have
expired, the file is replaced with a compacted copy.
"""

import fcntl
import json
import logging
import os
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass
from pathlib import Path

from fastcore._internal import durable
from fastcore_services.common.config.referenced_files import describe_error, read_prefix
from fastcore_services.common.runtime.gitignore import make_ignored_directory
from fastcore_services.gateway.state_directory import state_directory

log = logging.getLogger("fastcore.gateway")

EXPIRED_LINES_MAX = 1000  # Number of expired lines to tolerate before compacting the file.
# Tolerance for comparing expiry times in the file with those in shared memory, which uses a different clock.
EXPIRY_SLACK_SECONDS = 1.0


@dataclass(frozen=True, slots=True)
class RevocationRecord:
    """A saved revocation: the hash of the revoked item, and the Unix times of revocation and expiry."""

    mark: str
    at: float
    until: float


class NotSavedError(Exception):
    """A revocation is enforced, but is not on disk. The arguments are the reason and its expiry in Unix time."""


class RevocationFile:
    """An append-only file of revocations that several processes can share. Methods raise OSError on I/O errors."""

    def __init__(self, path: str):
        self._path = Path(path)
        self._lock_path = self._path.parent / f".{self._path.name}.lock"

    def append(self, mark: bytes, at: float, until: float) -> None:
        """Append a revocation and sync it to disk.

        `mark` is the hash of the revoked item. `at` and `until` are the Unix times of revocation and expiry.
        """
        self.extend([RevocationRecord(mark.hex(), at, until)])

    def extend(self, records: Iterable[RevocationRecord]) -> None:
        """Append several revocations and sync them to disk."""
        with self._locked():
            durable.append_line(self._path, b"\n".join(map(_encode, records)))

    def load(self, now: float, enforced: Iterable[RevocationRecord] = ()) -> list[RevocationRecord]:
        """Return the revocations that have not expired at Unix time `now`, one per revoked token, token ID or subject.

        This succeeds even if the disk is full or read-only. An invalid line is logged and skipped, and stays in the
        file.

        Args:
            enforced: The revocations that are active in memory. Those missing from the file are appended to it, which
                happens when a reload enables the file for the first time.
        """
        try:
            with self._locked():
                lines = self._read_lines()
                records_by_line = dict(self._parse_lines(lines))
                live = unexpired(records_by_line.values(), now)
                obsolete_count = len(records_by_line) - len(live)
                if obsolete_count > max(EXPIRED_LINES_MAX, len(live)):
                    # Compact the file. The lines that could not be parsed stay in it.
                    kept = [text for number, text in enumerate(lines, 1) if number not in records_by_line]
                    kept += map(_encode, live)
                    durable.write(self._path, b"".join(text + b"\n" for text in kept))
                if missing := not_covered(enforced, live):
                    durable.append_line(self._path, b"\n".join(map(_encode, missing)))
        except OSError as error:
            records_by_line = dict(self._parse_lines(self._read_lines()))
            live = unexpired(records_by_line.values(), now)
            log.error(
                "auth.revocations: cannot update the revocation file: %s; new revocations may not be saved",
                describe_error(error),
            )
        return live

    def check(self) -> None:
        """Raise OSError if the revocation file is unreadable. A missing file is accepted if its directory exists."""
        self._read(1)

    def check_writable(self) -> None:
        """Raise OSError if the revocation file is not writable.

        The check does not create the file, because the caller may run as a different user than the workers.
        """
        for path in self._path, self._lock_path:
            with suppress(FileNotFoundError):
                path.open("r+b").close()  # Not durable: this only tests write permission, so no fsync is needed.
            # Not durable: this temporary file only tests permissions and free space, so it needs no fsync.
            with tempfile.TemporaryFile(dir=path.resolve().parent, buffering=0) as probe:
                probe.write(b"\n")

    def _read(self, size: int = -1) -> bytes:
        try:
            return read_prefix(str(self._path), size)
        except FileNotFoundError:
            target = self._path.resolve() if self._path.is_symlink() else self._path
            # A missing file means that nothing is revoked. But let stat() raise if the directory is missing too,
            # because the file may be on a volume that is not mounted.
            target.parent.stat()
            return b""

    def _read_lines(self) -> list[bytes]:
        return self._read().splitlines()

    def _parse_lines(self, lines: list[bytes]) -> Iterator[tuple[int, RevocationRecord]]:
        """Yield the valid lines with their numbers, and log the others."""
        for number, text in enumerate(lines, 1):
            try:
                record = RevocationRecord(**json.loads(text.decode()))
                # These two expressions only validate: they raise unless the mark is hex and the times are numbers.
                bytes.fromhex(record.mark)
                record.until - record.at
            except (ValueError, TypeError) as error:
                log.error("%s:%d: invalid revocation record: %s", self._path, number, error)
            else:
                yield number, record

    @contextmanager
    def _locked(self) -> Iterator[None]:
        """Hold an exclusive lock on the revocations, across processes.

        The lock is taken on a separate file, because compaction replaces the revocation file and would lose a lock on
        it.
        """
        # Not durable: a lock file has no contents, so it needs no fsync.
        with self._lock_path.open("wb") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            yield


def _encode(line: RevocationRecord) -> bytes:
    return json.dumps(asdict(line)).encode()


def not_covered(lines: Iterable[RevocationRecord], saved: list[RevocationRecord]) -> list[RevocationRecord]:
    """Return the `lines` that revoke more, or for longer, than `saved`, which has one record per revoked item."""
    by_mark = {line.mark: line for line in saved}
    uncovered = []
    for line in lines:
        old = by_mark.get(line.mark)
        if old is None or old.at < line.at or old.until + EXPIRY_SLACK_SECONDS < line.until:
            uncovered.append(line)
    return uncovered


def unexpired(lines: Iterable[RevocationRecord], now: float) -> list[RevocationRecord]:
    """Drop expired records, and merge the records of each revoked item, keeping the latest revocation and expiry
    times.
    """
    merged: dict[str, RevocationRecord] = {}
    for line in lines:
        if line.until > now:
            earlier = merged.get(line.mark, line)
            merged[line.mark] = RevocationRecord(line.mark, max(earlier.at, line.at), max(earlier.until, line.until))
    return list(merged.values())


class DefaultRevocationFile(RevocationFile):
    """The file in the state directory. The first revocation creates it, so most gateways need no writable directory."""

    def __init__(self) -> None:
        super().__init__(str(state_directory() / "revocations"))

    def exists(self) -> bool:
        """Return whether the file exists, or may exist in a state directory that this user cannot enter."""
        directory = self._path.parent
        if not os.access(directory, os.X_OK):
            return os.path.lexists(directory)
        return os.path.lexists(self._path)

    def extend(self, records: Iterable[RevocationRecord]) -> None:
        if not self.exists():
            make_ignored_directory(self._path.parent)
        super().extend(records)

    def load(self, now: float, enforced: Iterable[RevocationRecord] = ()) -> list[RevocationRecord]:
        return super().load(now, enforced) if self.exists() else []
