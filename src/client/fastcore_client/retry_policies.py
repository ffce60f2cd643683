"""Retry backoff policies. Each duration is a number of seconds or a timedelta, of at most 366 days.

Without a policy, the delay after n retries is n⁴ + 15 + random(30)·(n + 1) seconds.
"""

from collections.abc import Sequence

from msgspec import Struct
from msgspec.structs import force_setattr

from fastcore_client._internal.durations import YEAR, Duration, to_seconds

DELAYS_MAX = 1000


class _Policy(Struct, tag_field="kind", omit_defaults=True, frozen=True, kw_only=True):
    def __post_init__(self) -> None:
        for name in ("first", "cap", "step", "delay", "max_age"):
            value = getattr(self, name, None)
            if value is not None:
                force_setattr(self, name, to_seconds(value, f"the backoff's {name}", 0, YEAR))


class Exponential(_Policy, tag="exponential", frozen=True, kw_only=True):
    """Exponential backoff between retries.

    Attributes:
        first: Seconds before the first retry.
        base: Factor by which the delay grows with each retry.
        cap: Maximum delay in seconds.
        jitter: Use a random delay between 0 and the computed one, to spread out jobs that failed together.
        max_age: Seconds after the job's creation beyond which it is not retried.
    """

    first: Duration = 1.0
    base: float = 2.0
    cap: Duration | None = None
    jitter: bool = True
    max_age: Duration | None = None

    def __post_init__(self) -> None:
        super().__post_init__()
        if not (isinstance(self.base, int | float) and 1 <= self.base <= 1000):
            raise ValueError(f"the backoff's base must be a number from 1 to 1000, not {self.base!r}")


class Linear(_Policy, tag="linear", frozen=True, kw_only=True):
    """Backoff that grows by a constant amount with each retry.

    Attributes:
        step: The n-th retry is delayed by n * `step` seconds.
        cap: Maximum delay in seconds.
        max_age: Seconds after the job's creation beyond which it is not retried.
    """

    step: Duration = 10.0
    cap: Duration | None = None
    max_age: Duration | None = None


class Fixed(_Policy, tag="fixed", frozen=True, kw_only=True):
    """Backoff with a constant delay.

    Attributes:
        delay: Seconds before each retry.
        max_age: Seconds after the job's creation beyond which it is not retried.
    """

    delay: Duration = 10.0
    max_age: Duration | None = None


class DelayList(_Policy, tag="list", frozen=True, kw_only=True):
    """Backoff with an explicit list of delays.

    Attributes:
        delays: Seconds before each retry. The last value applies to all further retries.
        max_age: Seconds after the job's creation beyond which it is not retried.
    """

    delays: Sequence[Duration]
    max_age: Duration | None = None

    def __post_init__(self) -> None:
        super().__post_init__()
        if not 1 <= len(self.delays) <= DELAYS_MAX:
            raise ValueError(f"a backoff list must have 1 to {DELAYS_MAX} delays, not {len(self.delays)}")
        force_setattr(self, "delays", [to_seconds(delay, "a backoff delay", 0, YEAR) for delay in self.delays])


Backoff = Exponential | Linear | Fixed | DelayList


def parse_backoff(value: Backoff | Duration | Sequence[Duration]) -> Backoff:
    """Convert the `backoff` option to a policy: a duration becomes Fixed, and a sequence becomes DelayList."""
    if isinstance(value, Backoff):
        return value
    return DelayList(delays=value) if isinstance(value, Sequence) else Fixed(delay=value)
