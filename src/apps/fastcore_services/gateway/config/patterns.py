"""Validates path templates and regular expressions, and extracts their parameter names.

The functions raise ValueError with a user-facing message if the pattern is invalid.
"""

import re
from typing import Any

from fastcore._internal.regex import Regex
from fastcore_services.common.config.references import Expanded

_PARAMETER = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,63}")
_BRACES = re.compile(r"\{([^{}]*)\}")
_FOREIGN_PARAMETER = re.compile(r"(?<=/)(?::(\w+)|<(?:\w+:)?(\w+)>)(?=/|$)")
_REGEX_TOKEN = re.compile(r"\\x..|\\.|\[\^?\]?(?:\\.|[^]])*\]|.", re.DOTALL)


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
        parameter = match[1]
        name = parameter.removesuffix("*")
        if parameter.endswith("*") and position != len(segments):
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

    Raises ValueError if the pattern is invalid, or uses a feature that RE2 does not support.
    """
    return frozenset(name for name in Regex(pattern).names if name)


def rewrite_parameters(path: str) -> frozenset[str]:
    """Return the parameter names that a rewrite path refers to."""
    if re.search(r"[{}]", _BRACES.sub("", path)):
        raise ValueError(f"the path {path!r} has an unmatched brace; write a parameter as {{name}}")
    return frozenset(_BRACES.findall(path))


def respell_path(path: str) -> str | None:
    """Return our matcher for a path with the wildcards or parameters of other routers, or None if it has none."""
    if "*" not in _BRACES.sub("", path) and not _FOREIGN_PARAMETER.search(path):
        return None
    path = _FOREIGN_PARAMETER.sub(r"{\1\2}", path)  # Both :name and <name> become {name}.
    stem = re.sub(r"/\.?\*+$", "", path)  # This is the path without a final wildcard.
    segments = [f"{{segment{at}}}" if part == "*" else part for at, part in enumerate(stem.split("/"))]
    template = "/".join(segments)
    if "*" in _BRACES.sub("", template):  # Only a regex can match a part of a segment.
        pattern = path.replace(".", r"\.")
        pattern = re.sub(r"\*+", ".*", pattern)
        pattern = _BRACES.sub("[^/]+", pattern)
        return f"regex: '{pattern}'"
    if "{" not in template:
        return f"path: '{template or '/'}'"
    if stem != path:
        template += "/{rest*}"
    return f"template: '{template}'"


def respell_regex(pattern: str) -> str:
    """Return a valid `pattern` with `.*` added wherever it was evidently written to search a path, as in nginx.

    The evidence is an alternative that has only one of its two anchors, or that cannot start with a slash.
    """
    body = re.sub(r"^\(\?[a-z]+\)", "", pattern)  # This is the pattern without leading flags, such as (?i).
    # Each alternative is a list of characters, classes and whole groups.
    # Each list starts with an empty item, which is dropped below unless the alternative has no other.
    branches = [[""]]
    depth = 0
    for token in _REGEX_TOKEN.findall(body):
        if depth:
            branches[-1][-1] += token
        elif token == "|":  # noqa: S105
            branches.append([""])
        else:
            branches[-1].append(token)
        if token == "(":  # noqa: S105
            depth += 1
        elif token == ")":  # noqa: S105
            depth -= 1
    flags = pattern.removesuffix(body)
    return flags + "|".join(_respell_branch(items[1:] or items) for items in branches)


def _respell_branch(items: list[str]) -> str:
    """Rewrite one alternative of a pattern that was written for a search, so that it matches whole paths."""
    text = "".join(items)
    is_literal = re.fullmatch(r"(?:[\w/-]|\\\W)+", text)
    if is_literal and text != "/" and ("/\\." in text or text.endswith("/")):
        return f".*{text}.*"  # The name of a directory or a hidden file.
    has_start = items[0] in ("^", r"\A")
    has_end = items[-1] in ("$", r"\z")
    body = items[1:] if has_start else items
    first = body[0] if body else ""
    is_first_optional = len(body) > 1 and body[1] in ("?", "*", "{")
    # The first item may match "/" if it has a slash, a dot, a negated or wide class, a hex escape or an optional group.
    may_match_slash = re.search(r"/|(?<![\\[])\.|\[\^|\\[SWDx]|[?*|]\)", first)
    lacks_slash = not is_first_optional and not may_match_slash
    is_bare_suffix = has_end and not has_start and not re.search(r"\.[*+]", text)
    if lacks_slash and has_start:
        text = "^/" + "".join(body)
    elif lacks_slash or is_bare_suffix:
        text = ".*" + text
    # The end needs no wildcard if it is anchored, or already is `.*` or `.+`.
    is_end_covered = has_end or re.search(r"(?<!\\)\.[*+][)?|$]*$", text)
    if (has_start or lacks_slash) and not is_end_covered:
        text += ".*"
    return text
