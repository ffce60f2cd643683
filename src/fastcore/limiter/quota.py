"""Rate limit quotas and their text format. `fastcore.limiter` re-exports Quota."""

import math
import re
from dataclasses import dataclass
from fractions import Fraction
from typing import Self

__all__ = ["Quota"]

_SECONDS = {"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86400, "w": 604800}
_UNITS = {
    **_SECONDS,
    **dict.fromkeys(("millisecond", "milliseconds"), _SECONDS["ms"]),
    **dict.fromkeys(("sec", "second", "seconds"), _SECONDS["s"]),
    **dict.fromkeys(("min", "minute", "minutes"), _SECONDS["m"]),
    **dict.fromkeys(("hr", "hour", "hours"), _SECONDS["h"]),
    **dict.fromkeys(("day", "days"), _SECONDS["d"]),
    **dict.fromkeys(("week", "weeks"), _SECONDS["w"]),
    **dict.fromkeys(("month", "months"), 30 * _SECONDS["d"]),
    **dict.fromkeys(("year", "years"), 360 * _SECONDS["d"]),
}
_NUMBER = r"[0-9][0-9_]*(?:\.[0-9]+)?"
_parse = re.compile(
    rf"\s*(?P<rate>{_NUMBER})\s*(?:/|per)\s*(?P<count>{_NUMBER})?\s*(?P<unit>[a-z]+)"
    rf"(?:\s*,?\s*burst\s*[:=]?\s*(?P<burst>[0-9][0-9_]*))?\s*",
    re.IGNORECASE,
).fullmatch
# The `limits` package allows a colon before a separator.
_split = re.compile(r":?[,;|](?!\s*burst)", re.IGNORECASE).split

# Larger windows are clamped to what Lua's doubles and the limiter's clock can represent (146 years).
_WINDOW_LIMIT_MAX = 1 << 52
_WINDOW_NS_MAX = 1 << 62

# Float rates are approximated by simple fractions, so that 0.1 per second is exactly one per ten seconds.
_DENOMINATOR_MAX = 1_000_000


@dataclass(frozen=True, slots=True)
class Quota:
    """An allowance of `rate` units per `period` seconds.

    Attributes:
        rate: 0 rejects every request.
        burst: 0 selects a sliding window, in which no interval of `period` seconds admits more than `rate` units. Any
            other value selects GCRA, which allows `burst` units at once and replenishes them evenly.

    Raises:
        ValueError: A value is negative or not finite, `period` is 0, or `rate` is 0 although there is a burst.
    """

    rate: float
    period: float = 1.0
    burst: int = 0

    def __post_init__(self) -> None:
        for name in ("rate", "period"):
            value = getattr(self, name)
            if isinstance(value, bool) or not isinstance(value, int | float):
                raise TypeError(f"{name} must be a number, not {type(value).__name__}")
        if not 0 <= self.rate < math.inf:
            raise ValueError(f"rate must be finite and at least 0, not {self.rate}")
        if not 0 < self.period < math.inf:
            raise ValueError(f"period must be positive and finite, not {self.period}")
        if isinstance(self.burst, bool) or not isinstance(self.burst, int):
            raise TypeError(f"burst must be an int, not {type(self.burst).__name__}")
        if self.burst < 0:  # 0 means that there is no burst.
            raise ValueError(f"burst must be at least 1, not {self.burst}")
        if self.burst and not self.rate:
            raise ValueError(f"rate must be positive if there is a burst ({self.burst}), not 0")

    @property
    def limit(self) -> int:
        """The maximum number of units allowed at once."""
        return self.burst or self.as_window()[0]

    def as_window(self) -> tuple[int, int]:
        """Return the sliding window as (units, nanoseconds).

        A fractional rate is rounded down, except that a rate below 1 means one unit per `period / rate` seconds.
        """
        limit = math.floor(self.rate)
        period_ns = round(self.period * 1_000_000_000)
        if 0 < self.rate < 1:
            units, ratio_ns = self.as_ratio()
            limit = 1
            period_ns = (ratio_ns + units - 1) // units  # Rounded up.
        if period_ns == 0:
            raise ValueError(f"period must be at least one nanosecond, not {self.period} seconds")
        return min(limit, _WINDOW_LIMIT_MAX), min(period_ns, _WINDOW_NS_MAX)

    def as_ratio(self) -> tuple[int, int]:
        """Return the rate as a pair of ints (units, nanoseconds), meaning that many units per that many nanoseconds."""
        rate = Fraction(self.rate)
        if isinstance(self.rate, float):
            rate = rate.limit_denominator(_DENOMINATOR_MAX)  # A float such as 0.1 is inexact, and this recovers 1/10.
        if rate == 0 and self.rate:
            raise ValueError(f"rate must be at least 1/{_DENOMINATOR_MAX} per period, not {self.rate}")
        return rate.numerator, round(self.period * 1_000_000_000) * rate.denominator

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse a quota such as "100/s", "100/minute burst 200", "10 per hour", "5/15 minutes" or "0.5/s".

        The units are ms, s, m, h, d and w or their full names, and month and year. As in the `limits` package, a month
        has 30 days, a year has 360, and "per 0 hours" means per hour.

        Raises:
            ValueError: The text is not exactly one valid quota.
        """
        found = _parse(text)
        if found is None and len(_split(text)) > 1:
            raise ValueError(f"invalid quota {text!r}; to apply several, use Quota.parse_all or RateLimits.parse")
        if found is None:
            raise ValueError(
                f"invalid quota {text!r}; expected a value like '100/minute burst 200' or '10 per 15 minutes'"
            )
        unit = found["unit"].lower()
        if unit not in _UNITS:
            raise ValueError(
                f"quota {text!r} has unknown unit {found['unit']!r}; use {', '.join(_SECONDS)}, their full names, "
                "month or year"
            )
        rate = _number(found["rate"] or "1")
        count = _number(found["count"] or "1")
        burst = int(found["burst"]) if found["burst"] else 0
        if found["burst"] and burst == 0:
            raise ValueError(f"quota {text!r}: burst must be at least 1")
        return cls(rate, (count or 1) * _UNITS[unit], burst)  # A count of 0 means 1.

    @classmethod
    def parse_all(cls, text: str) -> list[Self]:
        """Parse quotas that are separated by ";", "," or "|", such as "10/s; 1000/hour"."""
        return [cls.parse(part) for part in _split(text)]

    def __str__(self) -> str:
        """Format the quota in the syntax that `parse` accepts."""
        text = f"{self.rate:.15g}/{self.period:.15g}s"
        return f"{text} burst {self.burst}" if self.burst else text


def _number(text: str) -> float:
    return float(text) if "." in text else int(text)
