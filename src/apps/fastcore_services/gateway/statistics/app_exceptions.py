"""The latest exceptions of the application under `fastcore up`, and the requests that they belong to.

`fastcore up` finds them in the output of the web process, and shares them with its gateway through a private file. Only
a request's ID in the output makes a match certain. Otherwise it rests on the time, and perhaps on the path.
"""

import collections
import os
import re
from collections.abc import Sequence
from datetime import datetime
from pathlib import Path
from typing import Literal, NamedTuple
from urllib.parse import unquote

import msgspec

from fastcore_client._shared.request_id import NOTE_PREFIX, PATTERN
from fastcore_services.gateway.statistics.recent_requests import KEPT, MASKED_PATH, RecentRequest

FILE_VARIABLE = "FASTCORE_UP_EXCEPTIONS"
"""Gives the gateway the absolute path of the file."""
LATE_SECONDS = 1.0  # Starlette sends its response first, and its server then formats the traceback.
EARLY_SECONDS = 0.01  # A request's start is computed from a rounded time and from the event loop's cached clock.
ID_LENGTH_MIN = 16  # That of the gateway's own IDs. A shorter one from another proxy could occur in a text by chance.
PATH_LENGTH_MAX = 200  # The gateway truncates the paths of recent requests.

_NOTE = re.compile(rf"^[ |]*{re.escape(NOTE_PREFIX)}({PATTERN})$", re.MULTILINE)
# The messages of Flask, Django and gunicorn.
_LOGGED_PATH = re.compile(
    r"Exception on (/.*) \[[A-Z]+\]$|Internal Server Error: (/.*)$|Error handling request (?:[A-Z]+ )?(/[^?\s]*)",
    re.MULTILINE,
)

Basis = Literal["id", "time", "ambiguous"]


class AppException(msgspec.Struct, frozen=True):
    """A traceback that arrived at the Unix time `time`, with the log message before it."""

    time: float
    message: str
    traceback: str


class ExceptionFile(msgspec.Struct):
    """The contents of the file."""

    upstreams: list[str]
    """The gateway's names for the web process."""
    exceptions: list[AppException]


class Match(NamedTuple):
    """The requests to which an exception may belong."""

    request_ids: list[str]
    basis: Basis


def read_file() -> ExceptionFile | None:
    """Return the exceptions, or None if nothing collects them."""
    try:
        return msgspec.msgpack.decode(Path(os.environ[FILE_VARIABLE]).read_bytes(), type=ExceptionFile)
    except KeyError, OSError:
        return None


def match_requests(file: ExceptionFile, failed: Sequence[RecentRequest]) -> list[Match]:
    """Return the match of each exception. `failed` is the gateway's whole list of failed requests."""
    # A full list may have dropped requests whose tracebacks arrived before this time.
    known_since = min(_period(request)[1] for request in failed) if len(failed) >= KEPT else 0
    periods = [(request, *_period(request)) for request in failed if _has_reached(request, file.upstreams)]
    matches = []
    for exception in file.exceptions:
        overlapping = [request for request, start, end in periods if start <= exception.time <= end]
        if request_id := _find_id(exception, overlapping):
            matches.append(Match([request_id], "id"))
            continue
        if logged := _LOGGED_PATH.search(exception.message):
            logged_path = unquote(logged[logged.lastindex or 0])
            overlapping = [request for request in overlapping if _may_have_path(request, logged_path)]
        candidates = [request.request_id for request in overlapping]
        is_single = len(candidates) == 1 and exception.time > known_since
        matches.append(Match(candidates, "time" if is_single else "ambiguous"))
    return _eliminate(matches)


def _period(request: RecentRequest) -> tuple[float, float]:
    """Return the Unix times between which the request's traceback can arrive."""
    end = datetime.fromisoformat(request.time).timestamp()
    return end - request.duration_us / 1e6 - EARLY_SECONDS, end + LATE_SECONDS


def _find_id(exception: AppException, requests: Sequence[RecentRequest]) -> str | None:
    """Return the ID that our client has noted, or that the application's own log format has."""
    if NOTE_PREFIX in exception.traceback and (notes := _NOTE.findall(exception.traceback)):
        return str(notes[-1])  # The earlier ones are those of causes, or part of a message.
    for request in requests:
        if len(request.request_id) >= ID_LENGTH_MIN and request.request_id in exception.message:
            return request.request_id
    return None


def _has_reached(request: RecentRequest, upstreams: list[str]) -> bool:
    upstream, _, _ = request.upstream.partition("/")
    return upstream in upstreams and request.error not in ("connect", "connect_timeout")


def _may_have_path(request: RecentRequest, logged_path: str) -> bool:
    if len(request.path) >= PATH_LENGTH_MAX or request.path == MASKED_PATH:
        return True
    path = unquote(request.path)
    # Django escapes other characters. A route or the application's server may remove or add a prefix.
    return not path.isascii() or path.endswith(logged_path) or (path != "/" and logged_path.endswith(path))


def _eliminate(matches: list[Match]) -> list[Match]:
    """Tell requests apart that failed one after another: one that has its exception is no candidate for a later one."""
    explained = set[str]()
    narrowed = []
    for match in matches:
        remaining = [request_id for request_id in match.request_ids if request_id not in explained]
        is_decided = len(match.request_ids) > 1 and len(remaining) == 1
        result = Match(remaining, "time") if is_decided else match
        if result.basis != "ambiguous":
            explained.update(result.request_ids)
        narrowed.append(result)
    # That assumes one exception per request. A further exception without a request of its own disproves it.
    claims = collections.Counter(request_id for match in narrowed for request_id in match.request_ids)
    return [
        result if all(claims[request_id] == 1 for request_id in result.request_ids) else match
        for match, result in zip(matches, narrowed, strict=True)
    ]
