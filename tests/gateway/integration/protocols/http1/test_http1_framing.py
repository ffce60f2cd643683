"""Framing of forwarded HTTP/1 messages: bodies, pipelining, interim responses and tunnels."""

import base64
import contextlib
import hashlib
import threading

import pytest

from tests.gateway.support.exchange import exchange
from tests.gateway.support.process import Gateway
from tests.support.http1 import Message, Wire, build_response, get
from tests.support.upstream import OK_RESPONSE, RawUpstream
from tests.support.waiting import SECONDS

# --- Responses without a body -----------------------------------------------------------------------------------------


def test_head_response_has_headers_and_no_body(client: Wire, upstream: RawUpstream) -> None:
    reply = b"HTTP/1.1 200 OK\r\nContent-Length: 5000\r\nX-A: 1\r\n\r\n"
    forwarded, response = exchange(client, upstream, get("/h", method="HEAD"), reply)
    assert forwarded.start == "HEAD /h HTTP/1.1"
    assert (response.status, response["content-length"], response["x-a"]) == (200, "5000", "1")
    _, response = exchange(client, upstream, get("/again"))
    assert response.body == b"ok", "the connection must be reusable after HEAD"


@pytest.mark.parametrize("status", ["204 No Content", "304 Not Modified"])
def test_204_and_304_get_no_framing_headers(client: Wire, upstream: RawUpstream, status: str) -> None:
    reply = f"HTTP/1.1 {status}\r\nETag: x\r\n\r\n".encode()
    _, response = exchange(client, upstream, get(), reply)
    assert response["etag"] == "x"
    assert response["transfer-encoding"] is None
    assert response["content-length"] is None
    assert exchange(client, upstream, get())[1].body == b"ok"


def test_304_keeps_its_content_length(client: Wire, upstream: RawUpstream) -> None:
    _, response = exchange(client, upstream, get(), b"HTTP/1.1 304 Not Modified\r\nContent-Length: 70\r\n\r\n")
    assert response["content-length"] == "70"
    assert exchange(client, upstream, get())[1].body == b"ok"


def test_zero_content_length_is_forwarded_both_ways(client: Wire, upstream: RawUpstream) -> None:
    forwarded, response = exchange(
        client, upstream, b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n", build_response(b"")
    )
    assert forwarded["content-length"] == "0"
    assert response["content-length"] == "0"


# --- Chunked ----------------------------------------------------------------------------------------------------------

CHUNKED = b"3;ext=1\r\nabc\r\n10\r\n0123456789abcdef\r\n0\r\nX-Sum: 7\r\nContent-Length: 9\r\nHost: evil\r\nX_Forwarded_For: 1\r\n\r\n"


def test_request_trailers_are_forwarded_except_for_framing_routing_and_forwarding_fields(
    client: Wire, upstream: RawUpstream
) -> None:
    forwarded, _ = exchange(
        client, upstream, b"POST /c HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: CHUNKED\r\n\r\n" + CHUNKED
    )
    assert forwarded["transfer-encoding"] == "chunked"
    assert forwarded.body == b"abc0123456789abcdef"
    assert forwarded.trailers == [("X-Sum", "7")], "framing, routing and forwarding trailers must be dropped"


@pytest.mark.parametrize("te", [True, False])
def test_response_trailers_are_forwarded_only_if_client_sends_te_trailers(
    client: Wire, upstream: RawUpstream, te: bool
) -> None:
    lines = ["TE: trailers, deflate", "Connection: TE"] if te else []
    reply = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nTrailer: X-Sum\r\n\r\n" + CHUNKED
    forwarded, response = exchange(client, upstream, get("/t", *lines), reply)
    assert forwarded["te"] == ("trailers" if te else None)
    assert forwarded["connection"] == ("TE" if te else None)
    assert response.body == b"abc0123456789abcdef"
    assert response.trailers == ([("X-Sum", "7")] if te else [])
    assert response["trailer"] == ("X-Sum" if te else None)
    assert exchange(client, upstream, get())[1].body == b"ok"


def test_chunked_response_is_close_delimited_for_http10_client(client: Wire, upstream: RawUpstream) -> None:
    reply = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n" + CHUNKED
    _, response = exchange(client, upstream, get("/", "Connection: keep-alive", version="1.0"), reply)
    assert response["transfer-encoding"] is None
    assert response["connection"] == "close"
    assert response.body == b"abc0123456789abcdef"


@pytest.mark.parametrize("version", ["1.1", "1.0"])
def test_close_delimited_response_is_chunked_only_for_http11_client(
    client: Wire, upstream: RawUpstream, version: str
) -> None:
    client.send(get("/", version=version))
    target = upstream.accept()
    target.read_head()
    target.send(b"HTTP/1.1 200 OK\r\n\r\npart one,")
    head = client.read_head()
    assert head["transfer-encoding"] == ("chunked" if version == "1.1" else None)
    target.send(b" part two")
    target.close()
    assert client.read_body(head, to_close=True).body == b"part one, part two"
    if version == "1.1":
        assert exchange(client, upstream, get())[1].body == b"ok"


def test_upstream_reset_during_close_delimited_response_resets_client(
    client: Wire, upstream: RawUpstream, gateway: Gateway
) -> None:
    client.send(get("/cut"))
    target = upstream.accept()
    target.read_head()
    target.send(b"HTTP/1.0 200 OK\r\n\r\nhalf")
    head = client.read_head()
    assert client.read(9) == b"4\r\nhalf\r\n"
    target.reset()
    assert client.was_reset()
    assert head.status == 200
    assert gateway.access_of("/cut")["error"] == "response_truncated"


# --- HTTP/1.0 ---------------------------------------------------------------------------------------------------------


def test_http10_connection_is_closed_without_keep_alive(client: Wire, upstream: RawUpstream) -> None:
    _, response = exchange(client, upstream, get("/", "Connection: keep-alive", version="1.0"))
    assert response["connection"] == "keep-alive"
    forwarded, response = exchange(client, upstream, get("/", version="1.0"))
    assert forwarded["via"] == "1.0 gw1"
    assert response["connection"] == "close"
    assert response.start.startswith("HTTP/1.1 ")
    assert client.ended()


def test_http10_request_without_host_is_forwarded_with_empty_host(client: Wire, upstream: RawUpstream) -> None:
    forwarded, _ = exchange(client, upstream, b"GET /old HTTP/1.0\r\n\r\n")
    assert forwarded["host"] == ""
    assert forwarded["x-forwarded-host"] is None


def test_connection_close_header_closes_the_client_connection_and_is_not_forwarded(
    client: Wire, upstream: RawUpstream
) -> None:
    forwarded, response = exchange(client, upstream, get("/", "Connection: close"))
    assert forwarded["connection"] is None, "the client's Connection header must not be forwarded"
    assert response["connection"] == "close"
    assert client.ended()


# --- Pipelining and fragmentation -------------------------------------------------------------------------------------


def test_pipelined_requests_get_responses_in_order(client: Wire, upstream: RawUpstream) -> None:
    client.send(b"".join(get(f"/p{i}") for i in range(5)))
    for i in range(5):
        with upstream.accept() as target:
            assert target.read_head().target == f"/p{i}"
            target.send(build_response(str(i).encode()))
    assert [client.read_response().body for _ in range(5)] == [b"0", b"1", b"2", b"3", b"4"]


def test_request_pipelined_after_a_body_is_forwarded(client: Wire, upstream: RawUpstream) -> None:
    client.send(b"POST /a HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\n\r\nbody" + get("/b"))
    with upstream.accept() as target:
        assert target.read_request().body == b"body"
        target.send(OK_RESPONSE)
    with upstream.accept() as target:
        assert target.read_request().start == "GET /b HTTP/1.1"
        target.send(OK_RESPONSE)
    assert client.read_response().status == client.read_response().status == 200


def test_request_split_at_any_byte_is_forwarded_intact(gateway: Gateway, upstream: RawUpstream) -> None:
    request = (
        b"POST /s?q=1 HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nX-A: b\r\n\r\n3\r\nabc\r\n0\r\nT: 1\r\n\r\n"
    )
    with gateway.connect() as client:
        for at in range(1, len(request)):
            client.send(request[:at])
            client.send(request[at:])
            with upstream.accept() as target:
                forwarded = target.read_request()
                assert (forwarded.start, forwarded.body, forwarded.trailers) == (
                    "POST /s?q=1 HTTP/1.1",
                    b"abc",
                    [("T", "1")],
                ), at
                target.send(OK_RESPONSE)
            assert client.read_response().body == b"ok", at


@pytest.mark.parametrize(
    "reply",
    [
        b"HTTP/1.1 200 Fine\r\nContent-Length: 5\r\nX-A: b\r\n\r\nhello",
        b"HTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\n"
        b"HTTP/1.1 200 Fine\r\nTransfer-Encoding: chunked\r\nX-A: b\r\n\r\n2\r\nhe\r\n3;a\r\nllo\r\n0\r\nT: 1\r\n\r\n",
    ],
)
def test_response_split_at_any_byte_is_forwarded_intact(gateway: Gateway, pooled: RawUpstream, reply: bytes) -> None:
    with gateway.connect() as client:
        target = None
        for at in range(1, len(reply)):
            client.send(get("/pool", "TE: trailers"))
            target = target or pooled.accept()
            target.read_request()
            target.send(reply[:at])
            target.send(reply[at:])
            response = client.read_response()
            assert (response.start, response["x-a"], response.body) == ("HTTP/1.1 200 Fine", "b", b"hello"), at
            assert [found.status for found in response.interim] == ([103] if b"103" in reply else [])
        assert pooled.no_pending_connection(), "all requests must reuse one upstream connection"
        target.close()


def test_response_sent_byte_by_byte_is_forwarded_intact(client: Wire, upstream: RawUpstream) -> None:
    client.send(get("/", "TE: trailers"))
    with upstream.accept() as target:
        target.read_request()
        for byte in b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhe\r\n3\r\nllo\r\n0\r\nT: 1\r\n\r\n":
            target.send(bytes([byte]))
        response = client.read_response()
    assert (response.body, response.trailers) == (b"hello", [("T", "1")])


def test_response_before_end_of_request_body_closes_connection(client: Wire, upstream: RawUpstream) -> None:
    client.send(b"POST /early HTTP/1.1\r\nHost: a\r\nContent-Length: 100000\r\n\r\nbegin")
    with upstream.accept() as target:
        target.read_head()
        target.send(build_response(b"no", status="403 Forbidden"))
        response = client.read_response()
    assert (response.status, response["connection"]) == (403, "close")
    client.finish()
    assert client.ended()


def test_response_sent_during_an_upload_is_delivered_although_the_upstream_then_resets(
    gateway: Gateway, upstream: RawUpstream
) -> None:
    """The target rejects a large body and closes with unread data, which sends a TCP reset."""
    with gateway.connect() as client:
        client.send(b"POST /early HTTP/1.1\r\nHost: a\r\nContent-Length: 50000000\r\n\r\n")
        target = upstream.accept()
        target.read_head()
        target.send(build_response(b"no", "Connection: close", status="413 Content Too Large"))
        sender = threading.Thread(target=_send_all, args=(client, b"x" * 50_000_000))
        sender.start()
        target.close()
        response = client.read_response()
        assert (response.status, response.body) == (413, b"no")
    sender.join(SECONDS)


def _send_all(client: Wire, data: bytes) -> None:
    with contextlib.suppress(OSError):
        client.send(data)


# --- 1xx --------------------------------------------------------------------------------------------------------------


def test_100_continue_is_relayed_from_target(client: Wire, upstream: RawUpstream) -> None:
    client.send(b"PUT /e HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\nExpect: 100-Continue\r\n\r\n")
    with upstream.accept() as target:
        assert target.read_head()["expect"] == "100-continue"
        assert client.pending() == b"", "the gateway must not send 100 Continue itself"
        target.send(b"HTTP/1.1 100 Continue\r\n\r\n")
        assert client.read_head().status == 100
        client.send(b"body")
        assert target.read(4) == b"body"
        target.send(OK_RESPONSE)
        assert client.read_response().body == b"ok"
    assert exchange(client, upstream, get())[1].status == 200


def test_rejected_expect_100_continue_closes_connection(client: Wire, upstream: RawUpstream) -> None:
    client.send(b"PUT /e HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\nExpect: 100-continue\r\n\r\n")
    with upstream.accept() as target:
        target.read_head()
        target.send(build_response(b"", status="417 Expectation Failed"))
        response = client.read_response()
    assert response.status == 417
    assert response["connection"] == "close", "a late body could be mistaken for the next request"


def test_interim_responses_are_forwarded(client: Wire, upstream: RawUpstream) -> None:
    hints = b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\nConnection: x\r\nX: y\r\n\r\n" * 2
    _, response = exchange(client, upstream, get("/hints"), b"HTTP/1.1 102 Processing\r\n\r\n" + hints + OK_RESPONSE)
    assert [found.status for found in response.interim] == [102, 103, 103]
    assert response.interim[1].fields == [("Link", "</a>")]


def test_interim_responses_are_not_sent_to_http10_client(client: Wire, upstream: RawUpstream) -> None:
    hints = b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n"
    assert exchange(client, upstream, get("/hints", version="1.0"), hints + OK_RESPONSE)[1].interim == []


def test_unsolicited_100_continue_is_dropped(client: Wire, upstream: RawUpstream) -> None:
    assert exchange(client, upstream, get(), b"HTTP/1.1 100 Continue\r\n\r\n" + OK_RESPONSE)[1].interim == []


def test_too_many_interim_responses_give_502(client: Wire, upstream: RawUpstream) -> None:
    _, response = exchange(client, upstream, get(), b"HTTP/1.1 102 Processing\r\n\r\n" * 33 + OK_RESPONSE)
    assert response.status == 502


# --- Sizes ------------------------------------------------------------------------------------------------------------


def test_large_headers_are_forwarded(client: Wire, upstream: RawUpstream) -> None:
    big = "v" * 20_000
    forwarded, response = exchange(client, upstream, get("/", f"X-Big: {big}"), build_response(b"ok", f"X-Big: {big}"))
    assert forwarded["x-big"] == response["x-big"] == big


def test_oversized_response_headers_give_502(client: Wire, upstream: RawUpstream) -> None:
    assert exchange(client, upstream, get(), build_response(b"ok", f"X-Big: {'v' * 40_000}"))[1].status == 502
    assert exchange(client, upstream, get(), build_response(b"ok", *["X: y"] * 300))[1].status == 502


@pytest.mark.parametrize("version", ["1.1", "1.0"])
def test_large_request_and_response_bodies_are_forwarded(gateway: Gateway, upstream: RawUpstream, version: str) -> None:
    body = bytes(range(256)) * 40_000
    with gateway.connect() as client:
        sender = threading.Thread(
            target=client.send,
            args=(f"PUT / HTTP/{version}\r\nHost: a\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body,),
        )
        sender.start()
        target = upstream.accept()
        assert target.read_request().body == body
        sender.join(SECONDS)
        parts = b"".join(
            b"%x\r\n%b\r\n" % (len(body[i : i + 9999]), body[i : i + 9999]) for i in range(0, len(body), 9999)
        )
        sender = threading.Thread(
            target=target.send, args=(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n" + parts + b"0\r\n\r\n",)
        )
        sender.start()
        assert client.read_response().body == body
        sender.join(SECONDS)
        target.close()


# --- Tunnels ----------------------------------------------------------------------------------------------------------

KEY = "dGhlIHNhbXBsZSBub25jZQ=="
UPGRADE = get(
    "/ws", "Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13", f"Sec-WebSocket-Key: {KEY}"
)


def _frame(payload: bytes, mask: bytes = b"") -> bytes:
    head = bytes([0x82, len(payload) | (0x80 if mask else 0)]) + mask
    return head + (bytes(byte ^ mask[i % 4] for i, byte in enumerate(payload)) if mask else payload)


def _accept_websocket(target: Wire) -> Message:
    forwarded = target.read_head()
    keyed = forwarded["sec-websocket-key"].encode() + b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
    accept_key = base64.b64encode(hashlib.sha1(keyed).digest())  # noqa: S324 (RFC 6455)
    target.send(
        b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
        b"Sec-WebSocket-Accept: " + accept_key + b"\r\n\r\n"
    )
    return forwarded


def _echo_one(target: Wire) -> None:
    head = target.read(2)
    mask = target.read(4)
    payload = target.read(head[1] & 0x7F)
    target.send(_frame(bytes(byte ^ mask[i % 4] for i, byte in enumerate(payload))))


def test_websocket_handshake_and_frames_are_relayed(client: Wire, upstream: RawUpstream, gateway: Gateway) -> None:
    client.send(UPGRADE)
    target = upstream.accept()
    forwarded = _accept_websocket(target)
    assert (forwarded["connection"].lower(), forwarded["upgrade"]) == ("upgrade", "websocket")
    response = client.read_response()
    assert (response.status, response["upgrade"]) == (101, "websocket")
    assert response["sec-websocket-accept"] == "s3pPLMBiTxaQ9kYGzzhZRbK+xOo="
    for payload in (b"hello", b"", b"x" * 125):
        client.send(_frame(payload, b"mask"))
        _echo_one(target)
        assert client.read(2 + len(payload)) == _frame(payload)
    target.send(b"last words")
    target.close()
    assert client.read_rest() == b"last words"
    line = gateway.access_of("/ws")
    assert line["status"] == 101
    assert "error" not in line


def test_early_tunnel_data_is_buffered_until_the_101_response(client: Wire, upstream: RawUpstream) -> None:
    client.send(UPGRADE + b"early")
    with upstream.accept() as target:
        target.read_head()
        assert target.pending() == b""
        target.send(b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
        assert client.read_response().status == 101
        assert target.read(5) == b"early"


def test_data_after_rejected_upgrade_is_parsed_as_next_request(client: Wire, upstream: RawUpstream) -> None:
    """This prevents upgrade smuggling: the connection stays HTTP until the target sends 101."""
    client.send(UPGRADE + get("/innocent"))
    with upstream.accept() as target:
        target.read_head()
        target.send(build_response(b"no", status="426 Upgrade Required"))
        assert client.read_response().status == 426
        assert target.pending() == b""
    with upstream.accept() as target:
        assert target.read_head().target == "/innocent"
        target.send(OK_RESPONSE)
    assert client.read_response().status == 200


def test_status_426_response_keeps_its_upgrade_header(client: Wire, upstream: RawUpstream) -> None:
    reply = build_response(b"", "Upgrade: websocket", "Connection: upgrade", status="426 Upgrade Required")
    response = exchange(client, upstream, get(), reply)[1]
    assert (response["upgrade"], response["connection"]) == ("websocket", "upgrade")


def test_unsolicited_101_gives_502(client: Wire, upstream: RawUpstream) -> None:
    reply = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
    assert exchange(client, upstream, get(), reply)[1].status == 502


@pytest.mark.parametrize(
    "request_bytes",
    [
        get("/", "Connection: Upgrade, HTTP2-Settings", "Upgrade: h2c", "HTTP2-Settings: AAMAAABkAAQAAP__"),
        get("/", "Connection: Upgrade", "Upgrade: websocket, h2c"),
        get("/", "Connection: Upgrade", "Upgrade: h2c-14"),
        get("/", "Connection: Upgrade", "Upgrade: H2"),
        get("/", "Connection: Upgrade", "Upgrade: HTTP/2.0"),
        get("/", "Connection: Upgrade", "Upgrade: TLS/1.2"),
        get("/", "Connection: Upgrade", "Upgrade: websocket", version="1.0"),
        get("/", "Upgrade: websocket"),
        b"POST / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nContent-Length: 2\r\n\r\nhi",
    ],
    ids=["h2c", "list with h2c", "draft", "h2", "HTTP/2.0", "TLS", "HTTP/1.0", "not in Connection", "with a body"],
)
def test_h2c_and_invalid_upgrades_are_not_forwarded(client: Wire, upstream: RawUpstream, request_bytes: bytes) -> None:
    forwarded, _ = exchange(client, upstream, request_bytes)
    assert (forwarded["upgrade"], forwarded["connection"], forwarded["http2-settings"]) == (None, None, None)


def test_tunnel_forwards_half_close_after_all_buffered_data(client: Wire, upstream: RawUpstream) -> None:
    """The client sends more than the buffers hold, then FIN. The target must still be able to reply."""
    client.send(UPGRADE)
    target = upstream.accept()
    _accept_websocket(target)
    assert client.read_response().status == 101
    data = bytes(range(256)) * 60_000

    def send() -> None:
        client.send(data)
        client.finish()

    sender = threading.Thread(target=send)
    sender.start()
    assert target.read_rest() == data
    sender.join(SECONDS)
    target.send(b"bye")
    target.close()
    assert client.read_rest() == b"bye"


def test_client_reset_closes_tunnel(client: Wire, upstream: RawUpstream) -> None:
    client.send(UPGRADE)
    with upstream.accept() as target:
        _accept_websocket(target)
        assert client.read_response().status == 101
        client.reset()
        assert target.ended()
