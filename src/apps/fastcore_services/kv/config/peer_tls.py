"""Mutual TLS between the nodes of a cluster."""

from collections.abc import Iterator
from typing import Any, ClassVar

from fastcore._internal.tls import ClientContext
from fastcore.shm import Region
from fastcore_services.common.config.base import Finding
from fastcore_services.common.config.tls import Tls, Version, check_tls
from fastcore_services.common.runtime.tls import TlsWatcher


class PeerTls(Tls):
    minimum_version: ClassVar[Version] = "1.3"  # type: ignore[misc]  # Both ends are ours, so this is no setting.

    name: str | None = None
    """The name that every node's certificate must have, such as `kv.internal`. The default is the node's IP address."""


def check_peer_tls(tls: PeerTls) -> Iterator[Finding]:
    """Yield the errors in `peer_tls`, which must require client certificates."""
    if tls.ca_file is None:
        yield ("peer_tls",), "required key ca_file is missing: nodes must verify each other's certificates"
    if tls.name is not None and not tls.name.isascii():
        yield ("peer_tls", "name"), f"{tls.name!r} must contain only ASCII characters"
    yield from check_tls(tls, ("peer_tls",))


class PeerTlsWatcher(TlsWatcher):
    """Reloads the TLS contexts for peer connections: `context` for incoming ones and `outgoing` for outgoing ones."""

    def __init__(self, settings: PeerTls, region: Region):
        self._peer_name = settings.name
        # Start with an empty TLS context. The base class constructor then calls `self.loaded`, which adds the
        # certificates.
        self.outgoing = ClientContext()
        super().__init__(settings, region, "peer_tls")

    def loaded(self, settings: Tls, arguments: dict[str, Any]) -> None:
        self.outgoing.replace(
            arguments["client_ca_certs"],
            name=self._peer_name,
            certificate=arguments["certificates"][0],
            minimum_version=settings.minimum_version,
        )
