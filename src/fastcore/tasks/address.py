"""Where a broker listens, as users write it."""

import os
import ssl
from typing import NamedTuple
from urllib.parse import unquote, urlsplit

PORT = 7419
SCHEMES = ("tcp", "tls", "tcp+tls", "unix")


class Address(NamedTuple):
    host: str
    port: int
    path: str
    """Of a Unix socket; empty: there is none."""
    password: str
    tls: ssl.SSLContext | None

    def __str__(self) -> str:
        """Without the password: this goes into logs."""
        if self.path:
            return f"unix://{self.path}"
        return f"{'tls' if self.tls else 'tcp'}://{self.host}:{self.port}"


def read_address(url: str | None, tls: ssl.SSLContext | None = None) -> Address:
    """url: None is FASTCORE_TASKS_URL, else tcp://127.0.0.1:7419. tls: what certificates are judged by, if not by those
    the system trusts. Raises ValueError."""
    url = url or os.environ.get("FASTCORE_TASKS_URL") or f"tcp://127.0.0.1:{PORT}"
    try:
        parts = urlsplit(url)
        port = parts.port or PORT
    except ValueError:  # Its message may quote a part of the password.
        raise ValueError(f"the host or port of the broker's URL is invalid: {_masked(url)}") from None
    if parts.scheme not in SCHEMES or not (parts.path if parts.scheme == "unix" else parts.hostname):
        raise ValueError(
            f"a broker's URL is as tcp://:password@host:7419, with tls:// or unix:///path, not {_masked(url)}"
        )
    if "tls" in parts.scheme and tls is None:
        tls = ssl.create_default_context()
    path = unquote(parts.path) if parts.scheme == "unix" else ""
    return Address(parts.hostname or "", port, path, unquote(parts.password or ""), tls)


def _masked(url: str) -> str:
    before, at, after = url.rpartition("@")
    return repr(f"{before.partition(':')[0]}:***{at}{after}" if at else url)
