"""Time for which an application blocks appears in the access log, but does not count toward client timeouts."""

from collections.abc import Iterator

import pytest

from tests.toolkit.support.gunicorn_server import Client, Gunicorn

BLOCK = 1.5  # seconds, longer than the keep-alive and body timeouts below


@pytest.fixture(scope="module")
def server() -> Iterator[Gunicorn]:
    log = ("--access-logfile", "/dev/stderr", "--access-logformat", "access %(U)s %(M)s")
    timeouts = ("--keep-alive", "1", "--env", "FASTCORE_BODY_TIMEOUT=1")
    with Gunicorn("tests.toolkit.support.wsgi_apps:app", *log, *timeouts) as running:
        yield running


def test_request_that_blocks_the_event_loop_is_logged_with_its_full_duration_and_is_not_disconnected(
    server: Gunicorn,
) -> None:
    with Client(server.address) as client:
        assert client.get(f"/blocking/logged?{BLOCK}").startswith(b"HTTP/1.1 200")
        assert client.get("/hello").startswith(b"HTTP/1.1 200")
    assert int(server.wait_for(r"access /blocking/logged (\d+)")[0][1]) >= BLOCK * 1000


def test_body_timeout_starts_after_100_continue(server: Gunicorn) -> None:
    with Client(server.address) as client:
        head = f"POST /blocking?{BLOCK} HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\nExpect: 100-continue\r\n\r\n"
        client.send(head.encode())
        assert client.read_response().startswith(b"HTTP/1.1 100")
        client.send(b"ab")
        assert client.read_response().endswith(b"\r\n\r\nab")
