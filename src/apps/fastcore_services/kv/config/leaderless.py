"""Settings of leaderless (CRDT) keys; see docs/kv/leaderless.md."""

from collections.abc import Iterator, Sequence
from typing import Annotated, Literal

from pydantic import AfterValidator, Field

from fastcore_services.common.config.base import Finding, Section
from fastcore_services.common.config.units import Whole

PREFIXES_MAX = 16
REPLICAS_MAX = 32
SIBLINGS_MAX = 16
"""The number of concurrent values of a key at which a write must pass a causal context."""


def _check_prefix(text: str) -> str:
    if not 1 <= len(text.encode()) <= 63 or "\0" in text:
        raise ValueError("a leaderless key prefix must be 1 to 63 bytes long and must not contain NUL bytes")
    return text


Replicas = Annotated[int, Field(ge=1, le=REPLICAS_MAX), Whole]


class Leaderless(Section):
    prefix: Annotated[str, AfterValidator(_check_prefix)]
    """Keys that start with this prefix are leaderless."""
    kind: Literal["register", "siblings", "set", "counter"]
    """The CRDT type, which determines how concurrent writes merge. It cannot change while such keys exist."""
    n: Replicas = 3
    """The number of replicas of each key."""
    r: Replicas = 1
    """The read quorum: the number of replicas that must respond to a read."""
    w: Replicas = 1
    """The write quorum: the number of replicas that must store a write before it is acknowledged. With 1, a write
    succeeds as long as any replica is reachable.
    """


def check_prefixes(entries: Sequence[Leaderless]) -> Iterator[Finding]:
    """Yield an error for each read or write quorum above the replica count `n`, and for overlapping key prefixes."""
    for index, entry in enumerate(entries):
        for name, quorum in (("r", entry.r), ("w", entry.w)):
            if quorum > entry.n:
                yield ("leaderless", index, name), f"the quorum must be at most n ({entry.n}), not {quorum}"
        for other in entries[:index]:
            if entry.prefix.startswith(other.prefix) or other.prefix.startswith(entry.prefix):
                yield (
                    ("leaderless", index, "prefix"),
                    (f"prefixes must not overlap, but {other.prefix!r} and {entry.prefix!r} do"),
                )
