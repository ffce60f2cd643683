"""The gateway's additions to the shared TLS settings: listen addresses, upstreams and certificate authentication."""

from collections.abc import Iterator
from typing import Annotated, Literal

from pydantic import Field

from fastcore.tls import ClientContext
from fastcore_services.common.config.base import Finding, Listed, Section
from fastcore_services.common.config.referenced_files import describe_error, read
from fastcore_services.common.config.tls import ClientTls, Tls, check_client_tls, check_tls
from fastcore_services.common.config.units import SocketAddress


class GatewayTls(Tls):
    listen: Annotated[tuple[SocketAddress, ...], Listed, Field(max_length=64)] = ()
    """Data plane addresses that use TLS, in addition to the cleartext addresses in the top-level `listen`."""


def upstream_context(tls: ClientTls, http2: bool = False) -> ClientContext:
    """Return the context for connections to an upstream. Raises ValueError and OSError."""
    shown = tls.certificate
    return ClientContext(
        authorities=read(tls.ca_file) if tls.ca_file else None,
        verify=tls.verify,
        name=tls.server_name,
        certificate=(read(shown.file), read(shown.key)) if shown else None,
        minimum=tls.minimum_version,
        ciphers=tls.ciphers,
        alpn=("h2",) if http2 else ("http/1.1",),
    )


class CertificateAuth(Section):
    """Part of `auth.providers`: the client is who its certificate says."""

    subject: Literal["cn", "dns", "uri", "email", "dn"] = "cn"
    """What of the certificate says who asks: the common name, the first DNS name, URI (as of SPIFFE) or address of its
    subject alternative names, or the whole distinguished name."""
    allowed: Annotated[tuple[str, ...], Listed] = ()
    """Subjects that are accepted; empty is every one an authority has signed for."""


def check_gateway_tls(tls: GatewayTls) -> Iterator[Finding]:
    if tls.listen:
        yield from check_tls(tls, ("tls",))
    elif tls.certificates or tls.certificate or tls.key or tls.client_auth():
        yield ("tls", "listen"), "nobody listens: name addresses, as in 0.0.0.0:8443"


def check_upstream_tls(name: str, tls: ClientTls) -> Iterator[Finding]:
    yield from check_client_tls(tls, ("upstreams", name, "tls"))
    try:
        upstream_context(tls)
    except (OSError, ValueError) as error:
        yield ("upstreams", name, "tls"), describe_error(error)
