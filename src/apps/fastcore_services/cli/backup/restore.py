"""Restores a backup into a new directory for `fastcore up`.

The directory may be a mount point, so it cannot be replaced in one step. Everything is built in a subdirectory, and
then moved up. `fastcore up` does not start while that exists, and the next restore undoes the interrupted one.
"""

import contextlib
import shutil
from pathlib import Path

import msgspec

from fastcore._internal import directories, durable
from fastcore_client._shared.exits import FAILED, CommandError
from fastcore_services.cli import process_table
from fastcore_services.cli.backup.errors import reporting
from fastcore_services.cli.backup.manifest import CONFIG, STORES, VAR, Manifest, verify
from fastcore_services.cli.backup.stores import METHODS, copy_file
from fastcore_services.cli.up import layout
from fastcore_services.cli.up.files import RESTORING, TO_MOVE, Files
from fastcore_services.cli.up.layout import DESCRIPTIONS, Layout
from fastcore_services.common.runtime.gitignore import GITIGNORE
from fastcore_services.common.runtime.progress import Progress

RESTORED_CONFIG = "restored-config"
MOVED_NAMES = "names.json"
"""Lists what a restore is about to move into the directory, so that undoing it removes nothing else."""


def restore_backup(source: Path, directory: Path) -> tuple[Manifest, dict[Path, Path]]:
    """Verify the backup `source`, and restore it into `directory`. Raises CommandError, OSError or ValueError.

    Nothing is written outside `directory`. Returns the manifest, and where the restored files from elsewhere belong.
    """
    manifest = verify(source)
    is_new = not directory.exists()
    if not is_new and not (directory / RESTORING).exists() and not process_table.read(directory):
        _require_empty(directory)  # Taking the lock would already change the directory.
    with Files(directory).lock():
        _undo(directory)
        _require_empty(directory)
        try:
            staging = directory / RESTORING / VAR
            durable.make_directory(staging)
            moves = _restore_stores(source, manifest, staging) | _restore_files(source, manifest, staging)
            _move_up(staging, directory)
        except BaseException:
            with contextlib.suppress(OSError):
                _undo(directory)
                if is_new:
                    shutil.rmtree(directory)
            raise
    return manifest, {directory / path: original for path, original in moves.items()}


def _require_empty(directory: Path) -> None:
    if not directories.is_empty(directory, ignore=process_table.LOCK_NAME):
        raise CommandError(f"{directory} already has data; move it away, or choose another directory (--var)", FAILED)


def _restore_stores(source: Path, manifest: Manifest, staging: Path) -> dict[Path, Path]:
    """Restore the stores, and return the original paths of those that were outside the directory."""
    moves = {}
    for name, original in manifest.stores.items():
        path = Path(original)
        if path.is_absolute():
            path = Path(TO_MOVE, name)
            moves[path] = Path(original)
        durable.make_directory((staging / path).parent)
        with reporting(DESCRIPTIONS[name]), Progress(DESCRIPTIONS[name]) as progress:
            METHODS[name].restore(source / STORES / name, staging / path, progress)
    # This lets a backup before the first start find the stores.
    layout.write(staging, Layout(manifest.stores))
    return moves


def _restore_files(source: Path, manifest: Manifest, staging: Path) -> dict[Path, Path]:
    """Restore the secrets and config files, and return the paths of those elsewhere that are missing or differ."""
    for name in manifest.files_in(VAR):
        copy_file(source / VAR / name, staging / name)
    moves = {}
    for name in manifest.files_in(CONFIG):
        original = Path("/", name)
        if not _has_same_contents(original, source / CONFIG / name):
            copy_file(source / CONFIG / name, staging / RESTORED_CONFIG / name)
            moves[Path(RESTORED_CONFIG, name)] = original
    return moves


def _has_same_contents(first: Path, second: Path) -> bool:
    with contextlib.suppress(OSError):
        return first.is_file() and first.read_bytes() == second.read_bytes()
    return False


def _move_up(staging: Path, directory: Path) -> None:
    names = [entry.name for entry in staging.iterdir()]
    durable.write(directory / RESTORING / MOVED_NAMES, msgspec.json.encode(names))
    durable.create(directory / GITIGNORE, b"*\n", 0o666)
    for name in names:
        durable.rename(staging / name, directory / name)
    # This rename completes the restore. A removal would take several steps.
    finished = directory / f"{RESTORING}.done"
    durable.rename(directory / RESTORING, finished)
    shutil.rmtree(finished, ignore_errors=True)


def _undo(directory: Path) -> None:
    """Remove what an unfinished restore has written, if there is one."""
    marker = directory / RESTORING
    if not marker.exists():
        return
    listing = marker / MOVED_NAMES
    for name in msgspec.json.decode(listing.read_bytes(), type=list[str]) if listing.exists() else ():
        if (directory / name).is_dir():
            shutil.rmtree(directory / name)
        else:
            (directory / name).unlink(missing_ok=True)
    durable.sync(directory)
    shutil.rmtree(marker)
