"""HTTP requests to token issuers, for JWK Sets, OpenID Connect discovery and token introspection."""

import urllib.request
from collections.abc import Callable
from urllib.parse import urlsplit

from fastcore_services.common.clients import http as http_client
from fastcore_services.common.jwt.config import check_https, issuer_url
from fastcore_services.common.jwt.parser import json_object

BYTES_MAX = 256 * 1024

Fetch = Callable[[], bytes]
PostForm = Callable[[bytes], bytes]


def fetcher(url: str, timeout: float, ca_file: str | None = None) -> Fetch:
    """Return a function that downloads the JWK Set at `url` within `timeout` seconds.

    The function raises OSError for any response other than 2xx, including a redirect.
    """
    opener = http_client.opener(url, ca_file)
    return lambda: _get(opener, url, timeout)


def discovering_fetcher(issuer: str, timeout: float, ca_file: str | None, allow_http: bool) -> Fetch:
    """Return a function that finds the issuer's JWK Set (OpenID Connect Discovery 1.0, section 4) and downloads it.

    Each of the two requests may take `timeout` seconds. The function raises ValueError for untrustworthy metadata.
    """
    opener = http_client.opener("https:", ca_file)  # The keys may use https even if the issuer does not.

    def fetch() -> bytes:
        metadata = json_object(_get(opener, f"{issuer.removesuffix('/')}/.well-known/openid-configuration", timeout))
        if metadata.get("issuer") != issuer:
            raise ValueError(f"the discovered issuer must be {issuer!r}, not {metadata.get('issuer')!r:.200}")
        url = issuer_url(str(metadata.get("jwks_uri")))
        # The exception for loopback must not let a remote issuer send requests to local services.
        if not allow_http and (urlsplit(issuer).scheme, urlsplit(url).scheme) == ("https", "http"):
            raise ValueError("the discovered jwks_uri must use https, as the issuer does")
        for _, problem in check_https((), url, allow_http):
            raise ValueError(f"the discovered jwks_uri {problem}")
        return _get(opener, url, timeout)

    return fetch


def _get(opener: urllib.request.OpenerDirector, url: str, timeout: float) -> bytes:
    headers = {"Accept": "application/jwk-set+json, application/json"}
    return http_client.read(opener, urllib.request.Request(url, headers=headers), timeout, BYTES_MAX)  # noqa: S310


def form_poster(url: str, timeout: float, authorization: str, ca_file: str | None = None) -> PostForm:
    """Return a function that posts an encoded form to `url` and returns the response body within `timeout` seconds."""
    opener = http_client.opener(url, ca_file)
    headers = {
        "Accept": "application/json",
        "Authorization": authorization,
        "Content-Type": "application/x-www-form-urlencoded",
    }

    def post(form: bytes) -> bytes:
        request = urllib.request.Request(url, data=form, headers=headers)  # noqa: S310
        return http_client.read(opener, request, timeout, BYTES_MAX)

    return post
