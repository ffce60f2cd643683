"""The access checks that are listed in checks/*.toml, and the source code in which each one can be disabled.

A table of such a file is named after what its check refuses, and has these keys:

- `file`: the source file, in Python, Cython or C.
- `code`: text that occurs once in that file. The expression between « and » is the check.
- `without`: the expression that replaces it while the check is disabled.
- `tests`: pytest node IDs, or names of C test programs. One of them must fail while the check is disabled.
"""

import re
import tomllib
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

VARIABLE = "DISABLED_ACCESS_CHECK"
"""The environment variable that names the disabled check. Some tests remove those that begin with FASTCORE_."""
C_SUFFIXES = (".c", ".h")


@dataclass(frozen=True)
class Check:
    area: str
    name: str
    file: str
    code: str
    without: str
    tests: list[str]

    @property
    def id(self) -> str:
        return f"{self.area}:{re.sub(r'[^a-z0-9]+', '-', self.name.lower())}"

    def locate(self, source: str) -> slice:
        """Return where the check's expression is in `source`. Raises ValueError unless its code occurs once."""
        before, expression, after = re.split("[«»]", self.code)
        code = before + expression + after
        if (count := source.count(code)) != 1:
            raise ValueError(f"the code of the check {self.id} must occur once in {self.file}, not {count} times")
        start = source.index(code) + len(before)
        return slice(start, start + len(expression))

    def switch(self, expression: str) -> str:
        """Return code that has the value of `expression` unless this check is disabled."""
        if self.file.endswith(C_SUFFIXES):
            return f'(!strcmp(getenv("{VARIABLE}") ?: "", "{self.id}") ? ({self.without}) : ({expression}))'
        return f'(({self.without}) if __import__("os").getenv("{VARIABLE}") == "{self.id}" else ({expression}))'


def load() -> list[Check]:
    checks = []
    for path in sorted(Path(__file__).with_name("checks").glob("*.toml")):
        tables = tomllib.loads(path.read_text())
        checks += [Check(path.stem, name, **table) for name, table in tables.items()]
    return checks


def with_switches(source: str, checks: Iterable[Check]) -> str:
    """Return the `source` of one file with a switch for each of its `checks`, so that one build serves them all.

    Raises:
        ValueError: A check's code has changed, or two expressions overlap without being the same.
    """
    by_place: dict[tuple[int, int], list[Check]] = {}
    for check in checks:
        place = check.locate(source)
        by_place.setdefault((place.start, place.stop), []).append(check)

    previous_start = len(source)
    for (start, stop), same_place in sorted(by_place.items(), reverse=True):
        if stop > previous_start:
            raise ValueError(f"the check {same_place[0].id} overlaps another one")
        expression = source[start:stop]
        for check in same_place:
            expression = check.switch(expression)
        source = source[:start] + expression + source[stop:]
        previous_start = start

    if check.file.endswith(C_SUFFIXES):
        return "#include <stdlib.h>\n#include <string.h>\n" + source
    return source
