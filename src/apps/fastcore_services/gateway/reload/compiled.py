"""Validated settings, serialized for transfer from the validating process to the workers.

Validating 5,000 routes takes a second, so it is done once, outside the workers. Each route is pickled separately, which
lets a worker recognize unchanged routes by their bytes and skip them.
"""

import functools
import hashlib
import os
import pickle
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

from fastcore_services.common.config.loader import InvalidSettingsError
from fastcore_services.common.config.referenced_files import syncing_reads
from fastcore_services.common.config.service_settings import Flags
from fastcore_services.common.config.yaml_source import Document
from fastcore_services.gateway.config import load_settings
from fastcore_services.gateway.config.groups import RouteTree
from fastcore_services.gateway.config.model import Gateway, Route
from fastcore_services.gateway.config.stored import hash_settings, hash_stored_settings, overlay
from fastcore_services.gateway.fleet.reports import report_of
from fastcore_services.gateway.store.instances import Report
from fastcore_services.gateway.store.records import Version

PROTOCOL = 5

# A callback that long-running work calls between steps, so that the event loop can run.
YieldCallback = Callable[[], None]


def no_yield() -> None:
    """Do nothing. Pass this as a `maybe_yield` callback when there is no need to yield to the event loop."""


@dataclass(frozen=True, slots=True)
class Compiled:
    """A validated, pickled configuration. Only processes of the user that created it may unpickle it.

    Attributes:
        text: The original text of the config file.
        general: The pickled settings, without routes.
        routes: The individually pickled routes.
        digest: A hash of the settings that does not depend on the formatting of `text`.
        hash, stored_hash: The results of `hash_settings` and `hash_stored_settings`.
        report: The result of `report_of`.
        version: The store's version whose settings have replaced those of `text`.
        included, versions: The included files, as in `Loaded`.
        origins: The pickled result of `RouteTree.origins`.
    """

    text: str
    general: bytes
    routes: tuple[bytes, ...]
    digest: str
    hash: str = ""
    stored_hash: str = ""
    report: Report = field(default_factory=Report)
    version: Version = field(default_factory=Version)
    warnings: tuple[str, ...] = ()
    included: dict[str, bytes] = field(default_factory=dict)
    versions: dict[str, str] = field(default_factory=dict)
    origins: bytes = b""

    def with_version(self, version: Version) -> Compiled:
        return replace(self, version=version)

    def files(self, file: str) -> dict[str, bytes]:
        """Return the contents of the config file, which is named `file`, and of what it includes."""
        return {file: self.text.encode(), **self.included}

    def general_settings(self) -> Gateway:
        """Return the settings without routes. The cost does not depend on the number of routes."""
        return _unpickle_general(self.general)

    def settings(
        self, route_cache: Mapping[bytes, Route], maybe_yield: YieldCallback
    ) -> tuple[Gateway, dict[bytes, Route]]:
        """Unpickle the gateway's settings, and return (settings, cache of unpickled routes).

        Pass that cache to the next call, so that unchanged routes are not unpickled again.

        Args:
            route_cache: Already unpickled routes, keyed by their pickled bytes.
            maybe_yield: Called after each route, so that the event loop can serve requests.
        """
        routes = []
        by_bytes = {}
        for data in self.routes:
            route = route_cache.get(data)
            if route is None:
                route = pickle.loads(data)  # noqa: S301
            by_bytes[data] = route
            routes.append(route)
            maybe_yield()
        return self.general_settings().model_copy(update={"routes": tuple(routes)}), by_bytes


@functools.lru_cache(maxsize=2)  # A reload needs the old and the new settings several times.
def _unpickle_general(data: bytes) -> Gateway:
    settings: Gateway = pickle.loads(data)  # noqa: S301
    return settings


@syncing_reads()
def compile_text(text: str, file: str | None, flags: Flags | None = None, stored: Document | None = None) -> Compiled:
    """Validate and serialize the settings in `text`, with `flags` and the environment applied.

    Args:
        file: The file name to show in error messages.
        stored: Its settings replace those of `text`; see `config.stored`.

    Raises:
        InvalidSettingsError: The settings are invalid or refer to files that cannot be used.
    """
    edit = functools.partial(overlay, stored=stored) if stored else None
    loaded = load_settings(file, text=text, flags=flags, edit=edit)
    if loaded.problems:
        error = InvalidSettingsError.of(loaded.problems)
        error.versions = loaded.versions
        raise error
    assert loaded.settings is not None
    _check_access_log(loaded.settings.access_log.path)
    general = pickle.dumps(loaded.settings.model_copy(update={"routes": ()}), PROTOCOL)
    routes = tuple(pickle.dumps(route, PROTOCOL) for route in loaded.settings.routes)
    digest = hashlib.sha256(general)
    for route in routes:
        digest.update(route)
    assert isinstance(loaded.layout, RouteTree)
    origins = pickle.dumps(loaded.layout.origins(), PROTOCOL)
    return Compiled(
        text=text,
        general=general,
        routes=routes,
        digest=digest.hexdigest(),
        hash=hash_settings(loaded.data),
        stored_hash=hash_stored_settings(loaded.data),
        report=report_of(loaded.settings),
        warnings=tuple(loaded.warnings),
        included=loaded.included,
        versions=loaded.versions,
        origins=origins,
    )


def _check_access_log(path: str) -> None:
    """Raise InvalidSettingsError if the access log cannot be opened.

    This is checked during validation, because a worker that fails to open the log at start-up stops the whole gateway.
    """
    if path in ("off", "-", "/dev/stdout"):
        return
    try:
        if Path(path).is_fifo() and os.access(path, os.R_OK | os.W_OK):
            return  # Do not open a FIFO: closing it again would signal end-of-file to its reader.
        # Not durable: this only tests that the access log can be opened. Nothing is written, so no fsync is needed.
        fd = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK, 0o640)
        os.close(fd)
    except OSError as error:
        raise InvalidSettingsError(f"access_log.path: cannot open {path}: {error.strerror}") from None
