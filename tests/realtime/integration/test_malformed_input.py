"""What no client library sends: each gets the close code or error that the protocols ask for, and others are served on.

Cases with "RFC" are bytes of RFC 6455, 5.7, and RFC 7692, 7.2.3, as a client sends them, which is masked. Their "Hello"
is understood, and no command.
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

from tests.support.http1 import Wire
from tests.support.realtime.process import KEY, OPEN, Client, RealtimeProcess
from tests.support.waiting import SECONDS, eventually

SETTINGS = f"""{OPEN}\
compress: 64
limits: {{message_bytes: 16k}}
namespaces: {{closed: {{}}, quiet: {{allow_subscribe_for_client: true, allow_subscribe_for_anonymous: true}}}}
"""
UPGRADE = b"""GET /connection/websocket HTTP/1.1\r
Host: localhost\r
Connection: Upgrade\r
Upgrade: websocket\r
Sec-WebSocket-Version: 13\r
Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r
"""
DEFLATE = b"Sec-WebSocket-Extensions: permessage-deflate\r\n"
CONTINUATION, TEXT, BINARY, CLOSE, PING, PONG = 0, 1, 2, 8, 9, 10


def frame(
    opcode: int,
    payload: bytes = b"",
    *,
    fin: bool = True,
    rsv: int = 0,
    length: bytes | None = None,
    masked: bool = True,
) -> bytes:
    """rsv: 4 is RSV1. length: as it stands in the frame, with the seven bits before it."""
    if length is None:
        n = len(payload)
        length = (
            bytes([n]) if n < 126 else b"\x7e" + struct.pack(">H", n) if n < 65536 else b"\x7f" + struct.pack(">Q", n)
        )
    head = bytes([fin << 7 | rsv << 4 | opcode, masked << 7 | length[0]]) + length[1:]
    if not masked:
        return head + payload
    key = b"\x37\xfa\x21\x3d"
    return head + key + bytes(byte ^ key[at % 4] for at, byte in enumerate(payload))


def text(payload: str | bytes) -> bytes:
    return frame(TEXT, payload.encode() if isinstance(payload, str) else payload)


def close(code: int, reason: bytes = b"") -> bytes:
    return frame(CLOSE, struct.pack(">H", code) + reason)


def deflated(data: bytes) -> bytes:
    packer = zlib.compressobj(9, zlib.DEFLATED, -15)
    return (packer.compress(data) + packer.flush(zlib.Z_SYNC_FLUSH))[:-4]


class Talk:
    """What a server says: frames of his are not masked."""

    def __init__(self, port: int, head: bytes):
        self._wire = Wire(socket.create_connection(("127.0.0.1", port), SECONDS))
        self.send = self._wire.send
        self.send(UPGRADE + head + b"\r\n")
        assert self._wire.read_until(b"\r\n\r\n").startswith(b"HTTP/1.1 101 ")

    def next(self) -> tuple[int, bytes]:
        first, n = self._wire.read(2)
        if n > 125:
            n = int.from_bytes(self._wire.read(2 if n == 126 else 8), "big")
        assert not first & 0x40, "short answers are not compressed"
        return first & 15, self._wire.read(n)

    def close_code(self) -> int:
        """1005: there is none."""
        while True:
            opcode, payload = self.next()
            if opcode == CLOSE:
                return struct.unpack(">H", payload[:2])[0] if payload else 1005

    def close(self) -> None:
        self._wire.close()


@pytest.fixture(scope="module")
def backend(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    running = RealtimeProcess(tmp_path_factory.mktemp("realtime"), SETTINGS, workers=1)
    yield running
    running.stop()


@pytest.fixture(scope="module")
def _bystander(backend: RealtimeProcess) -> Iterator[Client]:
    with backend.connect() as client:
        client.subscribe("bystander")
        yield client


@pytest.fixture
def bystander(_bystander: Client) -> Iterator[Client]:
    """In the same worker. He is served before and after."""
    yield _bystander
    assert "publish" in _bystander.ask("publish", channel="bystander", data="still here")
    assert next(_bystander.publications("bystander"))["data"] == "still here"


HELLO = bytes.fromhex("f248cdc9c90700")  # RFC 7692, 7.2.3.1
FRAMES: dict[str, tuple[bytes, int]] = {
    # --- the bytes of the RFCs
    "RFC a masked text": (bytes.fromhex("818537fa213d7f9f4d5158"), 3501),
    "RFC a text that is not masked": (bytes.fromhex("810548656c6c6f"), 1002),
    "RFC fragments that are not masked": (bytes.fromhex("010348656c80026c6f"), 1002),
    "RFC fragments": (frame(TEXT, b"Hel", fin=False) + frame(CONTINUATION, b"lo"), 3501),
    "RFC a ping that is not masked": (bytes.fromhex("890548656c6c6f"), 1002),
    "RFC a pong, and a text": (bytes.fromhex("8a8537fa213d7f9f4d5158") + text("Hello"), 3501),
    "RFC 256 bytes": (b"\x82\x7e\x01\x00" + bytes(256), 1002),
    "RFC 256 bytes, masked": (frame(BINARY, bytes(256)), 3506),
    "RFC 64 KB": (b"\x82\x7f\x00\x00\x00\x00\x00\x01\x00\x00", 1002),
    "RFC 64 KB, masked": (frame(BINARY, length=b"\x7f\x00\x00\x00\x00\x00\x01\x00\x00"), 1009),
    "RFC compressed": (frame(TEXT, HELLO, rsv=4), 3501),
    "RFC compressed, in fragments": (frame(TEXT, HELLO[:3], fin=False, rsv=4) + frame(CONTINUATION, HELLO[3:]), 3501),
    "RFC leaning on the message before": (frame(TEXT, bytes.fromhex("f200110000"), rsv=4), 1007),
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
    "126 in two bytes too many": (frame(TEXT, b"{}", length=b"\x7e\x00\x02"), 1002),
    "127 in eight bytes too many": (frame(TEXT, b"{}", length=b"\x7f" + bytes(7) + b"\x02"), 1002),
    "a negative length": (frame(TEXT, length=b"\x7f\x80" + bytes(7)), 1002),
    "the longest length": (frame(TEXT, length=b"\x7f\x7f" + b"\xff" * 7), 1009),
    "a frame that is too long": (frame(TEXT, length=b"\x7e\x40\x01"), 1009),
    "a message that is too long": (
        frame(TEXT, bytes(16000), fin=False) + frame(CONTINUATION, bytes(400)),
        1009,
    ),
    "a bomb": (frame(TEXT, deflated(b" " * 10_000_000), rsv=4), 1009),
    "a bomb in pieces": (
        frame(TEXT, deflated(b" " * 10_000_000)[:5000], fin=False, rsv=4) + frame(CONTINUATION, b"", fin=False),
        1009,
    ),
    "compressed nonsense": (frame(TEXT, b"\xff\xff\xff", rsv=4), 1007),
    "a compressed text that is none": (frame(TEXT, deflated(b'"\xff"'), rsv=4), 1007),
    # --- control frames
    **{f"a control frame {opcode} in fragments": (frame(opcode, fin=False), 1002) for opcode in (CLOSE, PING, PONG)},
    **{f"a control frame {opcode} of 126 bytes": (frame(opcode, bytes(126)), 1002) for opcode in (CLOSE, PING, PONG)},
    # --- fragments
    "a continuation of nothing": (frame(CONTINUATION, b"{}"), 1002),
    "a continuation of what has ended": (frame(PONG) + frame(TEXT, b" ", fin=False) + frame(CONTINUATION) * 2, 3501),
    "a text inside another": (frame(TEXT, b"{", fin=False) + frame(TEXT, b"}"), 1002),
    "bytes inside a text": (frame(TEXT, b"{", fin=False) + frame(BINARY, b"}"), 1002),
    "a ping inside a text": (frame(TEXT, b"Hel", fin=False) + frame(PING) + frame(CONTINUATION, b"lo"), 3501),
    "a thousand empty fragments": (
        frame(TEXT, fin=False) + frame(CONTINUATION, fin=False) * 1000 + frame(CONTINUATION),
        3501,
    ),
    # --- text
    **{
        f"no text: {data.hex(' ')}": (text(b'{"id":1,"x":"' + data + b'"}'), 1007)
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
    "half a character": (text(b"\xce"), 1007),
    "half a character in each fragment": (frame(TEXT, b"\xce", fin=False) + frame(CONTINUATION, b"\xba"), 3501),
    "half a character and another": (frame(TEXT, b"\xce", fin=False) + frame(CONTINUATION, b"\xce"), 1007),
    "bytes instead of text": (frame(BINARY, b'{"id":1,"connect":{}}'), 3506),
    "no bytes": (frame(BINARY), 3506),
    # --- close
    "a close without a code": (frame(CLOSE), 1005),
    "a close of one byte": (frame(CLOSE, b"\x03"), 1002),
    **{f"a close with {code}": (close(code), code) for code in (1000, 1001, 1011, 3000, 4999)},
    **{
        f"a close with {code}, which is none": (close(code), 1002)
        for code in (0, 999, 1004, 1005, 1006, 1015, 1016, 2000, 2999, 5000, 65535)
    },
    "a close whose reason is no text": (close(1000, b"\xff"), 1007),
    "commands behind a close": (close(1000) + text('{"id":1,"connect":{}}'), 1000),
}


@pytest.mark.parametrize("name", FRAMES)
def test_frames(backend: RealtimeProcess, bystander: Client, name: str) -> None:
    sent, code = FRAMES[name]
    talk = Talk(backend.port, DEFLATE)
    talk.send(sent)
    assert talk.close_code() == code
    talk.close()


def test_compression_that_nobody_agreed_to(backend: RealtimeProcess, bystander: Client) -> None:
    talk = Talk(backend.port, b"")
    talk.send(frame(TEXT, HELLO, rsv=4))
    assert talk.close_code() == 1002
    talk.close()


def test_a_command_in_the_same_packet_as_the_handshake(backend: RealtimeProcess, bystander: Client) -> None:
    talk = Talk(backend.port, b"\r\n" + text('{"id":1,"connect":{}}'))
    _, payload = talk.next()
    assert json.loads(payload)["connect"]["client"]
    talk.close()


def test_who_goes_while_he_comes(backend: RealtimeProcess, bystander: Client) -> None:
    """Nothing is logged of it: the service looks for tracebacks when it stops."""
    for n in range(60):
        sock = socket.create_connection(("127.0.0.1", backend.port), SECONDS)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))  # a reset
        sock.send(UPGRADE + b"\r\n" + text('{"id":1,"connect":{}}\n{"id":2,"subscribe":{"channel":"a"}}') * (n % 2))
        sock.close()


def resident(pid: int) -> int:
    """Megabytes."""
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * 4 // 1024


def test_who_asks_for_more_than_there_is_memory(backend: RealtimeProcess, bystander: Client) -> None:
    """90 MB in one message. He gets it as fast as he reads."""
    backend.call("batch", {"commands": [{"publish": {"channel": "much", "data": "x" * 1000}}] * 300})
    (worker,) = backend.workers()
    before = resident(worker)
    talk = connected(backend)
    talk.send(text("".join(f'{{"id":{n},"history":{{"channel":"much","limit":-1}}}}' for n in range(2, 302))))
    for _ in range(50):  # the others are served, and he does not read
        bystander.ask("presence_stats", channel="much")
    assert resident(worker) - before < 30
    got = 1
    while got < 301:
        for line in talk.next()[1].split(b"\n"):
            got += 1
            assert line.startswith(b'{"id":%d,"history":{"publications":[{"data":"xxx' % got)
    talk.close()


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
STRANGERS = [*(f'{{"id":1,"{kind}":{{}}}}' for kind in KINDS), '{"send":{}}', "{}", '{"id":1,"ping":{}}', '{"id":1}']


@pytest.mark.parametrize("line", STRANGERS)
def test_before_connect(backend: RealtimeProcess, bystander: Client, line: str) -> None:
    talk = Talk(backend.port, b"")
    talk.send(text(line))
    assert talk.close_code() == 3501
    talk.close()


DEEP = 5000
NO_COMMANDS: list[str] = [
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
    *('{"id":2,"history":{"channel":"a","since":[]}}', '{"id":2,"history":{"channel":"a","since":{"offset":1.5}}}'),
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


def connected(backend: RealtimeProcess) -> Talk:
    talk = Talk(backend.port, b"")
    talk.send(text('{"id":1,"connect":{}}'))
    assert talk.next()[0] == TEXT
    return talk


@pytest.mark.parametrize("line", NO_COMMANDS, ids=lambda line: repr(line[:60]))
def test_no_commands(backend: RealtimeProcess, bystander: Client, line: str) -> None:
    talk = connected(backend)
    talk.send(text(line))
    assert talk.close_code() == 3501
    talk.close()


LONG = "x" * 256
REFUSED: list[tuple[str, dict[str, Any], int]] = [
    *(
        ("subscribe", {"channel": channel}, 107)
        for channel in ("", "a\x00b", "\x00workers", "\x00joins a", "a\nb", "é", "\ud83d", "\x7f")
    ),
    *(
        (kind, {"channel": "\x00workers", "data": 1}, 107)
        for kind in ("publish", "presence", "presence_stats", "history")
    ),
    *((kind, {"channel": LONG, "data": 1}, 106) for kind in ("subscribe", "publish", "presence", "history")),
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


@pytest.mark.parametrize(("kind", "request_", "code"), REFUSED, ids=lambda part: repr(part)[:60])
def test_refused(backend: RealtimeProcess, bystander: Client, kind: str, request_: dict[str, Any], code: int) -> None:
    """He stays connected."""
    with backend.connect() as client:
        assert client.ask(kind, **request_)["error"]["code"] == code
        assert client.ask("unsubscribe", channel="never seen") == {"id": 3, "unsubscribe": {}}


ODD: dict[str, tuple[str, str]] = {
    "half a character, as scripts cut texts": (r'"\ud83d"', '"\ufffd"'),
    "another half": (r'"a\\\ude00b\ud83d\ude00"', '"a\\\\\ufffdb😀"'),
    "a backslash and letters": (r'"\\ud83d\ud83d"', '"\\\\ud83d\ufffd"'),
    "line breaks between values": ('{"a":\n1,\r\n"b":2}', '{"a":1,"b":2}'),
    "one name twice": ('{"a":1,"a":2}', '{"a":2}'),
    "numbers": ("[1e400,-0,123456789012345678901234567890]", "[Infinity,0,123456789012345678901234567890]"),
    "nothing": ("null", "null"),
}


@pytest.mark.parametrize("name", ODD)
def test_odd_data_that_others_can_read(backend: RealtimeProcess, bystander: Client, name: str) -> None:
    sent, read = ODD[name]
    with backend.connect() as client:
        client.subscribe("odd")
        talk = connected(backend)
        talk.send(text(f'{{"id":2,"publish":{{"channel":"odd","data":{sent}}}}}'))
        assert client.push()["pub"]["data"] == json.loads(read)
        talk.close()


CHANNELS = ["a", "b", "closed:a", "quiet:a", "no:such", "$a", ""]
FIELDS = {
    "channel": st.sampled_from(CHANNELS),
    "data": st.sampled_from([None, 1, "x", {"a": [1]}]),
    "token": st.sampled_from(["", "x", "a.b.c"]),
    "epoch": st.sampled_from(["", "_"]),
    **dict.fromkeys(["offset", "limit", "flag"], st.integers(0, 3) | st.just(10**9)),
    **dict.fromkeys(["recover", "positioned", "recoverable", "join_leave", "reverse"], st.booleans()),
}
said = st.tuples(st.sampled_from([*KINDS, "send", "ping"]), st.fixed_dictionaries({}, optional=FIELDS))


@given(st.lists(st.lists(said, min_size=1, max_size=4), max_size=6))
def test_whatever_is_said(backend: RealtimeProcess, messages: list[list[tuple[str, dict[str, Any]]]]) -> None:
    """Who has said it and gone has left nothing behind."""
    talk, number = connected(backend), itertools.count(2)
    for message in messages:
        talk.send(text("\n".join(json.dumps({"id": next(number), kind: fields}) for kind, fields in message)))
    talk.close()
    for channel in ("a", "b"):
        eventually(lambda channel=channel: not backend.api("presence_stats", channel=channel)["num_clients"], "left")


BODIES: dict[str, tuple[str, bytes, int]] = {
    "nothing": ("publish", b"", 107),
    "no JSON": ("publish", b"{", 107),
    "no object": ("publish", b"[]", 107),
    "no channel": ("publish", b'{"data":1}', 107),
    "no data": ("publish", b'{"channel":"a"}', 107),
    "no text": ("publish", b'{"channel":"a","data":"\xff"}', 107),
    "no text in base64": ("publish", b'{"channel":"a","b64data":"Iv8i"}', 107),
    "no JSON in base64": ("publish", b'{"channel":"a","b64data":"aGVsbG8="}', 107),
    "no base64": ("publish", b'{"channel":"a","b64data":"!"}', 107),
    "half a character": ("publish", b'{"channel":"a","data":"\\ud800"}', 107),
    "too deep": ("publish", b'{"channel":"a","data":' + b"[" * 100_000 + b"]" * 100_000 + b"}", 107),
    "a control character": ("publish", b'{"channel":"a","data":"\t"}', 107),
    "a channel of ours": ("publish", b'{"channel":"\\u0000workers","data":1}', 107),
    "a version below zero": ("publish", b'{"channel":"a","data":1,"version":-1}', 107),
    "tags that are no texts": ("publish", b'{"channel":"a","data":1,"tags":{"a":1}}', 107),
    "a namespace that is not there": ("publish", b'{"channel":"no:such","data":1}', 102),
    "channels that are no list": ("broadcast", b'{"channels":"a","data":1}', 107),
    "nobody": ("disconnect", b"{}", 107),
    "a close code that cannot be sent": ("disconnect", b'{"user":"a","disconnect":{"code":1000}}', 107),
    "a close code that is none": ("disconnect", b'{"user":"a","disconnect":{"code":70000}}', 107),
    "info that is no base64": ("subscribe", b'{"user":"a","channel":"a","b64info":"!"}', 107),
    "an override that is none": ("subscribe", b'{"user":"a","channel":"a","override":{"presence":true}}', 107),
    "presence where there is none": ("presence", b'{"channel":"closed:a"}', 108),
    "commands that are no list": ("batch", b'{"commands":{"batch":{}}}', 107),
    "commands that are no objects": ("batch", b'{"commands":[1]}', 107),
}


@pytest.mark.parametrize("name", BODIES)
def test_bodies(backend: RealtimeProcess, bystander: Client, name: str) -> None:
    method, body, code = BODIES[name]
    answer = backend.call(method, body, KEY)
    assert answer["error"]["code"] == code, answer
