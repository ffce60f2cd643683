"""Converts values so that they arrive as they do through Celery's JSON serializer, and exceptions likewise."""

import contextlib
import json
import sys
from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any
from uuid import UUID

from fastcore_client import errors
from fastcore_client._internal.execution import LINE_MAX
from fastcore_client.celery import exceptions

NOTE = "celery: "
"""Starts the lines of a traceback that hold the exception's arguments, since the broker stores only its text."""
NOTE_LINES_MAX = 20
TIME_LIMITS = ("HardTimeLimit", "ReservationExpired")
"""The error types of a job that has not reacted to its time limit."""
_WORKER_ERRORS = dict.fromkeys(TIME_LIMITS, exceptions.TimeLimitExceeded) | {
    "BadResult": exceptions.EncodeError,
    "ResultTooLarge": exceptions.EncodeError,
    "UnknownTaskError": exceptions.NotRegistered,
}

_encoders: dict[type, tuple[str | None, Callable[[Any], Any]]] = {}
_decoders: dict[str | None, Callable[[Any], Any]] = {}


def register_type(
    t: type, marker: str | None, encoder: Callable[[Any], Any], decoder: Callable[[Any], Any] = lambda value: value
) -> None:
    """Allow instances of `t` in arguments and results, like `kombu.utils.json.register_type`.

    Args:
        marker: Names the type in jobs. If it is None, the value arrives as `encoder` has returned it.
    """
    _encoders[t] = (marker, encoder)
    _decoders[marker] = decoder


register_type(datetime, "datetime", datetime.isoformat, datetime.fromisoformat)  # Before its base class.
register_type(date, "date", date.isoformat, date.fromisoformat)
register_type(time, "time", time.isoformat, time.fromisoformat)
register_type(Decimal, "decimal", str, Decimal)
register_type(UUID, "uuid", str, UUID)
register_type(bytes, "base64", lambda value: b64encode(value).decode(), b64decode)


def keeps_types(serializer: str | None) -> bool:
    """Return whether a project has chosen pickle. Its values then get the SDK's encoding instead of `encode`."""
    return "pickle" in (serializer or "")


def _reduce(value: Any) -> Any:
    """Return a JSON value for an object that the json module cannot encode. Raises TypeError if there is none."""
    if hasattr(value, "__json__"):
        return value.__json__()
    django_functional = sys.modules.get("django.utils.functional")
    if django_functional and isinstance(value, django_functional.Promise):  # A lazy string, such as a translation.
        return str(value)
    for cls, (marker, encoder) in _encoders.items():
        if isinstance(value, cls):
            encoded = encoder(value)
            return encoded if marker is None else {"__type__": marker, "__value__": encoded}
    raise TypeError(f"an object of type {type(value).__name__} is not JSON serializable")


_to_text = json.JSONEncoder(default=_reduce).encode


def encode(value: Any, subject: str) -> Any:
    """Return `value` as plain JSON values. Raises EncodeError, whose message starts with `subject`."""
    try:
        return json.loads(_to_text(value))
    except (TypeError, ValueError, RecursionError) as error:
        raise exceptions.EncodeError(f"{subject} cannot be sent: {error}") from None


def unreadable(error: Exception) -> dict[str, str]:
    """Return a substitute for a value that could not be encoded. Decoding it raises the error."""
    return {"__type__": "unreadable", "__value__": str(error)}


def decode(value: Any) -> Any:
    """Reverse `encode`. Raises EncodeError for a type that this process has not registered."""
    if type(value) is list:
        return [decode(item) for item in value]
    if type(value) is not dict:
        return value
    if value.keys() != {"__type__", "__value__"}:
        return {key: decode(item) for key, item in value.items()}
    if (marker := value["__type__"]) not in _decoders:
        # "unreadable" stands in for a value that the sender could not encode, and holds the sender's error message.
        reason = value["__value__"] if marker == "unreadable" else f"the type {marker!r} is not registered"
        raise exceptions.EncodeError(reason)
    return _decoders[marker](decode(value["__value__"]))


def attach_arguments(error: BaseException, chord_member: str | None) -> None:
    """Note in the traceback of `error` what `restore_exception` needs besides its class and its message.

    Args:
        chord_member: The id of the failed job, if a later step waits for its group.
    """
    with contextlib.suppress(Exception):  # The exception's own methods may fail.
        notes = [note for note in getattr(error, "__notes__", ()) if not note.startswith(NOTE)]
        # No note is needed if the message, as the broker stores it, is the exception's only argument.
        if chord_member or error.args != (str(error)[:LINE_MAX],):
            text = _to_text([[_encode_or_repr(item) for item in error.args], chord_member])
            characters_per_line = LINE_MAX - len(NOTE)
            if len(text) <= characters_per_line * NOTE_LINES_MAX:
                notes += [
                    NOTE + text[start : start + characters_per_line]
                    for start in range(0, len(text), characters_per_line)
                ]
        error.__notes__ = notes


def _encode_or_repr(value: Any) -> Any:
    try:
        return encode(value, "")
    except exceptions.EncodeError:
        return repr(value)


def restore_exception(failure: Mapping[str, Any], task_id: str) -> BaseException:
    """Return the exception for the failure that the broker reports for the job `task_id`."""
    args = [failure.get("message", "")]
    chord_member = None
    # If `attach_arguments` has left a note in the traceback, it has the real arguments.
    with contextlib.suppress(ValueError, TypeError):
        lines = failure.get("backtrace", [])
        note = "".join(line.removeprefix(NOTE) for line in lines if line.startswith(NOTE))
        args, chord_member = decode(json.loads(note))
    name = failure.get("errtype", "")
    cls = _WORKER_ERRORS.get(name) or _find_class(name)
    # An unknown name without a module is no exception class. It names the cause of a crash, such as "MemoryLimit".
    if cls is None and "." not in name:
        cls = exceptions.WorkerLostError
    _, _, short_name = name.rpartition(".")
    try:
        # A class that this process has not loaded is replaced by a new one of the same name.
        error_class = cls or type(short_name, (Exception,), {})
        error: BaseException = error_class(*args)
    except Exception:  # The constructor's parameters differ from the exception's `args`.
        error = Exception.__new__(cls or Exception, *args)
    if chord_member not in (None, task_id):  # The failure is that of a member of the group before this job.
        return exceptions.ChordError(f"Dependency {chord_member} raised {error!r}")
    return error


def _find_class(name: str) -> type[Exception] | None:
    """Look up `module.Class` among the modules that are loaded. A name from the broker must not cause an import."""
    parts = name.split(".")
    # Each place is a module and the path of attributes within it. The longest module name comes first.
    places = [(".".join(parts[:count]), parts[count:]) for count in range(len(parts) - 1, 0, -1)]
    places += [(module, parts) for module in ("builtins", exceptions.__name__, errors.__name__)]
    for module, path in places:
        found: Any = sys.modules.get(module)
        for part in path:
            found = getattr(found, "__dict__", {}).get(part)
        if isinstance(found, type) and issubclass(found, Exception):
            return found
    return None
