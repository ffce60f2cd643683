"""The settings for automatic certificates (ACME, RFC 8555)."""

import importlib.util
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, ClassVar

from pydantic import AfterValidator, Field

from fastcore_client._shared.units import is_host_name
from fastcore_services.common.config.base import Finding, Listed, Section, split_url
from fastcore_services.common.config.referenced_files import find_problem


def _domain(value: str) -> str:
    name = value.lower().removesuffix(".")
    if not is_host_name(value) or "_" in name or name.rpartition(".")[2].isdigit():
        raise ValueError(f"{value!r} must be an ASCII domain name; wildcards and IP addresses are not supported")
    return name


def _https_url(value: str) -> str:
    parts = split_url(value)
    if parts.scheme != "https" or not parts.hostname or "@" in parts.netloc:
        raise ValueError("the URL must have the form https://HOST/PATH")
    return value


class Acme(Section):
    """Certificates that the gateway orders and renews itself, with the HTTP-01 challenge."""

    domains: Annotated[tuple[Annotated[str, AfterValidator(_domain)], ...], Listed, Field(min_length=1, max_length=100)]
    """The domain names. Each gets its own certificate, and must lead to a cleartext listener on port 80."""
    email: Annotated[str, Field(pattern=r"^[^@\s,]+@[^@\s,]+$")] | None = None
    """The contact address of the account."""
    agree_to_terms: bool = False
    """Accept the terms of service of the certificate authority (CA). Must be true."""
    storage: Annotated[str, Field(min_length=1)]
    """The directory for the account key and the certificates. Several gateways may share it."""
    directory_url: Annotated[str, AfterValidator(_https_url)] = "https://acme-v02.api.letsencrypt.org/directory"
    """The URL of the CA's ACME directory. The default is that of Let's Encrypt."""
    ca_file: str | None = None
    """PEM file with the CAs that may sign the ACME server's own certificate. The default is the public CAs."""
    RETRY_SECONDS: ClassVar[float] = 10.0  # After the first failed order. It grows fourfold with each failure.

    def account_directory(self) -> Path:
        """Return the subdirectory of `storage` for this CA, so that staging certificates never reach production."""
        return Path(self.storage, re.sub(r"[^\w.]+", "-", self.directory_url.removeprefix("https://")))


def check_acme(acme: Acme, has_cleartext_listener: bool) -> Iterator[Finding]:
    """Yield the errors that would prevent ordering or storing certificates."""
    at = ("tls", "acme")
    if importlib.util.find_spec("acme") is None:
        yield at, "the package acme is not installed: pip install 'fastcore-services[acme]'"
    if not has_cleartext_listener:
        yield at, "listen must have an address, because the CA sends its challenge to port 80"
    if not acme.agree_to_terms:
        yield (*at, "agree_to_terms"), "read the CA's terms of service, and set agree_to_terms: true"
    problem = None if acme.ca_file is None else find_problem(acme.ca_file)
    if problem:
        yield (*at, "ca_file"), problem
    directory = acme.account_directory().absolute()
    nearest_existing = next(path for path in (directory, *directory.parents) if os.path.lexists(path))
    if not os.access(nearest_existing, os.W_OK | os.X_OK) or not nearest_existing.is_dir():
        yield (
            (*at, "storage"),
            f"cannot write to {nearest_existing}; storage must be a directory that the gateway's user owns",
        )
    elif file := next(_inaccessible_files(directory), None):
        yield (*at, "storage"), f"cannot use {file}; the gateway's user must own the files in the storage"


def _inaccessible_files(directory: Path) -> Iterator[Path]:
    """Yield the stored files that this user cannot use, such as those from an earlier run as root."""
    for pattern, access in (("*.key", os.R_OK), ("*.pem", os.R_OK), ("*.attempts", os.R_OK), ("*.lock", os.W_OK)):
        # A running gateway may delete a file after it was listed.
        yield from (file for file in directory.glob(pattern) if not os.access(file, access) and file.exists())
