"""Revocations on disk, so that a gateway that starts again does not accept what was revoked before.

One JSON object a line: {"mark": hexadecimal, "at": seconds since 1970, "until": seconds since 1970}. A mark is a hash
(see `revocations.tag`): the file holds no credentials. Lines are appended and synced one by one;
when most have expired, the file is replaced with a compacted copy.
"""

import fcntl
import json
import logging
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path

from fastcore import durable
from fastcore_services.named_files import said

log = logging.getLogger("fastcore.gateway")

OVER_MAX = 1000  # lines whose time is over that may stand in the file


@dataclass(frozen=True, slots=True)
class Line:
    mark: str
    at: float
    until: float


class RevocationFile:
    """Used by several processes at once. Raises OSError."""

    def __init__(self, path: str):
        self._path = Path(path)

    def append(self, mark: bytes, at: float, until: float) -> None:
        """Append a revocation and sync it to disk."""
        with self._locked():
            durable.append_line(self._path, json.dumps(asdict(Line(mark.hex(), at, until))).encode())

    def load(self, now: float) -> list[Line]:
        """Return the unexpired revocations, one per mark, even if the disk is full or read-only.

        An invalid line is logged and skipped, and stays in the file.
        """
        try:
            with self._locked():
                lines = self._read_lines()
                found = list(self._readable(lines))
                live = _unexpired(found, now)
                if len(found) == len(lines) and len(found) - len(live) > max(OVER_MAX, len(live)):
                    self._rewrite(live)
        except OSError as error:
            live = _unexpired(self._readable(self._read_lines()), now)
            log.error("auth.revocations: %s; new revocations may not be saved", said(error))
        return live

    def _read_lines(self) -> list[str]:
        try:
            return self._path.read_text(errors="replace").splitlines()
        except FileNotFoundError:
            return []

    def _readable(self, lines: list[str]) -> Iterator[Line]:
        for number, text in enumerate(lines, 1):
            try:
                line = Line(**json.loads(text))
                bytes.fromhex(line.mark)
                line.until - line.at
            except (ValueError, TypeError) as error:
                log.error("%s:%d: no revocation: %s", self._path, number, error)
            else:
                yield line

    def _rewrite(self, lines: list[Line]) -> None:
        durable.write(self._path, "".join(json.dumps(asdict(line)) + "\n" for line in lines).encode())

    @contextmanager
    def _locked(self) -> Iterator[None]:
        """Held on a file beside, because this one may be replaced."""
        # Not durable: a lock file.
        with self._path.with_name(f".{self._path.name}.lock").open("wb") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            yield


def _unexpired(lines: Iterable[Line], now: float) -> list[Line]:
    """Drop expired revocations, and merge those of the same mark into one that covers them all."""
    merged: dict[str, Line] = {}
    for line in lines:
        if line.until > now:
            earlier = merged.get(line.mark, line)
            merged[line.mark] = Line(line.mark, max(earlier.at, line.at), max(earlier.until, line.until))
    return list(merged.values())
