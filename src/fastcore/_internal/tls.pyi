from collections.abc import Iterable, Sequence
from typing import Final, Literal, final

from typing_extensions import disjoint_base

__all__ = ["ClientContext", "Context", "ServerContext", "TlsError", "certificate_expiry"]

CLIENT_CERTIFICATES: Final[dict[str, int]]
VERSIONS: Final[tuple[str, ...]]

_Certificate = tuple[bytes, bytes]

class TlsError(ValueError): ...

def certificate_expiry(chain: bytes) -> int: ...

@disjoint_base
class Context:
    def stats(self) -> dict[str, int]: ...

@final
class ServerContext(Context):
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
    ) -> None: ...

@final
class ClientContext(Context):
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
    ) -> None: ...
