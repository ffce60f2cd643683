"""Settings of a gRPC server that runs by itself, in front of a broker elsewhere: `fastcore tasks-grpc`."""

import os
from collections.abc import Iterator, Mapping
from typing import Annotated, Any

from pydantic import Field, SecretStr

from fastcore.tasks.address import read_address
from fastcore_services.common.config.base import Finding, Listed
from fastcore_services.common.config.loader import InvalidSettingsError, load
from fastcore_services.common.config.referenced_files import describe_error, syncing_reads
from fastcore_services.common.config.settings_file import read_settings, read_token
from fastcore_services.common.config.tls import ClientTlsOrTrue, check_client_tls
from fastcore_services.common.config.units import Address, Size, SocketAddress, Timeout
from fastcore_services.common.config.yaml_source import Path
from fastcore_services.tasks.rpc.config import Grpc, check_grpc

PREFIX = "FASTCORE_TASKS_GRPC_"


class ServerSettings(Grpc):
    listen: Annotated[tuple[SocketAddress, ...], Listed, Field(min_length=1, max_length=64)] = (
        Address("127.0.0.1", 7421),
    )
    """Addresses that speak gRPC."""
    broker: SecretStr | None = None
    """`tcp://:PASSWORD@HOST:7419`, with `tls://` or `unix://`; without it FASTCORE_TASKS_URL, or this machine's. Its
    password is what clients must send."""
    control: SocketAddress | None = None
    """The broker's control plane, which answers for the service Admin; without it port 7420 where the broker is."""
    control_tls: ClientTlsOrTrue | None = None
    """`true`, or a mapping, if the control plane uses HTTPS."""
    control_token: SecretStr | None = None
    """Bearer token of the control plane."""
    control_token_file: str | None = None
    """File that holds it."""
    line_bytes: Size = 1 << 20
    """As the broker's `limits.line_bytes`."""
    drain: Timeout = 10_000
    """When stopping: for workers to finish what they have."""

    @property
    def broker_url(self) -> str | None:
        return self.broker.get_secret_value() if self.broker else None


@syncing_reads()
def checked(file: str | None, flags: Mapping[Path, tuple[str, Any]]) -> ServerSettings:
    """Raises InvalidSettingsError with every problem on a line of its own, or FileError."""
    text = read_settings(file) if file else ""
    loaded = load(ServerSettings, PREFIX, text=text, file=file or "", environ=os.environ, flags=flags)
    settings = loaded.settings
    if settings is not None:
        loaded.problems += [loaded.problem(path, message) for path, message in _findings(settings)]
        if settings.control_token_file is not None:
            token = read_token(loaded, settings.control_token_file)
            settings = settings.model_copy(update={"control_token": token})
    if loaded.problems or settings is None:
        raise InvalidSettingsError.of(loaded.problems)
    return settings


def _findings(settings: ServerSettings) -> Iterator[Finding]:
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
    yield from check_grpc(settings, bool(password), ())
