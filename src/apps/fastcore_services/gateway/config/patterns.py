"""Validates path templates and regular expressions, and extracts their parameter names.

All functions raise ValueError with a user-facing message if the pattern is invalid.
"""

import re
from typing import Any

from fastcore._internal import regex
from fastcore_services.common.config.references import Expanded

_PARAMETER = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,63}")
_BRACES = re.compile(r"\{([^{}]*)\}")


def refuse_inserted_braces(value: Any) -> Any:
    """Return a path unchanged, unless a reference inserted braces. Paths have no escape that keeps those literal."""
    if isinstance(value, Expanded) and value.template != value:
        raise ValueError("a reference must not insert braces into this path; write its parameters in the config file")
    return value


def template_parameters(template: str) -> frozenset[str]:
    """Return the parameter names of a path template such as `/users/{id}` or `/files/{rest*}`."""
    names: set[str] = set()
    segments = template.split("/")[1:]
    for position, segment in enumerate(segments, 1):
        if "{" not in segment and "}" not in segment:
            continue
        match = _BRACES.fullmatch(segment)
        if not match:
            raise ValueError(f"{segment!r}: a parameter must be a whole segment, as in /users/{{id}}")
        name = match[1].removesuffix("*")
        if name != match[1] and position != len(segments):
            raise ValueError(f"{segment!r} takes the rest of the path, so it must be the last segment")
        if not _PARAMETER.fullmatch(name):
            raise ValueError(
                f"invalid parameter name {name!r}: must consist of letters, digits and '_', and not start with a digit"
            )
        if name in names:
            raise ValueError(f"parameter {name!r} appears twice in the path pattern; each name must be unique")
        names.add(name)
    return frozenset(names)


def regex_parameters(pattern: str) -> frozenset[str]:
    """Return the names of the `(?P<name>...)` groups in the regular expression `pattern`.

    Raises ValueError if the pattern is invalid, or uses a feature that the linear-time regex engine does not support.
    """
    return frozenset(name for name in regex.compile(pattern).names if name)


def rewrite_parameters(path: str) -> frozenset[str]:
    """Return the parameter names that a rewrite path refers to."""
    if re.search(r"[{}]", _BRACES.sub("", path)):
        raise ValueError(f"the path {path!r} has an unmatched brace; write a parameter as {{name}}")
    return frozenset(_BRACES.findall(path))
