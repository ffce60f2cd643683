"""Forwarding of well-formed HTTP/1 messages, checked on the wire at the client and at the upstream.

All tests share one gateway. Each test accepts upstream connections itself, so that it controls the order of events.
"""

import base64
import contextlib
import hashlib
import threading
from collections.abc import Callable, Iterator

import pytest

from tests.support.fragmenting import OVER_TLS, Pki, fragmented
from tests.support.gateway.process import Gateway
from tests.support.http1 import EndOfStreamError, Message, Wire, build_response, get
from tests.support.ports import free_ports
from tests.support.upstream import OK_RESPONSE, RawUpstream
from tests.support.waiting import SECONDS

SETTINGS = """
server_name: gw1
access_log: "-"
trusted_proxies: [127.0.0.2]
forwarded: {{forwarded: true}}
limits: {{header_bytes: 32KB, url_bytes: 8KB}}
upstreams:
  once: {{targets: ['{address}'], keepalive: 0}}
  pool: {{targets: ['{pooled}']}}
  named: {{targets: ['localhost:{port}'], keepalive: 0}}
routes:
  - {{name: post-only, exact: /only-post, methods: [POST, PUT], upstream: once}}
  - {{name: strip, path: /strip, upstream: once, rewrite: {{strip_prefix: /strip, add_prefix: /new}}}}
  - {{name: bare, path: /bare, upstream: once, rewrite: {{strip_prefix: /bare}}}}
  - {{name: user, template: '/users/{{id}}/to/{{rest*}}', upstream: once, rewrite: {{path: '/u/{{rest}}/of/{{id}}'}}}}
  - {{name: fixed, path: /fixed, upstream: once, rewrite: {{host: 'fixed.test:81'}}}}
  - {{name: target, path: /target, upstream: named, rewrite: {{host: upstream}}}}
  - {{name: environment, path: /env, upstream: once, headers: {{X-Env: {{prefix: pre}}}}, query: {{v: {{regex: '[0-9]+'}}}},
     rewrite: {{path: /matched}}}}
  - {{name: absent, path: /env, upstream: once, headers: {{X-Env: {{present: false}}}}, rewrite: {{path: /without}}}}
  - {{name: small, path: /small, upstream: once, limits: {{body_bytes: 10}}}}
  - {{name: pooled, path: /pool, upstream: pool}}
  - {{name: rest, path: /, upstream: once, headers: {{X-Nothing-Else: {{present: false}}}}}}
"""

TRUSTED = "127.0.0.2"


@pytest.fixture(scope="module")
def upstream() -> Iterator[RawUpstream]:
    upstream = RawUpstream()
    yield upstream
    upstream.close()


@pytest.fixture(scope="module")
def pooled() -> Iterator[RawUpstream]:
    upstream = RawUpstream()
    yield upstream
    upstream.close()


@pytest.fixture(scope="module", params=["plain", OVER_TLS])
def gateway(
    request: pytest.FixtureRequest,
    tmp_path_factory: pytest.TempPathFactory,
    start_shared_gateway: Callable[..., Gateway],
    upstream: RawUpstream,
    pooled: RawUpstream,
) -> Iterator[Gateway]:
    settings = SETTINGS.format(address=upstream.address, pooled=pooled.address, port=upstream.port)
    pki, [port] = Pki(tmp_path_factory.mktemp("pki")) if request.param == "tls" else None, free_ports(1)
    running = start_shared_gateway(f"{settings}tls: {pki.block(f'listen: 127.0.0.1:{port}')}\n" if pki else settings)
    with fragmented(running, pki, port=port):
        yield running


@pytest.fixture
def client(gateway: Gateway) -> Iterator[Wire]:
    with gateway.connect() as wire:
        yield wire


@pytest.fixture(autouse=True)
def check_no_stray_requests(gateway: Gateway, upstream: RawUpstream) -> Iterator[None]:
    yield
    assert upstream.no_pending_connection()
    gateway.wait_idle()


def exchange(
    client: Wire, upstream: RawUpstream, request: bytes, reply: bytes = OK_RESPONSE
) -> tuple[Message, Message]:
    """Run one exchange. Return the request that the upstream received and the response that the client received."""
    client.send(request)
    with upstream.accept() as target:
        forwarded = target.read_request()
        target.send(reply)
        method = request.split(b" ")[0].decode()
        return forwarded, client.read_response(method)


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


def test_chunked_request_forwards_only_safe_trailers(client: Wire, upstream: RawUpstream) -> None:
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


def test_connection_close_is_honored_but_not_forwarded(client: Wire, upstream: RawUpstream) -> None:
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


# --- Hop-by-hop headers -----------------------------------------------------------------------------------------------


def test_hop_by_hop_headers_are_removed_both_ways(client: Wire, upstream: RawUpstream) -> None:
    request = get(
        "/", "Connection: X-Mine, close-it", "X-Mine: 1", "Keep-Alive: timeout=5", "Proxy-Connection: keep-alive",
        "TE: gzip", "Upgrade-Insecure-Requests: 1", "X-Other: 2",
    )  # fmt: skip
    reply = build_response(
        b"ok", "Connection: X-Theirs", "X-Theirs: 1", "Keep-Alive: timeout=9", "Proxy-Connection: x", "Upgrade: h2c",
        "X-Kept: 3", "Set-Cookie: a=1", "Set-Cookie: b=2",
    )  # fmt: skip
    forwarded, response = exchange(client, upstream, request, reply)
    for name in ("connection", "x-mine", "keep-alive", "proxy-connection", "te"):
        assert forwarded[name] is None, name
    assert (forwarded["x-other"], forwarded["upgrade-insecure-requests"]) == ("2", "1")
    for name in ("connection", "x-theirs", "keep-alive", "proxy-connection", "upgrade"):
        assert response[name] is None, name
    assert response["x-kept"] == "3"
    assert response.fields.all("set-cookie") == ["a=1", "b=2"]


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("Authorization", "Bearer x"), ("Cookie", "a=1"), ("Content-Type", "text/plain"), ("Host", "a.test"),
        ("Via", "1.1 other"), ("X-Forwarded-For", "10.0.0.9"), ("Forwarded", "for=10.0.0.9"),
        ("X-Forwarded-Port", "444"), ("X-Real-IP", "10.0.0.9"),
    ],
)  # fmt: skip
def test_connection_header_cannot_remove_essential_headers(
    gateway: Gateway, upstream: RawUpstream, name: str, value: str
) -> None:
    lines = [f"Connection: {name}"] + ([f"{name}: {value}"] if name != "Host" else [])
    with gateway.connect(TRUSTED) as client:
        forwarded, _ = exchange(client, upstream, get("/", *lines))
    assert any(value in found for found in forwarded.fields.all(name)), forwarded.fields


def test_via_header_is_added_to_request_and_response(client: Wire, upstream: RawUpstream) -> None:
    forwarded, response = exchange(client, upstream, get("/", "Via: 1.0 first"), build_response(b"ok", "Via: 1.1 last"))
    assert forwarded.fields.all("via") == ["1.0 first", "1.1 gw1"]
    assert response.fields.all("via") == ["1.1 last", "1.1 gw1"]


def test_forwarding_loop_gets_508(client: Wire) -> None:
    client.send(get("/", *["Via: 1.1 gw1, 1.0 other"] * 9, "Via: 1.1 gw1"))
    response = client.read_response()
    assert response.status == 508
    assert response.problem["type"] == "urn:fastcore:problem:loop"


def test_date_header_is_added_when_missing(client: Wire, upstream: RawUpstream) -> None:
    assert exchange(client, upstream, get())[1]["date"].endswith(" GMT")
    assert exchange(client, upstream, get(), build_response(b"ok", "Date: then"))[1]["date"] == "then"


# --- Forwarding headers -----------------------------------------------------------------------------------------------

FORGED = (
    "X-Forwarded-For: 6.6.6.6", "X-Forwarded-Proto: https", "X-Forwarded-Host: evil", "X-Forwarded-Port: 1",
    "Forwarded: for=6.6.6.6", "X-Real-IP: 6.6.6.6", "X-Request-Id: forged",
)  # fmt: skip


def scheme(gateway: Gateway) -> str:
    """Return the scheme that the clients of this module's gateway use."""
    return "https" if "\ntls:" in gateway.file.read_text() else "http"


def test_forwarding_headers_from_untrusted_client_are_replaced(
    client: Wire, upstream: RawUpstream, gateway: Gateway
) -> None:
    shadows = ("X_Forwarded_For: 6.6.6.6", "X-Forwarded_For: 6.6.6.6", "x_real_ip: 6.6.6.6", "X_Forwarded_Proto: https")
    forwarded, _ = exchange(client, upstream, get("/untrusted", *FORGED, *shadows))
    assert forwarded["x-forwarded-for"] == "127.0.0.1"
    assert forwarded["x-forwarded-proto"] == scheme(gateway)
    assert forwarded["x-forwarded-host"] == "a.test"
    assert forwarded["forwarded"] == f'for=127.0.0.1;proto={scheme(gateway)};host="a.test"'
    assert "6.6.6.6" not in str(forwarded.fields)
    assert "_" not in "".join(name for name, _ in forwarded.fields)
    assert forwarded["x-forwarded-port"] is None
    line = gateway.access_of("/untrusted")
    assert line["client"] == "127.0.0.1"
    assert line["request_id"] == forwarded["x-request-id"] != "forged"


def test_forwarding_headers_from_trusted_proxy_are_extended(gateway: Gateway, upstream: RawUpstream) -> None:
    lines = [
        "X-Forwarded-For: 6.6.6.6, 192.0.2.1",
        "X-Forwarded-For: 127.0.0.2",
        *FORGED[1:5],
        "X-Request-Id: theirs-1",
    ]
    with gateway.connect(TRUSTED) as client:
        forwarded, _ = exchange(client, upstream, get("/trusted", *lines))
    assert forwarded["x-forwarded-for"] == "6.6.6.6, 192.0.2.1, 127.0.0.2, 127.0.0.2"
    assert forwarded["x-forwarded-proto"] == "https"
    assert forwarded["x-forwarded-host"] == "evil"
    assert forwarded.fields.all("forwarded") == ["for=6.6.6.6", f'for=127.0.0.2;proto={scheme(gateway)};host="a.test"']
    assert forwarded["x-request-id"] == "theirs-1"
    line = gateway.access_of("/trusted")
    assert line["client"] == "192.0.2.1", "the client must be the rightmost untrusted address"
    assert line["request_id"] == "theirs-1"


@pytest.mark.parametrize("bad", ['a"b', "a\\b", "x" * 65, "", "sp ace"])
def test_invalid_request_id_is_replaced(gateway: Gateway, upstream: RawUpstream, bad: str) -> None:
    with gateway.connect(TRUSTED) as client:
        forwarded, _ = exchange(client, upstream, get("/", f"X-Request-Id: {bad}"))
    assert forwarded["x-request-id"] != bad
    assert len(forwarded["x-request-id"]) == 16


# --- Request targets and routing --------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("sent", "seen"),
    [
        ("/", "/"),
        ("/a/./b/../c?x=/../y", "/a/c?x=/../y"),
        ("/../../etc/passwd", "/etc/passwd"),
        ("/strip/../only-x", "/only-x"),
        ("/%7Euser/%41", "/%7Euser/%41"),
        ("/a%2fb", "/a%2fb"),
        ("/?", "/?"),
        ("/strip/x?q", "/new/x?q"),
        ("/strip", "/new"),
        ("/bare", "/"),
        ("/bare/x", "/x"),
        ("/users/7/to/a/b?q=1", "/u/a/b/of/7?q=1"),
        ("http://other.test/abs?x", "/abs?x"),
        ("http://other.test", "/"),
    ],
)
def test_forwarded_path_is_normalized_and_rewritten(client: Wire, upstream: RawUpstream, sent: str, seen: str) -> None:
    assert exchange(client, upstream, get(sent))[0].target == seen


@pytest.mark.parametrize("sent", ["/a%00b", "/%", "/%zz"])
def test_path_with_nul_or_invalid_escape_gets_400(client: Wire, sent: str) -> None:
    client.send(get(sent))
    assert client.read_response().status == 400


def test_host_in_an_absolute_request_uri_overrides_the_host_header(client: Wire, upstream: RawUpstream) -> None:
    forwarded, _ = exchange(client, upstream, get("http://Other.test:8080/x", "Host: a.test"))
    assert forwarded["host"].lower() == "other.test:8080"


def test_host_header_follows_rewrite_setting(client: Wire, upstream: RawUpstream) -> None:
    assert exchange(client, upstream, get("/x", "Host: A.test:81"))[0]["host"] == "A.test:81"
    assert exchange(client, upstream, get("/fixed"))[0]["host"] == "fixed.test:81"
    forwarded, _ = exchange(client, upstream, get("/target"))
    assert forwarded["host"] == f"localhost:{upstream.port}", "Host must be the configured name, not its address"
    assert forwarded["x-forwarded-host"] == "a.test"


def test_header_and_query_conditions_select_route(client: Wire, upstream: RawUpstream) -> None:
    assert exchange(client, upstream, get("/env?v=12", "X-Env: preprod"))[0].target == "/matched?v=12"
    assert exchange(client, upstream, get("/env?v=12"))[0].target == "/without?v=12"
    assert exchange(client, upstream, get("/env?v=x", "X-Env: preprod"))[0].target == "/env?v=x"


def test_405_lists_allowed_methods(client: Wire) -> None:
    client.send(get("/only-post", "X-Nothing-Else: 1", method="DELETE"))
    response = client.read_response()
    assert (response.status, response["allow"]) == (405, "POST, PUT")
    assert response.problem["status"] == 405


def test_unmatched_request_gets_404_problem_and_is_logged(client: Wire, gateway: Gateway) -> None:
    client.send(get("/nowhere", "X-Nothing-Else: 1") * 2)
    for _ in range(2):
        response = client.read_response()
        assert response.problem == {
            "type": "urn:fastcore:problem:no-route",
            "title": "Not Found",
            "status": 404,
            "detail": "no route matches this host and path",
            "request_id": response.problem["request_id"],
        }
        line = gateway.access_of("/nowhere")
        assert (line["status"], line["error"], line["request_id"]) == (404, "no_route", response.problem["request_id"])


def test_gateway_handles_options_asterisk_and_decrements_max_forwards(client: Wire, upstream: RawUpstream) -> None:
    client.send(get("*", method="OPTIONS") + get("/x", "Max-Forwards: 0", method="OPTIONS"))
    for _ in range(2):
        response = client.read_response()
        assert (response.status, response["allow"] is not None) == (204, True)
    forwarded, _ = exchange(client, upstream, get("/x", "Max-Forwards: 5", method="OPTIONS"))
    assert forwarded["max-forwards"] == "4"
    forwarded, _ = exchange(client, upstream, get("/x", "Max-Forwards: many", method="OPTIONS"))
    assert forwarded["max-forwards"] is None


@pytest.mark.parametrize("method", ["TRACE", "CONNECT"])
def test_trace_and_connect_get_405(client: Wire, method: str) -> None:
    client.send(get("a.test:443" if method == "CONNECT" else "/", method=method))
    response = client.read_response()
    assert response.status == 405
    assert response["allow"]


def test_unknown_method_is_forwarded(client: Wire, upstream: RawUpstream) -> None:
    assert exchange(client, upstream, get("/", method="PROPFIND"))[0].start == "PROPFIND / HTTP/1.1"


def test_body_above_route_limit_gets_413(gateway: Gateway, upstream: RawUpstream) -> None:
    assert gateway.request(b"POST /small HTTP/1.1\r\nHost: a\r\nContent-Length: 11\r\n\r\n").status == 413
    with gateway.connect() as client:
        client.send(
            b"POST /small HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\nb\r\nhello world\r\n0\r\n\r\n"
        )
        assert client.read_response().status == 413
        with upstream.accept() as target, pytest.raises(EndOfStreamError):
            target.read_request()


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
        get("/", "Connection: Upgrade", "Upgrade: websocket", version="1.0"),
        get("/", "Upgrade: websocket"),
        b"POST / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nContent-Length: 2\r\n\r\nhi",
    ],
    ids=["h2c", "list with h2c", "HTTP/1.0", "not in Connection", "with a body"],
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
