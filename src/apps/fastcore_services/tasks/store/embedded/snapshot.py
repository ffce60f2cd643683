"""The format in which a running broker streams a snapshot of its embedded store.

The stream starts with one line of JSON that lists the files of a checkpoint. Each file's content follows, and then its
SHA-256 digest.
"""

import contextlib
import errno
import hashlib
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Annotated, BinaryIO, Protocol

import msgspec
from msgspec import Meta, Struct

from fastcore import lsm
from fastcore.lsm.backup import CHECKPOINT
from fastcore_services.common.runtime.threads import in_thread
from fastcore_services.tasks.store.embedded.database import RESTORED, Database

CHUNK_BYTES = 1 << 20
LISTING_BYTES_MAX = 16 << 20
DIGEST_BYTES = hashlib.sha256().digest_size


class _File(Struct):
    name: Annotated[str, Meta(pattern=r"\A\w[\w.-]*\Z")]
    bytes: Annotated[int, Meta(ge=0)]
    modified_ns: Annotated[int, Meta(ge=0)]
    """Backups recognize the tables that they already have partly by this time."""


class _Reader(Protocol):
    def read(self, size: int, /) -> bytes: ...

    def readline(self, limit: int, /) -> bytes: ...


class Snapshot:
    """A point-in-time copy of the store, which yields the stream when it is iterated. Disk I/O runs in threads.

    The files are open but already deleted, so their space is freed by `close`, and also if the broker is killed. Only
    one snapshot of a store may be in construction at a time.

    Raises:
        OSError, RejectedError, StoreUnavailableError: The checkpoint cannot be written.
    """

    def __init__(self, db: Database):
        assert db.store.path is not None
        self.is_closed = False
        self._files: list[tuple[_File, BinaryIO]] = []
        # Set the marker only while the checkpoint is written, so that the copy has it and this store does not. However
        # the copy is restored, the marker makes it skip the fencing tokens that this store issues later.
        db.put(db.meta, RESTORED, b"")
        try:
            in_thread(self._open_checkpoint, db.store, Path(os.fsdecode(db.store.path)) / CHECKPOINT)
        finally:
            db.delete(db.meta, RESTORED)
        db.sync()
        self._listing = msgspec.json.encode([entry for entry, _ in self._files]) + b"\n"
        self.size = len(self._listing) + sum(entry.bytes + DIGEST_BYTES for entry, _ in self._files)
        """The length of the stream in bytes."""

    def _open_checkpoint(self, store: lsm.Store, directory: Path) -> None:
        """Write a checkpoint to `directory`, open its files, and delete them, so that only the open files remain."""
        shutil.rmtree(directory, ignore_errors=True)  # A crash may have left one.
        try:
            store.checkpoint(directory)
            with contextlib.ExitStack() as stack:
                for path in sorted(directory.iterdir()):
                    status = path.stat()
                    entry = _File(path.name, status.st_size, status.st_mtime_ns)
                    self._files.append((entry, stack.enter_context(path.open("rb"))))
                stack.pop_all()  # The files stay open, unless opening one of them has failed.
        finally:
            shutil.rmtree(directory, ignore_errors=True)

    def __iter__(self) -> Iterator[bytes]:
        yield self._listing
        for _, file in self._files:
            digest = hashlib.sha256()
            while chunk := in_thread(_read_chunk, file, digest.update):
                yield chunk
            yield digest.digest()

    def close(self) -> None:
        self.is_closed = True
        for _, file in self._files:
            file.close()


def _read_chunk(file: BinaryIO, on_read: Callable[[bytes], None]) -> bytes:
    chunk = file.read(CHUNK_BYTES)
    on_read(chunk)
    return chunk


def receive(stream: _Reader, directory: Path, progress: Callable[[int, int], object]) -> None:
    """Write the files of a streamed snapshot to `directory`. Raises CorruptionError if it is damaged or truncated."""
    try:
        files = msgspec.json.decode(stream.readline(LISTING_BYTES_MAX), type=list[_File])
    except msgspec.DecodeError as error:
        raise _damaged(f"its list of files is invalid: {error}") from None
    received_bytes = 0
    total = sum(entry.bytes for entry in files)
    for entry in files:
        digest = hashlib.sha256()
        remaining = entry.bytes
        # Not durable: the files are temporary, and the backup syncs its own copies.
        with (directory / entry.name).open("wb") as file:
            while remaining:
                chunk = stream.read(min(remaining, CHUNK_BYTES))
                if not chunk:
                    break
                file.write(chunk)
                digest.update(chunk)
                received_bytes += len(chunk)
                remaining -= len(chunk)
                progress(received_bytes, total)
        sent_digest = b"" if remaining else stream.read(DIGEST_BYTES)
        if len(sent_digest) < DIGEST_BYTES:
            raise _damaged(f"the connection closed in the middle of {entry.name}")
        if sent_digest != digest.digest():
            raise _damaged(f"the checksum of {entry.name} does not match")
        os.utime(directory / entry.name, ns=(entry.modified_ns, entry.modified_ns))


def _damaged(reason: str) -> lsm.CorruptionError:
    return lsm.CorruptionError(errno.EBADMSG, f"the snapshot was not received intact: {reason}; run the backup again")
