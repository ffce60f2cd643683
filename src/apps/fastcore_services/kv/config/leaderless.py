"""Settings of keys that can always be written: docs/kv/available.md."""

from collections.abc import Iterator, Sequence
from typing import Annotated, Literal

from pydantic import AfterValidator, Field

from fastcore_services.common.config.base import Finding, Section
from fastcore_services.common.config.units import Whole

SPACES_MAX = 16
REPLICAS_MAX = 32


def _prefix(text: str) -> str:
    if not 1 <= len(text.encode()) <= 63 or "\0" in text:
        raise ValueError("1 to 63 bytes, none of them null")
    return text


Replicas = Annotated[int, Field(ge=1, le=REPLICAS_MAX), Whole]


class Available(Section):
    prefix: Annotated[str, AfterValidator(_prefix)]
    """With which the keys begin."""
    kind: Literal["register", "siblings", "set", "counter"]
    """What becomes of concurrent writes; for as long as the keys live."""
    n: Replicas = 3
    """How many nodes have a key."""
    r: Replicas = 1
    """How many of them answer a read."""
    w: Replicas = 1
    """How many must have a write before it is answered. 1: it can be written wherever one of them is reached."""
    siblings: Annotated[int, Field(ge=1, le=1000), Whole] = 16
    """With `kind: siblings`: the most values side by side; beyond it a write must say what it has seen."""


def check_spaces(spaces: Sequence[Available]) -> Iterator[Finding]:
    for place, space in enumerate(spaces):
        for name, needed in (("r", space.r), ("w", space.w)):
            if needed > space.n:
                yield ("available", place, name), f"{needed} of {space.n} nodes cannot answer"
        for other in spaces[:place]:
            if space.prefix.startswith(other.prefix) or other.prefix.startswith(space.prefix):
                yield ("available", place, "prefix"), f"keys would belong to {other.prefix!r} and to {space.prefix!r}"
