"""The config file in a form that a client can read, edit and send back, without seeing the secrets in it."""

import io
import json
import re
from collections.abc import Callable
from typing import Any

from ruamel.yaml import YAML

from fastcore_services.common.config import masking, yaml_source
from fastcore_services.common.config.loader import InvalidSettingsError, Loaded, leaves, without_extensions
from fastcore_services.common.config.yaml_source import Path, dotted
from fastcore_services.gateway.config.model import Gateway

PLACEHOLDER = "<secret of configuration "
# These are changed when groups are flattened, so the validated settings do not show whether they are public.
_STRUCTURE = ("name", "include", "path", "exact", "template", "regex", "host", "methods", "listeners")
_REFERENCE = re.compile(r"\$\{(\w+|file:[^{}]+)\}")


def _is_structure(path: Path) -> bool:
    """Return whether `path` leads to a key in _STRUCTURE of a route or group, as in routes[0].routes[2].KEY."""
    has_pairs_and_key = len(path) % 2 == 1
    return has_pairs_and_key and set(path[:-1:2]) == {"routes"} and path[-1] in _STRUCTURE


def hide_secrets(loaded: Loaded[Gateway], text: str, digest: str) -> Any:
    """Return the data of the config file `text`, with a placeholder for each value that /config does not show."""
    assert loaded.settings is not None
    shown = masking.dump(loaded.settings)
    public = set[Any]()
    secret = set[Any]()
    for path, value in leaves(loaded.data):
        written = getattr(value, "written", value)  # A string with references keeps its original text there.
        if _is_masked(shown, path):
            secret.add(written)
        else:
            public.add(written)
    # A value that is secret in one place is hidden wherever it occurs.
    public -= secret

    def hide(path: Path, value: Any) -> Any:
        """Return `value` if it is known to reveal nothing, or else a placeholder."""
        if isinstance(value, bool | None) or value in public or _REFERENCE.fullmatch(str(value)):
            return value
        if _is_structure(path) and "${" not in str(value):
            return value
        return _placeholder(digest, path)

    return _replace_leaves(_parse(text), hide)


def restore_secrets(text: str, active_text: str, digest: str) -> str:
    """Return the YAML `text` with its placeholders replaced by the values in the active config file.

    Raises InvalidSettingsError if a placeholder belongs to another configuration.
    """
    values = {_placeholder(digest, path): value for path, value in leaves(_parse(active_text))}

    def restore(path: Path, value: Any) -> Any:
        if PLACEHOLDER in str(value) and value not in values:
            raise InvalidSettingsError(
                f"{dotted(path)}: the active configuration does not have this secret; write its value, or edit a new "
                "copy from GET /config/source"
            )
        return values.get(value, value)

    document = yaml_source.parse(text, "")
    if document.problems:
        return text  # Validation reports them.
    writer = YAML()
    output = io.StringIO()
    writer.width = 4096  # Keep long values on one line.
    writer.dump(_replace_leaves(document.data, restore), output)
    return output.getvalue()


def _parse(text: str) -> Any:
    return without_extensions(yaml_source.parse(text, "").data or {})


def _placeholder(digest: str, path: Path) -> str:
    return f"{PLACEHOLDER}{digest[:16]} at {dotted(path)}>"


def _is_masked(shown: Any, path: Path) -> bool:
    """Return whether /config masks any part of the value at `path`. `shown` is the masked dump of the settings."""
    # Follow `path` as far as it goes. The dump can differ from the file: a short form has become a section, and a
    # masked mapping has become a string.
    for step in path:
        try:
            shown = shown if isinstance(shown, str) else shown[step]
        except (LookupError, TypeError):
            break
    return masking.MASK in json.dumps(shown)


def _replace_leaves(data: Any, replace: Callable[[Path, Any], Any], path: Path = ()) -> Any:
    if isinstance(data, dict):
        return {key: _replace_leaves(value, replace, (*path, key)) for key, value in data.items()}
    if isinstance(data, list):
        return [_replace_leaves(value, replace, (*path, index)) for index, value in enumerate(data)]
    return replace(path, data)
