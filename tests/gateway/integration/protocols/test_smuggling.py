"""Request and response smuggling: ambiguous messages are rejected and cannot desynchronize a connection.

The tests send the HTTP parser's corpus (tests/support/http_cases.py) through a real gateway.
test_nginx_parsing.py covers the cases that the gateway tolerates.
"""

import contextlib
from collections.abc import Callable, Iterator

import pytest

from tests.gateway.support.process import Gateway
from tests.support.http1 import EndOfStreamError, Message, Wire, build_response, get
from tests.support.http_cases import REQUESTS, RESPONSES, TOLERATED_REQUESTS, TOLERATED_RESPONSES, Case
from tests.support.upstream import OK_RESPONSE, RawUpstream, respond_ok_forever

INNOCENT = get("/innocent")

# The parser only finds the end of a chunk extension's line. It accepts this chunk and rejects the bytes after it.
READ_AS_TWO = "CRLF in quoted extension"
# Responses may have 256 headers although requests may have only 100, so the gateway accepts this case.
WITHIN_RESPONSE_HEADER_LIMIT = "more fields than the limit"


@pytest.fixture(scope="module")
def echo() -> Iterator[RawUpstream]:
    """Yield an upstream that records and responds to every request, to detect smuggled ones."""
    upstream = RawUpstream().serve(respond_ok_forever)
    yield upstream
    upstream.close()


@pytest.fixture(scope="module")
def scripted() -> Iterator[RawUpstream]:
    """Yield an upstream whose responses each test writes itself."""
    upstream = RawUpstream()
    yield upstream
    upstream.close()


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], echo: RawUpstream, scripted: RawUpstream) -> Gateway:
    return start_shared_gateway(
        f"""
access_log: "-"
timeouts: {{header: 2s, body: 2s}}
defaults: {{timeouts: {{first_byte: 2s, between_bytes: 2s}}}}
upstreams:
  echo: {{targets: ['{echo.address}']}}
  scripted: {{targets: ['{scripted.address}']}}
routes:
  - {{path: /scripted, upstream: scripted, buffering: {{requests: false}}}}
  - {{path: /, upstream: echo, ignore_client_abort: true}}
"""
    )


def read_all(client: Wire) -> bytes:
    with contextlib.suppress(ConnectionResetError):
        client.read_rest()
    return bytes(client.received)


def parse_responses(received: bytes) -> list[Message]:
    """Parse all responses in the bytes that a client received."""

    class Replay(Wire):
        def __init__(self) -> None:
            self.received = bytearray(received)
            self._read_offset = 0

        def _receive(self) -> bool:
            return False

    wire = Replay()
    found = []
    with contextlib.suppress(EndOfStreamError):
        while True:
            found.append(wire.read_response())
    return found


# This case starts an HTTP/2 session and is not rejected. See test_http2_clients.py.
HTTP2_PREFACE = "HTTP/2 preface"


@pytest.mark.parametrize(
    "case",
    [case for case in REQUESTS if case.name not in {HTTP2_PREFACE, *TOLERATED_REQUESTS}],
    ids=lambda case: case.name,
)
def test_ambiguous_request_is_rejected_and_smuggles_nothing(gateway: Gateway, echo: RawUpstream, case: Case) -> None:
    before = len(echo.received)
    with gateway.connect() as client:
        client.send(case.data + INNOCENT)
        with contextlib.suppress(OSError):  # The gateway may already have closed the connection.
            client.finish()
        responses = parse_responses(read_all(client))
    seen = echo.received[before:]
    assert b"/innocent" not in seen
    assert b"/smuggled" not in seen
    assert len(responses) <= (2 if case.name == READ_AS_TWO else 1), responses
    if case.where == "head":
        assert seen == b"", "an ambiguous request head must not be forwarded"
        assert responses[0].status == case.status
    else:
        assert not responses or responses[-1].status == 400, "a malformed body must not get a successful response"
    assert not responses or responses[-1]["connection"] == "close"


def test_nothing_is_read_after_a_request_with_bare_line_feeds(gateway: Gateway) -> None:
    with gateway.connect() as client:
        client.send(b"GET / HTTP/1.1\nHost: a\nConnection: keep-alive\n\n" + INNOCENT)
        assert [response.status for response in parse_responses(read_all(client))] == [200]


def test_rejected_request_gets_a_problem_json_error_body(gateway: Gateway) -> None:
    response = gateway.request(b"GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n")
    assert response.problem["type"] == "urn:fastcore:problem:bad-request"
    assert response.problem["detail"]


def test_rejected_request_is_logged(gateway: Gateway) -> None:
    gateway.access.clear()
    gateway.request(b"GET /logged HTTP/1.1\r\nHost: a\r\nContent-Length: x\r\n\r\n")
    line = gateway.access_of("/logged")
    assert (line["status"], line["error"], line["method"]) == (400, "bad_request", "GET")


# --- Responses --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "case",
    [case for case in RESPONSES if case.name not in {WITHIN_RESPONSE_HEADER_LIMIT, *TOLERATED_RESPONSES}],
    ids=lambda case: case.name,
)
def test_malformed_response_is_rejected_and_closes_upstream_connection(
    gateway: Gateway, scripted: RawUpstream, case: Case
) -> None:
    """The client gets 502, or a truncated response if the head was already forwarded."""
    with gateway.connect() as client:
        client.send(get("/scripted"))
        with scripted.accept() as target:
            target.read_request()
            with contextlib.suppress(OSError):
                target.send(case.data)
                target.finish()
            try:
                response = client.read_response()
            except EndOfStreamError, ConnectionResetError, AssertionError:
                assert case.where == "body", bytes(client.received)
                assert not client.received.endswith(b"0\r\n\r\n")
            else:
                assert response.status == 502, response
                assert response.problem["type"] == "urn:fastcore:problem:bad-response"
            assert target.ended(), "the upstream connection must be closed"


SECOND = build_response(b"poison")


@pytest.mark.parametrize(
    "reply",
    [
        OK_RESPONSE + SECOND,
        OK_RESPONSE + b"\r\n",
        b"HTTP/1.1 204 No Content\r\n\r\n" + SECOND,
        b"HTTP/1.1 304 Not Modified\r\nContent-Length: 6\r\n\r\npoison",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n" + SECOND,
        b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n" + SECOND,
        b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok",
        b"HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\nok",
        b"HTTP/1.1 204 No Content\r\nContent-Length: 6\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 0\n\n",
    ],
    ids=[
        "extra response",
        "extra CRLF",
        "data after 204",
        "body of 304",
        "data after last chunk",
        "data after empty body",
        "connection close",
        "1.0",
        "204 with length",
        "bare LF",
    ],
)
def test_upstream_connection_is_not_reused_after_extra_bytes_or_close(
    gateway: Gateway, scripted: RawUpstream, reply: bytes
) -> None:
    with gateway.connect() as client:
        client.send(get("/scripted"))
        with scripted.accept() as target:
            target.read_request()
            target.send(reply)
            assert b"poison" not in client.read_response().body
            client.send(get("/scripted"))
            with scripted.accept() as other:
                other.read_request()
                other.send(OK_RESPONSE)
                assert client.read_response().body == b"ok"
                other.send(b"x")  # The gateway drops the connection, so the next test starts with an empty pool.
                assert other.ended()
            assert target.ended()


def test_upstream_connection_is_closed_if_the_response_to_a_head_request_has_a_body(
    gateway: Gateway, scripted: RawUpstream
) -> None:
    with gateway.connect() as client:
        client.send(get("/scripted", method="HEAD"))
        with scripted.accept() as target:
            target.read_request()
            target.send(build_response(b"poison"))
            assert client.read_response("HEAD")["content-length"] == "6"
            assert target.ended()
        client.send(get("/scripted"))
        with scripted.accept() as target:
            target.read_request()
            target.send(build_response(b"fresh", "Connection: close"))
            assert client.read_response().body == b"fresh"


def test_unsolicited_bytes_close_idle_upstream_connection(gateway: Gateway, scripted: RawUpstream) -> None:
    with gateway.connect() as client:
        client.send(get("/scripted"))
        target = scripted.accept()
        target.read_request()
        target.send(OK_RESPONSE)
        assert client.read_response().body == b"ok"
        target.send(SECOND)
        assert target.ended(), "an unsolicited response must close the connection"
        client.send(get("/scripted"))
        with scripted.accept() as other:
            other.read_request()
            other.send(build_response(b"fresh", "Connection: close"))
            assert client.read_response().body == b"fresh"


def test_upstream_connection_is_not_reused_if_the_response_arrives_before_the_request_body_ends(
    gateway: Gateway, scripted: RawUpstream
) -> None:
    """The target would read the next request as the rest of the unfinished body."""
    with gateway.connect() as client:
        client.send(get("/scripted"))
        target = scripted.accept()
        target.read_request()
        target.send(OK_RESPONSE)
        client.read_response()
        client.send(b"POST /scripted HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\n\r\nbo")
        target.read_head()
        target.send(build_response(b"early"))
        response = client.read_response()
        assert (response.body, response["connection"]) == (b"early", "close")
        assert target.read_rest() == b"bo", "nothing may follow an incomplete request"
