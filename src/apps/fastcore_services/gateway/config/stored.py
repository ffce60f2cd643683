"""The settings that all gateways take from their store, and how they replace those of a gateway's own config file.

Only settings that running workers can apply are stored. A stored configuration thus never reaches the master process,
which may be root, and cannot change the addresses, the tokens or the store itself.
"""

import hashlib
import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from fastcore_services.common.config import yaml_source
from fastcore_services.common.config.base import did_you_mean
from fastcore_services.common.config.damage import EMPTY_CONFIG, find_damage, is_empty
from fastcore_services.common.config.loader import InvalidSettingsError, Loaded, without_extensions
from fastcore_services.common.config.referenced_files import reading_from
from fastcore_services.common.config.yaml_source import Document, Path, Position, Problem
from fastcore_services.gateway.config.includes import Includes
from fastcore_services.gateway.config.model import Gateway

STORED: tuple[Path, ...] = (
    ("routes",),
    ("defaults",),
    ("upstreams",),
    ("auth", "providers"),
    ("rate_limits",),
    ("plans",),
    ("ip_filter",),
    ("https_redirect",),
)
# These usually differ between the gateways of a fleet.
PER_GATEWAY = frozenset({"listen", "control", "control_hosts", "workers", "pid_file", "console"})
# The hash leaves these out too, because anyone who can read the metrics could otherwise try to guess them.
_CREDENTIALS = frozenset(
    {"control_token", "control_token_alternate", "metrics_token", "consumers_token", "store", "redis", "problems"}
)


@dataclass(frozen=True, slots=True)
class Upload:
    """A config file that is to be applied.

    Attributes:
        included: The contents of the files that it includes, as in `Loaded.included`. Others are read from the disk.
    """

    name: str
    text: str
    included: Mapping[str, bytes]


def parse_upload(upload: Upload) -> tuple[Document, dict[str, bytes]]:
    """Return the document with its includes inserted, and the included files. Raises InvalidSettingsError."""
    # An empty file usually comes from a failed deployment script, and applying it would remove every route.
    damage = EMPTY_CONFIG if is_empty(upload.text) else find_damage(upload.text)
    if damage:
        raise InvalidSettingsError.of([Problem((), damage, source=upload.name)])
    loaded = Loaded(Gateway, document=yaml_source.parse(upload.text, upload.name))
    loaded.problems += loaded.document.problems
    if not loaded.problems and not isinstance(loaded.document.data, dict):
        loaded.problems.append(loaded.problem((), "the file must be a mapping of settings, as in `routes: [...]`"))
    with reading_from(upload.included):
        Includes(loaded).insert()
    if loaded.problems:
        raise InvalidSettingsError.of(loaded.problems)
    return loaded.document, loaded.included


def to_stored(document: Document) -> str:
    """Return the STORED settings of `document` as JSON. References such as `${SECRET}` stay as they are written."""
    stored = Document("", {})
    overlay(stored, document)
    return json.dumps(stored.data)


def from_stored(text: str, name: str) -> Document:
    """Return the document for a result of `to_stored`. Errors and origins refer to it by `name`."""
    data = json.loads(text)
    return Document(name, data, dict.fromkeys(_paths(data), Position(name, 0, 0)))


def overlay(own: Document, stored: Document) -> None:
    """Replace the STORED settings of `own` with those of `stored`. One that `stored` lacks gets its default."""
    if own.data is None:
        own.data = {}
    for path in STORED:
        *sections, key = path
        source = stored.data
        target = own.data
        for section in sections:
            source = _mapping(source.get(section))
            target[section] = _mapping(target.get(section)).copy()  # A YAML alias may share it with another key.
            target = target[section]
        target.pop(key, None)
        if key in source:
            target[key] = source[key]
    own.positions = {path: position for path, position in own.positions.items() if not _is_stored(path)}
    own.positions |= {path: position for path, position in stored.positions.items() if _is_stored(path)}


def check_own_settings(upload: Document, own: Document) -> Iterator[Problem]:
    """Yield an error for each setting in `upload` that is not stored and that the gateway's `own` file does not have.

    It would have no effect. A setting that `upload` omits is fine, so the stored settings can have a file of their own.
    """
    own_values = _unstored(own)
    for path, value in _unstored(upload).items():
        if path[0] in PER_GATEWAY or (path in own_values and own_values[path] == value):
            continue
        if path[0] in Gateway.model_fields:
            message = (
                "this setting is not stored, and differs from the gateway's own config file; change it in the file of "
                "each gateway, or remove it from this one"
            )
        else:
            hint = did_you_mean(str(path[0]), Gateway.model_fields)
            message = "unknown key" + (hint or f" (stored are: {', '.join(map(yaml_source.dotted, STORED))})")
        yield Problem(path, message, upload.position(path), upload.file)


def hash_settings(data: Mapping[str, Any]) -> str:
    """Return 12 hex digits that are equal on gateways whose unvalidated settings `data` are written alike."""
    compared = {key: value for key, value in data.items() if key not in PER_GATEWAY | _CREDENTIALS}
    return _digest(compared)[:12]


def hash_stored_settings(data: Mapping[str, Any]) -> str:
    """Return a hash of only the STORED settings in the unvalidated `data`, or "" if it has none."""
    stored = Document("", {})
    overlay(stored, Document("", dict(data)))
    return _digest(stored.data) if _as_written(stored.data) else ""


def _digest(data: Any) -> str:
    return hashlib.sha256(json.dumps(_as_written(data), sort_keys=True, default=str).encode()).hexdigest()


def _as_written(value: Any) -> Any:
    """Return `value` with its references instead of their values, and without empty sections."""
    if isinstance(value, Mapping):
        return {key: _as_written(item) for key, item in value.items() if (key, item) != ("auth", {})}
    if isinstance(value, list):
        return [_as_written(item) for item in value]
    return getattr(value, "written", value)


def _unstored(document: Document) -> dict[Path, Any]:
    """Return the written values of the settings that are not STORED, by path."""
    values: dict[Path, Any] = {}
    for key, value in _mapping(without_extensions(document.data)).items():
        if key == "auth" and isinstance(value, dict):
            values |= {(key, inner): item for inner, item in value.items()}
        else:
            values[key,] = value
    return {path: value for path, value in values.items() if not _is_stored(path)}


def _is_stored(path: Path) -> bool:
    return path[:1] in STORED or path[:2] in STORED


def _paths(data: Any, path: Path = ()) -> Iterator[Path]:
    yield path
    if isinstance(data, dict | list):
        for key, value in data.items() if isinstance(data, dict) else enumerate(data):
            yield from _paths(value, (*path, key))


def _mapping(value: Any) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}
