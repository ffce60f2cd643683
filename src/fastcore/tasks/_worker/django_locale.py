"""Keeps the language and time zone that a job activates from applying to the next job in the same thread."""

from collections.abc import Iterator

from django.utils import timezone, translation

from fastcore.tasks.context import Context


def restore_locale(_: Context) -> Iterator[None]:
    """Execution middleware that restores Django's active language and time zone after each job."""
    language, zone = translation.get_language(), timezone.get_current_timezone()
    try:
        yield
    finally:
        if timezone.get_current_timezone() != zone:
            timezone.activate(zone)
        if language is None:
            translation.deactivate_all()
        elif translation.get_language() != language:
            translation.activate(language)
