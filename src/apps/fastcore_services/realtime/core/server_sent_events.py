"""The format `text/event-stream` (HTML standard, section 9.2, "Server-sent events")."""

from typing import Literal

import msgspec

from fastcore_services.realtime.core.publications import Position

Outcome = Literal["success", "failed", "cancelled", "unknown"]

TERMINATOR = b"\n\n"
"""Ends each event, and occurs nowhere else in the result of `format_event`."""
KEEP_ALIVE = b":\n\n"
RETRY = b"retry: 1000\n\n"  # Browsers would otherwise wait three seconds or more before they reconnect.
END_ID = "end"
"""The ID of a stream's last event. A client that returns with it gets the status 204, and stops reconnecting."""
GONE = "gone"
"""The name of the event that stands for missing ones."""
SERVER_EVENTS = ("end", "reset")
"""The names of the events that only the server may send."""
NAME_CHARACTERS_MAX = 100


def format_event(data: str, name: str = "") -> bytes:
    """Return an event without an ID. The format has no carriage return, so each kind of line break becomes "\\n"."""
    if "\r" in data:
        data = data.replace("\r\n", "\n").replace("\r", "\n")
    lines = data.replace("\n", "\ndata: ")
    if name:
        return f"event: {name}\ndata: {lines}\n\n".encode()
    return f"data: {lines}\n\n".encode()


def is_valid_name(name: str) -> bool:
    return name.isprintable() and len(name) <= NAME_CHARACTERS_MAX and name not in SERVER_EVENTS


def with_id(event: bytes, position: Position) -> bytes:
    """Add an ID to an event. It comes last, so that a client whose connection is cut cannot have the ID alone."""
    return b"%bid: %b-%d\n\n" % (event[:-1], position.epoch.encode(), position.offset)


def number_events(events: bytes, start: Position) -> bytes:
    """Give each of the events that follow `start` in a stream the position of its end, counted in bytes."""
    template = b"%%b\nid: %b-%%d\n\n" % start.epoch.encode()
    offset = start.offset
    numbered = []
    for event in events.split(TERMINATOR)[:-1]:
        offset += len(event) + len(TERMINATOR)
        numbered.append(template % (event, offset))
    return b"".join(numbered)


def end_event(outcome: Outcome, is_complete: bool) -> bytes:
    data = msgspec.json.encode({"outcome": outcome, "complete": is_complete})
    return b"event: end\ndata: %b\nid: %b\n\n" % (data, END_ID.encode())


def read_id(text: str) -> Position | None:
    """Return the position in a `Last-Event-ID`, or None before the first event. A malformed one has no valid epoch."""
    if not text:
        return None
    epoch, _, offset = text.rpartition("-")
    if not epoch or not offset.isascii() or not offset.isdecimal() or len(offset) > 18:
        return Position(0, "invalid")
    return Position(int(offset), epoch[:16])
