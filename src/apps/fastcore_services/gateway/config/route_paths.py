"""The paths that a route matches, in a form in which two routes can be compared."""

import re
from collections.abc import Iterator
from functools import cached_property, lru_cache
from itertools import product, zip_longest
from typing import TYPE_CHECKING
from urllib.parse import quote, unquote

from fastcore._internal.regex import Regex
from fastcore_services.gateway.config.model import Route

if TYPE_CHECKING:
    import regex

BACKTRACKING_SECONDS = 0.2  # Unlike RE2, `regex` can take exponential time. An ordinary pattern takes microseconds.
# Arbitrary values for example paths. A regex may require a file name to consist of digits, or of letters.
SAMPLE_SEGMENT = "1"
SAMPLE_FILE_NAMES = ("1", "a")


class RoutePaths:
    """The paths of a route, as `segments` in which None is a parameter. A regex has those of its literal prefix."""

    def __init__(self, route: Route):
        self.route = route
        self.regex = Regex(route.regex) if route.regex else None
        if self.regex:
            directory, _, _ = self.regex.literal.rpartition(b"/")
            pattern = quote(directory)
        else:
            pattern = route.exact or route.template or (route.path or "").removesuffix("/")
        # Whether any further segments may follow, as after a prefix, a regex's literal part or `{rest*}`.
        self.has_rest = pattern.endswith("*}") or not (route.exact or route.template)
        parts = re.sub(r"/\{\w+\*\}", "", pattern).split("/")
        # None stands for a parameter, such as `{id}`.
        self.segments = [None if part.startswith("{") else unquote(part) for part in parts]
        literal_count = self.segments.index(None) if None in self.segments else len(self.segments)
        if self.regex:
            self.literal = self.regex.literal.decode(errors="ignore")
        else:
            self.literal = unquote(route.path or pattern.partition("{")[0])
        # The leading literal segments, at each length: /a/b/{id} has ("",), ("", "a") and ("", "a", "b").
        self.prefixes = [tuple(self.segments[: end + 1]) for end in range(literal_count)]

    @cached_property
    def samples(self) -> list[str]:
        return list(self.common(self)) or [self.literal]

    def contains(self, path: str) -> bool:
        """Return whether the route matches the decoded `path`."""
        if self.regex:
            return self.regex.matches(path.encode())
        if not path.startswith(unquote(self.route.path or "")):
            return False
        parts = path.split("/")
        if self.has_rest:
            parts = parts[: len(self.segments)]
        if len(parts) != len(self.segments):
            return False
        for segment, part in zip(self.segments, parts, strict=True):
            # None stands for a parameter, which matches any part that is not empty.
            matches = part != "" if segment is None else part == segment
            if not matches:
                return False
        return True

    def encloses(self, other: RoutePaths) -> bool:
        """Return whether all paths of `other` seem to be among these."""
        if other.regex and self.route.path:
            return self.contains(other.literal or "/")
        return all(map(self.contains, other.samples))

    def may_enter(self, other: RoutePaths) -> bool:
        """Return False only if none of these paths starts with the literal segments of `other`."""
        other_literals = other.prefixes[-1]
        if self.route.regex:
            other_prefix = "/".join(map(str, other_literals))
            return self.contains(other_prefix) or _may_start_with(self.route.regex, other_prefix + "/")
        if len(self.segments) < len(other_literals) and not self.has_rest:
            return False
        # None stands for a parameter, which matches any segment.
        return all(own in (None, segment) for own, segment in zip(self.segments, other_literals, strict=False))

    def common(self, other: RoutePaths) -> Iterator[str]:
        """Yield example paths that both routes match.

        This guesses likely paths and keeps those that match, so finding none does not prove that there is none.
        """
        # At each position, use the literal segment of either route. If neither has one, any value will do.
        segments = []
        for own_segment, other_segment in zip_longest(self.segments, other.segments):
            literal = other_segment if own_segment is None else own_segment
            segments.append(SAMPLE_SEGMENT if literal is None else literal)
        stem = "/".join(segments)

        suffixes = ["", "/", f"/{SAMPLE_SEGMENT}"]
        # A word in a regex is probably a segment or a file extension, such as "php", so try it as both.
        regex_words = re.findall(r"\w+", f"{self.route.regex or ''} {other.route.regex or ''}")
        as_segment = [f"/{word}" for word in regex_words]
        as_extension = [f"/{name}.{word}" for name, word in product(SAMPLE_FILE_NAMES, regex_words)]
        for suffix in suffixes + as_segment + as_extension:
            path = stem + suffix
            if path and self.contains(path) and other.contains(path):
                yield path


def _may_start_with(pattern: str, start: str) -> bool:
    """Return False only if no match of `pattern` starts with `start`. RE2 cannot tell, as it lacks partial matches."""
    compiled = _compile(pattern)
    if compiled is None:
        return True
    one_character_per_byte = start.encode().decode("latin-1")  # The router matches bytes.
    try:
        return compiled.fullmatch(one_character_per_byte, partial=True, timeout=BACKTRACKING_SECONDS) is not None
    except TimeoutError:
        return True


@lru_cache(maxsize=1024)
def _compile(pattern: str) -> regex.Pattern[str] | None:
    """Return None for the rare syntax that only RE2 has."""
    import regex  # It takes 1 MB, and most configurations never need it.

    try:
        return regex.compile(pattern, regex.DOTALL)
    except regex.error:
        return None
