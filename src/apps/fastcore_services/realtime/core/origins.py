"""Matches a browser's `Origin` header against the patterns in the `origins` setting."""

import re
from collections.abc import Sequence
from fnmatch import fnmatchcase

# An origin is a scheme, a host and an optional port. A pattern that starts with `*` may leave the scheme to it.
_PATTERN = re.compile(r"null|(?:\*|[a-z][a-z0-9+.*-]*://|\*://)[a-z0-9_.:*\[\]-]*")
_DEFAULT_PORT = re.compile(r"(http://.*):80|(https://.*):443")


def check_pattern(pattern: str) -> str:
    """Return an entry of `origins` in the form that browsers send. Raises ValueError if no origin can match it."""
    lowered = pattern.lower()
    if not lowered.endswith("://"):
        lowered = lowered.removesuffix("/")
    if not _PATTERN.fullmatch(lowered):
        raise ValueError(
            f"{pattern!r} can never match: an origin must be a scheme and an ASCII host, without a path, "
            "as in https://chat.example or https://*.example.com. The only wildcard is *"
        )
    with_port = _DEFAULT_PORT.fullmatch(lowered)
    if not with_port:
        return lowered
    # Browsers omit the scheme's default port. The origin without it is in group 1 for HTTP, and in group 2 for HTTPS.
    return with_port[1] or with_port[2]


def is_origin_allowed(origin: str, host: str, patterns: Sequence[str]) -> bool:
    """Return whether `origin` has the request's own `host`, or matches a pattern, in which `*` stands for any text."""
    origin = origin.lower()
    if host and origin.partition("://")[2] == host.lower():
        return True
    # The brackets of an IPv6 address must not be read as a character class.
    return any(fnmatchcase(origin, pattern.replace("[", "[[]")) for pattern in patterns)
