"""Malformed input gets the close code or error that the protocols require, and does not affect other clients.

Cases named "RFC" are the examples of RFC 6455, section 5.7, and RFC 7692, section 7.2.3. Where the frame is valid, its
payload "Hello" is rejected as an invalid command.
"""

import itertools
import json
import socket
import struct
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.realtime.support.process import KEY, OPEN, Client, RealtimeProcess
from tests.realtime.support.raw_websocket import (
    BINARY,
    CLOSE,
    CONTINUATION,
    PING,
    PONG,
    TEXT,
    UPGRADE,
    RawConnection,
    frame,
)
from tests.support.sanitizers.environment import ASAN
from tests.support.waiting import SECONDS, eventually

SETTINGS = f"""{OPEN}\
compress: 64
timeouts: {{ping: 10m}}  # The shared client does not answer pings while it is unused.
limits: {{message_bytes: 16k}}
namespaces: {{closed: {{}}, quiet: {{allow_subscribe_for_client: true, allow_subscribe_for_anonymous: true}}}}
"""
DEFLATE = b"Sec-WebSocket-Extensions: permessage-deflate\r\n"


def text(payload: str | bytes) -> bytes:
    return frame(TEXT, payload.encode() if isinstance(payload, str) else payload)


def close(code: int, reason: bytes = b"") -> bytes:
    return frame(CLOSE, struct.pack(">H", code) + reason)


def deflated(data: bytes) -> bytes:
    compressor = zlib.compressobj(9, zlib.DEFLATED, -15)
    return (compressor.compress(data) + compressor.flush(zlib.Z_SYNC_FLUSH))[:-4]


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    running = RealtimeProcess(tmp_path_factory.mktemp("realtime"), SETTINGS, workers=1)
    yield running
    running.stop()


@pytest.fixture(scope="module")
def _healthy_client(server: RealtimeProcess) -> Iterator[Client]:
    with server.connect() as client:
        client.subscribe("bystander")
        yield client


@pytest.fixture
def healthy_client(_healthy_client: Client) -> Iterator[Client]:
    """A well-behaved client on the same worker, which must still be served after the test."""
    yield _healthy_client
    assert "publish" in _healthy_client.command("publish", channel="bystander", data="still here")
    assert next(_healthy_client.publications("bystander"))["data"] == "still here"


HELLO = bytes.fromhex("f248cdc9c90700")  # RFC 7692, 7.2.3.1
FRAMES: dict[str, tuple[bytes, int]] = {
    # --- examples from the RFCs
    "RFC a masked text": (bytes.fromhex("818537fa213d7f9f4d5158"), 3501),
    "RFC a text that is not masked": (bytes.fromhex("810548656c6c6f"), 1002),
    "RFC fragments that are not masked": (bytes.fromhex("010348656c80026c6f"), 1002),
    "RFC fragments": (frame(TEXT, b"Hel", fin=False) + frame(CONTINUATION, b"lo"), 3501),
    "RFC a ping that is not masked": (bytes.fromhex("890548656c6c6f"), 1002),
    "RFC a pong, and a text": (bytes.fromhex("8a8537fa213d7f9f4d5158") + text("Hello"), 3501),
    "RFC 256 bytes": (b"\x82\x7e\x01\x00" + bytes(256), 1002),
    "RFC 256 bytes, masked": (frame(BINARY, bytes(256)), 3501),
    "RFC 64 KB": (b"\x82\x7f\x00\x00\x00\x00\x00\x01\x00\x00", 1002),
    "RFC 64 KB, masked": (frame(BINARY, length=b"\x7f\x00\x00\x00\x00\x00\x01\x00\x00"), 1009),
    "RFC compressed": (frame(TEXT, HELLO, rsv=4), 3501),
    "RFC compressed, in fragments": (frame(TEXT, HELLO[:3], fin=False, rsv=4) + frame(CONTINUATION, HELLO[3:]), 3501),
    "RFC back-reference to the previous message": (frame(TEXT, bytes.fromhex("f200110000"), rsv=4), 1007),
    "RFC a block without compression": (frame(TEXT, bytes.fromhex("000500faff48656c6c6f00"), rsv=4), 3501),
    "RFC a last block": (frame(TEXT, bytes.fromhex("f348cdc9c9070000"), rsv=4), 3501),
    "RFC two blocks": (frame(TEXT, bytes.fromhex("f248050000 00ffffcac9c90700"), rsv=4), 3501),
    # --- reserved
    **{f"reserved bits {rsv:03b}": (frame(TEXT, b"{}", rsv=rsv), 1002) for rsv in (1, 2, 3, 5, 6, 7)},
    **{f"reserved bits {rsv:03b} of a ping": (frame(PING, rsv=rsv), 1002) for rsv in (1, 2, 4)},
    "a compressed continuation": (frame(TEXT, b"Hel", fin=False) + frame(CONTINUATION, HELLO[3:], rsv=4), 1002),
    **{f"reserved opcode {opcode}": (frame(opcode, b"{}"), 1002) for opcode in (3, 4, 5, 6, 7, 11, 12, 13, 14, 15)},
    # --- masks and lengths
    "a close that is not masked": (frame(CLOSE, b"\x03\xe8", masked=False), 1002),
    "non-minimal 16-bit length": (frame(TEXT, b"{}", length=b"\x7e\x00\x02"), 1002),
    "non-minimal 64-bit length": (frame(TEXT, b"{}", length=b"\x7f" + bytes(7) + b"\x02"), 1002),
    "a negative length": (frame(TEXT, length=b"\x7f\x80" + bytes(7)), 1002),
    "the longest length": (frame(TEXT, length=b"\x7f\x7f" + b"\xff" * 7), 1009),
    "a frame that is too long": (frame(TEXT, length=b"\x7e\x40\x01"), 1009),
    "a message that is too long": (
        frame(TEXT, bytes(16000), fin=False) + frame(CONTINUATION, bytes(400)),
        1009,
    ),
    "decompression bomb": (frame(TEXT, deflated(b" " * 10_000_000), rsv=4), 1009),
    "fragmented decompression bomb": (
        frame(TEXT, deflated(b" " * 10_000_000)[:5000], fin=False, rsv=4) + frame(CONTINUATION, b"", fin=False),
        1009,
    ),
    "invalid deflate data": (frame(TEXT, b"\xff\xff\xff", rsv=4), 1007),
    "compressed invalid UTF-8": (frame(TEXT, deflated(b'"\xff"'), rsv=4), 1007),
    # --- control frames
    **{f"a control frame {opcode} in fragments": (frame(opcode, fin=False), 1002) for opcode in (CLOSE, PING, PONG)},
    **{f"a control frame {opcode} of 126 bytes": (frame(opcode, bytes(126)), 1002) for opcode in (CLOSE, PING, PONG)},
    # --- fragments
    "continuation without a first fragment": (frame(CONTINUATION, b"{}"), 1002),
    "continuation after the final fragment": (
        frame(PONG) + frame(TEXT, b" ", fin=False) + frame(CONTINUATION) * 2,
        3501,
    ),
    "text frame inside a fragmented message": (frame(TEXT, b"{", fin=False) + frame(TEXT, b"}"), 1002),
    "binary frame inside a fragmented message": (frame(TEXT, b"{", fin=False) + frame(BINARY, b"}"), 1002),
    "a ping inside a text": (frame(TEXT, b"Hel", fin=False) + frame(PING) + frame(CONTINUATION, b"lo"), 3501),
    "a thousand empty fragments": (
        frame(TEXT, fin=False) + frame(CONTINUATION, fin=False) * 1000 + frame(CONTINUATION),
        3501,
    ),
    # --- text
    **{
        f"invalid UTF-8: {data.hex(' ')}": (text(b'{"id":1,"x":"' + data + b'"}'), 1007)
        for data in (
            *(b"\xff", b"\x80", b"\xc3", b"\xc0\x80", b"\xc1\xbf", b"\xe0\x80\xaf", b"\xe2\x82", b"\xf0\x80\x80\xaf"),
            *(
                b"\xed\xa0\x80",
                b"\xed\xa0\x80\xed\xb0\x80",
                b"\xf4\x90\x80\x80",
                b"\xf5\x80\x80\x80",
                b"\xfe",
                b"\xce\xba\xe1",
            ),
        )
    },
    "truncated UTF-8 sequence": (text(b"\xce"), 1007),
    "UTF-8 sequence split across fragments": (frame(TEXT, b"\xce", fin=False) + frame(CONTINUATION, b"\xba"), 3501),
    "invalid UTF-8 sequence across fragments": (frame(TEXT, b"\xce", fin=False) + frame(CONTINUATION, b"\xce"), 1007),
    "invalid UTF-8 in a binary frame": (frame(BINARY, b'{"id":1,"connect":{"data":"\xff"}}'), 3506),
    "empty binary frame": (frame(BINARY), 3501),
    # --- close
    "a close without a code": (frame(CLOSE), 1005),
    "a close of one byte": (frame(CLOSE, b"\x03"), 1002),
    **{f"a close with {code}": (close(code), code) for code in (1000, 1001, 1011, 3000, 4999)},
    **{
        f"a close with invalid code {code}": (close(code), 1002)
        for code in (0, 999, 1004, 1005, 1006, 1015, 1016, 2000, 2999, 5000, 65535)
    },
    "a close reason with invalid UTF-8": (close(1000, b"\xff"), 1007),
    "commands after a close": (close(1000) + text('{"id":1,"connect":{}}'), 1000),
}


@pytest.mark.parametrize("name", FRAMES)
def test_invalid_or_unusual_frame_gets_expected_close_code(
    server: RealtimeProcess, healthy_client: Client, name: str
) -> None:
    sent, code = FRAMES[name]
    connection = RawConnection(server.port, DEFLATE)
    connection.send(sent)
    assert connection.close_code() == code
    connection.close()


def test_compressed_frame_without_negotiation_is_a_protocol_error(
    server: RealtimeProcess, healthy_client: Client
) -> None:
    connection = RawConnection(server.port, b"")
    connection.send(frame(TEXT, HELLO, rsv=4))
    assert connection.close_code() == 1002
    connection.close()


def test_command_sent_together_with_handshake_is_executed(server: RealtimeProcess, healthy_client: Client) -> None:
    connection = RawConnection(server.port, b"\r\n" + text('{"id":1,"connect":{}}'))
    _, payload = connection.next()
    assert json.loads(payload)["connect"]["client"]
    connection.close()


def test_connection_reset_during_handshake_logs_no_traceback(server: RealtimeProcess, healthy_client: Client) -> None:
    """The server fixture checks the log for tracebacks when it stops."""
    for n in range(60):
        sock = socket.create_connection(("127.0.0.1", server.port), SECONDS)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))  # Make close() send a TCP reset.
        sock.send(UPGRADE + b"\r\n" + text('{"id":1,"connect":{}}\n{"id":2,"subscribe":{"channel":"a"}}') * (n % 2))
        sock.close()


def resident(pid: int) -> int:
    """Return the process's resident memory in megabytes."""
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * 4 // 1024


def test_pipelined_large_replies_use_bounded_memory(server: RealtimeProcess, healthy_client: Client) -> None:
    """One message requests 90 MB of replies. The server must produce them only as fast as the client reads."""
    server.call("batch", {"commands": [{"publish": {"channel": "much", "data": "x" * 1000}}] * 300})
    (worker,) = server.workers()
    before = resident(worker)
    connection = connected(server)
    connection.send(text("".join(f'{{"id":{n},"history":{{"channel":"much","limit":-1}}}}' for n in range(2, 302))))
    for _ in range(50):  # Other clients are served while this one does not read.
        healthy_client.command("presence_stats", channel="much")
    assert ASAN or resident(worker) - before < 30
    received = 1
    while received < 301:
        for line in connection.next()[1].split(b"\n"):
            received += 1
            assert line.startswith(b'{"id":%d,"history":{"publications":[{"data":"xxx' % received)
    connection.close()


KINDS = [
    "subscribe",
    "unsubscribe",
    "publish",
    "presence",
    "presence_stats",
    "history",
    "rpc",
    "refresh",
    "sub_refresh",
]
COMMANDS_BEFORE_CONNECT = [
    *(f'{{"id":1,"{kind}":{{}}}}' for kind in KINDS),
    '{"send":{}}',
    "{}",
    '{"id":1,"ping":{}}',
    '{"id":1}',
]


@pytest.mark.parametrize("line", COMMANDS_BEFORE_CONNECT)
def test_command_before_connect_closes_connection(server: RealtimeProcess, healthy_client: Client, line: str) -> None:
    connection = RawConnection(server.port, b"")
    connection.send(text(line))
    assert connection.close_code() == 3501
    connection.close()


DEEP = 5000
MALFORMED_COMMANDS: list[str] = [
    *(
        "",
        " ",
        "\n\n",
        "null",
        "[]",
        "1",
        '"connect"',
        "nonsense",
        "\ufeff{}",
        "{",
        "}",
        "{}}",
        '{"id":1,}',
        "{id:1}",
        "{'id':1}",
    ),
    *(
        '{"id":-1,"rpc":{}}',
        '{"id":1.5,"rpc":{}}',
        '{"id":"1","rpc":{}}',
        '{"id":true,"rpc":{}}',
        '{"id":null,"rpc":{}}',
    ),
    *('{"id":4294967296,"rpc":{}}', '{"id":1e99,"rpc":{}}', f'{{"id":{"9" * 5000},"rpc":{{}}}}', '{"id":01,"rpc":{}}'),
    *(
        '{"id":2}',
        '{"id":2,"new":{}}',
        '{"id":2,"ping":{}}',
        '{"ping":{}}',
        '{"rpc":{}}',
        '{"id":2,"connect":{}}',
        "{}",
    ),
    *('{"id":2,"rpc":[]}', '{"id":2,"rpc":1}', '{"id":2,"rpc":{"method":1}}', '{"id":2,"subscribe":"news"}'),
    *('{"id":2,"subscribe":{"channel":["a"]}}', '{"id":2,"subscribe":{"channel":"a","recover":"yes"}}'),
    *(
        '{"id":2,"subscribe":{"channel":"a","offset":-1}}',
        '{"id":2,"subscribe":{"channel":"a","offset":9223372036854775808}}',
    ),
    *('{"id":2,"history":{"channel":"a","since":[1]}}', '{"id":2,"history":{"channel":"a","since":{"offset":1.5}}}'),
    *('{"id":2,"publish":{"channel":"a","data":}}', '{"id":2,"publish":{"channel":"a","data":NaN}}'),
    *('{"id":2,"publish":{"channel":"a","data":"\t"}}', '{"id":2,"publish":{"channel":"a","data":"\x00"}}'),
    *('{"id":2,"publish":{"channel":"a","data":"\n"}}', '{"id":2,"publish":{"channel":"a","data":"\\x"}}'),
    *('{"id":2,"publish":{"channel":"a","data":[1,]}}', '{"id":2,"publish":{"channel":"a","data":{1:2}}}'),
    f'{{"id":2,"publish":{{"channel":"a","data":{"[" * DEEP}{"]" * DEEP}}}}}',
    f'{{"id":2,"unknown":{"[" * DEEP}{"]" * DEEP}}}',
    "[" * 16000,
    '{"a":' * 3000,
    '{"id":2,"refresh":{}}',
]


def connected(server: RealtimeProcess) -> RawConnection:
    connection = RawConnection(server.port, b"")
    connection.send(text('{"id":1,"connect":{}}'))
    assert connection.next()[0] == TEXT
    return connection


@pytest.mark.parametrize("line", MALFORMED_COMMANDS, ids=lambda line: repr(line[:60]))
def test_malformed_command_closes_connection(server: RealtimeProcess, healthy_client: Client, line: str) -> None:
    connection = connected(server)
    connection.send(text(line))
    assert connection.close_code() == 3501
    connection.close()


LONG = "x" * 256
INVALID_REQUESTS: list[tuple[str, dict[str, Any], int]] = [
    *(
        ("subscribe", {"channel": channel}, 107)
        for channel in ("", "a\x00b", "\x00workers", "\x00joins a", "a\nb", "é", "\ud83d", "\x7f")
    ),
    *(
        (kind, {"channel": "\x00workers", "data": 1}, 107)
        for kind in ("publish", "presence", "presence_stats", "history")
    ),
    *((kind, {"channel": LONG, "data": 1}, 107) for kind in ("subscribe", "publish", "presence", "history")),
    *((kind, {"channel": "no:such", "data": 1}, 102) for kind in ("subscribe", "publish", "presence", "history")),
    *((kind, {"channel": "closed:a", "data": 1}, 103) for kind in ("subscribe", "publish")),
    *((kind, {"channel": "quiet:a"}, 108) for kind in ("presence", "presence_stats", "history")),
    ("subscribe", {"channel": "$a"}, 103),
    ("subscribe", {"channel": "a", "token": "x.y.z"}, 103),
    ("publish", {"channel": "a"}, 107),
    ("history", {"channel": "a", "limit": 1, "since": {"epoch": "\\"}}, 112),
    ("rpc", {"method": "__import__"}, 104),
    ("rpc", {}, 104),
    ("sub_refresh", {"channel": "a", "token": "x"}, 103),
]


@pytest.mark.parametrize(("kind", "request_", "code"), INVALID_REQUESTS, ids=lambda part: repr(part)[:60])
def test_invalid_request_returns_error_and_keeps_connection_open(
    server: RealtimeProcess, healthy_client: Client, kind: str, request_: dict[str, Any], code: int
) -> None:
    with server.connect() as client:
        assert client.command(kind, **request_)["error"]["code"] == code
        assert client.command("unsubscribe", channel="never seen") == {"id": 3, "unsubscribe": {}}


UNUSUAL_PAYLOADS: dict[str, tuple[str, str]] = {
    "lone high surrogate": (r'"\ud83d"', '"\ufffd"'),
    "lone low surrogate": (r'"a\\\ude00b\ud83d\ude00"', '"a\\\\\ufffdb😀"'),
    "escaped backslash before a surrogate": (r'"\\ud83d\ud83d"', '"\\\\ud83d\ufffd"'),
    "line breaks between values": ('{"a":\n1,\r\n"b":2}', '{"a":1,"b":2}'),
    "duplicate key": ('{"a":1,"a":2}', '{"a":2}'),
    "numbers": ("[1e400,-0,123456789012345678901234567890]", "[Infinity,0,123456789012345678901234567890]"),
    "nothing": ("null", "null"),
}


@pytest.mark.parametrize("name", UNUSUAL_PAYLOADS)
def test_json_edge_cases_published_by_a_client_reach_subscribers_as_valid_json(
    server: RealtimeProcess, healthy_client: Client, name: str
) -> None:
    sent, read = UNUSUAL_PAYLOADS[name]
    with server.connect() as client:
        client.subscribe("odd")
        connection = connected(server)
        connection.send(text(f'{{"id":2,"publish":{{"channel":"odd","data":{sent}}}}}'))
        assert client.push()["pub"]["data"] == json.loads(read)
        connection.close()


CHANNELS = ["a", "b", "closed:a", "quiet:a", "no:such", "$a", ""]
FIELDS = {
    "channel": st.sampled_from(CHANNELS),
    "data": st.sampled_from([None, 1, "x", {"a": [1]}]),
    "token": st.sampled_from(["", "x", "a.b.c"]),
    "epoch": st.sampled_from(["", "_"]),
    **dict.fromkeys(["offset", "limit", "flag"], st.integers(0, 3) | st.just(10**9)),
    **dict.fromkeys(["recover", "positioned", "recoverable", "join_leave", "reverse"], st.booleans()),
}
commands = st.tuples(st.sampled_from([*KINDS, "send", "ping"]), st.fixed_dictionaries({}, optional=FIELDS))


@given(st.lists(st.lists(commands, min_size=1, max_size=4), max_size=6))
def test_random_commands_leave_no_presence_after_disconnect(
    server: RealtimeProcess, messages: list[list[tuple[str, dict[str, Any]]]]
) -> None:
    connection = connected(server)
    number = itertools.count(2)
    for message in messages:
        connection.send(text("\n".join(json.dumps({"id": next(number), kind: fields}) for kind, fields in message)))
    connection.close()
    for channel in ("a", "b"):
        eventually(lambda channel=channel: not server.api("presence_stats", channel=channel)["num_clients"], "left")


BODIES: dict[str, tuple[str, bytes, int]] = {
    "nothing": ("publish", b"", 107),
    "invalid JSON": ("publish", b"{", 107),
    "not an object": ("publish", b"[]", 107),
    "no channel": ("publish", b'{"data":1}', 107),
    "no data": ("publish", b'{"channel":"a"}', 107),
    "invalid UTF-8": ("publish", b'{"channel":"a","data":"\xff"}', 107),
    "invalid base64": ("publish", b'{"channel":"a","b64data":"!"}', 107),
    "truncated escape": ("publish", b'{"channel":"a","data":"\\ud8"}', 107),
    "too deep": ("publish", b'{"channel":"a","data":' + b"[" * 100_000 + b"]" * 100_000 + b"}", 107),
    "a control character": ("publish", b'{"channel":"a","data":"\t"}', 107),
    "internal channel": ("publish", b'{"channel":"\\u0000workers","data":1}', 107),
    "a version below zero": ("publish", b'{"channel":"a","data":1,"version":-1}', 107),
    "non-string tags": ("publish", b'{"channel":"a","data":1,"tags":{"a":1}}', 107),
    "unknown namespace": ("publish", b'{"channel":"no:such","data":1}', 102),
    "channels is not a list": ("broadcast", b'{"channels":"a","data":1}', 107),
    "no user or client": ("disconnect", b"{}", 107),
    "info is not base64": ("subscribe", b'{"user":"a","channel":"a","b64info":"!"}', 107),
    "malformed override": ("subscribe", b'{"user":"a","channel":"a","override":{"presence":true}}', 107),
    "presence disabled": ("presence", b'{"channel":"closed:a"}', 108),
    "commands is not a list": ("batch", b'{"commands":{"batch":{}}}', 107),
    "commands are not objects": ("batch", b'{"commands":[1]}', 107),
}


@pytest.mark.parametrize("name", BODIES)
def test_invalid_api_request_returns_expected_error_code(
    server: RealtimeProcess, healthy_client: Client, name: str
) -> None:
    method, body, code = BODIES[name]
    reply = server.call(method, body, KEY)
    assert reply["error"]["code"] == code, reply
