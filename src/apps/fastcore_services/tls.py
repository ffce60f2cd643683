"""TLS towards clients of raw sockets: the section `tls` of their services' settings, and the context that follows its
files."""

from collections.abc import Callable, Iterator
from typing import Any

from fastcore.tls import ServerContext
from fastcore_services.config_base import Finding, Section
from fastcore_services.named_files import place_of, read, said
from fastcore_services.yaml_source import Path


class Tls(Section):
    certificate: str
    """PEM file: the certificate, then those that lead to its authority. It is read again when it has changed."""
    key: str
    """PEM file: its private key, without password."""
    authorities: str | None = None
    """PEM file: who may have signed clients' certificates. With it clients must show one."""

    @property
    def files(self) -> list[str]:
        return [file for file in (self.certificate, self.key, self.authorities) if file is not None]


def check_tls(tls: Tls | None, place: Path, secured: Callable[..., Any] | None = None) -> Iterator[Finding]:
    """place: of the section. secured: what is made of it, if not `Secured`."""
    if tls is not None:
        try:
            (secured or Secured)(tls)
        except (ValueError, OSError) as error:
            yield place, said(error)


class Secured:
    """Raises ValueError and OSError when the files are of no use."""

    def __init__(self, tls: Tls):
        self._tls = tls
        self._places = list(map(place_of, tls.files))
        self.context: ServerContext = self._read_into(ServerContext)

    def _read_into(self, made: Callable[..., Any]) -> Any:
        authorities = self._tls.authorities
        return made(
            [(read(self._tls.certificate), read(self._tls.key))],
            client_certificates="off" if authorities is None else "required",
            client_authorities=None if authorities is None else read(authorities),
        )

    def look(self) -> bool:
        """Whether the files have changed; then new connections use them. Raises as the constructor."""
        places = list(map(place_of, self._tls.files))
        if places == self._places:
            return False
        self._places = places
        self._read_into(self.context.replace)
        return True
