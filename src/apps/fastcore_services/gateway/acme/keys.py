"""Generates private keys, and the certificate that is served until the first order has finished."""

import datetime

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec


def generate_key() -> tuple[ec.EllipticCurvePrivateKey, bytes]:
    """Return a new P-256 key and its PEM encoding."""
    key = ec.generate_private_key(ec.SECP256R1())
    return key, key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def placeholder_certificate() -> bytes:
    """Return a new key and a self-signed certificate in PEM format."""
    key, key_pem = generate_key()
    name = x509.Name.from_rfc4514_string("CN=fastcore has no certificate yet")
    now = datetime.datetime.now(datetime.UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
    builder = builder.not_valid_before(now).not_valid_after(now + datetime.timedelta(days=365))
    certificate = builder.sign(key, hashes.SHA256())
    return key_pem + certificate.public_bytes(serialization.Encoding.PEM)
