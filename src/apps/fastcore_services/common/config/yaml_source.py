"""A YAML reader that returns plain data and records the source position of each value.

It supports only the core types of YAML 1.2 (null, bool, int, float, string, list and mapping), so `off`, `yes` and `no`
are strings. It applies `<<` merge keys, rejects tags and duplicate keys, and reports errors with line and
column.

File size, nesting depth, value count and alias count are limited. The reader consumes parser events instead of a
composed tree, so it enforces the limits before it builds the data, and it does not recurse.
"""

import contextlib
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any

from ruamel.yaml import YAML, events
from ruamel.yaml.error import MarkedYAMLError, YAMLError

from fastcore_services.common.config import masking

Path = tuple[str | int, ...]


@dataclass(frozen=True, slots=True)
class Position:
    """A position in a file. Lines and columns start at 1. Line 0 stands for a source without lines."""

    file: str
    line: int
    column: int

    def __str__(self) -> str:
        return f"{self.file}:{self.line}:{self.column}" if self.line else self.file


@dataclass(frozen=True, slots=True)
class Problem:
    """An error in the settings, with the path of the key and its location.

    If the value came from an environment variable or a flag, `position` is None and `source` names the origin.
    """

    path: Path
    message: str
    position: Position | None = None
    source: str = ""

    def __str__(self) -> str:
        origin = str(self.position) if self.position else self.source
        parts = [origin, dotted(self.path), self.message]
        return masking.mask_text(": ".join(part for part in parts if part))


def dotted(path: Path) -> str:
    """Format the path of a key: ('routes', 3, 'path') becomes "routes[3].path"."""
    text = ""
    for step in path:
        if isinstance(step, int):
            text += f"[{step}]"
        elif re.fullmatch(r"[\w.-]+", step):
            text += f".{step}" if text else step
        else:
            text += f"[{step!r}]"
    return text


@dataclass(frozen=True, slots=True)
class Bounds:
    """Size limits for a config file. For scale, 10,000 routes with 10 keys each are 5 MB and 200,000 values."""

    file_bytes: int = 16 * 1024 * 1024
    depth: int = 32
    values: int = 1_000_000
    aliases: int = 1_000


@dataclass(slots=True)
class Document:
    """The parsed data, the position of every key and list item, and the parse errors."""

    file: str
    data: Any = None
    positions: dict[Path, Position] = field(default_factory=dict)
    problems: list[Problem] = field(default_factory=list)

    def position(self, path: Path) -> Position | None:
        """Return the line and column of the key at `path`, or of its closest parent if the file lacks that key."""
        for end in range(len(path), -1, -1):
            if path[:end] in self.positions:
                return self.positions[path[:end]]
        return None


class _FatalParseError(Exception):
    """Stops parsing after an unrecoverable error, such as an exceeded limit."""


_NULL = re.compile(r"~|null|Null|NULL|")
_BOOL = re.compile(r"true|True|TRUE|false|False|FALSE")
_INT = re.compile(r"[-+]?[0-9]+|0o[0-7]+|0x[0-9a-fA-F]+")
_FLOAT = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?")
# libyaml ends the name of an anchor or alias at these characters, but YAML 1.2 does not (section 6.9.2).
_AMBIGUOUS_ANCHOR = re.compile(r"(?<![^\s\[{,])[&*][\w-]+[:?%@`]")
_DIGITS_MAX = 400  # Numbers with more characters than this are kept as strings, because int() takes quadratic time.


def plain_scalar(text: str) -> Any:
    """Convert an unquoted YAML scalar to None, a bool, a number or a string.

    This follows the YAML 1.2.2 core schema (section 10.3.2), except that `.inf` and `.nan` remain strings.
    """
    if _NULL.fullmatch(text):
        return None
    if _BOOL.fullmatch(text):
        return text[0] in "tT"
    if len(text) <= _DIGITS_MAX:
        if _INT.fullmatch(text):
            base = {"0o": 8, "0x": 16}.get(text[:2], 10)
            return int(text, base)
        if _FLOAT.fullmatch(text):
            return float(text)
    return text


@dataclass(slots=True)
class _OpenContainer:
    """A YAML mapping or list whose end the parser has not reached yet."""

    value: dict[str, Any] | list[Any]
    path: Path
    key: str | None = None
    skip: bool = False  # Discard the next value, because its key is a duplicate.
    merges: bool = False  # The mapping has an unquoted `<<` key.


class _Reader:
    def __init__(self, document: Document, bounds: Bounds):
        self.document = document
        self.bounds = bounds
        self.stack: list[_OpenContainer] = []
        self.anchors: dict[str, tuple[Any, Path]] = {}  # The value of each anchor, and where it is defined.
        # These count what has been read so far.
        self.values = 0
        self.aliases = 0
        self.documents = 0

    def read(self, stream: Iterator[Any]) -> None:
        """Build the document from the YAML parser's events. Raises _FatalParseError if parsing cannot continue."""
        for event in stream:
            match event:
                case events.DocumentStartEvent():
                    self.documents += 1
                    if self.documents > 1:
                        self.abort(event, (), "the file must contain only one document")
                case events.ScalarEvent():
                    self.scalar(event)
                case events.MappingStartEvent():
                    self.open(event, {})
                case events.SequenceStartEvent():
                    self.open(event, [])
                case events.AliasEvent():
                    self.alias(event)
                case events.MappingEndEvent() | events.SequenceEndEvent():
                    self.close(self.stack.pop())

    def problem(self, event: Any, path: Path, message: str) -> None:
        self.document.problems.append(Problem(path, message, self.position(event)))

    def abort(self, event: Any, path: Path, message: str) -> None:
        self.problem(event, path, message)
        raise _FatalParseError

    def position(self, event: Any) -> Position:
        return Position(self.document.file, event.start_mark.line + 1, event.start_mark.column + 1)

    def count(self, event: Any, number: int = 1) -> None:
        self.values += number
        if self.values > self.bounds.values:
            self.abort(event, (), f"the file must not have more than {self.bounds.values} values")

    def expects_key(self) -> bool:
        return bool(self.stack) and isinstance(self.stack[-1].value, dict) and self.stack[-1].key is None

    def next_path(self) -> Path:
        """Return the path of the value that comes next: the next list item, or that of the pending key."""
        if not self.stack:
            return ()
        top = self.stack[-1]
        if isinstance(top.value, list):
            return (*top.path, len(top.value))
        assert top.key is not None
        return (*top.path, top.key)

    def put(self, event: Any, value: Any) -> None:
        """Store `value` as the document, or as the next item or mapping value of the innermost open container."""
        path = self.next_path()
        if not self.stack:
            self.document.data = value
            self.document.positions[path] = self.position(event)
            return
        top = self.stack[-1]
        if isinstance(top.value, list):
            self.document.positions[path] = self.position(event)
            top.value.append(value)
        else:
            if not top.skip and top.key is not None:  # `skip` discards the value of a duplicate key.
                top.value[top.key] = value
            top.key = None
            top.skip = False

    def reject_tag(self, event: Any, path: Path) -> None:
        if event.tag is not None and str(event.tag) not in ("!", "tag:yaml.org,2002:str"):
            self.problem(event, path, "tags are not allowed here; quote a value that starts with !")

    def scalar(self, event: Any) -> None:
        """Handle a scalar as a key or a value. Only an unquoted, untagged value can become a number, bool or null."""
        self.count(event)
        if self.expects_key():
            self.key(event)
            return
        self.reject_tag(event, self.next_path())
        if any("\ud800" <= letter <= "\udfff" for letter in event.value):
            self.problem(event, self.next_path(), "surrogate code points are not allowed; write the character itself")
        is_plain = not event.style and event.tag is None
        value = plain_scalar(event.value) if is_plain else event.value
        if event.anchor:
            self.anchors[event.anchor] = value, self.next_path()
        self.put(event, value)

    def key(self, event: Any) -> None:
        """Note the key whose value comes next. A duplicate is reported, and its value will be discarded."""
        top = self.stack[-1]
        assert isinstance(top.value, dict)
        top.key = event.value
        top.merges |= event.value == "<<" and not event.style  # Only an unquoted << is a merge key.
        path = (*top.path, event.value)
        self.reject_tag(event, path)
        if event.value in top.value:
            first = self.document.positions[path]
            self.problem(event, path, f"duplicate key (first in line {first.line})")
            top.skip = True
        else:
            self.document.positions[path] = self.position(event)

    def open(self, event: Any, value: dict[str, Any] | list[Any]) -> None:
        """Begin the mapping or list `value`, which the following events fill."""
        self.count(event)
        if self.expects_key():
            self.abort(event, self.stack[-1].path, "a key must be a plain string")
        path = self.next_path()
        self.reject_tag(event, path)
        if len(self.stack) >= self.bounds.depth:
            outer_path = path[:3]  # The whole path would make the message very long.
            self.abort(event, outer_path, f"values must not be nested deeper than {self.bounds.depth} levels")
        self.put(event, value)
        self.stack.append(_OpenContainer(value, path))
        if event.anchor:
            self.anchors[event.anchor] = value, path

    def close(self, container: _OpenContainer) -> None:
        """Apply a merge key (yaml.org/type/merge). The mapping's own keys win, and then the earlier merged ones."""
        if not container.merges or not isinstance(container.value, dict):
            return
        at = (*container.path, "<<")
        merged = container.value.pop("<<")
        is_list = isinstance(merged, list)
        mappings = merged if is_list else [merged]
        for index, mapping in enumerate(mappings):
            if not isinstance(mapping, dict):
                message = "<< must be a mapping or a list of mappings, as in `<<: *name`"
                self.document.problems.append(Problem(at, message, self.document.position(at)))
                continue
            added = {key: value for key, value in mapping.items() if key not in container.value}
            container.value.update(added)
            source = (*at, index) if is_list else at
            self.copy_positions(added, source, container.path)

    def copy_positions(self, value: Any, source: Path, target: Path) -> None:
        """Give the members of `value` at `target` the positions that they have at `source`."""
        pending = [(value, source, target)]
        while pending:
            value, source, target = pending.pop()
            keys: Iterable[Any]
            if isinstance(value, dict):
                keys = value
            elif isinstance(value, list):
                keys = range(len(value))
            else:
                continue
            for key in keys:
                if position := self.document.positions.get((*source, key)):
                    self.document.positions[(*target, key)] = position
                    pending.append((value[key], (*source, key), (*target, key)))

    def alias(self, event: Any) -> None:
        """Insert the value of an anchor. Its size counts again, so that aliases cannot multiply a file's contents."""
        self.aliases += 1
        if self.aliases > self.bounds.aliases:
            self.abort(event, (), f"the file must not have more than {self.bounds.aliases} aliases")
        if self.expects_key():
            self.abort(event, self.stack[-1].path, "a key must be a plain string")
        path = self.next_path()
        if event.anchor not in self.anchors:
            self.abort(event, path, "this alias names no anchor above; quote a value that starts with *")
        value, source = self.anchors[event.anchor]
        if any(entry.value is value for entry in self.stack):
            self.abort(
                event,
                path,
                f"*{event.anchor} contains itself; a YAML alias must not appear inside the value that it refers to",
            )
        self.count(event, count_values(value, self.bounds.values))
        self.copy_positions(value, source, path)
        self.put(event, value)


def count_values(value: Any, limit: int) -> int:
    """Count the values in `value`, with aliases expanded. Stop once the count exceeds `limit`."""
    count = 0
    pending = [value]
    while pending and count <= limit:
        item = pending.pop()
        count += 1
        if isinstance(item, dict):
            pending.extend(item.values())
        elif isinstance(item, list):
            pending.extend(item)
    return count


def parse(text: str, file: str, bounds: Bounds = Bounds()) -> Document:
    """Parse one YAML document. Errors are reported in `Document.problems` instead of being raised."""
    document = Document(file)
    if len(text.encode("utf-8", "surrogatepass")) > bounds.file_bytes:
        document.problems.append(
            Problem((), f"the file must not be larger than {bounds.file_bytes} bytes", Position(file, 1, 1))
        )
        return document
    if _AMBIGUOUS_ANCHOR.search(text):
        return _parse_in_python(text, file, bounds)
    # Try the fast C parser first. After any error, parse again in Python, whose result decides.
    with contextlib.suppress(_FatalParseError, YAMLError, ValueError):
        _Reader(document, bounds).read(YAML(typ="safe", pure=False).parse(text))
        if not document.problems:
            return document
    return _parse_in_python(text, file, bounds)


def _parse_in_python(text: str, file: str, bounds: Bounds) -> Document:
    """Parse with the pure Python parser: five times slower than libyaml, but with YAML 1.2 and clearer errors."""
    document = Document(file)
    try:
        _Reader(document, bounds).read(YAML(typ="safe", pure=True).parse(text))
    except _FatalParseError:
        pass  # The reader has already added the problem to the document.
    except MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        position = Position(file, mark.line + 1, mark.column + 1) if mark else Position(file, 1, 1)
        is_reference = mark and text[mark.index - 1 : mark.index + 1] == "${"
        reason = "a ${...} reference inside [...] or {...} must be quoted" if is_reference else error.problem
        document.problems.append(Problem((), f"invalid YAML: {reason or error.context}", position))
    except (YAMLError, ValueError) as error:
        first_line = str(error).splitlines()[0]
        document.problems.append(Problem((), f"invalid YAML: {first_line}", Position(file, 1, 1)))
    return document
