"""The manifest of a backup. It is written last, so a directory without one is not a backup.

manifest.json    The checksums of all other files, and of itself.
stores/NAME      The backup of one store, in the format of its service.
var/PATH         A secret or a config file from the directory of `fastcore up`.
config/PATH      A config file from elsewhere, under its absolute path.
"""

import hashlib
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path, PurePosixPath

import msgspec

from fastcore._internal import durable
from fastcore_client._shared.exits import FAILED, NO_INPUT, CommandError
from fastcore_services.cli.up.layout import StoreName
from fastcore_services.common.runtime.progress import Progress

FORMAT = 1
FILE_NAME = "manifest.json"
STORES = "stores"
VAR = "var"
CONFIG = "config"
CHUNK_BYTES = 1 << 20


class Manifest(msgspec.Struct):
    """The contents of a backup."""

    created: str
    """When the backup began, in RFC 3339 format."""
    stores: dict[StoreName, str]
    """The path that each store had, as in a `Layout`."""
    omitted: list[str]
    """Describes the data that the backup does not hold."""
    files: dict[str, str]
    """The SHA-256 of each file, by its path in the backup."""

    def files_in(self, directory: str) -> Iterator[PurePosixPath]:
        """Yield the paths of the files under `directory`, relative to it."""
        for path in map(PurePosixPath, self.files):
            if path.is_relative_to(directory):
                yield path.relative_to(directory)


class _Envelope(msgspec.Struct):
    format: int
    sha256: str
    backup: msgspec.Raw


def checksums(directory: Path, names: Iterable[str]) -> dict[str, str]:
    """Return the SHA-256 of the files `names` in `directory`, and show the progress. Raises OSError."""
    sizes = {name: (directory / name).stat().st_size for name in names}
    total = sum(sizes.values())
    done = 0
    with Progress("checksums") as progress:

        def count(size: int) -> None:
            nonlocal done
            done += size
            progress(done, total)

        return {name: _checksum(directory / name, count) for name in sizes}


def _checksum(path: Path, count: Callable[[int], None]) -> str:
    digest = hashlib.sha256()
    with path.open("rb") as file:
        while chunk := file.read(CHUNK_BYTES):
            digest.update(chunk)
            count(len(chunk))
    return digest.hexdigest()


def write(directory: Path, manifest: Manifest) -> None:
    """Mark the backup as complete. Its other files must have been synced. Raises OSError."""
    content = msgspec.json.format(msgspec.json.encode(manifest))
    envelope = _Envelope(FORMAT, hashlib.sha256(content).hexdigest(), msgspec.Raw(content))
    durable.write(directory / FILE_NAME, msgspec.json.encode(envelope) + b"\n")


def verify(directory: Path) -> Manifest:
    """Check every file of a backup, and return its manifest. Raises CommandError or OSError."""
    manifest = _read(directory)
    for name in manifest.files:
        if not (directory / name).is_file():
            raise _damaged(directory, f"{name} is missing")
    for name, checksum in checksums(directory, manifest.files).items():
        if checksum != manifest.files[name]:
            raise _damaged(directory, f"the checksum of {name} does not match")
    return manifest


def _read(directory: Path) -> Manifest:
    try:
        envelope = msgspec.json.decode((directory / FILE_NAME).read_bytes(), type=_Envelope)
        if envelope.format != FORMAT:
            raise CommandError(f"{directory}: another version of fastcore has made this backup; use that one", FAILED)
        if hashlib.sha256(envelope.backup).hexdigest() != envelope.sha256:
            raise _damaged(directory, f"the checksum of {FILE_NAME} does not match")
        manifest = msgspec.json.decode(envelope.backup, type=Manifest)
    except FileNotFoundError, NotADirectoryError:
        reason = f"there is no backup here, or it is incomplete: {FILE_NAME} is missing"
        raise CommandError(f"{directory}: {reason}", NO_INPUT) from None
    except ValueError as error:
        raise _damaged(directory, f"{FILE_NAME} is invalid: {error}") from None
    # A restore must not write outside its directory.
    for path in map(PurePosixPath, (*manifest.files, *manifest.stores.values())):
        if ".." in path.parts or (path.is_absolute() and str(path) in manifest.files):
            raise _damaged(directory, f"the path {path} leads out of the backup")
    return manifest


def _damaged(directory: Path, reason: str) -> CommandError:
    return CommandError(f"{directory}: the backup is damaged: {reason}", FAILED)
