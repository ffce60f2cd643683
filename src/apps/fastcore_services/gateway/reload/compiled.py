"""Checked settings as they travel from the process that checked them to the workers that run them.

Checking 5,000 routes takes a second, and a worker has requests to move meanwhile. So it is done once and elsewhere, and
what workers read is this: everything but the routes in one piece, and each route by itself, so that one that did not
change is known by its bytes and costs nothing.
"""

import hashlib
import os
import pickle
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path as FilePath
from typing import Any

from fastcore_services.common.config.loader import InvalidSettingsError
from fastcore_services.common.config.referenced_files import syncing_reads
from fastcore_services.common.config.yaml_source import Path
from fastcore_services.gateway.auth.revocation_file import RevocationFile
from fastcore_services.gateway.config import load_settings
from fastcore_services.gateway.config.model import Gateway, Route

PROTOCOL = 5

Flags = Mapping[Path, tuple[str, Any]]
#: Called between two pieces of long work, to let others do something.
Turn = Callable[[], None]


def no_turn() -> None:
    """Nobody waits."""


@dataclass(frozen=True, slots=True)
class Compiled:
    """text: the file as it was. general: pickled, without routes; routes: each pickled. digest: the same for settings
    that say the same, however they are written. Unpickled by none but processes of the user who made it (see
    `history`)."""

    text: str
    general: bytes
    routes: tuple[bytes, ...]
    digest: str
    warnings: tuple[str, ...] = ()

    def general_settings(self) -> Gateway:
        """Without routes: quick, whatever the size of the file."""
        made: Gateway = pickle.loads(self.general)  # noqa: S301
        return made

    def settings(self, known: Mapping[bytes, Route], turn: Turn) -> tuple[Gateway, dict[bytes, Route]]:
        """And its routes by their bytes. known: those that are at hand. turn: called between two routes."""
        routes = []
        by_bytes = {}
        for data in self.routes:
            route = known.get(data)
            by_bytes[data] = route = pickle.loads(data) if route is None else route  # noqa: S301
            routes.append(route)
            turn()
        return self.general_settings().model_copy(update={"routes": tuple(routes)}), by_bytes


@syncing_reads()
def compile_text(text: str, file: str | None, flags: Flags | None = None) -> Compiled:
    """The settings in `text`, under the flags and this process's environment. file: what errors call it. Raises
    InvalidSettingsError, also where they cannot be followed on this machine."""
    loaded = load_settings(file, text=text, flags=flags)
    if loaded.problems:
        raise InvalidSettingsError.of(loaded.problems)
    assert loaded.settings is not None
    _try_log(loaded.settings.access_log.path)
    if loaded.settings.auth.revocations:
        _check_revocations(loaded.settings.auth.revocations, loaded.settings.reload.directory)
    general = pickle.dumps(loaded.settings.model_copy(update={"routes": ()}), PROTOCOL)
    routes = tuple(pickle.dumps(route, PROTOCOL) for route in loaded.settings.routes)
    digest = hashlib.sha256(general)
    for route in routes:
        digest.update(route)
    return Compiled(text, general, routes, digest.hexdigest(), tuple(loaded.warnings))


def _check_revocations(path: str, history: str | None) -> None:
    """Refuse an unreadable revocation file or a missing directory. Revoked credentials would be accepted otherwise."""
    try:
        RevocationFile(path).check()
    except OSError as error:
        is_missing = isinstance(error, FileNotFoundError)
        if is_missing and history and FilePath(history).resolve().is_relative_to(FilePath(error.filename).resolve()):
            return  # The gateway creates `reload.directory` and its parents before any worker starts.
        raise InvalidSettingsError(
            f"auth.revocations: cannot read {error.filename or path}: {error.strerror}"
        ) from None


def verify_revocations_move(old: Gateway, new: Gateway) -> None:
    """Raise InvalidSettingsError if a reload moves the revocation file, or sets one that is not writable."""
    if (path := new.auth.revocations) and path != old.auth.revocations:
        # The old workers would go on saving revocations in the old file.
        if old.auth.revocations and os.path.realpath(old.auth.revocations) != os.path.realpath(path):
            raise InvalidSettingsError(
                f"auth.revocations: a reload cannot move the file; stop the gateway, copy {old.auth.revocations} "
                f"to {path}, and start it again"
            )
        try:
            RevocationFile(path).check_writable()
        except OSError as error:
            raise InvalidSettingsError(f"auth.revocations: cannot write {path}: {error.strerror}") from None


def _try_log(path: str) -> None:
    """An access log that cannot be opened is a refused start or reload; found by a worker, it would end the service."""
    if path in ("off", "-", "/dev/stdout"):
        return
    try:
        if FilePath(path).is_fifo() and os.access(path, os.R_OK | os.W_OK):
            return  # Opening and closing it would signal end-of-file to its reader.
        # Not durable: the access log is never synced, as in nginx.
        os.close(os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK, 0o640))
    except OSError as error:
        raise InvalidSettingsError(f"access_log.path: {path}: {error.strerror}") from None
