"""The opening handshake: RFC 6455 section 4 and RFC 7692 section 7.1, both sides."""

from contextlib import nullcontext

import pytest
from wsproto import ConnectionType, WSConnection
from wsproto.events import AcceptConnection, Request
from wsproto.extensions import PerMessageDeflate

from fastcore.http import RequestParser, ResponseParser
from fastcore.websocket import (
    Deflate,
    Handshake,
    HandshakeError,
    accept_key,
    client_handshake,
    client_headers,
    client_key,
    server_handshake,
)

KEY = b"dGhlIHNhbXBsZSBub25jZQ=="
ACCEPT = b"s3pPLMBiTxaQ9kYGzzhZRbK+xOo="
EXTENSIONS = b"Sec-WebSocket-Extensions"
PROTOCOL = b"Sec-WebSocket-Protocol"
VERSION = b"Sec-WebSocket-Version"
DEFLATE = "permessage-deflate"
NO_TAKEOVER = "; server_no_context_takeover; client_no_context_takeover"


def request(*more, without=None, **options):
    fields = [(b"Host", b"x"), *client_headers(KEY, **options), *more]
    return [field for field in fields if field[0] != without]


def response_headers(handshake):
    return dict(handshake.headers)


def test_handshake_matches_rfc_example():
    assert accept_key(KEY) == accept_key(KEY.decode()) == ACCEPT
    handshake = server_handshake("GET", request())
    assert handshake.headers == [
        (b"Upgrade", b"websocket"), (b"Connection", b"Upgrade"), (b"Sec-WebSocket-Accept", ACCEPT),
    ]  # fmt: skip
    assert (handshake.protocol, handshake.deflate) == (None, None)
    negotiated = client_handshake(KEY, 101, handshake.headers)
    assert (negotiated.protocol, negotiated.deflate, negotiated.headers) == (None, None, [])


def test_client_keys_are_unique_and_malformed_keys_are_rejected():
    keys = {client_key() for _ in range(100)}
    assert len(keys) == 100 and all(len(key) == 24 and accept_key(key) for key in keys)
    for bad in (
        b"",
        b"x" * 24,
        KEY[:-1],
        KEY + b"=",
        KEY + b"\n",
        KEY[:21] + b"===",
        KEY[:22] + b"x=",
        b"\0" + KEY[1:],
    ):
        with pytest.raises(ValueError):
            accept_key(bad)
        with pytest.raises(ValueError):
            client_headers(bad)
    with pytest.raises(TypeError):
        accept_key(None)


@pytest.mark.parametrize(
    ("method", "version", "fields", "name", "status"),
    [
        ("POST", "1.1", request(), "not_get", 405),
        ("get", "1.1", request(), "not_get", 405),
        ("GET", "1.0", request(), "old_http", 400),
        ("GET", "1.1", request(without=b"Upgrade"), "no_upgrade", 426),
        ("GET", "1.1", request(without=b"Connection"), "no_upgrade", 426),
        ("GET", "1.1", request((b"connection", b"close"), without=b"Connection"), "no_upgrade", 426),
        ("GET", "1.1", request(without=b"Sec-WebSocket-Version"), "bad_version", 426),
        ("GET", "1.1", request((b"Sec-WebSocket-Version", b"8"), without=b"Sec-WebSocket-Version"), "bad_version", 426),
        ("GET", "1.1", request(without=b"Sec-WebSocket-Key"), "bad_key", 400),
        ("GET", "1.1", request((b"Sec-WebSocket-Key", KEY)), "bad_key", 400),
        ("GET", "1.1", request((b"Sec-WebSocket-Protocol", b"a/b")), "bad_protocols", 400),
        ("GET", "1.1", request((EXTENSIONS, b"a; b=")), "bad_extensions", 400),
        ("GET", "1.1", request((b"Upgrade", b"h2c, web socket"), without=b"Upgrade"), "no_upgrade", 426),
        ("GET", "1.1", request((VERSION, b"8, 13"), without=VERSION), "bad_version", 426),
        ("GET", "1.1", request((VERSION, b"13")), "bad_version", 426),
        ("GET", "1.1", request((PROTOCOL, b"a b")), "bad_protocols", 400),
        ("GET", "1.1", request((PROTOCOL, b"a" * 60_000 + b"/")), "bad_protocols", 400),
        ("GET", "1.1", request(protocols=["a"] * 65), "bad_protocols", 400),
        ("GET", "1.1", request((EXTENSIONS, b"a" * 1025)), "bad_extensions", 400),
    ],
)
def test_invalid_upgrade_request_fails_with_expected_status(method, version, fields, name, status):
    with pytest.raises(HandshakeError) as caught:
        server_handshake(method, fields, http_version=version)
    assert (caught.value.name, caught.value.status) == (name, status)
    headers = dict(caught.value.headers)
    assert (headers.get(b"Sec-WebSocket-Version") == b"13") == (status == 426)
    assert (headers.get(b"Allow") == b"GET") == (status == 405)


def test_headers_may_be_bytes_or_str_and_are_case_insensitive():
    fields = [(name.decode().upper(), value.decode()) for name, value in request()]
    assert response_headers(server_handshake("GET", fields))[b"Sec-WebSocket-Accept"] == ACCEPT
    text = b"GET / HTTP/1.1\r\n" + b"".join(b"%s: %s\r\n" % field for field in request()) + b"\r\n"
    head = RequestParser().parse_head(text)
    handshake = server_handshake(head.method, head.headers, http_version=head.http_version)
    text = (
        b"HTTP/1.1 101 Switching Protocols\r\n"
        + b"".join(b"%s: %s\r\n" % field for field in handshake.headers)
        + b"\r\n"
    )
    response = ResponseParser().parse_head(text)
    assert isinstance(client_handshake(KEY, response.status, response.headers), Handshake)
    for fields in ([(1, b"x")], [(b"Host", None)], [b"x"], None):
        with pytest.raises((TypeError, IndexError)):
            server_handshake("GET", fields)


def test_server_selects_first_supported_client_subprotocol():
    fields = request(protocols=["mqtt", "v2.chat", "v1.chat"])
    handshake = server_handshake("GET", fields, protocols=["v1.chat", "v2.chat"])
    assert handshake.protocol == "v2.chat" and response_headers(handshake)[b"Sec-WebSocket-Protocol"] == b"v2.chat"
    assert client_handshake(KEY, 101, handshake.headers, protocols=["mqtt", "v2.chat"]).protocol == "v2.chat"
    with pytest.raises(HandshakeError, match="Protocol"):
        client_handshake(KEY, 101, handshake.headers, protocols=["V2.chat"])
    none = server_handshake("GET", fields, protocols=["other"])
    assert none.protocol is None and b"Sec-WebSocket-Protocol" not in response_headers(none)
    several = request((b"Sec-WebSocket-Protocol", b"a"), (b"Sec-WebSocket-Protocol", b"b, c"))
    assert server_handshake("GET", several, protocols=["c", "b"]).protocol == "b"
    assert server_handshake("GET", request((PROTOCOL, b"mqtt, b ,c")), protocols=["c", "b"]).protocol == "b"
    assert server_handshake("GET", request((PROTOCOL, b"")), protocols=["c"]).protocol is None
    with pytest.raises(HandshakeError, match="Protocol"):
        client_handshake(KEY, 101, [*none.headers, (PROTOCOL, b"a, b")], protocols=["a", "b"])
    with pytest.raises(TypeError):
        server_handshake("GET", fields, protocols="chat")
    for bad in (["a b"], [""], ["a,b"], ["é"]):
        with pytest.raises(ValueError):
            client_headers(KEY, protocols=bad)


@pytest.mark.parametrize(
    ("status", "change", "name"),
    [
        (200, {}, "bad_status"),
        (-1, {}, "bad_status"),
        (101, {b"Upgrade": b"h2c"}, "no_upgrade"),
        (101, {b"Connection": b"close"}, "no_upgrade"),
        (101, {b"Sec-WebSocket-Accept": b"x"}, "bad_accept"),
        (101, {EXTENSIONS: b"permessage-deflate"}, "bad_extensions"),
        (101, {b"Sec-WebSocket-Protocol": b"chat"}, "bad_protocols"),
        (101, {PROTOCOL: b""}, "bad_protocols"),
        (101, {b"Sec-WebSocket-Accept": ACCEPT.upper()}, "bad_accept"),
        (101, {b"sec-websocket-accept": ACCEPT}, "bad_accept"),
    ],
)
def test_client_rejects_invalid_upgrade_response(status, change, name):
    headers = {**response_headers(server_handshake("GET", request())), **change}
    with pytest.raises(HandshakeError) as caught:
        client_handshake(KEY, status, headers.items())
    assert caught.value.name == name and caught.value.headers == []


def test_upgrade_and_connection_headers_are_case_insensitive_lists():
    fields = [("UPGRADE", "WebSocket"), ("connection", "keep-alive,\tUpgrade "), *request()[3:]]
    assert response_headers(server_handshake("GET", fields))[b"Sec-WebSocket-Accept"] == ACCEPT


def response_to(offer, **limits):
    """Return the server's Sec-WebSocket-Extensions header, or "" if it declines the offer."""
    handshake = server_handshake("GET", request((EXTENSIONS, offer)), deflate=Deflate(**limits))
    return response_headers(handshake).get(EXTENSIONS, b"").decode()


@pytest.mark.parametrize(
    ("offer", "response"),
    [
        (DEFLATE, DEFLATE),
        (f"{DEFLATE}; client_max_window_bits", DEFLATE),
        (f"{DEFLATE}; client_max_window_bits=10", f"{DEFLATE}; client_max_window_bits=10"),
        (f"{DEFLATE}; server_max_window_bits=15", f"{DEFLATE}; server_max_window_bits=15"),
        (f" {DEFLATE} ;server_max_window_bits = 8", f"{DEFLATE}; server_max_window_bits=8"),
        (f'{DEFLATE}; server_max_window_bits="12"', f"{DEFLATE}; server_max_window_bits=12"),
        (rf'{DEFLATE}; server_max_window_bits="1\2"', f"{DEFLATE}; server_max_window_bits=12"),
        (DEFLATE + NO_TAKEOVER, DEFLATE + NO_TAKEOVER),
        (f"x-webkit-deflate-frame, {DEFLATE}", DEFLATE),
        ('foo; a=b; c="d", bar', ""),
        ("Permessage-Deflate", ""),
    ],
)
def test_server_accepts_first_valid_deflate_offer(offer, response):
    assert response_to(offer) == response


def test_server_skips_offers_with_unknown_repeated_or_invalid_parameters():
    valid = f"{DEFLATE}; server_max_window_bits=9"
    for parameters in (
        *(f"server_max_window_bits{value}" for value in ("", "=7", "=16", "=08", "=1", "=100")),
        *("client_max_window_bits=7", "client_max_window_bits=16", "unknown", "unknown=10"),
        *("server_no_context_takeover=1", "client_no_context_takeover=true"),
        "server_no_context_takeover; server_no_context_takeover",
        "client_max_window_bits; client_max_window_bits=10",
    ):
        assert response_to(f"{DEFLATE}; {parameters}") == "", parameters
        assert response_to(f"{DEFLATE}; {parameters}, {valid}") == valid, parameters


def test_server_rejects_malformed_extension_offers():
    endings = (";", "; =", "; a=", '; a="', '; a=""', '; a="b c"', '; a="b\\', "; a=b c", "; a=b=c", "\n")
    for offer in ("", ",", "a b", "a; b c", f'"{DEFLATE}"', "a=b", ";", "a; \x80", *(DEFLATE + end for end in endings)):
        with pytest.raises(HandshakeError, match="Extensions"):
            response_to(offer)


@pytest.mark.parametrize(
    ("offer", "windows"),
    [
        ("", "server_max_window_bits=12"),
        ("; server_max_window_bits=10; client_max_window_bits", "server_max_window_bits=10; client_max_window_bits=9"),
        (
            "; server_max_window_bits=15; client_max_window_bits=8",
            "server_max_window_bits=12; client_max_window_bits=8",
        ),
    ],
)
def test_response_respects_both_the_offer_and_the_limits_of_the_server(offer, windows):
    limits = {"server_no_context_takeover": True, "client_no_context_takeover": True}
    response = response_to(DEFLATE + offer, server_max_window_bits=12, client_max_window_bits=9, **limits)
    assert response == f"{DEFLATE}{NO_TAKEOVER}; {windows}"


STRICT = Deflate(server_no_context_takeover=True, server_max_window_bits=12, client_max_window_bits=10)


@pytest.mark.parametrize(
    ("offer", "parameters", "is_accepted"),
    [
        (Deflate(), "", True),
        (Deflate(), "; client_max_window_bits=10; server_max_window_bits=9", True),
        (Deflate(), NO_TAKEOVER, True),
        (Deflate(), "; client_max_window_bits", False),
        (Deflate(), "; server_max_window_bits", False),
        (Deflate(), "; server_max_window_bits=16", False),
        (Deflate(), "; unknown", False),
        (Deflate(), f", {DEFLATE}", False),
        (Deflate(), ", foo", False),
        (Deflate(), "2", False),
        (Deflate(), ";", False),
        (STRICT, "; server_no_context_takeover; server_max_window_bits=12", True),
        (STRICT, "; server_no_context_takeover; server_max_window_bits=8; client_max_window_bits=9", True),
        (STRICT, "; server_max_window_bits=12", False),
        (STRICT, "; server_no_context_takeover", False),
        (STRICT, "; server_no_context_takeover; server_max_window_bits=13", False),
        (STRICT, "; server_no_context_takeover; server_max_window_bits=12; client_max_window_bits=11", False),
    ],
)
def test_client_accepts_only_parameters_that_its_offer_allows(offer, parameters, is_accepted):
    headers = [*server_handshake("GET", request()).headers, (EXTENSIONS, DEFLATE + parameters)]
    with nullcontext() if is_accepted else pytest.raises(HandshakeError, match="Extensions"):
        assert client_handshake(KEY, 101, headers, deflate=offer).deflate is not None


GRID = [
    Deflate(
        server_no_context_takeover=s, client_no_context_takeover=c, server_max_window_bits=b, client_max_window_bits=d
    )
    for s in (False, True)
    for c in (False, True)
    for b in (8, 11, 15)
    for d in (9, 15)
]


@pytest.mark.parametrize("offered", GRID, ids=repr)
def test_client_and_server_negotiate_same_deflate_parameters(offered):
    for policy in GRID:
        handshake = server_handshake("GET", request(deflate=offered), deflate=policy)
        negotiated = client_handshake(KEY, 101, handshake.headers, deflate=offered).deflate
        assert negotiated == handshake.deflate == Deflate(
            server_no_context_takeover=offered.server_no_context_takeover or policy.server_no_context_takeover,
            client_no_context_takeover=offered.client_no_context_takeover or policy.client_no_context_takeover,
            server_max_window_bits=min(offered.server_max_window_bits, policy.server_max_window_bits),
            client_max_window_bits=min(offered.client_max_window_bits, policy.client_max_window_bits),
        )  # fmt: skip


def test_compression_is_off_unless_both_sides_enable_it():
    assert server_handshake("GET", request(deflate=Deflate())).deflate is None
    assert server_handshake("GET", request(), deflate=Deflate()).deflate is None
    assert client_handshake(KEY, 101, server_handshake("GET", request()).headers, deflate=Deflate()).deflate is None


def test_deflate_parameters_are_validated_immutable_and_hashable():
    assert Deflate() == Deflate() and hash(Deflate()) == hash(Deflate()) and Deflate() != "x"
    assert Deflate(server_max_window_bits=9) != Deflate()
    assert eval(repr(GRID[5])) == GRID[5]  # noqa: S307
    for options in ({"server_max_window_bits": 7}, {"client_max_window_bits": 16}):
        with pytest.raises(ValueError):
            Deflate(**options)
    for options in ({"server_max_window_bits": "9"}, {"client_max_window_bits": None}):
        with pytest.raises(TypeError):
            Deflate(**options)
    with pytest.raises(AttributeError):
        Deflate().server_max_window_bits = 9
    with pytest.raises(TypeError):
        Handshake()


# --- interoperability -------------------------------------------------------------------------------------------------
def test_wsproto_client_accepts_server_handshake():
    peer = WSConnection(ConnectionType.CLIENT)
    text = peer.send(Request(host="x", target="/", subprotocols=["a", "b"], extensions=[PerMessageDeflate()]))
    head = RequestParser().parse_head(text)
    handshake = server_handshake(head.method, head.headers, protocols=["b"], deflate=Deflate(server_max_window_bits=10))
    response = (
        b"HTTP/1.1 101 Switching Protocols\r\n"
        + b"".join(b"%s: %s\r\n" % field for field in handshake.headers)
        + b"\r\n"
    )
    peer.receive_data(response)
    (event,) = peer.events()
    assert isinstance(event, AcceptConnection) and event.subprotocol == "b"
    assert event.extensions[0].server_max_window_bits == 10


def test_client_handshake_accepts_wsproto_response():
    key = client_key()
    fields = [(b"Host", b"x"), *client_headers(key, protocols=["a", "b"], deflate=Deflate())]
    peer = WSConnection(ConnectionType.SERVER)
    peer.receive_data(b"GET / HTTP/1.1\r\n" + b"".join(b"%s: %s\r\n" % field for field in fields) + b"\r\n")
    next(peer.events())
    text = peer.send(AcceptConnection(subprotocol="a", extensions=[PerMessageDeflate(client_max_window_bits=12)]))
    parser = ResponseParser()
    parser.expect("GET")
    response = parser.feed(text)[0]
    negotiated = client_handshake(key, response.status, response.headers, protocols=["a", "b"], deflate=Deflate())
    assert negotiated.protocol == "a" and negotiated.deflate is not None
