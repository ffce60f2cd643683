"""Configuration of the standalone gRPC server, `fastcore tasks-grpc`."""

import os
from collections.abc import Iterator, Mapping
from typing import Annotated, Any

from pydantic import Field, SecretStr

from fastcore.tasks._internal.address import read_address
from fastcore_services.common.config.base import Finding, Listed
from fastcore_services.common.config.loader import InvalidSettingsError, load
from fastcore_services.common.config.referenced_files import describe_error, syncing_reads
from fastcore_services.common.config.settings_file import read_settings
from fastcore_services.common.config.tls import ClientTlsOrTrue, check_client_tls
from fastcore_services.common.config.units import Address, Size, SocketAddress, Timeout
from fastcore_services.common.config.yaml_source import Path
from fastcore_services.tasks.rpc.config import Grpc, check_grpc

PREFIX = "FASTCORE_TASKS_GRPC_"


class ServerSettings(Grpc):
    listen: Annotated[tuple[SocketAddress, ...], Listed, Field(min_length=1, max_length=64)] = (
        Address("127.0.0.1", 7421),
    )
    """Addresses that serve gRPC."""
    broker: SecretStr | None = None
    """Broker URL: `tcp://:PASSWORD@HOST:7419`, `tls://...` or `unix://...`. Defaults to FASTCORE_TASKS_URL, then to
    localhost. gRPC clients must send the same password.
    """
    password_alternate: SecretStr | None = None
    """A second password that gRPC clients may send during a rotation."""
    control: SocketAddress | None = None
    """Address of the broker's control plane, which the Admin service calls. Defaults to port 7420 on the broker's
    host.
    """
    control_tls: ClientTlsOrTrue | None = None
    """Set this if the control plane uses HTTPS: `true` for the defaults, or a mapping of TLS client settings."""
    control_token: SecretStr | None = None
    """Bearer token of the control plane."""
    control_token_alternate: SecretStr | None = None
    """A second token that Admin calls may send during a rotation, if the broker has no password."""
    line_bytes: Size = 1 << 20
    """Maximum size of a request to the broker. Should equal the broker's `limits.line_bytes`."""
    drain: Timeout = 10_000
    """Time allowed at shutdown for workers to finish their jobs."""

    @property
    def broker_url(self) -> str | None:
        return self.broker.get_secret_value() if self.broker else None


@syncing_reads()
def checked(file: str | None, flags: Mapping[Path, tuple[str, Any]]) -> ServerSettings:
    """Load the gRPC server's settings from the config `file`, the environment and the command-line `flags`.

    Raises InvalidSettingsError, which lists every invalid setting.
    """
    text = read_settings(file) if file else ""
    loaded = load(ServerSettings, PREFIX, text=text, file=file or "", environ=os.environ, flags=flags)
    settings = loaded.settings
    if settings is not None:
        loaded.problems += [loaded.problem(path, message) for path, message in _validate(settings)]
    if loaded.problems or settings is None:
        raise InvalidSettingsError.of(loaded.problems)
    return settings


def _validate(settings: ServerSettings) -> Iterator[Finding]:
    if settings.control_tls is not None:
        yield from check_client_tls(settings.control_tls, ("control_tls",))
        try:
            settings.control_tls.ssl_context()
        except OSError as error:
            yield ("control_tls",), describe_error(error)
    try:
        password = read_address(settings.broker_url).password
    except ValueError as error:
        yield ("broker",), str(error)
        return
    for name, primary in (
        ("password", password),
        ("control_token", settings.control_token),
    ):
        if (alternate := getattr(settings, f"{name}_alternate")) and not (
            primary and alternate.get_secret_value().strip()
        ):
            yield (f"{name}_alternate",), f"must not be empty, and requires the broker's {name}"
    yield from check_grpc(settings, bool(password), ())
