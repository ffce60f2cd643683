"""The timing of periodic tasks."""

from collections.abc import Iterable
from datetime import timedelta
from typing import Any

Field = int | str | Iterable[int]

_DAYS = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"]
_MONTHS = ["", "jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"]


class schedule:
    """A fixed interval, in seconds or as a timedelta."""

    def __init__(self, run_every: float | timedelta, relative: bool = False, **_: Any):
        self.run_every = run_every if isinstance(run_every, timedelta) else timedelta(seconds=run_every)
        self.seconds = self.run_every.total_seconds()


class crontab:
    """The times at which all five fields match. Each attribute is the set of a field's values, with Sunday as 0.

    A field is a number, an iterable of numbers, or text such as "*/15", "mon-fri" or "22-2,12". Raises ValueError.
    """

    def __init__(
        self,
        minute: Field = "*",
        hour: Field = "*",
        day_of_week: Field = "*",
        day_of_month: Field = "*",
        month_of_year: Field = "*",
        **_: Any,
    ):
        self.minute = _expand(minute, range(60), [])
        self.hour = _expand(hour, range(24), [])
        self.day_of_week = _expand(day_of_week, range(7), _DAYS)
        self.day_of_month = _expand(day_of_month, range(1, 32), [])
        self.month_of_year = _expand(month_of_year, range(1, 13), _MONTHS)

    @classmethod
    def from_string(cls, text: str) -> "crontab":
        """Parse five fields in the order of cron."""
        minute, hour, day_of_month, month_of_year, day_of_week = text.split()
        return cls(minute, hour, day_of_week, day_of_month, month_of_year)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, crontab) and vars(self) == vars(other)

    def to_cron(self) -> tuple[str, list[int] | None]:
        """Return a cron expression, and the days of the week to which its runs must be restricted, if any.

        Cron would run on the days that match either the day of the month or the day of the week.
        """

        def format_field(values: set[int], size: int) -> str:
            return "*" if len(values) == size else ",".join(map(str, sorted(values)))

        minute = format_field(self.minute, 60)
        hour = format_field(self.hour, 24)
        day = format_field(self.day_of_month, 31)
        month = format_field(self.month_of_year, 12)
        weekday = format_field(self.day_of_week, 7)
        if day == "*" or weekday == "*":
            return f"{minute} {hour} {day} {month} {weekday}", None
        return f"{minute} {hour} {day} {month} *", sorted(self.day_of_week)


def _expand(field: Field, allowed: range, names: list[str]) -> set[int]:
    """Return the values of a crontab field such as "1-5,*/10". `names` spell the values from 0, as "sun" does."""

    def position(text: str) -> int:
        """Return the index in `allowed` of a number, or of a name such as "monday"."""
        value = int(text) if text.isdecimal() else names.index(text[:3].lower())
        return allowed.index(value)

    values: set[int] = set()
    try:
        parts = str(field).replace(" ", "").split(",") if isinstance(field, int | str) else map(str, field)
        for part in parts:
            span, _, step = part.partition("/")
            if span == "*":
                start = 0
                end = len(allowed) - 1
            else:
                first, _, last = span.partition("-")
                start = position(first)
                end = position(last or first)
            # A range such as 22-2 wraps around.
            length = (end - start) % len(allowed) + 1
            two_rounds = [*allowed, *allowed]
            values.update(two_rounds[start : start + length : int(step or 1)])
    except ValueError:
        raise ValueError(f"the crontab field {field!r} must have values from {allowed[0]} to {allowed[-1]}") from None
    return values
