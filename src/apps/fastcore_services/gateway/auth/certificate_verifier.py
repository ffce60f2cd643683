"""Authentication by client certificate. The TLS handshake has already checked its chain, validity and purpose."""

from typing import Any

from fastcore._internal.jwt import CredentialError
from fastcore_services.gateway.auth.verification import Identity
from fastcore_services.gateway.config.tls import CertificateAuth


class CertificateVerifier:
    """Identifies a client by its TLS certificate and checks the list of allowed subjects."""

    def __init__(self, settings: CertificateAuth):
        self._settings = settings

    def verify(self, credential: bytes, now: float) -> Identity:
        """Return the identity in a DER certificate. Raises CredentialError if it is expired or not allowed."""
        claims, expires = parse_certificate(credential)
        if now >= expires:  # The certificate expired after the handshake.
            raise CredentialError("expired")
        subject = claims[self._settings.subject]
        if isinstance(subject, list) and subject:  # A certificate can have several names of one kind.
            subject = subject[0]
        if not isinstance(subject, str) or not subject:
            raise CredentialError("claim", self._settings.subject)
        if self._settings.allowed and subject not in self._settings.allowed:
            raise CredentialError("unknown")
        return Identity(subject, frozenset(), claims | {"sub": subject}, expires, jti=claims["fingerprint"])


def parse_certificate(der: bytes) -> tuple[dict[str, Any], float]:
    """Return a DER certificate's claims and its expiry in Unix time. Raises CredentialError if it is malformed."""
    from cryptography import x509
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.x509.oid import NameOID

    try:
        cert = x509.load_der_x509_certificate(der)
        names = [str(name.value) for name in cert.subject.get_attributes_for_oid(NameOID.COMMON_NAME)]
        try:
            alt_names = list(cert.extensions.get_extension_for_class(x509.SubjectAlternativeName).value)
        except x509.ExtensionNotFound:
            alt_names = []
        claims = {
            # Use the common name only if the certificate has exactly one. With several, the client's identity is
            # ambiguous.
            "cn": names[0] if len(names) == 1 else None,
            "dns": [name.value for name in alt_names if isinstance(name, x509.DNSName)],
            "uri": [name.value for name in alt_names if isinstance(name, x509.UniformResourceIdentifier)],
            "email": [name.value for name in alt_names if isinstance(name, x509.RFC822Name)],
            "dn": cert.subject.rfc4514_string(),
            "issuer": cert.issuer.rfc4514_string(),
            "serial": f"{cert.serial_number:x}",
            "fingerprint": cert.fingerprint(SHA256()).hex(),
        }
        return claims, cert.not_valid_after_utc.timestamp()
    except ValueError as error:
        raise CredentialError("malformed", str(error)) from None
