"""The TLS settings that all services share: `Tls` for every listener, `ClientTls` for outgoing connections.

Certificate and key files are validated when the settings are loaded, so a bad file is reported at start-up instead of
at the first handshake.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Annotated, Any, Literal

from pydantic import AfterValidator

from fastcore._internal.tls import ServerContext
from fastcore_client._shared.units import Address, is_host_name
from fastcore_services.common.config.base import Finding, Section, TrueAsDefaults
from fastcore_services.common.config.referenced_files import describe_error, read
from fastcore_services.common.config.yaml_source import Path

if TYPE_CHECKING:
    import ssl

Version = Literal["1.2", "1.3"]


class Certificate(Section):
    """A certificate chain and its private key."""

    file: str
    """PEM file with the certificate, followed by its intermediate certificates."""
    key: str
    """PEM file with the certificate's unencrypted private key."""


class Tls(Section):
    """TLS settings of a listener."""

    certificate: str | None = None
    """PEM file with the certificate, followed by its intermediate certificates."""
    key: str | None = None
    """PEM file with the unencrypted private key of `certificate`."""
    ca_file: str | None = None
    """PEM file with the CAs that may sign client certificates. Setting it requires them (mutual TLS)."""
    minimum_version: Version = "1.2"
    """Oldest TLS version that is accepted."""

    def sni_certificates(self) -> tuple[Certificate, ...]:
        """Return the certificates that are selected by server name. Only the gateway's data plane has any."""
        return ()

    def issues_session_tickets(self) -> bool:
        """Return whether returning clients can resume their session, in any worker."""
        return True

    def all_certificates(self) -> tuple[Certificate, ...]:
        """Return the server's certificates, the default one first."""
        if self.certificate is None or self.key is None:
            return self.sni_certificates()
        return (Certificate(file=self.certificate, key=self.key), *self.sni_certificates())

    def requires_client_certificate(self) -> bool:
        """Return whether clients without a certificate are rejected."""
        return self.ca_file is not None

    def files(self) -> list[str]:
        """Return the paths of all certificate, key and CA files in these settings."""
        paths = []
        for certificate in self.all_certificates():
            paths += [certificate.file, certificate.key]
        if self.ca_file:
            paths.append(self.ca_file)
        return paths

    def context_settings(self) -> dict[str, Any]:
        """Read the certificate, key and CA files, and return keyword arguments for `tls.ServerContext`.

        Raises OSError if a file is unreadable, and ValueError if it is blank or too large.
        """
        if self.ca_file is None:
            client_certificates = "off"
        elif self.requires_client_certificate():
            client_certificates = "required"
        else:
            client_certificates = "optional"
        return {
            "certificates": [(read(item.file), read(item.key)) for item in self.all_certificates()],
            "minimum_version": self.minimum_version,
            "client_certificates": client_certificates,
            "client_ca_certs": None if self.ca_file is None else read(self.ca_file),
        }


def _host_or_address(value: str) -> str:
    if not is_host_name(value) and ":" not in value:
        raise ValueError(f"{value!r} must be a host name or an IP address")
    return value


class ClientTls(Section):
    """TLS settings for outgoing connections."""

    server_name: Annotated[str, AfterValidator(_host_or_address)] | None = None
    """The name that the server's certificate must have, also sent as SNI. The default is the host of its address."""
    ca_file: str | None = None
    """PEM file with the CAs that may sign the server's certificate. The default is the system's trust store."""
    verify: bool = True
    """Whether to verify the server's certificate. If false, an attacker on the network can read and change the
    traffic.
    """
    certificate: Certificate | None = None
    """The client certificate, for servers that ask for one."""
    ciphers: str | None = None
    """TLS 1.2 cipher suites in OpenSSL's format."""

    def ssl_context(self) -> ssl.SSLContext:
        """Return an `ssl.SSLContext` with these client settings.

        A context cannot hold the `server_name` setting, so the caller must pass it as `server_hostname` when it
        connects.

        Raises OSError if a certificate or key file cannot be loaded.
        """
        # The gunicorn master must not import ssl, because gevent has to monkey-patch it in the workers first.
        import ssl

        context = ssl.create_default_context(cafile=self.ca_file)
        if not self.verify:
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        if self.ciphers:
            context.set_ciphers(self.ciphers)
        if self.certificate:
            context.load_cert_chain(self.certificate.file, self.certificate.key)
        return context


ClientTlsOrTrue = Annotated[ClientTls, TrueAsDefaults]


def check_tls(tls: Tls | None, path: Path, placeholder: bytes | None = None) -> Iterator[Finding]:
    """Validate a listener's TLS settings and files, and yield the first error. `path` is the section's key path.

    `placeholder` is a key and certificate in PEM format, for a listener that may start without its own.
    """
    if tls is None:
        return
    if (tls.certificate is None) != (tls.key is None):
        missing = "key" if tls.key is None else "certificate"
        yield path, f"required key {missing} is missing"
    elif not tls.all_certificates() and placeholder is None:
        yield path, "required key certificate is missing: set `certificate` and `key`"
    else:
        error_path = path
        try:
            for index, item in enumerate(tls.sni_certificates()):
                # Load each of these certificates alone first, so that an error points to the right one.
                error_path = (*path, "certificates", index)
                ServerContext([(read(item.file), read(item.key))])
            error_path = path
            arguments = tls.context_settings()
            arguments["certificates"] = arguments["certificates"] or [(placeholder, placeholder)]
            ServerContext(**arguments)
        except (OSError, ValueError) as error:
            # The error's key path already identifies the certificate.
            yield error_path, describe_error(error).removeprefix("cannot load TLS certificate 1: ")


def check_control_tls(tls: Tls | None, control: Address) -> Iterator[Finding]:
    """Yield the validation errors of a service's `control_tls` section. `control` is the control plane's address."""
    if tls is not None and control.path:
        yield ("control_tls",), f"control_tls requires a TCP address, but control is {control}"
    yield from check_tls(tls, ("control_tls",))


def check_client_tls(tls: ClientTls, path: Path) -> Iterator[Finding]:
    """Yield an error if the client TLS settings contradict each other. `path` is the section's key path."""
    if not tls.verify and (tls.ca_file is not None or tls.server_name is not None):
        message = "ca_file and server_name have no effect with verify: false; remove them, or set verify: true"
        yield (*path, "verify"), message
