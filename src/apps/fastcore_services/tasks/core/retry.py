"""How long a job that failed waits before it is tried again: `custom.backoff` of a job, read and reckoned."""

import math
from collections.abc import Callable
from typing import Annotated

from msgspec import Meta, Struct

#: What it may come to, whatever a policy says: a year.
SECONDS_MAX = 366 * 86_400.0

Random = Callable[[], float]
"""Uniform over [0, 1)."""

Seconds = Annotated[float, Meta(ge=0, le=SECONDS_MAX)]


class Policy(Struct, tag_field="kind", forbid_unknown_fields=True, frozen=True, kw_only=True):
    """`wait(n, random)`: seconds before the next try when n failures lie behind the one of now."""

    max_age: Seconds | None = None
    """Seconds after the job was made past which it is not tried again."""

    def wait(self, failures: int, random: Random) -> float:
        """Faktory's curve, with its jitter."""
        return min(SECONDS_MAX, float(failures**4 + 15 + int(random() * 30) * (failures + 1)))


class Exponential(Policy, tag="exponential", frozen=True, kw_only=True):
    """With jitter uniform from 0 to the curve ("full jitter"), so that jobs that failed together come back apart."""

    first: Seconds = 1.0
    base: Annotated[float, Meta(ge=1, le=1000)] = 2.0
    cap: Seconds = SECONDS_MAX
    jitter: bool = True

    def wait(self, failures: int, random: Random) -> float:
        # In logarithms: 2.0 ** 2000 does not exist.
        most = math.log(max(self.first, 1e-9)) + failures * math.log(self.base)
        whole = self.cap if most > math.log(SECONDS_MAX) else min(self.cap, math.exp(most))
        return whole * random() if self.jitter else whole


class Linear(Policy, tag="linear", frozen=True, kw_only=True):
    step: Seconds = 10.0
    cap: Seconds = SECONDS_MAX

    def wait(self, failures: int, random: Random) -> float:
        return min(self.cap, self.step * (failures + 1))


class Fixed(Policy, tag="fixed", frozen=True, kw_only=True):
    delay: Seconds = 10.0

    def wait(self, failures: int, random: Random) -> float:
        return self.delay


class Listed(Policy, tag="list", frozen=True, kw_only=True):
    """The last one holds for all later failures."""

    delays: Annotated[list[Seconds], Meta(min_length=1, max_length=1000)]

    def wait(self, failures: int, random: Random) -> float:
        return self.delays[min(failures, len(self.delays) - 1)]


Backoff = Exponential | Linear | Fixed | Listed
DEFAULT = Policy()
