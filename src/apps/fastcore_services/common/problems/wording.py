"""Formats the numbers and names in the sentence of a problem."""

from fastcore_services.common.config.masking import mask_text

NAME_LENGTH_MAX = 80
SENTENCE_LENGTH_MAX = 600
UNITS = (("day", 86_400), ("hour", 3600), ("minute", 60))


def count(number: int, noun: str) -> str:
    """Return a number with its noun, such as "1 job" or "1,200 jobs"."""
    return f"{number:,} {noun}" if number == 1 else f"{number:,} {noun}s"


def duration(seconds: float) -> str:
    """Return a time in the largest unit of which it has at least two, such as "90 seconds" or "4 minutes"."""
    for unit, size in UNITS:
        if seconds >= 2 * size:
            return count(round(seconds / size), unit)
    return count(round(seconds), "second")


def quote(name: str) -> str:
    """Return `name` in backticks. A stranger may have chosen it, so it cannot end the quotation or be long."""
    plain = name.replace("`", "'")
    return f"`{_shorten(plain, NAME_LENGTH_MAX)}`"


def sanitize(text: str) -> str:
    """Return `text` as one line of bounded length, without credentials and without a terminal's control codes."""
    line = " ".join(mask_text(text).split())
    printable = "".join(character if character.isprintable() else "?" for character in line)
    return _shorten(printable, SENTENCE_LENGTH_MAX)


def _shorten(text: str, length: int) -> str:
    return text if len(text) <= length else f"{text[: length - 3]}..."
