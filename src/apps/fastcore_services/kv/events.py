"""Forwards the C server's log events (fc/base/event.h) to `logging`, merging events that many groups report at once."""

import contextlib
import logging
from collections.abc import Iterable, Iterator

from fastcore._internal.kvserver import set_fatal_log, take_events, take_failed_logins
from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.failed_logins import failed_logins

log = logging.getLogger("fastcore.kv")

LINES_MAX = 50
"""Maximum number of lines below the ERROR level that are logged per batch. Further lines are only counted."""

Event = tuple[int, int | None, str]
"""A log event: its logging level, its Raft group number or None, and its message."""


def forward_events() -> None:
    """Copy the C server's queued events to the Python log every second. Runs forever."""
    while True:
        flush_events()
        background.wait_for_tick()


def flush_events() -> None:
    """Write the C server's queued events to the Python log.

    The C server writes fatal errors directly to the log's file descriptor. This also refreshes that descriptor, which
    log rotation can change.
    """
    for handler in logging.getLogger().handlers:
        if isinstance(handler, logging.StreamHandler):
            with contextlib.suppress(AttributeError, OSError, ValueError):  # The stream is not an open file.
                set_fatal_log(handler.stream.fileno())
    log_events(take_events())
    for login in take_failed_logins():
        failed_logins.record(*login)


def log_events(events: Iterable[Event]) -> None:
    """Write a batch of server events to the log, limiting the number of lines so that a burst cannot flood it."""
    lines = 0
    for level, text in _merge(events):
        if level < logging.ERROR:  # Errors are always logged, and do not count towards the limit.
            lines += 1
        if level >= logging.ERROR or lines <= LINES_MAX:
            log.log(level, "%s", text)
    if lines > LINES_MAX:
        log.warning("suppressed %d more log lines", lines - LINES_MAX)


def _merge(events: Iterable[Event]) -> Iterator[tuple[int, str]]:
    """Yield (level, text) log lines, merging the same message from different Raft groups into one line.

    Details in trailing parentheses are ignored when messages are compared. Each group's events stay in order.
    """
    lines: list[tuple[int, str, list[int]]] = []
    line_of_text: dict[tuple[int, str], int] = {}
    line_of_group: dict[int, int] = {}
    for level, group, text in events:
        if group is None:
            lines.append((level, text, []))
            continue
        key = level, _summary(text)
        # Start a new line unless one with this text exists after the group's previous line. Joining an earlier one
        # would reorder the group's events. The default -1 stands for no line.
        if line_of_text.get(key, -1) <= line_of_group.get(group, -1):
            line_of_text[key] = len(lines)
            lines.append((level, text, []))
        line_number = line_of_text[key]
        line_of_group[group] = line_number
        _, _, groups = lines[line_number]
        groups.append(group)
    for level, text, groups in lines:
        if not groups:
            yield level, text
        elif len(groups) == 1:
            yield level, f"group {groups[0]}: {text}"
        else:
            yield level, f"groups {format_ranges(groups)}: {_summary(text)}"


def _summary(text: str) -> str:
    """Return `text` without the details in parentheses at its end."""
    if not text.endswith(")"):
        return text
    summary, _, _ = text.rpartition(" (")
    return summary or text


def format_ranges(numbers: Iterable[int]) -> str:
    """Format integers as sorted ranges, such as `0-3, 7`."""
    runs: list[list[int]] = []
    for number in sorted(numbers):
        if runs and number == runs[-1][-1] + 1:
            runs[-1].append(number)
        else:
            runs.append([number])
    return ", ".join(f"{run[0]}-{run[-1]}" if len(run) > 1 else str(run[0]) for run in runs)
