"""Keeps the language and time zone that a job activates from applying to the next job in the same thread."""

from collections.abc import Iterator
from datetime import tzinfo
from zoneinfo import ZoneInfoNotFoundError

from django.utils import timezone, translation

from fastcore_client.context import Context


def restore_locale(_: Context) -> Iterator[None]:
    """Execution middleware that restores Django's active language and time zone after each job."""
    language = translation.get_language()
    zone = _current_zone()
    try:
        yield
    finally:
        if zone is not None and _current_zone() != zone:
            timezone.activate(zone)
        if language is None:
            translation.deactivate_all()
        elif translation.get_language() != language:
            translation.activate(language)


def _current_zone() -> tzinfo | None:
    """Return the active time zone, or None if TIME_ZONE is unset or names no zone that the system can load."""
    try:
        zone: tzinfo = timezone.get_current_timezone()
    except (OSError, TypeError, ValueError, ZoneInfoNotFoundError):
        return None
    return zone
