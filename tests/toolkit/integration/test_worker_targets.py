"""Compares the request targets that FastcoreWorker accepts with those of gunicorn's gevent worker."""

import re
from collections.abc import Iterator
from urllib.parse import quote

import pytest

from tests.toolkit.support.gunicorn_server import Client, Gunicorn, request

APP = "tests.toolkit.support.wsgi_apps:app"
ACCESS_LOG = ("--access-logfile", "-", "--access-logformat", 'access "%(r)s" "%(q)s"')
VISIBLE = "".join(map(chr, range(0x21, 0x7F))).replace("#", "")


@pytest.fixture(scope="module")
def ours() -> Iterator[Gunicorn]:
    with Gunicorn(APP, *ACCESS_LOG) as server:
        yield server


@pytest.fixture(scope="module")
def peer() -> Iterator[Gunicorn]:
    with Gunicorn(APP, *ACCESS_LOG, worker_class="gevent") as server:
        yield server


def send(server: Gunicorn, target: str) -> bytes:
    with Client(server.address) as client:
        return client.get(target)


def target_variables(server: Gunicorn, target: str) -> list[bytes]:
    """Return the WSGI variables that describe the target, or an empty list if it is rejected."""
    return re.findall(rb"(?m)^(?:RAW_URI|PATH_INFO|QUERY_STRING)=.*", send(server, target))


@pytest.mark.parametrize("template", ["/a{}z", "/?a{}z", "http://host/{0}?{0}"])
def test_every_byte_reaches_the_application_as_on_the_gevent_worker(
    ours: Gunicorn, peer: Gunicorn, template: str
) -> None:
    for character in map(chr, range(256)):
        # The gevent worker rejects raw non-ASCII bytes, which nginx accepts, so it gets the equivalent valid target.
        equivalent = character if character.isascii() else quote(character, encoding="latin-1")
        expected = [] if character == "#" else target_variables(peer, template.format(equivalent))
        assert target_variables(ours, template.format(character)) == expected, character
        assert bool(expected) == (character in VISIBLE or not character.isascii())


def test_access_log_escapes_the_target_as_on_the_gevent_worker(ours: Gunicorn, peer: Gunicorn) -> None:
    send(ours, f"/logged{VISIBLE}\x85\x9b")
    send(peer, f"/logged{VISIBLE}%85%9B")
    assert ours.wait_for("access .*/logged.*")[0][0] == peer.wait_for("access .*/logged.*")[0][0]


def test_body_and_next_request_stay_framed_after_a_target_is_encoded(ours: Gunicorn) -> None:
    with Client(ours.address) as client:
        client.send(request("POST", '/echo?{"\xc3\xa9"}', body=b"body") + request("GET", "/hello"))
        assert client.read_response().endswith(b"\r\n\r\nbody")
        assert client.read_response().endswith(b"\r\n\r\nhello")


@pytest.mark.parametrize(
    ("target", "reason"),
    [
        ("/a#b", b"must be percent-encoded"),
        ("/?\x1b", b"must be percent-encoded"),
        ("/a b", b"unencoded space"),
        ("a/b", b"must start with /"),
        ("*", b"for OPTIONS"),
        ("http://a\\@b/", b"valid host"),
    ],
)
def test_rejection_names_the_fault_in_the_target(ours: Gunicorn, target: str, reason: bytes) -> None:
    response = send(ours, target)
    assert response.startswith(b"HTTP/1.1 400") and reason in response
