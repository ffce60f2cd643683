"""Keeps the user information and the query of a URL, which may hold credentials, out of logs and errors."""

import re
from urllib.parse import urlsplit

MASK = "**********"  # The text that is shown in place of a secret. pydantic uses the same text for a SecretStr.
ENCODING_ADVICE = "check its host and port, and percent-encode special characters in its user name, password and path"

_SCHEME = re.compile(r"(?:[^:?@]*://)?")
_HOST = re.compile(r"((\[[^]]*]|[^:/?@]+)(:\d+)?)?(/|$)")
# An authority that is unlikely to be the start of a user name and password.
_EVIDENT_HOST = re.compile(r"(localhost|[\w-]+(\.[\w-]+)+|\[[^]]*])(:\d+)?")
_QUERY_VALUE = re.compile(r"(?:^|&)[^&=@]*=[^&]*")


def mask_url(url: str) -> str:
    """Mask the user information and the query of a URL or request target, which may be malformed."""
    rest = _SCHEME.sub("", url, count=1)
    scheme = url.removesuffix(rest)
    base, _, query = rest.partition("?")
    credentials, at_sign, location = base.rpartition("@")
    if "@" in query and (_has_at_outside_values(query) or not _HOST.match(location)):
        return scheme + MASK  # The "?" may be part of a password, so no part is known to be safe.
    # An unencoded "/" makes a password look like a path, so only paths such as /@name are taken at face value.
    is_path = _HOST.match(base) and (credentials.endswith("/") or base.startswith("/"))
    if at_sign and not is_path:
        base = f"{MASK}@{location}"
    return f"{scheme}{base}?{MASK}" if query else scheme + base


def is_well_formed(url: str) -> bool:
    """Return whether `url` can be parsed without mistaking a part of its credentials for the host, port or path.

    Parsers and clients quote those components in their errors.
    """
    try:
        parts = urlsplit(url)
        parts.port  # noqa: B018 (reading it validates the port)
    except ValueError:
        return False
    # An "@" after the host suggests a password with an unencoded "/", "?" or "#". Only two kinds of path may have one.
    _, _, host_and_port = parts.netloc.rpartition("@")
    is_socket_path = parts.scheme == "unix" and not host_and_port
    is_web_path = parts.scheme in ("http", "https") and _EVIDENT_HOST.fullmatch(parts.netloc)
    if "@" in parts.path and not (is_socket_path or is_web_path):
        return False
    return "@" not in parts.fragment and not _has_at_outside_values(parts.query)


def is_well_formed_http(url: str) -> bool:
    """Like `is_well_formed`, but also reject the characters at which urllib3 or log masking would end the URL."""
    before_query, _, _ = url.partition("?")
    return is_well_formed(url) and url.isprintable() and " " not in url and "\\" not in before_query


def _has_at_outside_values(query: str) -> bool:
    return "@" in _QUERY_VALUE.sub("", query)
