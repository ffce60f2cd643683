"""HTTP requests to token issuers, for JWK Sets, OpenID Connect discovery and token introspection."""

import ssl
from collections.abc import Callable
from contextlib import closing
from urllib.parse import urlsplit

from fastcore._internal.jwt import json_object
from fastcore_services.common.clients.http import ConnectionPool, Response, tls_context
from fastcore_services.common.jwt.config import check_https, issuer_url

BYTES_MAX = 256 * 1024
USER_AGENT = ("User-Agent", "fastcore")  # The firewalls in front of some issuers refuse requests without one.

Fetch = Callable[[], bytes]
PostForm = Callable[[bytes], bytes]


def fetcher(url: str, timeout: float, ca_file: str | None = None) -> Fetch:
    """Return a function that downloads the JWK Set at `url` within `timeout` seconds.

    The function raises OSError for any response other than 2xx, including a redirect.
    """
    tls = tls_context(url, ca_file)
    return lambda: _get(tls, url, timeout)


def discovering_fetcher(issuer: str, timeout: float, ca_file: str | None, allow_http: bool) -> Fetch:
    """Return a function that finds the issuer's JWK Set (OpenID Connect Discovery 1.0, section 4) and downloads it.

    Each of the two requests may take `timeout` seconds. The function raises ValueError for untrustworthy metadata.
    """
    tls = tls_context("https:", ca_file)  # The keys may use https even if the issuer does not.

    def fetch() -> bytes:
        metadata_url = f"{issuer.removesuffix('/')}/.well-known/openid-configuration"
        metadata = json_object(_get(tls, metadata_url, timeout))
        if metadata.get("issuer") != issuer:
            raise ValueError(f"the discovered issuer must be {issuer!r}, not {metadata.get('issuer')!r:.200}")
        jwks_url = issuer_url(str(metadata.get("jwks_uri")))
        # `check_https` accepts http on loopback. A remote issuer must not use that to direct requests to local
        # services, so an https issuer needs an https URL.
        if not allow_http and (urlsplit(issuer).scheme, urlsplit(jwks_url).scheme) == ("https", "http"):
            raise ValueError("the discovered jwks_uri must use https, as the issuer does")
        for _, problem in check_https((), jwks_url, allow_http):
            raise ValueError(f"the discovered jwks_uri {problem}")
        return _get(tls, jwks_url, timeout)

    return fetch


def _get(tls: ssl.SSLContext | None, url: str, timeout: float) -> bytes:
    headers = [USER_AGENT, ("Accept", "application/jwk-set+json, application/json")]
    with closing(ConnectionPool(url, tls, is_idempotent=True)) as pool:
        return _body(pool.request("GET", headers, b"", timeout, BYTES_MAX))


def _body(response: Response) -> bytes:
    # Following a redirect would let an attacker substitute another server for the trusted one.
    if not 200 <= response.status < 300:
        raise OSError(f"the response has status {response.status}")
    return response.body


def form_poster(url: str, timeout: float, authorization: str, ca_file: str | None = None) -> PostForm:
    """Return a function that posts an encoded form to `url` and returns the response body within `timeout` seconds."""
    pool = ConnectionPool(url, tls_context(url, ca_file), is_idempotent=True)
    headers = [
        USER_AGENT,
        ("Accept", "application/json"),
        ("Authorization", authorization),
        ("Content-Type", "application/x-www-form-urlencoded"),
    ]
    return lambda form: _body(pool.request("POST", headers, form, timeout, BYTES_MAX))
