"""The files of one ACME account, which all workers and any number of gateways share.

    account.key       The account's private key.
    DOMAIN.pem        A private key and its certificate chain. One file lets both be replaced atomically.
    DOMAIN.attempts   The number and the time of the orders since the last success.
    DOMAIN.lock       Locked during an order.

All methods do blocking file I/O.
"""

import contextlib
import fcntl
import hashlib
import json
import os
import time
from dataclasses import dataclass
from typing import IO

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from josepy.jwk import JWK, JWKEC

from fastcore._internal import durable
from fastcore._internal.tls import ServerContext
from fastcore_services.common.config.referenced_files import read
from fastcore_services.common.runtime.gitignore import make_ignored_directory
from fastcore_services.gateway.acme.keys import generate_key
from fastcore_services.gateway.config.acme import Acme

RETRY_MAX_SECONDS = 3600


@dataclass(frozen=True)
class Certificate:
    """A private key and its chain, with the Unix times of its expiry and its renewal."""

    pem: bytes
    expires: float
    renew_at: float

    @classmethod
    def parse(cls, pem: bytes) -> Certificate:
        """Parse a key and its chain. Raises ValueError if a listener could not use them."""
        ServerContext([(pem, pem)])  # This only validates. The same text holds the chain and the key.
        leaf = x509.load_pem_x509_certificate(pem)
        start = leaf.not_valid_before_utc.timestamp()
        end = leaf.not_valid_after_utc.timestamp()
        renew_at = end - (end - start) / 3  # Renew when a third of the lifetime is left.
        return cls(pem, end, renew_at)


class Storage:
    """Reads and writes the account's directory. Methods raise OSError if it is unusable."""

    def __init__(self, settings: Acme):
        self._settings = settings
        self._directory = settings.account_directory()
        order_settings = settings.model_dump_json(exclude={"storage", "domains"})
        self._settings_digest = hashlib.sha256(order_settings.encode()).hexdigest()
        self.last_valid: dict[str, Certificate] = {}
        """The certificate that `load` last returned for each domain."""

    def account_key(self) -> JWK:
        """Return the account's key, creating it if necessary. Raises ValueError if the key is unusable."""
        file = self._directory / "account.key"
        if not file.exists():
            make_ignored_directory(self._settings.storage)
            make_ignored_directory(self._directory)
            _, key_pem = generate_key()
            durable.create(file, key_pem)
        with contextlib.suppress(ValueError, TypeError, UnsupportedAlgorithm):
            key = serialization.load_pem_private_key(read(str(file)), password=None)
            if isinstance(key, ec.EllipticCurvePrivateKey) and isinstance(key.curve, ec.SECP256R1):
                return JWKEC(key=key)
        raise ValueError(f"{file} must contain an unencrypted P-256 key; delete it to create a new account")

    def load(self, domain: str) -> Certificate | None:
        """Return the domain's certificate, or None if it is missing or damaged."""
        try:
            pem = read(str(self._directory / f"{domain}.pem"))
            if domain not in self.last_valid or self.last_valid[domain].pem != pem:
                self.last_valid[domain] = Certificate.parse(pem)
        except FileNotFoundError, ValueError:
            return None
        return self.last_valid[domain]

    def save(self, domain: str, pem: bytes) -> None:
        """Store a new certificate and end the backoff. Raises ValueError if it is unusable or already due."""
        certificate = Certificate.parse(pem)
        durable.write(self._directory / f"{domain}.pem", pem)
        if certificate.renew_at <= time.time():
            raise ValueError("the new certificate is already due for renewal; check the system clock")
        durable.remove(self._directory / f"{domain}.attempts")

    def needs_order(self, domain: str) -> bool:
        """Return whether the domain has no certificate, or one that is due for renewal."""
        certificate = self.load(domain)
        return certificate is None or certificate.renew_at <= time.time()

    def attempts(self, domain: str) -> tuple[int, float]:
        """Return the number of unsuccessful orders, and the seconds until the next. Changed settings reset both."""
        with contextlib.suppress(FileNotFoundError, ValueError, TypeError):
            file = self._directory / f"{domain}.attempts"
            count, attempted_at, digest = json.loads(read(str(file)))
            if digest == self._settings_digest:
                factor = 4 ** min(count - 1, 10)  # This is exponential backoff.
                delay = min(self._settings.RETRY_SECONDS * factor, RETRY_MAX_SECONDS)
                # The absolute value bounds the wait after the clock was set back.
                return count, max(0, delay - abs(time.time() - attempted_at))
        return 0, 0

    def record_attempts(self, domain: str, count: int) -> None:
        """Start the backoff that follows `count` unsuccessful orders."""
        record = json.dumps([count, time.time(), self._settings_digest])
        durable.write(self._directory / f"{domain}.attempts", record.encode())

    def lock(self, name: str, *, wait: bool = False) -> IO[bytes]:
        """Take a lock, which closing the result releases. Without `wait`, raises BlockingIOError if it is taken."""
        # Not durable: a lock file has no contents.
        fd = os.open(self._directory / f"{name}.lock", os.O_WRONLY | os.O_CREAT, 0o600)
        file = os.fdopen(fd, "wb")
        operation = fcntl.LOCK_EX if wait else fcntl.LOCK_EX | fcntl.LOCK_NB
        try:
            fcntl.flock(file, operation)
        except OSError:
            file.close()
            raise
        return file
