"""Validates the name and timing of a schedule. The SDK and the broker apply the same rules."""

from datetime import UTC, datetime
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

NICKNAMES = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
NAME_MAX = 200
EVERY_MAX = 366 * 86_400
MISSED_MAX = 1000


def run_times(cron: str, after: datetime) -> CronSim:
    """Iterate over the times after `after` that a cron expression or nickname matches, in the time zone of `after`."""
    return CronSim(NICKNAMES.get(cron.strip().lower(), cron), after)


def is_valid_name(name: str) -> bool:
    """Return whether a schedule can have this name, which becomes part of the id of each run's job."""
    return name.isprintable() and 0 < len(name.encode()) <= NAME_MAX


def check_schedule(name: str, cron: str | None, every: int | None, tz: str, missed: int) -> None:
    """Raise ValueError if one of these fields of a schedule is invalid."""
    if not is_valid_name(name):
        raise ValueError(f"the schedule's name must be printable text of 1 to {NAME_MAX} bytes in UTF-8")
    has_cron = bool(cron)
    has_interval = every is not None
    if has_cron == has_interval:
        raise ValueError("a schedule must set exactly one of the fields `cron` and `every`")
    if every is not None and not (type(every) is int and 1 <= every <= EVERY_MAX):
        raise ValueError(f"every must be a whole number of seconds from 1 to {EVERY_MAX}, not {every!r}")
    if not (type(missed) is int and 0 <= missed <= MISSED_MAX):
        raise ValueError(f"missed must be an integer from 0 to {MISSED_MAX}, not {missed!r}")
    if not cron:
        if tz != "UTC":
            raise ValueError("tz requires cron, because a time zone has no effect on a fixed interval")
        return
    try:
        ZoneInfo(tz)
    except (KeyError, ValueError, OSError, TypeError):
        raise ValueError(f"tz: unknown time zone {tz!r}; use an IANA name such as Europe/Berlin") from None
    try:
        if len(cron.split()) > 5:  # cronsim would take the first of six fields for seconds, and shift the others.
            raise CronSimError("too many fields")
        next(run_times(cron, datetime.now(UTC)))
    except (CronSimError, StopIteration, AttributeError):
        raise ValueError(
            f"cron: {cron!r} must be a five-field cron expression that matches a future time, or one of "
            + ", ".join(NICKNAMES)
        ) from None
