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
}
_NUMBER = r"[0-9][0-9_]*(?:\.[0-9]+)?"
_parse = re.compile(
    rf"\s*(?P<rate>{_NUMBER})\s*(?:/|per\b)\s*(?P<count>{_NUMBER})?\s*(?P<unit>[a-z]+)"
    rf"(?:\s*,?\s*burst\s*[:=]?\s*(?P<burst>[0-9][0-9_]*))?\s*",
    re.IGNORECASE,
).fullmatch

# Float rates are approximated by simple fractions, so that 0.1 per second is exactly one per ten seconds.
_DENOMINATOR_MAX = 1_000_000


@dataclass(frozen=True, slots=True)
class Quota:
    """An allowance of `rate` units per `period` seconds, replenished evenly.

    Attributes:
        burst: Maximum number of units allowed at once. 0 selects `rate`, rounded up.

    Raises:
        ValueError: `rate` or `period` is not positive and finite, or `burst` is negative.
    """

    rate: float
    period: float = 1.0
    burst: int = 0

    def __post_init__(self) -> None:
        for name in ("rate", "period"):
            value = getattr(self, name)
            if isinstance(value, bool) or not isinstance(value, int | float):
                raise TypeError(f"{name} must be a number, not {type(value).__name__}")
            if not 0 < value < math.inf:
                raise ValueError(f"{name} must be positive and finite, not {value}")
        if isinstance(self.burst, bool) or not isinstance(self.burst, int):
            raise TypeError(f"burst must be an int, not {type(self.burst).__name__}")
        if self.burst < 0:
            raise ValueError(f"burst must be at least 1, not {self.burst}")
        if self.burst == 0:
            object.__setattr__(self, "burst", max(1, math.ceil(self.rate)))

    def as_ratio(self) -> tuple[int, int]:
        """Return the rate as a pair of ints (units, nanoseconds), meaning that many units per that many nanoseconds."""
        rate = Fraction(self.rate)
        if isinstance(self.rate, float):
            rate = rate.limit_denominator(_DENOMINATOR_MAX)
        if rate == 0:
            raise ValueError(f"rate must be at least 1/{_DENOMINATOR_MAX} per period, not {self.rate}")
        return rate.numerator, round(self.period * 1_000_000_000) * rate.denominator

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse a quota such as "100/s", "100/minute burst 200", "10 per hour", "5/15 minutes" or "0.5/s".

        The units are ms, s, m, h, d and w, or their full names. Months and years have no fixed length and are not
        supported.

        Raises:
            ValueError: The text is not a valid quota.
        """
        found = _parse(text)
        if found is None:
            raise ValueError(
                f"invalid quota {text!r}; expected a value like '100/minute burst 200' or '10 per 15 minutes'"
            )
        unit = found["unit"].lower()
        if unit not in _UNITS:
            raise ValueError(
                f"quota {text!r} has unknown unit {found['unit']!r}; use {', '.join(_SECONDS)} or their full names"
            )
        rate, count = (_number(found[name] or "1") for name in ("rate", "count"))
        burst = int(found["burst"]) if found["burst"] else 0
        if found["burst"] and burst == 0:
            raise ValueError(f"quota {text!r}: burst must be at least 1")
        return cls(rate, count * _UNITS[unit], burst)

    @classmethod
    def parse_all(cls, text: str) -> list[Self]:
        """Parse semicolon-separated quotas, such as "10/s; 1000/hour"."""
        return [cls.parse(part) for part in text.split(";")]

    def __str__(self) -> str:
        """Format the quota in the syntax that `parse` accepts."""
        return f"{self.rate:.15g}/{self.period:.15g}s burst {self.burst}"


def _number(text: str) -> float:
    return float(text) if "." in text else int(text)
