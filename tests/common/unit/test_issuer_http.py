"""Requests to token issuers that misbehave."""

import contextlib
import json

import pytest

from fastcore_services.common.jwt import issuer_http
from tests.support.http1 import Wire
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS

CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
LINE = b"X: " + b"a" * 60_000 + b"\r\n"


@pytest.mark.parametrize(
    ("start", "repeated"),
    [(CHUNKED + b"-1\r\n", LINE), (CHUNKED + b"0\r\n", LINE), (b"", b"HTTP/1.1 100 Continue\r\n" + LINE + b"\r\n")],
    ids=["negative chunk size", "trailers", "interim responses"],
)
def test_flood_outside_the_body_is_rejected(start: bytes, repeated: bytes) -> None:
    def flood(wire: Wire) -> None:
        wire.read_request()
        with contextlib.suppress(OSError):
            wire.send(start + repeated * 90)

    with (
        contextlib.closing(RawUpstream().serve(flood)) as issuer,
        pytest.raises(OSError, match=r"longer than|not valid"),
    ):
        issuer_http.fetcher(f"http://{issuer.address}/", SECONDS)()


def test_remote_issuer_cannot_direct_requests_to_http_on_loopback(monkeypatch: pytest.MonkeyPatch) -> None:
    metadata = {"issuer": "https://id.test", "jwks_uri": "http://127.0.0.1:9901/config"}
    monkeypatch.setattr(issuer_http, "_get", lambda *_: json.dumps(metadata).encode())
    assert issuer_http.discovering_fetcher("https://id.test", SECONDS, None, allow_http=True)()
    with pytest.raises(ValueError, match="must use https"):
        issuer_http.discovering_fetcher("https://id.test", SECONDS, None, allow_http=False)()
