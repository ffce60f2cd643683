"""The gateway's additions to the shared TLS settings: listen addresses, upstreams and certificate authentication."""

from collections.abc import Iterator
from typing import Annotated, Any, Literal

from pydantic import Field

from fastcore._internal.tls import ClientContext
from fastcore_services.common.config.base import Finding, Listed, Section
from fastcore_services.common.config.referenced_files import describe_error, read
from fastcore_services.common.config.tls import Certificate, ClientTls, Tls, check_client_tls, check_tls
from fastcore_services.gateway.config.acme import Acme
from fastcore_services.gateway.config.listeners import Listeners


class GatewayTls(Tls):
    listen: Listeners = ()
    """Data plane addresses that use TLS, in addition to the cleartext addresses in the top-level `listen`."""
    acme: Acme | None = None
    """Order and renew certificates automatically, in addition to any certificate files."""
    certificates: Annotated[tuple[Certificate, ...], Field(max_length=1000)] = ()
    """Certificates that are selected by server name (SNI). The default is `certificate`, or else the first."""
    session_tickets: bool = True
    """Let returning clients resume their session, in any worker."""
    client_certificates: Literal["required", "optional"] = "required"
    """With `ca_file`, whether a client must present a certificate. If it is optional, the gateway can still require one
    on some routes, through an auth provider with `certificates`.
    """
    ciphers: str | None = None
    """TLS 1.2 cipher suites in OpenSSL's format. The default allows those with forward secrecy and AEAD."""

    def requires_client_certificate(self) -> bool:
        return self.ca_file is not None and self.client_certificates == "required"

    def context_settings(self) -> dict[str, Any]:
        return {**super().context_settings(), "ciphers": self.ciphers}

    def sni_certificates(self) -> tuple[Certificate, ...]:
        return self.certificates

    def issues_session_tickets(self) -> bool:
        return self.session_tickets


def upstream_context(tls: ClientTls, http2: bool = False) -> ClientContext:
    """Return the TLS client context for an upstream. Raises ValueError for invalid settings, OSError for file
    errors.
    """
    ca_certs = read(tls.ca_file) if tls.ca_file else None
    certificate = None
    if tls.certificate:
        certificate = read(tls.certificate.file), read(tls.certificate.key)
    return ClientContext(
        ca_certs=ca_certs,
        verify=tls.verify,
        name=tls.server_name,
        certificate=certificate,
        ciphers=tls.ciphers,
        alpn=("h2",) if http2 else ("http/1.1",),
    )


class CertificateAuth(Section):
    """An auth provider that identifies clients by their TLS certificate."""

    subject: Literal["cn", "dns", "uri", "email", "dn"] = "cn"
    """The certificate attribute that identifies the client: the common name; the first DNS, URI (such as a SPIFFE ID)
    or email subject alternative name; or the distinguished name.
    """
    allowed: Annotated[tuple[str, ...], Listed] = ()
    """Accepted subjects. An empty list accepts any certificate signed by a trusted CA."""


def check_gateway_tls(tls: GatewayTls) -> Iterator[Finding]:
    """Yield the errors in the TLS settings of the data plane's listeners."""
    if tls.ca_file is None and "client_certificates" in tls.model_fields_set:
        yield ("tls", "client_certificates"), "requires ca_file, which verifies the clients' certificates"
    if tls.listen and tls.acme:
        # Imported lazily, because cryptography is slow to import.
        from fastcore_services.gateway.acme.keys import placeholder_certificate

        # ACME may not have issued a certificate yet, so a placeholder stands in for it.
        yield from check_tls(tls, ("tls",), placeholder_certificate())
    elif tls.listen:
        yield from check_tls(tls, ("tls",))
    elif tls.certificates or tls.certificate or tls.key or tls.acme or tls.ca_file:
        yield ("tls", "listen"), "TLS is configured, so tls.listen must have an address, such as 0.0.0.0:8443"


def check_upstream_tls(name: str, tls: ClientTls) -> Iterator[Finding]:
    """Yield the errors in an upstream's TLS settings and the files that they refer to."""
    yield from check_client_tls(tls, ("upstreams", name, "tls"))
    try:
        upstream_context(tls)
    except (OSError, ValueError) as error:
        yield ("upstreams", name, "tls"), describe_error(error)
