"""Reads the files that entries of `routes` include, and inserts their routes into the parsed config file."""

import os
from pathlib import Path as FilePath
from typing import Any

from fastcore_services.common.config import yaml_source
from fastcore_services.common.config.damage import find_damage
from fastcore_services.common.config.loader import Loaded, without_extensions
from fastcore_services.common.config.referenced_files import (
    LISTING,
    describe_error,
    file_version,
    read_prefix,
    root_reader,
)
from fastcore_services.common.config.yaml_source import Bounds, Path
from fastcore_services.common.process.privileges import find_writable

SUFFIXES = (".yaml", ".yml", ".json")
DEPTH_MAX = 8  # Of groups and includes together.
FILES_MAX = 10_000


def _normalized(path: FilePath) -> FilePath:
    """Return `path` without `..` segments. Unlike `resolve`, this does not follow symbolic links."""
    return FilePath(os.path.normpath(path))


class Includes:
    """Turns each entry with `include` into a group, whose `routes` are the contents of the files.

    The files and their listings are recorded in `loaded.included`, and the listings' versions in `loaded.versions`.
    """

    def __init__(self, loaded: Loaded[Any]):
        self._loaded = loaded
        self._document = loaded.document
        self._bytes = 0
        self._files = 0
        self._values = 0

    def insert(self) -> None:
        data = self._document.data
        if isinstance(data, dict) and "routes" in data:
            data["routes"] = self._entries(data["routes"], ("routes",), (os.path.normpath(self._document.file),))

    def _entries(self, entries: Any, at: Path, files: tuple[str, ...]) -> Any:
        if not isinstance(entries, list):
            return entries
        return [self._entry(entry, (*at, index), files) for index, entry in enumerate(entries)]

    def _entry(self, entry: Any, at: Path, include_chain: tuple[str, ...]) -> Any:
        """Return `entry` with its includes resolved. `include_chain` lists the files that lead to it."""
        # Only a group can include files. One that is nested too deeply is left for the check of groups to report.
        if not isinstance(entry, dict) or not entry.keys() & {"routes", "include"} or len(at) > 2 * DEPTH_MAX:
            return entry
        members = self._entries(entry.get("routes", []), (*at, "routes"), include_chain)
        if "include" in entry and isinstance(members, list):
            try:
                for file in self._find(entry["include"], include_chain[-1]):
                    if file in include_chain:
                        raise ValueError(f"{file} must not include itself, directly or through other files")
                    for member in self._parse(file, (*at, "routes"), len(members)):
                        members.append(self._entry(member, (*at, "routes", len(members)), (*include_chain, file)))
            except (OSError, ValueError) as error:
                self._loaded.problems.append(self._loaded.problem((*at, "include"), describe_error(error)))
        return {key: value for key, value in entry.items() if key != "include"} | {"routes": members}

    def _find(self, pattern: Any, including: str) -> list[str]:
        """Return the files that match `pattern` in the file `including`. Raises ValueError if it is not allowed."""
        if not isinstance(pattern, str) or not pattern.endswith(SUFFIXES) or "${" in pattern:
            raise ValueError("include must be a path without references that ends with .yaml, .yml or .json")
        if self._document.file == "<text>":
            raise ValueError("include requires a config file, to whose directory it is relative")
        path = _normalized(FilePath(including).parent / pattern)
        # A caller of PUT /config must not be able to read other files through the error messages.
        root = _normalized(FilePath(self._document.file).absolute()).parent
        if not _normalized(path.absolute()).is_relative_to(root):
            raise ValueError(f"{pattern} must be in the directory of the main config file, or below it")
        if "*" in str(FilePath(pattern).parent):
            raise ValueError(f"{pattern} must have wildcards only in its file name")
        # This pseudo-file holds the names of the matching files, each followed by a NUL byte.
        listing = f"{LISTING}{path}"
        self._loaded.versions.setdefault(listing, file_version(listing))
        _verify_trusted(str(path.parent))
        names = self._read(listing).split(b"\0")[:-1]
        if not names and "*" not in path.name:
            raise ValueError(f"{path}: No such file or directory")
        return [os.fsdecode(name) for name in names]

    def _read(self, file: str) -> bytes:
        """Read and record an included file. Raises ValueError if all of them together exceed the limits."""
        self._files += 1
        bytes_max = Bounds().file_bytes
        bytes_left = max(0, bytes_max - self._bytes)
        data = read_prefix(file, bytes_left + 1)  # One byte more reveals that the file is too large.
        self._loaded.included[file] = data
        self._bytes += len(data)
        if self._bytes > bytes_max or self._files > FILES_MAX:
            raise ValueError(f"at most {FILES_MAX} files with a total of {bytes_max} bytes can be included")
        return data

    def _parse(self, file: str, at: Path, first: int) -> list[Any]:
        """Return the entries of `file`, and record their positions as those of the list `at` from index `first`."""
        _verify_trusted(file)
        try:
            text = self._read(file).decode()
        except UnicodeDecodeError as error:
            raise ValueError(f"{file} is not UTF-8 at byte {error.start}") from None
        document = yaml_source.parse(text, file, Bounds(values=Bounds().values - self._values))
        self._values += yaml_source.count_values(document.data, Bounds().values)
        # An empty file may have been truncated, and lack routes that protect a path.
        if document.data is None and not document.problems:
            raise ValueError(f"{file} must not be empty; write [] if it has no routes")
        if damage := find_damage(text):
            raise ValueError(f"{file}: {damage}")
        self._loaded.problems += document.problems
        if document.problems:
            return []
        is_list = isinstance(document.data, list)
        for path, position in document.positions.items():
            # A file with a single mapping counts as a list of one entry.
            path_in_list = path if is_list else (0, *path)
            if path_in_list:
                index, *inner = path_in_list
                self._document.positions[(*at, first + int(index), *inner)] = position
        return list(document.data) if is_list else [without_extensions(document.data)]


def _verify_trusted(path: str) -> None:
    # Root reads the files that the settings name, so the workers' user must not be able to write any settings.
    if not root_reader.get():
        return
    if writable := find_writable(path):
        raise ValueError(f"{path} cannot be included, because the workers' user can modify {writable}")
