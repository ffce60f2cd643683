"""JWKS fetching, refresh intervals and failure handling, with a fake clock and issuer."""

import json
from collections.abc import Callable
from typing import Any

import gevent
import gevent.event
import pytest

from fastcore_services.common.jwt.issuer_http import BYTES_MAX, fetcher
from fastcore_services.common.jwt.jwk import parse_set
from fastcore_services.common.jwt.jwks import RemoteKeys
from tests.support.tokens import jwk, private, rsa_key


class Issuer:
    """A fake issuer. A fetch blocks until `released` is set, then returns or raises `result`."""

    def __init__(self) -> None:
        self.result: list[dict[str, Any]] | Exception = [jwk(rsa_key(0), kid="a")]
        self.fetches = 0
        self.released = gevent.event.Event()
        self.released.set()
        self.now = 0.0

    def fetch(self) -> bytes:
        self.fetches += 1
        self.released.wait()
        if isinstance(self.result, Exception):
            raise self.result
        return json.dumps({"keys": self.result}).encode()

    def keys(self) -> RemoteKeys:
        return RemoteKeys(
            "test",
            self.fetch,
            parse_set,
            refresh=600,
            interval=10,
            clock=lambda: self.now,
        )


@pytest.fixture
def issuer() -> Issuer:
    return Issuer()


def kids(keys: RemoteKeys) -> list[str | None]:
    return [key.kid for key in keys.current.keys] if keys.current else []


def test_keys_are_unavailable_until_first_fetch(issuer: Issuer) -> None:
    keys = issuer.keys()
    assert keys.current is None and keys.would_fetch()
    assert keys.fetch()
    assert kids(keys) == ["a"] and keys.error == "" and keys.fetched == 0.0


def test_fetch_is_skipped_within_minimum_interval(issuer: Issuer) -> None:
    keys = issuer.keys()
    keys.fetch()
    issuer.now = 9.9
    assert not keys.would_fetch() and not keys.fetch()
    assert issuer.fetches == 1
    issuer.now = 10.0
    assert keys.fetch() and issuer.fetches == 2


@pytest.mark.parametrize("entries", [[], [{"kty": "oct", "k": "AAAA", "alg": "HS256"}]])
def test_set_without_a_usable_key_withdraws_the_old_keys(issuer: Issuer, entries: list[dict[str, Any]]) -> None:
    keys = issuer.keys()
    keys.fetch()
    issuer.now = 10.0
    issuer.result = entries
    keys.fetch()
    assert kids(keys) == [] and "no usable key" in keys.error


@pytest.mark.parametrize("failure", [OSError("refused"), ValueError("odd"), None])
def test_old_keys_stay_in_use_while_fetching_fails(issuer: Issuer, failure: Any) -> None:
    keys = issuer.keys()
    keys.fetch()
    for number in range(1, 4):
        issuer.now = number * 10.0
        issuer.result = failure
        assert keys.fetch()
        assert kids(keys) == ["a"] and keys.error and keys.failures == number
    issuer.now = 40.0
    issuer.result = [jwk(private("ES256"), kid="b")]
    keys.fetch()
    assert kids(keys) == ["b"] and keys.error == ""


def test_minimum_interval_between_jwks_fetches_also_applies_after_a_failure(issuer: Issuer) -> None:
    issuer.result = OSError("refused")
    keys = issuer.keys()
    keys.fetch()
    assert not keys.fetch() and keys.current is None and issuer.fetches == 1


def test_concurrent_callers_share_one_fetch(issuer: Issuer) -> None:
    keys = issuer.keys()
    issuer.released.clear()
    waiting = [gevent.spawn(keys.fetch) for _ in range(10)]
    gevent.sleep(0)
    assert keys.would_fetch() and not any(greenlet.ready() for greenlet in waiting)
    issuer.released.set()
    assert all(greenlet.get(timeout=5) for greenlet in waiting)
    assert issuer.fetches == 1


def test_keys_are_refreshed_periodically_and_sooner_after_a_failed_fetch(
    issuer: Issuer, monkeypatch: pytest.MonkeyPatch
) -> None:
    pauses: list[float] = []
    done = gevent.event.Event()

    def sleep(seconds: float) -> None:
        pauses.append(seconds)
        issuer.now += seconds
        issuer.result = OSError("refused") if len(pauses) == 1 else [jwk(rsa_key(0))]
        if len(pauses) == 3:
            done.set()
            done.clear()
            gevent.event.Event().wait()

    monkeypatch.setattr("fastcore_services.common.jwt.jwks.gevent.sleep", sleep)
    keys = issuer.keys()
    keys.start()
    assert done.wait(5)
    keys.stop()
    assert pauses == [600, 10, 600]


WsgiApp = Callable[[dict[str, Any], Callable[..., Any]], list[bytes]]


@pytest.fixture
def serve() -> Any:
    from gevent.pywsgi import WSGIServer

    servers = []

    def start(app: WsgiApp) -> str:
        servers.append(WSGIServer(("127.0.0.1", 0), app, log=None))
        servers[-1].start()
        return f"http://127.0.0.1:{servers[-1].server_port}/jwks"

    yield start
    for server in servers:
        server.stop()


@pytest.fixture
def cooperative_sockets(monkeypatch: pytest.MonkeyPatch) -> None:
    """Use gevent sockets as a worker does, because the server and the client share this thread."""
    import http.client

    import gevent.socket

    monkeypatch.setattr(http.client.socket, "create_connection", gevent.socket.create_connection)


@pytest.mark.usefixtures("cooperative_sockets")
def test_fetching_a_jwks_url_requests_json_and_returns_the_response_body(serve: Any) -> None:
    def app(environ: dict[str, Any], start_response: Any) -> list[bytes]:
        assert "json" in environ["HTTP_ACCEPT"]
        start_response("200 OK", [])
        return [b"{}"]

    assert fetcher(serve(app), 5)() == b"{}"


@pytest.mark.usefixtures("cooperative_sockets")
def test_fetcher_rejects_oversized_redirected_failed_and_slow_responses(serve: Any) -> None:
    def slow_app(environ: Any, start_response: Any) -> Any:
        write = start_response("200 OK", [])
        while True:
            write(b" ")
            gevent.sleep(0.01)

    def app(environ: Any, start_response: Any) -> Any:
        wanted = environ["PATH_INFO"]
        if wanted == "/jwks":  # The redirect target of /moved.
            start_response("200 OK", [])
            return [b"{}"]
        if wanted == "/large":
            start_response("200 OK", [])
            return [b" " * (BYTES_MAX + 1)]
        start_response({"/moved": "302 Found", "/error": "500 Oops"}[wanted], [("Location", "/jwks")])
        return [b""]

    url = serve(app).removesuffix("/jwks")
    for path, error in (("/large", ValueError), ("/moved", OSError), ("/error", OSError)):
        with pytest.raises(error):
            fetcher(url + path, 5)()
    with pytest.raises(TimeoutError, match="not complete"):
        fetcher(serve(slow_app), 0.2)()
