"""Loads a service's settings, including cross-field validation and the checks of its secrets."""

import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from operator import attrgetter
from typing import Annotated, Any

from pydantic import Field, SecretStr

from fastcore._internal.logformat import LogFormat, LogLevel
from fastcore_services.common.config.base import NULL_SECRET, Finding, Listed, Section, short_for
from fastcore_services.common.config.console import INSTANCES_MAX, Instance, check_console
from fastcore_services.common.config.credentials import WEAK, is_weak
from fastcore_services.common.config.loader import InvalidSettingsError, Layout, Loaded, load
from fastcore_services.common.config.problems import Problems, check_ignored
from fastcore_services.common.config.referenced_files import root_reader
from fastcore_services.common.config.settings_file import read_settings
from fastcore_services.common.config.statsd import Statsd
from fastcore_services.common.config.tls import Tls
from fastcore_services.common.config.units import SocketAddress
from fastcore_services.common.config.user import account_of, check_created_files, worker_account
from fastcore_services.common.config.yaml_source import Document, Path, Problem
from fastcore_services.common.problems.conditions import Condition
from fastcore_services.common.process.privileges import acting_as


class ProcessSettings(Section):
    """The top-level settings that all four services have."""

    log_level: LogLevel = "info"
    """The lowest level of the messages in the process log. It does not affect the access log or the audit log."""
    log_format: LogFormat = "auto"
    """The format of the process log. `auto` is the value of `FASTCORE_LOG_FORMAT` if that is set, and otherwise
    `console` on a terminal and `json` elsewhere."""
    pid_file: str | None = None
    """The file to which the master process writes its PID."""
    user: str | int | None = None
    """The user as which the workers and helpers run, if root starts the service. Changing it requires a restart."""
    group: str | int | None = None
    """The group of the workers and helpers, by default the primary group of `user`. Changing it requires a restart."""
    control: SocketAddress
    """Address of the control plane. Each service declares its own default."""
    control_tls: Tls | None = None
    """Serve the control plane over HTTPS."""
    control_token: SecretStr | None = None
    """Bearer token of the control plane; required when `control` is reachable from other machines. Without it, the
    top-level `password` or `api_key`, in services that have one, serves as the token for everything but monitoring."""
    control_token_alternate: SecretStr | None = None
    """A second value that is accepted while you [rotate](../secrets.md#rotating-a-secret) `control_token`."""
    metrics_token: SecretStr | None = None
    """Bearer token that authorizes only reading `/metrics`, for a scraper such as Prometheus. It requires
    `control_token`, and must differ from the service's other tokens and passwords."""
    control_hosts: Annotated[tuple[str, ...], Listed] = ()
    """Host names that the control plane accepts besides its own address and localhost. Prevents DNS rebinding."""
    console: Annotated[tuple[Instance, ...], Field(max_length=INSTANCES_MAX)] = ()
    """The other service instances that this control plane's web console shows. All must have the same
    `control_token`."""
    problems: Problems = Problems()
    """How the service reports [problems](../problems.md)."""
    statsd: Annotated[Statsd, short_for("address")] | None = None
    """Send metrics to [statsd](../statsd.md), in addition to serving them at `/metrics`."""


Flags = Mapping[Path, tuple[str, Any]]


class ServiceSettings[Model: Section]:
    """The settings loader of one service.

    Args:
        prefix: Prefix of the service's environment variables.
        findings: Called with the settings and the environment. Yields the errors that involve several keys.
        secrets: Names of the settings with which clients log in, which must not be empty and should not be weak.
            A setting in a section is written as `section.name`. The control plane's tokens are always included.
        scoped_tokens: Names of the further tokens that, like `metrics_token`, open only a part of the control plane.
        partial_findings: Like `findings`, but called with the `Loaded` result even if some settings are invalid.
        layout: See `load`.
        conditions: The service's own conditions, which `problems.ignore` may name.
    """

    def __init__(
        self,
        model: type[Model],
        prefix: str,
        findings: Callable[[Model, Mapping[str, str]], Iterable[Finding]] = lambda settings, environ: (),
        secrets: Sequence[str] = (),
        scoped_tokens: Sequence[str] = (),
        partial_findings: Callable[[Loaded[Model], Mapping[str, str]], Iterable[Finding]] = lambda loaded, environ: (),
        layout: Callable[[Loaded[Model]], Layout] | None = None,
        conditions: Iterable[Condition] = (),
    ):
        self._conditions = conditions
        self._partial_findings = partial_findings
        self._layout = layout
        self._model = model
        self._prefix = prefix
        self._findings = findings
        self._scoped_tokens = "metrics_token", *scoped_tokens
        # The names of the settings that hold secrets.
        self._secrets = "control_token", "control_token_alternate", *self._scoped_tokens, *secrets

    def load(
        self,
        file: str | None = None,
        *,
        text: str | None = None,
        environ: Mapping[str, str] | None = None,
        flags: Flags | None = None,
        edit: Callable[[Document], None] | None = None,
    ) -> Loaded[Model]:
        """Load and validate the settings. Errors are reported in `Loaded.problems`.

        Root validates a config file with the rights of its `user`, because that opens files and may import hooks.
        `edit` may change the parsed file before anything else uses it.

        Raises:
            InvalidSettingsError: This process is root, and `user` does not exist or cannot be used safely.
            FileError: The config file cannot be read.
        """
        account = worker_account(self._prefix, file, flags) if text is None else None
        with acting_as(account):
            return self._load(file, text, environ, flags, edit)

    def _load(
        self,
        file: str | None,
        text: str | None,
        environ: Mapping[str, str] | None,
        flags: Flags | None,
        edit: Callable[[Document], None] | None,
    ) -> Loaded[Model]:
        """Load the settings and run all checks. If any fails, drop the settings and sort the problems by position."""
        environment = os.environ if environ is None else environ
        if text is None:
            text = read_settings(file) if file else ""
        name = file or ("<text>" if text else "")
        loaded = load(
            self._model,
            self._prefix,
            text=text,
            file=name,
            environ=environment,
            flags=flags,
            edit=edit,
            layout=self._layout,
        )
        findings = [
            *self._check_secrets(loaded.data),
            *_check_account(loaded),
            *self._partial_findings(loaded, environment),
        ]
        if loaded.settings:
            self._warn_about_weak_secrets(loaded)
            findings += self._findings(loaded.settings, environment)
        settings = loaded.settings
        if isinstance(settings, ProcessSettings):
            findings += check_console(settings.console, settings.control, settings.control_token is not None)
            findings += check_ignored(settings.problems, self._conditions)
            for token_name in self._scoped_tokens:
                findings += (((token_name,), message) for message in self._check_scoped_token(settings, token_name))
        loaded.add_problems(loaded.problem(path, message) for path, message in findings)
        if loaded.problems:
            loaded.settings = None
            loaded.problems.sort(key=_position)
        return loaded

    def checked(self, file: str | None, flags: Flags | None = None) -> Loaded[Model]:
        """Load the settings and require them to be valid.

        Raises:
            InvalidSettingsError: A setting is invalid.
            FileError: The config file cannot be read.
        """
        loaded = self.load(file, flags=flags)
        if loaded.problems:
            raise InvalidSettingsError.of(loaded.problems)
        return loaded

    def _check_secrets(self, data: Mapping[str, Any]) -> Iterator[Finding]:
        """Yield an error for each secret that is null or empty, or is an alternate without its primary."""
        for dotted_name in self._secrets:
            *sections, name = dotted_name.split(".")
            section = data
            for key in sections:
                section = section[key] if isinstance(section.get(key), Mapping) else {}
            secret = section.get(name)
            primary = name.removesuffix("_alternate")  # Any other secret is its own primary.
            if secret is None:
                if name in section:
                    yield (*sections, name), NULL_SECRET
            elif isinstance(secret, str) and not secret.strip():
                yield (*sections, name), "the secret must not be empty"
            elif section.get(primary) is None:
                yield (*sections, name), f"requires {primary}"

    def _check_scoped_token(self, settings: ProcessSettings, token_name: str) -> Iterator[str]:
        """Yield the errors of a token like `metrics_token` that protects nothing, or that equals another secret."""
        secret = getattr(settings, token_name)
        if not secret:
            return
        # The control plane ignores whitespace around tokens.
        token = secret.get_secret_value().strip()
        if settings.control_token is None:
            yield "requires control_token, because without that, local clients can read /metrics and more with no token"
        for name in self._secrets:
            if name == token_name:
                continue
            other = attrgetter(name)(settings)
            if other and other.get_secret_value().strip() == token:
                yield f"must differ from {name}, which allows more than {token_name} should"

    def _warn_about_weak_secrets(self, loaded: Loaded[Model]) -> None:
        for name in self._secrets:
            secret = attrgetter(name)(loaded.settings)
            if secret and is_weak(secret.get_secret_value()):
                origin = loaded.origin(tuple(name.split(".")))
                loaded.warnings.append(f"{origin}: {name}: {WEAK}")


def _check_account(loaded: Loaded[Any]) -> Iterator[Finding]:
    """Yield an error if `user` does not exist or, under root, could tamper with the files that root creates."""
    try:
        account = account_of(loaded.data)
    except ValueError as error:
        yield ("user",), str(error)
    else:
        # `root_reader` is set only while root acts as the workers' user.
        if loaded.settings and account and root_reader.get():
            yield from check_created_files(account, loaded.settings)


def _position(problem: Problem) -> tuple[str, int, int]:
    position = problem.position
    if not position:
        return "", 0, 0
    return position.file, position.line, position.column
