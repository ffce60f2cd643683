"""Parsing and formatting of the durations, sizes and addresses used in settings."""

import ipaddress
import re
from dataclasses import dataclass
from pathlib import PurePath
from typing import Any

_DURATION_UNITS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
_SIZE_UNITS = {"": 1, "B": 1, "KB": 1 << 10, "MB": 1 << 20, "GB": 1 << 30, "TB": 1 << 40}
_DURATION = re.compile(r"([0-9]{1,12}(?:\.[0-9]{1,6})?)\s*(ms|s|m|h|d)?")
_SIZE = re.compile(r"([0-9]{1,19}(?:\.[0-9]{1,6})?)\s*([KMGT]?B?)", re.IGNORECASE)
_DURATION_MAX_MS = 366 * 86_400_000


def parse_duration(value: Any) -> int:
    """Convert a duration such as `500ms`, `2s`, `1.5m`, `1h` or `1d`, or a number of seconds, to milliseconds.

    Raises:
        ValueError: The value is malformed, negative, over a year, or not a whole number of milliseconds.
    """
    if isinstance(value, bool) or not isinstance(value, int | float | str):
        raise ValueError("a duration must be a string such as 500ms, 2s, 1m or 1h, or a number of seconds")
    match = _DURATION.fullmatch(str(value).strip())
    if not match:
        raise ValueError(f"{value!r} is not a valid duration: write 500ms, 2s, 1m, 1h, or a number of seconds")
    number = match[1]
    unit = match[2] or "s"
    milliseconds = float(number) * _DURATION_UNITS[unit]
    if milliseconds > _DURATION_MAX_MS:
        raise ValueError(f"the duration {value!r} must not be longer than a year")
    if milliseconds != int(milliseconds):
        raise ValueError(f"the duration {value!r} must be a whole number of milliseconds")
    return int(milliseconds)


def format_duration(milliseconds: int) -> str:
    """Format a duration in the largest unit that is exact: 1500 becomes "1500ms", and 60000 becomes "1m"."""
    for unit in ("d", "h", "m", "s"):
        if milliseconds and milliseconds % _DURATION_UNITS[unit] == 0:
            return f"{milliseconds // _DURATION_UNITS[unit]}{unit}"
    return f"{milliseconds}ms" if milliseconds else "0s"


def parse_size(value: Any) -> int:
    """Convert an integer or a size such as `64KB` or `1.5GB` (powers of 1024) to bytes.

    Raises ValueError if the value is malformed or too large.
    """
    if isinstance(value, bool) or not isinstance(value, int | str):
        raise ValueError("a size must be a string such as 64KB, 1MB or 2GB, or a number of bytes")
    match = _SIZE.fullmatch(str(value).strip())
    if not match:
        raise ValueError(f"{value!r} is not a valid size: write 64KB, 1MB, 2GB, or a number of bytes")
    number = match[1]
    unit = match[2].upper()
    if unit and not unit.endswith("B"):
        unit += "B"
    factor = _SIZE_UNITS[unit]
    size = int(float(number) * factor) if "." in number else int(number) * factor
    if size >= 1 << 62:
        raise ValueError(f"{value!r} is too large: a size must be less than 2^62 bytes")
    return size


def format_size(size: int) -> str:
    """Format a number of bytes in the largest unit that is exact: 65536 becomes "64KB"."""
    for unit in ("TB", "GB", "MB", "KB"):
        if size and size % _SIZE_UNITS[unit] == 0:
            return f"{size // _SIZE_UNITS[unit]}{unit}"
    return str(size)


@dataclass(frozen=True, slots=True)
class Address:
    """A socket address: either a host and port, or the `path` of a Unix socket (with port 0)."""

    host: str
    port: int
    path: str = ""

    def __str__(self) -> str:
        if self.path:
            return f"unix:{self.path}"
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def is_loopback(self) -> bool:
        """Whether the address is reachable only from this machine."""
        if self.path or self.host == "localhost":
            return True
        try:
            return ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return False

    @property
    def is_any(self) -> bool:
        """True for the wildcard addresses 0.0.0.0 and ::."""
        return self.host in ("0.0.0.0", "::")  # noqa: S104


_HOST_LABEL = re.compile(r"[A-Za-z0-9_]([A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?")


def is_host_name(text: str) -> bool:
    """Return whether `text` is a host name (RFC 1123). Underscores are allowed, because container names use them."""
    if not 0 < len(text) <= 253:
        return False
    labels = text.removesuffix(".").split(".")
    return all(_HOST_LABEL.fullmatch(label) for label in labels)


def parse_address(value: Any) -> Address:
    """Parse `host:port`, `[ipv6]:port`, `:port` (all interfaces) or `unix:/path`. Raises ValueError if invalid."""
    if isinstance(value, Address):
        return value
    hint = "write host:port, [ipv6]:port or unix:/path"
    if not isinstance(value, str) or not value:
        raise ValueError(f"an address must be a non-empty string: {hint}")
    if "://" in value:
        raise ValueError(f"{value!r} is a URL, but an address must not have a scheme: {hint}")
    if "@" in value and not value.startswith("unix:"):
        raise ValueError(f"an address must not contain a user name or password: {hint}")
    if value.startswith("unix:"):
        path = value.removeprefix("unix:")
        if not path.startswith("/"):
            raise ValueError(f"{value!r}: the path of a Unix socket must start with /")
        if len(path.encode()) > 107:
            raise ValueError(f"{value!r}: the path of a Unix socket must have at most 107 bytes (sun_path)")
        return Address("", 0, str(PurePath(path)))
    host, colon, port_text = value.rpartition(":")
    if not colon or not port_text:
        raise ValueError(f"{value!r} has no port: {hint}")
    is_short_number = port_text.isascii() and port_text.isdigit() and len(port_text) <= 5
    if not is_short_number or not 1 <= int(port_text) <= 65535:
        raise ValueError(f"{value!r}: the port must be a number from 1 to 65535")
    if host.startswith("[") and host.endswith("]"):
        try:
            host = str(ipaddress.IPv6Address(host[1:-1]))
        except ValueError:
            raise ValueError(f"{value!r}: {host} is not a valid IPv6 address") from None
    elif ":" in host:
        raise ValueError(f"{value!r}: an IPv6 address must be in brackets, as in [::1]:8080")
    elif re.fullmatch(r"[0-9.]+", host):
        try:
            host = str(ipaddress.IPv4Address(host))
        except ValueError:
            raise ValueError(f"{value!r}: {host} is not a valid IPv4 address") from None
    elif host in ("", "*"):
        host = "0.0.0.0"  # noqa: S104 (the user requested all interfaces)
    elif not is_host_name(host):
        raise ValueError(f"{value!r}: {host!r} is not a valid host name")
    return Address(host, int(port_text))
