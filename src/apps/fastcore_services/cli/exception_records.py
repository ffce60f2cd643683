"""The log records of tracebacks."""

import contextlib
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import msgspec

from fastcore_services.cli.tracebacks import MARKER, Traceback

if TYPE_CHECKING:
    from fastcore_services.gateway.statistics.app_exceptions import Match

CANDIDATES_MAX = 20

type Record = dict[str, Any]

_decode_object = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


def record_of(traceback: Traceback) -> Record:
    """Return the fields that the services' own records use for an exception."""
    time = datetime.fromtimestamp(traceback.time, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    message = traceback.heading.decode(errors="replace") or "uncaught exception"
    return {"time": time, "level": "ERROR", "message": message, "exception": traceback.text}


def parse_json_record(line: bytes) -> tuple[Record, str, str] | None:
    """Return the fields of a JSON record, its other strings, and its traceback, or None if it has no traceback."""
    if MARKER not in line:
        return None
    with contextlib.suppress(ValueError, RecursionError):
        record = _decode_object(line)
        values = [msgspec.json.decode(value) for value in record.values()]
        texts = [value for value in values if isinstance(value, str)]
        for text in texts:
            if MARKER.decode() in text:
                return record, "\n".join(other for other in texts if other is not text), text
    return None


def request_fields(match: Match) -> Record:
    """Return the fields that name the request of an exception, or its candidates."""
    if not match.request_ids:
        return {}
    if match.basis == "ambiguous":
        return {"possible_request_ids": match.request_ids[:CANDIDATES_MAX]}
    return {"request_id": match.request_ids[0], "request_matched_by": match.basis}
