"""Retry backoff policies, selected by a job's `custom.backoff`."""

import math
from collections.abc import Callable
from typing import Annotated

from msgspec import Meta, Struct

# Upper bound on any retry delay: one year.
SECONDS_MAX = 366 * 86_400.0

Random = Callable[[], float]
"""A source of uniform random numbers in [0, 1)."""

Seconds = Annotated[float, Meta(ge=0, le=SECONDS_MAX)]


class Policy(Struct, tag_field="kind", forbid_unknown_fields=True, frozen=True, kw_only=True):
    """Base class of backoff policies. It implements the default: Faktory's polynomial backoff with jitter."""

    max_age: Seconds | None = None
    """Seconds after the job's creation beyond which it is not retried."""

    def wait(self, failures: int, random: Random) -> float:
        """Return the retry delay in seconds, given the number of `failures` before the current one."""
        jitter = int(random() * 30) * (failures + 1)
        seconds = failures**4 + 15 + jitter
        return min(SECONDS_MAX, float(seconds))


class Exponential(Policy, tag="exponential", frozen=True, kw_only=True):
    """Exponential backoff. "Full jitter" spreads out the retries of jobs that failed together."""

    first: Seconds = 1.0
    base: Annotated[float, Meta(ge=1, le=1000)] = 2.0
    cap: Seconds = SECONDS_MAX
    jitter: bool = True

    def wait(self, failures: int, random: Random) -> float:
        # Use logarithms, because a power such as 2.0 ** 2000 overflows.
        log_delay = math.log(max(self.first, 1e-9)) + failures * math.log(self.base)
        delay = self.cap if log_delay > math.log(SECONDS_MAX) else min(self.cap, math.exp(log_delay))
        return delay * random() if self.jitter else delay


class Linear(Policy, tag="linear", frozen=True, kw_only=True):
    """A delay that grows by `step` seconds with each failure, up to `cap`."""

    step: Seconds = 10.0
    cap: Seconds = SECONDS_MAX

    def wait(self, failures: int, random: Random) -> float:
        return min(self.cap, self.step * (failures + 1))


class Fixed(Policy, tag="fixed", frozen=True, kw_only=True):
    """The same delay after every failure."""

    delay: Seconds = 10.0

    def wait(self, failures: int, random: Random) -> float:
        return self.delay


class DelayList(Policy, tag="list", frozen=True, kw_only=True):
    """An explicit list of delays. The last delay applies to all further retries."""

    delays: Annotated[list[Seconds], Meta(min_length=1, max_length=1000)]

    def wait(self, failures: int, random: Random) -> float:
        return self.delays[min(failures, len(self.delays) - 1)]


Backoff = Exponential | Linear | Fixed | DelayList
DEFAULT = Policy()
