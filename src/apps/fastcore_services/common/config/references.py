"""Expands `${NAME}`, `${NAME:-default}` and `${file:PATH}` in the values of a config file.

Expansion runs after the YAML is parsed and is not recursive, so an inserted value can neither add settings nor refer to
another file. `$${` stands for a literal `${`. Any other dollar sign, as in a password hash, has no special meaning.
"""

import os
import re
from collections.abc import Callable, Mapping
from typing import Any

from fastcore_services.common.config.base import Finding
from fastcore_services.common.config.referenced_files import describe_error, read
from fastcore_services.common.config.yaml_source import Bounds, Path

_REFERENCE = re.compile(
    r"\$\$\{|\$\{(?:(?P<name>[A-Za-z_]\w*)(?::-(?P<default>[^{}]*))?\}|file:(?P<file>[^{}]+)\})?", re.ASCII
)


class Expanded(str):
    """A string in which references have been replaced."""

    __slots__ = ("inserted", "template", "written")

    written: str
    """The text in the config file."""
    inserted: dict[str, str]
    """The values that came from variables or files, by their references. Defaults are not included."""
    template: str
    """The same text with the braces of inserted values doubled, so that they are not taken for placeholders."""


def join(*pieces: tuple[str, Callable[[str], str]]) -> str:
    """Concatenate strings, each after applying its function. The result remembers the references of all of them."""
    text = "".join(convert(piece) for piece, convert in pieces)
    if not any(isinstance(piece, Expanded) for piece, _ in pieces):
        return text
    joined = Expanded(text)
    # A plain string has no references, so it is its own written form and its own template.
    joined.written = "".join(getattr(piece, "written", piece) for piece, _ in pieces)
    joined.template = "".join(convert(getattr(piece, "template", piece)) for piece, convert in pieces)
    joined.inserted = {}
    for piece, _ in pieces:
        joined.inserted.update(getattr(piece, "inserted", {}))
    return joined


def file_reference(path: str | os.PathLike[str]) -> str:
    """Return the value of a setting that is read from the file `path`."""
    return f"${{file:{path}}}"


def is_file_reference(text: str) -> bool:
    """Return whether `text` is one `${file:PATH}` reference and nothing else."""
    found = _REFERENCE.fullmatch(text)
    return found is not None and found["file"] is not None


class Expander:
    """Expands the references of one config file.

    Attributes:
        errors: The references that are malformed or have no value. Their strings are left unchanged.
        expanded: The strings that were changed, by the path of their setting.
    """

    def __init__(self, environ: Mapping[str, str]):
        self.errors: list[Finding] = []
        self.expanded: dict[Path, Expanded] = {}
        self._environ = environ
        self._inserted_length = 0

    def expand(self, data: Any, path: Path = ()) -> Any:
        """Return a deep copy of the parsed YAML `data`, with the references in its strings replaced."""
        if isinstance(data, dict):
            self.errors += [((*path, key), "a key must not contain a ${...} reference") for key in data if "${" in key]
            return {key: self.expand(value, (*path, key)) for key, value in data.items()}
        if isinstance(data, list):
            return [self.expand(value, (*path, index)) for index, value in enumerate(data)]
        if isinstance(data, str) and "${" in data:
            try:
                data = self._expand_text(data)
                self.expanded[path] = data
            except (OSError, ValueError) as error:
                self.errors.append((path, describe_error(error)))
        return data

    def _expand_text(self, text: str) -> Expanded:
        """Replace the references in `text`, and record what they have inserted, so that it can be masked."""
        values = {}
        escaped = {}  # In a template, inserted braces are doubled so that they do not form placeholders.
        inserted = {}
        for found in _REFERENCE.finditer(text):
            reference = found.group()
            value = self._resolve(found)
            values[reference] = value
            escaped[reference] = value.replace("{", "{{").replace("}", "}}")
            if reference != "$${" and value != found["default"]:
                inserted[reference] = value
        escaped["$${"] = "${"  # The user wrote this brace, so it is not doubled.
        expanded = Expanded(_REFERENCE.sub(lambda found: values[found.group()], text))
        expanded.written = text
        expanded.inserted = inserted
        expanded.template = _REFERENCE.sub(lambda found: escaped[found.group()], text)
        return expanded

    def _resolve(self, reference: re.Match[str]) -> str:
        """Return the text for one `${...}` reference. Raises ValueError or OSError if it has no valid value."""
        if reference[0] == "$${":  # This is the escape for a literal "${".
            return "${"
        if self._inserted_length > Bounds().file_bytes:
            raise ValueError(f"references must not insert more than {Bounds().file_bytes} characters in total")
        if reference["file"]:
            value = read(reference["file"]).decode(errors="surrogateescape").strip()
        elif name := reference["name"]:
            value = self._environ.get(name, "").strip() or reference["default"]
            # An empty variable is an error too, because it could silently disable a password or an allow list.
            if value is None:
                raise ValueError(
                    f"the environment variable {name} is unset or empty; set it, or write ${{{name}:-default}}"
                )
        else:
            raise ValueError(
                "a reference must be ${NAME}, ${NAME:-default} or ${file:PATH}; write $${ for a literal ${"
            )
        # Bytes that are not UTF-8 have been decoded as surrogates.
        if re.search("[\0\ud800-\udfff]", value):
            raise ValueError(f"the value of {reference[0]} must be UTF-8 text without NUL bytes")
        self._inserted_length += len(value)
        return value
