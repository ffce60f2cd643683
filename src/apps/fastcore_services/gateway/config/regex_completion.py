"""Completes the start of a path to one that a regex matches, to show that two routes overlap.

RE2 cannot match a part of a text, so this walks the tree of Python's parser. The dialects differ in rare details, so
the caller verifies the result with RE2.
"""

import re
import string
import warnings
from collections.abc import Iterable
from functools import lru_cache
from re import _compiler, _parser  # type: ignore[attr-defined]
from typing import Any

# The characters that are tried where the regex allows several, the most ordinary ones first.
ALPHABET = string.ascii_lowercase + string.digits + string.ascii_uppercase + string.punctuation
REPEATS = (_parser.MAX_REPEAT, _parser.MIN_REPEAT)
# RE2's syntax that Python lacks, with a close equivalent. The first character tried for \w is a letter.
RE2_SPELLINGS = {
    "[:alpha:]": "a-zA-Z",
    "[:alnum:]": "a-zA-Z0-9",
    "[:digit:]": "0-9",
    "[:xdigit:]": "a-fA-F0-9",
    "[:lower:]": "a-z",
    "[:upper:]": "A-Z",
    "[:word:]": r"\w",
    r"\pL": r"\w",
    r"\p{L}": r"\w",
    r"\pN": r"\d",
    r"\p{N}": r"\d",
    r"\z": r"\Z",
    "(?<": "(?P<",
}

Texts = set[str]
"""What a part of the regex can have matched. Each text either begins the prefix, or starts with all of it."""


def complete(pattern: str, prefix: str) -> str | None:
    """Return a short text that starts with `prefix` and matches all of `pattern`, or None if none is found."""
    tree = _parse(pattern)
    if tree is None:
        return None
    texts = _Walk(prefix, tree.state.flags).sequence(tree, {""})
    return next((text for text in texts if text.startswith(prefix)), None)


@lru_cache(maxsize=1024)
def _parse(pattern: str) -> Any:
    for spelling, replacement in RE2_SPELLINGS.items():
        pattern = pattern.replace(spelling, replacement)
    try:
        with warnings.catch_warnings(action="ignore"):
            return _parser.parse(pattern)
    except re.error:
        return None


@lru_cache(maxsize=1024)
def _compile_character(kind: Any, value: Any, flags: int) -> re.Pattern[str]:
    matcher: re.Pattern[str] = _compiler.compile(_parser.SubPattern(_parser.State(), [(kind, value)]), flags)
    return matcher


class _Walk:
    """Extends texts by the nodes of a tree. Only the shortest text that has passed the prefix is kept."""

    def __init__(self, prefix: str, flags: int):
        self._prefix = prefix
        self._flags = flags

    def sequence(self, nodes: Iterable[tuple[Any, Any]], texts: Texts) -> Texts:
        for kind, value in nodes:
            if not texts:
                break
            if kind is _parser.SUBPATTERN:
                texts = self.sequence(value[-1], texts)
            elif kind is _parser.BRANCH:
                texts = self._prune(text for branch in value[1] for text in self.sequence(branch, texts))
            elif kind in REPEATS:
                least, most, body = value
                texts = self._repeat(body, least, most, texts)
            elif kind is not _parser.AT:
                texts = self._character(kind, value, texts)
        return texts

    def _repeat(self, body: Any, least: int, most: int, texts: Texts) -> Texts:
        for _ in range(least):
            texts = self.sequence(body, texts)
        for _ in range(most - least):
            longer = self._prune(texts | self.sequence(body, texts))
            if longer == texts:
                break
            texts = longer
        return texts

    def _character(self, kind: Any, value: Any, texts: Texts) -> Texts:
        matcher = _compile_character(kind, tuple(value) if kind is _parser.IN else value, self._flags)
        choices = chr(value) if kind is _parser.LITERAL else ALPHABET
        extended = []
        for text in texts:
            candidates = self._prefix[len(text) : len(text) + 1] or choices
            if character := next(filter(matcher.match, candidates), None):
                extended.append(text + character)
        return self._prune(extended)

    def _prune(self, texts: Iterable[str]) -> Texts:
        by_progress: dict[int, str] = {}
        for text in sorted(texts, key=lambda text: (len(text), text)):
            by_progress.setdefault(min(len(text), len(self._prefix)), text)
        return set(by_progress.values())
