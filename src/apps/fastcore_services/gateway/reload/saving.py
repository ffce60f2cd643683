"""Writes a configuration from the API or the history to the config file and the files that it includes."""

from pathlib import Path

from fastcore._internal import durable
from fastcore_services.common.config.referenced_files import LISTING, files_of


def contents_to_save(file: Path, text: str, included: dict[str, bytes]) -> dict[Path, bytes | None]:
    """Return what to write so that the config file has `text` and includes exactly `included`. None removes a file."""
    contents: dict[Path, bytes | None] = {}
    for name, data in included.items():
        if not name.startswith(LISTING):
            contents[Path(name).resolve()] = data
            continue
        # This name is a listing, which stands for the pattern of an include.
        # A file that matches the pattern now, but is not in `included`, is renamed so that it is no longer included.
        for added in set(files_of(name)) - included.keys():
            contents[Path(f"{added}.removed")] = Path(added).read_bytes()
            contents[Path(added)] = None
    return contents | {file: text.encode()}


def write_changed(contents: dict[Path, bytes | None]) -> None:
    """Give each file its `contents`, unless it already has them. None removes the file."""
    for file, data in contents.items():
        if data is None:
            file.unlink(missing_ok=True)
            durable.sync(file.parent)
        elif read_if_exists(file) != data:
            durable.write(file, data)


def read_if_exists(file: Path) -> bytes | None:
    return file.read_bytes() if file.exists() else None
