"""Parsing of broker URLs."""

import os
import re
import ssl
from collections.abc import Sequence
from typing import NamedTuple
from urllib.parse import quote, unquote, urlsplit

from fastcore_client._shared import urls

PORT = 7419
SCHEMES = ("tcp", "tls", "tcp+tls", "unix", "fastcore")
"""Celery's settings name the broker as fastcore://, or with the prefix "fastcore+" before another scheme."""
# Split only at commas that precede a URL scheme. Other commas may be part of a password or a path.
_SEPARATOR = re.compile(r",\s*(?=[a-zA-Z+]+://)")


class Address(NamedTuple):
    host: str
    port: int
    path: str
    """Unix socket path, or empty for TCP."""
    password: str
    tls: ssl.SSLContext | None

    def __str__(self) -> str:
        """Return the URL without its password, so that it is safe to log."""
        if self.path:
            return f"unix://{self.path}"
        scheme = "tls" if self.tls else "tcp"
        return f"{scheme}://{self.host}:{self.port}"

    @property
    def url(self) -> str:
        """The complete URL, with the password."""
        credentials = f":{quote(self.password, safe='')}@" if self.password else ""
        if self.path:
            return f"unix://{credentials}{quote(self.path)}"
        scheme = "tls" if self.tls else "tcp"
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{scheme}://{credentials}{host}:{self.port}"


Brokers = str | Address | Sequence[str | Address] | None
"""One address or several. A string may hold several URLs, separated by commas."""


def read_addresses(brokers: Brokers, tls: ssl.SSLContext | None = None) -> tuple[Address, ...]:
    """Parse the addresses of one or more brokers.

    Args:
        brokers: None means FASTCORE_TASKS_URL or, if that is not set, tcp://127.0.0.1:7419.
        tls: Verifies the brokers' certificates. The default trusts the system's certificate authorities.

    Raises:
        ValueError: A URL is invalid, or the list is empty.
    """
    if brokers is None or brokers == "":
        brokers = os.environ.get("FASTCORE_TASKS_URL") or f"tcp://127.0.0.1:{PORT}"
    addresses: list[Address] = []
    for entry in [brokers] if isinstance(brokers, str | Address) else brokers:
        if isinstance(entry, Address):
            addresses.append(entry)
        else:
            addresses += [_parse_url(url.strip(), tls) for url in _SEPARATOR.split(entry)]
    if not addresses:
        raise ValueError("at least one broker URL is required")
    return tuple(addresses)


def describe(addresses: Sequence[Address]) -> str:
    """Format the addresses for log and error messages, without their passwords."""
    return ", ".join(map(str, addresses))


def _parse_url(url: str, tls: ssl.SSLContext | None) -> Address:
    """Parse one broker URL. `tls` is the context to use, if one was given. Raises ValueError, without the password."""
    if not urls.is_well_formed(url):
        raise ValueError(f"the broker's URL {urls.mask_url(url)!r} is invalid; {urls.ENCODING_ADVICE}")
    parts = urlsplit(url.removeprefix("fastcore+"))
    location = parts.path if parts.scheme == "unix" else parts.hostname
    if parts.scheme not in SCHEMES or not location:
        raise ValueError(
            "broker URL must have the form tcp://:password@host:7419, tls://host:7419 or unix:///path, not "
            f"{urls.mask_url(url)!r}"
        )
    if "tls" in parts.scheme and tls is None:
        tls = ssl.create_default_context()
    path = unquote(parts.path) if parts.scheme == "unix" else ""
    return Address(parts.hostname or "", parts.port or PORT, path, unquote(parts.password or ""), tls)
