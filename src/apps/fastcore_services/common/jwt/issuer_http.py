"""HTTP to issuers of tokens (fastcore_services.common.runtime.http_client)."""

import urllib.request
from collections.abc import Callable

from fastcore_services.common.runtime import http_client

BYTES_MAX = 256 * 1024

Fetch = Callable[[], bytes]
Ask = Callable[[bytes], bytes]


def fetcher(url: str, timeout: float, ca_file: str | None = None) -> Fetch:
    """Fetches within `timeout` seconds in all. Redirects and other statuses than 200 to 299 are OSError."""
    opener = http_client.opener(url, ca_file)
    accept = "application/jwk-set+json, application/json"

    def fetch() -> bytes:
        request = urllib.request.Request(url, headers={"Accept": accept})  # noqa: S310
        return http_client.read(opener, request, timeout, BYTES_MAX)

    return fetch


def asker(url: str, timeout: float, authorization: str, ca_file: str | None = None) -> Ask:
    """The same for questions: posts a form."""
    opener = http_client.opener(url, ca_file)
    headers = {
        "Accept": "application/json",
        "Authorization": authorization,
        "Content-Type": "application/x-www-form-urlencoded",
    }

    def ask(form: bytes) -> bytes:
        request = urllib.request.Request(url, data=form, headers=headers)  # noqa: S310
        return http_client.read(opener, request, timeout, BYTES_MAX)

    return ask
