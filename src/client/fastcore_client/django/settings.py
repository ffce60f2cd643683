"""The FASTCORE_TASKS setting and its validation."""

import ssl
from collections.abc import Callable
from fnmatch import fnmatchcase
from os import PathLike
from typing import Annotated, Any, Literal, TypeVar

import msgspec
from django.conf import settings as project_settings
from django.core.exceptions import ImproperlyConfigured
from msgspec import Meta, Struct

from fastcore_client._internal.transactional import configured_schema
from fastcore_client._shared.broker_address import read_addresses
from fastcore_client._shared.schedule_timing import NAME_MAX
from fastcore_client.options import check_defaults

NAME = "FASTCORE_TASKS"
BACKEND = "fastcore_client.django.backend.FastcoreBackend"

S = TypeVar("S", bound=Struct)
EnqueueMode = Literal["on_commit", "transactional", "immediate"]


class Tls(Struct, rename="upper", forbid_unknown_fields=True):
    ca: Any = None
    """Path of a PEM file with the CAs that verify the broker."""
    certificate: Any = None
    """Path of a PEM file with a client certificate and its private key."""

    def context(self) -> ssl.SSLContext:
        for path in (self.ca, self.certificate):
            if not isinstance(path, str | PathLike | None):
                raise ValueError(f"CA and CERTIFICATE must be paths, not {path!r}")
        context = ssl.create_default_context(cafile=self.ca)
        if self.certificate is not None:
            context.load_cert_chain(self.certificate)
        return context


class Schedule(Struct, forbid_unknown_fields=True):
    task: str
    cron: str | None = None
    every: Any = None
    tz: str | None = None
    missed: int = 1
    args: list[Any] = []
    kwargs: dict[str, Any] = {}
    options: dict[str, Any] = {}


class Settings(Struct, rename="upper", forbid_unknown_fields=True):
    """The keys of FASTCORE_TASKS. docs/tasks/django.md describes them."""

    name: Annotated[str, Meta(min_length=1, max_length=NAME_MAX)] | None = None
    url: str | list[str] | None = None
    timeout: Annotated[float, Meta(gt=0)] = 10.0
    tls: Tls | None = None
    codecs: dict[str, Any] = {}
    defaults: dict[str, Any] = {}
    routes: dict[str, Annotated[str, Meta(min_length=1)]] = {}
    schedules: dict[str, Schedule] = {}
    imports: list[str] = []
    enqueue: EnqueueMode = "on_commit"
    database: str = "default"
    schema: str | None = None
    eager: bool = False

    def route(self, task_name: str) -> dict[str, str]:
        """Return the `queue` option from the first route that matches, or no options."""
        for pattern, queue in self.routes.items():
            if fnmatchcase(task_name, pattern):
                return {"queue": queue}
        return {}


def convert(value: object, kind: type[S], name: str) -> S:
    """Convert the setting called `name` to `kind`. Raises ImproperlyConfigured if it does not fit."""
    try:
        return msgspec.convert(value, kind)
    except msgspec.ValidationError as error:
        # msgspec appends " - at PATH" to an error in a nested value, for which the top-level keys would be no help.
        is_unknown_key = "unknown field" in str(error) and " - at " not in str(error)
        hint = f"; the keys are {', '.join(kind.__struct_encode_fields__)}" if is_unknown_key else ""
        raise ImproperlyConfigured(f"{name} is invalid: {error}{hint}") from None


def read_settings() -> Settings:
    """Return the project's FASTCORE_TASKS. Raises ImproperlyConfigured if it is invalid."""
    settings = convert(getattr(project_settings, NAME, {}), Settings, NAME)
    checks: dict[str, Callable[[], object]] = {
        "URL": lambda: read_addresses(settings.url),
        "TLS": lambda: settings.tls and settings.tls.context(),
        "DEFAULTS": lambda: _check_defaults(settings),
        "DATABASE": lambda: _check_database(settings),
        "SCHEMA": lambda: configured_schema(settings.schema),
    }
    for key, check in checks.items():
        try:
            check()
        except (ValueError, TypeError, OSError) as error:
            raise ImproperlyConfigured(f"{NAME}[{key!r}] is invalid: {error}") from None
    return settings


def own_backends() -> dict[str, dict[str, Any]]:
    """Return the entries of the TASKS setting that use FastcoreBackend, by alias."""
    backends = getattr(project_settings, "TASKS", {})
    return {alias: params for alias, params in backends.items() if params.get("BACKEND") == BACKEND}


def _check_defaults(settings: Settings) -> None:
    options = check_defaults(settings.defaults)
    if options.codec not in (None, "msgpack", *settings.codecs):
        raise ValueError(f"the codec {options.codec!r} must be a key of CODECS")


def _check_database(settings: Settings) -> None:
    if settings.database != "default" and settings.database not in project_settings.DATABASES:
        raise ValueError(f"{settings.database!r} must be a key of DATABASES")
