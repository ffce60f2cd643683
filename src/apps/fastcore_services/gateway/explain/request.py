"""Builds the request to explain from the input of the command line or the admin API."""

import os
from collections.abc import Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address, ip_address
from urllib.parse import SplitResult

from fastcore_services.common.config.base import field_token, split_url
from fastcore_services.gateway.config.listeners import Listener
from fastcore_services.gateway.config.model import Gateway

HEAD_BYTES_MAX = 100_000


@dataclass(frozen=True)
class Request:
    """A serialized HTTP/1.1 request head, and the connection on which it arrives. A Unix socket has no `client`."""

    head: bytes
    client: IPv4Address | IPv6Address | None
    https: bool
    listener: str | None


def build_request(
    settings: Gateway,
    method: str,
    url: SplitResult,
    headers: Sequence[str],
    client: IPv4Address | IPv6Address | None,
    listener_name: str | None,
) -> Request:
    """Return the request as a gateway with `settings` would receive it. Raises ValueError if it could not."""
    listener = _listener(settings, url, listener_name)
    https = url.scheme == "https" or _serves_https(settings, listener)
    # Only a peer on a Unix socket without the PROXY protocol has no IP address.
    if not listener.address.path or listener.proxy_protocol:
        client = client or ip_address("127.0.0.1")
    elif client:
        raise ValueError(f"the client address must be omitted, because peers of {listener.address} have no IP address")
    return Request(_head(method, url, headers), client, https, listener.name)


def parse_url(text: str) -> SplitResult:
    """Parse a URL, or a path on http://localhost. Raises ValueError if it is malformed."""
    without_fragment, _, _ = text.partition("#")
    before_query, _, query = without_fragment.partition("?")
    url = split_url(f"http://localhost{before_query}" if text.startswith("/") else before_query)
    if url.scheme not in ("http", "https") or not url.hostname or "@" in url.netloc or not query.isprintable():
        raise ValueError("the URL must have the form http://HOST/PATH, https://HOST/PATH or /PATH")
    host, colon, port = url.netloc.partition(":")
    return url._replace(netloc=host.encode("idna").decode() + colon + port, query=query.replace(" ", "%20"))


def parse_header(line: str) -> str:
    """Return `line`, or raise ValueError if it is not a header of a request without a body."""
    if ":" not in line or "\r" in line or "\n" in line:
        raise ValueError("a header must be one line of the form 'Name: value'")
    name, _, _ = line.partition(":")
    if field_token(name).lower() in ("transfer-encoding", "expect"):
        raise ValueError("the request has no body; use Content-Length to explain an upload")
    return line


def _head(method: str, url: SplitResult, headers: Sequence[str]) -> bytes:
    """Serialize an HTTP/1.1 request head. The URL supplies the Host header unless `headers` has one."""
    target = url.path or "/"
    if url.query:
        target += f"?{url.query}"
    lines = [f"{method.upper()} {target} HTTP/1.1"]
    if not any(line.lower().startswith("host:") for line in headers):
        lines.append(f"Host: {url.netloc}")
    lines += headers
    head = os.fsencode("\r\n".join(lines) + "\r\n\r\n")
    if len(head) > HEAD_BYTES_MAX:
        raise ValueError(f"the URL and the headers must not exceed {HEAD_BYTES_MAX} bytes")
    return head


def _listener(settings: Gateway, url: SplitResult, name: str | None) -> Listener:
    """Return the listener that best fits the URL's port, scheme and host, among those named `name` if it is given."""
    listeners = [listener for listener in (*settings.listen, *settings.tls.listen) if name in (None, listener.name)]
    if not listeners:
        raise ValueError(f"the configuration has no listener named {name!r}")
    https = url.scheme == "https"
    default_port = 443 if https else 80

    def fit(listener: Listener) -> tuple[bool, ...]:
        """Return the criteria that the listener meets, the most important first."""
        return (
            listener.address.port == (url.port or default_port),
            https == _serves_https(settings, listener),
            listener.address.host == url.hostname,
            not listener.address.path,
        )

    return max(listeners, key=fit)


def _serves_https(settings: Gateway, listener: Listener) -> bool:
    return listener.behind_tls or listener in settings.tls.listen
