"""Creates a backup of the directory of `fastcore up`, whether or not that is running."""

import contextlib
import shutil
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

from fastcore._internal import directories, durable
from fastcore_client._shared.exits import FAILED, NO_INPUT, NO_PERMISSION, CommandError
from fastcore_services.cli import process_table
from fastcore_services.cli.backup import manifest
from fastcore_services.cli.backup.errors import reporting
from fastcore_services.cli.backup.manifest import CONFIG, STORES, VAR, Manifest
from fastcore_services.cli.backup.stores import METHODS, Source, copy_file
from fastcore_services.cli.directory_owner import find_other_owner
from fastcore_services.cli.up import layout
from fastcore_services.cli.up.files import TO_MOVE, Files
from fastcore_services.cli.up.layout import DESCRIPTIONS, Layout, StoreName
from fastcore_services.common.runtime.gitignore import GITIGNORE
from fastcore_services.common.runtime.progress import Progress

# Secrets, the gateway's config with the copy that reveals edits, and usage that a stopped gateway could not store.
COPIED = "*.secret", "gateway.yaml", "gateway.generated", "gateway/usage-*"
# `fastcore up` and the gateway create these again, or do not need them.
RECREATED = {
    "env",
    TO_MOVE,
    f"gateway/{GITIGNORE}",
    layout.FILE_NAME,
    process_table.FILE_NAME,
    process_table.LOCK_NAME,
    "lost+found",
}
ALWAYS_OMITTED = (
    "your application's own database and files",
    "settings in environment variables and flags",
    "the history and presence of real-time channels",
)


def create_backup(directory: Path, destination: Path) -> Manifest:
    """Back up `directory` into `destination`, which is new or empty. Raises CommandError, OSError or ValueError."""
    if not (directory / "control.secret").exists():
        raise CommandError(f"`fastcore up` has never run in {directory}; pass its --var", NO_INPUT)
    Files(directory).refuse_unfinished_restore()
    created = datetime.now(UTC).isoformat(timespec="seconds")
    is_running = bool(process_table.read(directory))
    # The lock keeps `fastcore up` from starting while this process has its stores open.
    with contextlib.nullcontext() if is_running else Files(directory).lock(), _filling(destination):
        found = layout.read(directory)
        stores = _back_up_stores(directory, found, destination / STORES, is_running)
        copied = _copy_files(directory, found, destination)
        omitted = [f"{DESCRIPTIONS[name]}, {where}" for name, where in found.remote.items()]
        omitted += _find_foreign_entries(directory, [*found.stores.values(), *copied], destination)
        files = [
            str(path.relative_to(destination))
            for part in (STORES, VAR, CONFIG)
            for path in sorted((destination / part).rglob("*"))
            if path.is_file()
        ]
        result = Manifest(created, stores, [*omitted, *ALWAYS_OMITTED], manifest.checksums(destination, files))
        manifest.write(destination, result)
    return result


@contextlib.contextmanager
def _filling(destination: Path) -> Iterator[None]:
    """Prepare a private directory for the block, and remove what the block has written if it fails."""
    is_new = not destination.exists()
    if is_new:
        destination.mkdir(0o700)  # A missing parent is an error, because it can be a volume that is not mounted.
    elif not directories.is_empty(destination):
        raise CommandError(f"{destination} is not empty; use a new directory for each backup", FAILED)
    destination.chmod(0o700)
    (destination / STORES).mkdir(0o700)  # This fails if another backup has just begun here.
    try:
        durable.make_directory(destination / STORES)
        durable.create(destination / GITIGNORE, b"*\n")
        yield
    except BaseException:
        (destination / manifest.FILE_NAME).unlink(missing_ok=True)
        for path in [destination] if is_new else [destination / part for part in (STORES, VAR, CONFIG)]:
            shutil.rmtree(path, ignore_errors=True)
        raise


def _back_up_stores(directory: Path, found: Layout, target: Path, is_running: bool) -> dict[StoreName, str]:
    """Back up each store that exists, and return their paths."""
    stores: dict[StoreName, str] = {}
    for name, description in DESCRIPTIONS.items():
        if name not in found.stores:
            continue
        method = METHODS[name]
        source = Source(directory / found.stores[name], found.endpoints.get(name), is_running)
        if method.is_created_lazily and not source.path.exists():
            continue
        if not is_running and find_other_owner(source.path):
            # Opening the store creates files, which its service could not open if they were root's.
            message = f"{source.path} belongs to its service's own user; back it up while `fastcore up` runs"
            raise CommandError(message, NO_PERMISSION)
        with reporting(description), Progress(description) as progress:
            method.back_up(source, target / name, progress)
        # A directory without files has no entry in the manifest, and would not survive every way to copy a backup.
        if (target / name).is_file() or any(path.is_file() for path in (target / name).rglob("*")):
            stores[name] = found.stores[name]
    return stores


def _copy_files(directory: Path, found: Layout, destination: Path) -> set[str]:
    """Copy the secrets and config files, and return their paths in the form of a `Layout`."""
    names = {str(path.relative_to(directory)) for pattern in COPIED for path in directory.glob(pattern)}
    names.update(found.config_files)
    for name in names:
        part = CONFIG if Path(name).is_absolute() else VAR
        copy_file(directory / name, destination / part / name.lstrip("/"))
    return names


def _find_foreign_entries(directory: Path, held: list[str], destination: Path) -> Iterator[str]:
    """Describe the entries of `directory` that are not ours. A plain copy of a database in use would be worthless."""
    known = {directory / name for name in (*held, *RECREATED, layout.locate(destination, directory))}
    known |= {Path(f"{path}{suffix}") for path in known for suffix in ("-wal", "-shm")}  # These belong to SQLite.
    parents = {parent for path in known for parent in path.parents}
    pending = [directory]
    while pending:
        for entry in sorted(pending.pop().iterdir()):
            if entry in known or entry.name.startswith("."):
                continue
            if entry in parents:
                pending.append(entry)
            else:
                yield f"{entry}, which the services do not use"
