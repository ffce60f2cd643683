"""Retry backoff policies. All durations are in seconds.

Without a policy, the delay after n retries is n⁴ + 15 + random(30)·(n + 1) seconds.
"""

from collections.abc import Sequence

from msgspec import Struct


class Exponential(Struct, tag_field="kind", tag="exponential", omit_defaults=True, frozen=True, kw_only=True):
    """Exponential backoff between retries.

    Attributes:
        first: Seconds before the first retry.
        base: Factor by which the delay grows with each retry.
        cap: Maximum delay in seconds.
        jitter: Use a random delay between 0 and the computed one, to spread out jobs that failed together.
        max_age: Seconds after the job's creation beyond which it is not retried.
    """

    first: float = 1.0
    base: float = 2.0
    cap: float | None = None
    jitter: bool = True
    max_age: float | None = None


class Linear(Struct, tag_field="kind", tag="linear", omit_defaults=True, frozen=True, kw_only=True):
    """Backoff that grows by a constant amount with each retry.

    Attributes:
        step: The n-th retry is delayed by n * `step` seconds.
        cap: Maximum delay in seconds.
        max_age: Seconds after the job's creation beyond which it is not retried.
    """

    step: float = 10.0
    cap: float | None = None
    max_age: float | None = None


class Fixed(Struct, tag_field="kind", tag="fixed", omit_defaults=True, frozen=True, kw_only=True):
    """Backoff with a constant delay.

    Attributes:
        delay: Seconds before each retry.
        max_age: Seconds after the job's creation beyond which it is not retried.
    """

    delay: float = 10.0
    max_age: float | None = None


class DelayList(Struct, tag_field="kind", tag="list", omit_defaults=True, frozen=True, kw_only=True):
    """Backoff with an explicit list of delays.

    Attributes:
        delays: Seconds before each retry. The last value applies to all further retries.
        max_age: Seconds after the job's creation beyond which it is not retried.
    """

    delays: Sequence[float]
    max_age: float | None = None


Backoff = Exponential | Linear | Fixed | DelayList


def parse_backoff(value: Backoff | float | Sequence[float]) -> Backoff:
    """Convert the `backoff` option to a policy: a number becomes Fixed, and a sequence becomes DelayList."""
    if isinstance(value, int | float):
        return Fixed(delay=value)
    return DelayList(delays=value) if isinstance(value, Sequence) else value
