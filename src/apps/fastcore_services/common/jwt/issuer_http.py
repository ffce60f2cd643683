"""HTTP requests to token issuers, for JWK Sets and token introspection."""

import urllib.request
from collections.abc import Callable

from fastcore_services.common.runtime import http_client

BYTES_MAX = 256 * 1024

Fetch = Callable[[], bytes]
PostForm = Callable[[bytes], bytes]


def fetcher(url: str, timeout: float, ca_file: str | None = None) -> Fetch:
    """Return a function that downloads the JWK Set at `url` within `timeout` seconds.

    The function raises OSError for any response other than 2xx, including a redirect.
    """
    opener = http_client.opener(url, ca_file)
    accept = "application/jwk-set+json, application/json"

    def fetch() -> bytes:
        request = urllib.request.Request(url, headers={"Accept": accept})  # noqa: S310
        return http_client.read(opener, request, timeout, BYTES_MAX)

    return fetch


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
