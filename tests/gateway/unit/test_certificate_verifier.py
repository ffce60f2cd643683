"""The identity in a client certificate, after the handshake has accepted it."""

import datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import NameOID

from fastcore._internal.jwt import CredentialError
from fastcore_services.gateway.auth.certificate_verifier import CertificateVerifier
from fastcore_services.gateway.config.tls import CertificateAuth

EXPIRY = datetime.datetime(2030, 1, 1, tzinfo=datetime.UTC)
VERIFIER = CertificateVerifier(CertificateAuth(subject="cn"))


def certificate(*common_names: str) -> bytes:
    key = Ed25519PrivateKey.generate()
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, each) for each in common_names])
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, EXPIRY - datetime.timedelta(days=1), EXPIRY)
    return builder.sign(key, None).public_bytes(Encoding.DER)


def test_certificate_that_expires_while_its_connection_is_open_is_refused() -> None:
    assert VERIFIER.verify(certificate("billing"), EXPIRY.timestamp() - 1).subject == "billing"
    with pytest.raises(CredentialError) as refusal:
        VERIFIER.verify(certificate("billing"), EXPIRY.timestamp())
    assert refusal.value.reason == "expired"


def test_certificate_with_several_common_names_has_no_identity() -> None:
    with pytest.raises(CredentialError) as refusal:
        VERIFIER.verify(certificate("admin", "billing"), EXPIRY.timestamp() - 1)
    assert refusal.value.reason == "claim"
