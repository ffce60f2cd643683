"""Detects config and secret files that a power cut, a full disk or a failed template left empty or incomplete.

Truncated YAML is often still valid, and the settings that it lacks would silently get their defaults. A generated file
therefore announces an end marker in its first line. Settings can be edited, and appended after the marker.
"""

END_MARKER = "# End of generated settings."
HEADER = f'# To detect truncation, fastcore requires the line "{END_MARKER}" below.'
EMPTY_FILE = "the file is empty; restore it from a backup or write it again"
EMPTY_CONFIG = "the file must not be empty; restore its settings, or write {} to use the default settings"
TRUNCATED_CONFIG = (
    f'the file is truncated: the line "{END_MARKER}" is missing. Restore the file or, if its settings are complete, '
    "append that line"
)


def with_end_marker(text: str) -> str:
    """Wrap generated YAML in a header comment and an end marker, so that `find_damage` can detect truncation.

    `text` must end with a newline.
    """
    return f"{HEADER}\n{text}{END_MARKER}\n"


def is_blank(data: bytes) -> bool:
    """Return whether `data` has only whitespace and NUL bytes, which is how unwritten blocks read after a crash."""
    return not data.strip(b"\0 \t\r\n")


def is_empty(text: str) -> bool:
    """Return whether a YAML text has no settings: only comments, directives, `---`, `...`, NUL bytes or `null`."""
    lines = text.removeprefix("\ufeff").replace("\0", " ").splitlines()
    words = []
    for line in lines:
        is_directive = line.startswith("%")
        if not is_directive:
            content, _, _ = line.partition("#")
            words += content.split()
    return all(word.lower() in ("---", "...", "null", "~") for word in words)


def find_damage(text: str) -> str | None:
    """Return an error message if the text of a config file is empty or known to be truncated."""
    if is_empty(text):
        return EMPTY_CONFIG
    if HEADER in text and END_MARKER not in text.replace(HEADER, ""):
        return TRUNCATED_CONFIG
    return None
