"""Defines `Plan`: the options and callbacks with which a gunicorn master starts and reloads a service's workers."""

import functools
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from fastcore._internal.logformat import LogFormat, LogLevel
from fastcore_client._shared.exits import CommandError
from fastcore_client._shared.units import Address, parse_address
from fastcore_services.common.config.addresses import collide
from fastcore_services.common.config.loader import InvalidSettingsError
from fastcore_services.common.config.service_settings import ProcessSettings
from fastcore_services.common.config.settings_file import FileError

START_ERRORS = (InvalidSettingsError, FileError, CommandError)
"""The exceptions that report an expected start-up or reload failure, and are therefore logged without a traceback."""
WORKER_FAILED = "a worker failed to start with the new settings; see the server log for the cause"

log = logging.getLogger("fastcore")


def _ignore(*arguments: object) -> None:
    """Do nothing. This is the default for the callbacks of `Plan`, because a lambda cannot be pickled."""


@dataclass(frozen=True, slots=True)
class LogSettings:
    """The level and format of the process log. Without a level, gunicorn's `--log-level` applies."""

    level: LogLevel | None
    format: LogFormat

    @classmethod
    def of(cls, settings: ProcessSettings) -> LogSettings:
        level = settings.log_level if "log_level" in settings.model_fields_set else None
        return cls(level, settings.log_format)


@dataclass(frozen=True, slots=True)
class Plan:
    """The gunicorn options and callbacks that run a service with one version of its settings."""

    options: Mapping[str, Any]
    """gunicorn's settings."""
    log_settings: LogSettings
    load: Callable[[], Any]
    """Returns the WSGI callable. Each worker calls it after the fork."""
    log_limits: Callable[[], None] = _ignore
    """Logs the worker count and the connection limit. Called once, when the plan becomes active."""
    restart_only: Mapping[str, Any] = field(default_factory=dict)
    """The values of the settings that a reload cannot change, by dotted name."""
    helper_addresses: Sequence[Address] = ()
    """The addresses that the service's helper processes bind for themselves."""
    exclusive: bool = False
    """Whether the worker locks a data directory. If so, a reload must stop the old worker before the new one can
    start.
    """
    update: Callable[[Any], bool] | None = None
    """Applies this plan to the application of a running worker, and returns whether that was possible. If so, a reload
    keeps that worker. It must be picklable, and the worker must run `live_update.serve`.
    """
    saves_before_reload: bool = False
    """Whether the worker has data only in memory. If so, a reload is refused unless the worker can save it first
    (see `unsaved_data`). Stock gunicorn cannot refuse a reload.
    """
    old_worker_seconds: int | None = None
    """How long the workers that a reload replaces may drain. None is the graceful timeout, as under stock gunicorn."""
    on_commit: Callable[[], None] = _ignore
    """Called when a reload to this plan has succeeded. May raise InvalidSettingsError."""
    on_refusal: Callable[[str], None] = _ignore
    """Called on the active plan, with the error message, when a reload fails and is rolled back."""
    needs_reload: Callable[[], bool | None] = _ignore
    """Polled by the master of the `fastcore` command, which reloads if the result is true."""
    included: frozenset[str] = frozenset()
    """The files that the config file includes, and their listings."""
    included_versions: Mapping[str, str] = field(default_factory=dict)
    """The `file_version` of those listings."""

    @property
    def addresses(self) -> list[Address]:
        """The addresses that the workers listen on."""
        return [parse_address(address) for address in self.options["bind"]]

    def added_helper_addresses(self, running: Sequence[Address]) -> list[Address]:
        """Return the listen addresses of this plan's helper subprocesses that must be free before a reload.

        `running` lists the addresses of the current helpers. Addresses that overlap one of those are left out, because
        the current helpers exit before the new ones start.
        """
        return [new for new in self.helper_addresses if not any(collide(new, old) for old in running)]

    def refuse_reload(self, reason: str) -> None:
        """Log that a config reload was refused for `reason`, and pass `reason` to the `on_refusal` callback."""
        log.error("reload refused; the service keeps its current settings. Reason:\n%s", reason)
        self.on_refusal(reason)


def values_of(settings: object, names: Iterable[str]) -> dict[str, Any]:
    """Return the values of the settings with these dotted names."""
    return {name: functools.reduce(getattr, name.split("."), settings) for name in names}


def verify_unchanged(running: Mapping[str, Any], new: Mapping[str, Any]) -> None:
    """Raise InvalidSettingsError if a restart-only setting has different values in `running` and `new`."""
    changed = [name for name in new if name in running and new[name] != running[name]]
    if changed:
        raise InvalidSettingsError(f"changing {', '.join(changed)} needs a restart")
