"""TLS 1.2 and 1.3 contexts for servers and upstream connections, based on OpenSSL.

    context = ServerContext([(chain, key)])      # PEM, as bytes
    proxy.listen(sock, tls=context)
    context.replace([(new_chain, new_key)])      # affects only new connections

This module only holds the configuration. Connections are handled in C (cext/net/tls*.c).
"""

from collections.abc import Iterable, Sequence
from typing import Final, Literal, final

from typing_extensions import disjoint_base

__all__ = ["ClientContext", "Context", "ServerContext", "TlsError", "certificate_expiry"]

CLIENT_CERTIFICATES: Final[dict[str, int]]
VERSIONS: Final[tuple[str, ...]]

_Certificate = tuple[bytes, bytes]

class TlsError(ValueError):
    """A certificate, private key or TLS setting is invalid."""

def certificate_expiry(chain: bytes) -> int:
    """Return the expiry time of the first certificate in a PEM chain, in Unix seconds.

    Raises:
        TlsError: The certificate cannot be parsed.
    """

@disjoint_base
class Context:
    """Base class of ServerContext and ClientContext."""
    def stats(self) -> dict[str, int]:
        """Return this process's handshake counters: `handshakes` (completed), `resumed` and `failed`."""

@final
class ServerContext(Context):
    """TLS configuration for accepted connections.

    Args:
        certificates: (chain, key) pairs in unencrypted PEM. They are selected by SNI, and the first is the default.
        minimum_version: "1.2" or "1.3".
        ciphers: OpenSSL cipher list for TLS 1.2.
        alpn: Protocol names in order of preference. A client that offers only other protocols is rejected.
        client_certificates: "off", "optional" or "required".
        client_ca_certs: CA certificates (PEM) that verify client certificates.
        depth: Maximum number of intermediate certificates in a client's chain.
        ticket_secret: 32 bytes. Contexts that share it resume each other's sessions. None disables session tickets.

    Raises:
        TlsError: A certificate, key or setting is invalid.
    """
    def __init__(
        self,
        certificates: Iterable[_Certificate],
        *,
        minimum_version: str = "1.2",
        ciphers: str | None = None,
        alpn: Sequence[str] = (),
        client_certificates: Literal["off", "optional", "required"] = "off",
        client_ca_certs: bytes | None = None,
        depth: int = 8,
        ticket_secret: bytes | None = None,
    ) -> None: ...
    def replace(
        self,
        certificates: Iterable[_Certificate],
        *,
        minimum_version: str = "1.2",
        ciphers: str | None = None,
        alpn: Sequence[str] = (),
        client_certificates: Literal["off", "optional", "required"] = "off",
        client_ca_certs: bytes | None = None,
        depth: int = 8,
        ticket_secret: bytes | None = None,
    ) -> None:
        """Replace the configuration for new connections. Takes the same arguments as the constructor.

        Raises:
            TlsError: The new configuration is invalid. The old one stays active.
        """

@final
class ClientContext(Context):
    """TLS configuration for outgoing connections. See `replace` for the arguments."""
    def __init__(
        self,
        ca_certs: bytes | None = None,
        *,
        verify: bool = True,
        name: str | None = None,
        certificate: _Certificate | None = None,
        minimum_version: str = "1.2",
        ciphers: str | None = None,
        alpn: Sequence[str] = (),
    ) -> None: ...
    def replace(
        self,
        ca_certs: bytes | None = None,
        *,
        verify: bool = True,
        name: str | None = None,
        certificate: _Certificate | None = None,
        minimum_version: str = "1.2",
        ciphers: str | None = None,
        alpn: Sequence[str] = (),
    ) -> None:
        """Replace the configuration for new connections.

        Args:
            ca_certs: Trusted CA certificates (PEM). None uses the system's trust store.
            verify: False accepts any server certificate.
            name: Server name to verify. None uses each server's configured host.
            certificate: A (chain, key) pair in PEM for mutual TLS.
            minimum_version: "1.2" or "1.3".
            ciphers: OpenSSL cipher list for TLS 1.2.
            alpn: Protocol names to offer.

        Raises:
            TlsError: The new configuration is invalid. The old one stays active.
        """
