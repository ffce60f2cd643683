"""Malformed input on each transport and encoding closes at most its own connection.

Unmodified centrifuge-js clients subscribe to the channel that the input targets, and must stay subscribed. The server
fixture checks the log for tracebacks. FASTCORE_FUZZ_MESSAGES sets the number of random inputs of each test.
"""

import contextlib
import json
import os
import random
import re
from collections.abc import Iterator
from typing import Any

import pytest

from tests.realtime.support.client_host import RemoteClient
from tests.realtime.support.client_variants import JS_DIRECT, JS_PAIRS, STREAMS, Deployment
from tests.realtime.support.process import ALLOWED, RealtimeProcess
from tests.realtime.support.raw_sessions import (
    RawSession,
    StreamSession,
    encode_command,
    field,
    open_session,
    prefixed,
    varint,
)
from tests.realtime.support.tokens import ENVIRONMENT, TOKENS, signed
from tests.support.seeds import SEED
from tests.support.short_runs import runs

MESSAGES = int(os.environ.get("FASTCORE_FUZZ_MESSAGES", runs(40)))
pytestmark = pytest.mark.timeout(120 + MESSAGES // 10)

SETTINGS = f"""{TOKENS}\
anonymous: true
timeouts: {{ping: 1h}}  # The raw sessions do not answer pings.
limits: {{message_bytes: 16k}}
channels: {{{ALLOWED}, allowed_delta_types: [fossil], delta_publish: true, allow_tags_filter: true}}
"""
CHANNEL = "shared"
WORKER_NAME = re.compile(rb"(?=([0-9a-f]{16}))")
LAST_ID = 987_654_321
CLOSE_CODES = {1007, 1009, 3500, 3501, 3508}
"""Invalid UTF-8, too large, invalid token, bad request, and `send` without a handler. An internal error would be 3004."""

PAYLOADS = [
    *(b"", b" ", b"null", b"1e400", b"9" * 5000, b"NaN", b"1 2", b"\xef\xbb\xbf{}", b"\xff\x00", b'"\xff"', b'"\x00"'),
    *(b'{"a":\n1}', b'{"a":\r1}', b"\r\n[1,\n\n2]\n", b'1\n\ndata: {"push":{"disconnect":{"code":3500}}}', b'"\n"'),
    *(rb'"\ud83d"', b'"\xed\xa0\xbd"', b'1,"binary":true', b'"!","binary":true', b'1,"b64data":"!"', b'1,"delta":true'),
    *(b"[" * depth + b"]" * depth for depth in (99, 800, 5000)),
    *(json.dumps({"text": "é😀 " * 40, "mark": mark}, ensure_ascii=False).encode() for mark in "éè😀😁"),
]
FRAGMENTS = [
    *(b"\x00", b"\x80", b"\xff" * 9 + b"\x01", b"\xff" * 11, b"\xff\xff\xff\xff\x0f", b"\x0b", b"\x0c", b"\x0f"),
    *(b"\n", b"\r", b'"', b"\\", b"{", b"}", b"[", b",", b"null", b"-1", b"18446744073709551616", rb"\ud800", b"%"),
]
NUMBERS = [0, 1, 2, 3, 2**31 - 1]
OFFSETS = [*NUMBERS, 2**63 - 1, 2**63, 2**64 - 1]
WORDS = ["", "t", "a", "1", "-0.5", "1e9", "NaN", "9" * 200, "é", "\x01"]
COMPARISONS = ["eq", "neq", "sw", "ew", "ct", "lt", "lte", "gt", "gte"]


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    running = RealtimeProcess(tmp_path_factory.mktemp("realtime"), SETTINGS, environment=ENVIRONMENT)
    yield running
    running.stop()


@pytest.fixture(scope="module")
def subscriptions(server: RealtimeProcess, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[RemoteClient]]:
    deployment = Deployment(server, tmp_path_factory.mktemp("clients"))
    modes: list[dict[str, Any]] = [{}, {"delta": "fossil"}, {"tagsFilter": {"key": "t", "cmp": "neq", "val": "b"}}]
    try:
        yield [deployment.client(variant).subscribe(CHANNEL, **mode) for variant in JS_DIRECT for mode in modes]
    finally:
        deployment.close()


@pytest.fixture(autouse=True)
def healthy_clients(
    server: RealtimeProcess, subscriptions: list[RemoteClient], request: pytest.FixtureRequest
) -> Iterator[None]:
    """Verify after the test that the well-behaved clients are still served, and were never interrupted."""
    yield
    server.api("publish", channel=CHANNEL, data=request.node.name)
    for subscription in subscriptions:
        subscription.wait("publication", lambda event: event.get("data") == request.node.name)
        assert (subscription.count("subscribing"), subscription.count("error")) == (1, 0)


@pytest.fixture
def rng(request: pytest.FixtureRequest) -> random.Random:
    return random.Random(f"{SEED} {request.node.name}")


def random_filter(rng: random.Random, depth: int = 3) -> dict[str, Any]:
    """Return a filter whose fields have the right types. About half of the filters are valid."""
    kind = rng.randrange(5 if depth else 3)
    if kind >= 3:
        operator = rng.choice(["and", "or", "not"])
        count = 1 if operator == "not" else rng.choice([0, 1, 2, 2, 3, 3])
        node: dict[str, Any] = {"op": operator, "nodes": [random_filter(rng, depth - 1) for _ in range(count)]}
    else:
        node = {"key": "t"} | [
            {"cmp": rng.choice(COMPARISONS), "val": rng.choice(WORDS)},
            {"cmp": rng.choice(["in", "nin"]), "vals": rng.sample(WORDS, 2)},
            {"cmp": rng.choice(["ex", "nex"])},
        ][kind]
    return node | {rng.choice(["op", "key", "cmp", "val"]): rng.choice(WORDS)} if rng.random() < 0.1 else node


def random_subscription(rng: random.Random) -> dict[str, Any]:
    position = {"recover": True, "offset": rng.choice(OFFSETS), "epoch": rng.choice(["", "", "_"])}
    mode = rng.choice([{}, {"delta": "fossil"}, {"delta": "other"}, {"tf": random_filter(rng)}])
    return {"recoverable": True, "join_leave": True, "flag": rng.choice(NUMBERS), **rng.choice([{}, position]), **mode}


def random_connect(rng: random.Random, encoding: str) -> bytes:
    fields = {
        "token": signed(sub="ann", info={"name": "Änn"}, channels=[CHANNEL], exp=2**32),
        "data": rng.choice(PAYLOADS),
        "name": rng.choice(WORDS),
        "headers": {rng.choice(WORDS): rng.choice(WORDS)},
        "subs": {CHANNEL: random_subscription(rng)},
    }
    return encode_command(encoding, 1, "connect", **dict(rng.sample(sorted(fields.items()), rng.randrange(4))))


def random_command(rng: random.Random, encoding: str) -> bytes:
    since = {"offset": rng.choice(OFFSETS), "epoch": ""}
    requests: list[tuple[str, dict[str, Any]]] = [
        *[("publish", {"channel": CHANNEL, "data": rng.choice(PAYLOADS)})] * 3,
        *[("subscribe", {"channel": CHANNEL, **random_subscription(rng)})] * 2,
        ("history", {"channel": CHANNEL, "limit": rng.choice([-(2**31), 0, 5]), "since": since, "reverse": True}),
        ("history", {"channel": CHANNEL, "limit": 5, "reverse": True}),
        ("rpc", {"method": "greet", "data": rng.choice(PAYLOADS)}),
        ("send", {"data": rng.choice(PAYLOADS)}),
        ("refresh", {"token": rng.choice(WORDS)}),
        ("sub_refresh", {"channel": CHANNEL, "token": rng.choice(WORDS)}),
        (rng.choice(["presence", "presence_stats", "unsubscribe"]), {"channel": CHANNEL}),
    ]
    kind, request = rng.choice(requests)
    return encode_command(encoding, rng.randrange(2, 1000), kind, **request)


def mutate(rng: random.Random, data: bytes) -> bytes:
    """Damage `data` in up to three places."""
    for _ in range(rng.choice([0, 1, 1, 1, 2, 3])):
        # Length prefixes and field numbers are near the start.
        at = rng.randrange(min(len(data), rng.choice([8, 64, len(data)])) + 1)
        head = data[:at]
        tail = data[at:]
        data = head + rng.choice(
            [
                b"",
                tail[rng.randrange(1, 9) :],
                rng.randbytes(1) + tail[1:],
                bytes(byte ^ 1 << rng.randrange(8) for byte in tail[:1]) + tail[1:],
                rng.choice(FRAGMENTS) + tail,
                rng.choice(FRAGMENTS) + tail[1:],
                tail[:20] * rng.choice([2, 50]) + tail,
            ]
        )
    return data


def outcome(session: RawSession, encoding: str) -> int | None:
    """Send a valid command. Return None if it gets a reply, or the code with which the connection is closed first."""
    session.send(encode_command(encoding, LAST_ID, "presence_stats", channel=CHANNEL))
    for reply in session.replies:
        assert reply.get("error", {}).get("code") != 100, reply
        if reply.get("id") == LAST_ID:
            return None
        if "disconnect" in reply.get("push", {}):
            return int(reply["push"]["disconnect"]["code"])
    raise AssertionError("the stream ended without a disconnect push")


@contextlib.contextmanager
def connected(server: RealtimeProcess, transport: str, encoding: str) -> Iterator[RawSession]:
    with open_session(server.port, transport, encoding, encode_command(encoding, 1, "connect")) as session:
        assert "connect" in next(session.replies)
        yield session


@pytest.mark.parametrize(("transport", "encoding"), JS_PAIRS)
def test_damaged_first_message_is_answered_or_refused(
    server: RealtimeProcess, rng: random.Random, transport: str, encoding: str
) -> None:
    for _ in range(MESSAGES):
        sent = mutate(rng, random_connect(rng, encoding) + random_command(rng, encoding) * rng.randrange(2))
        with open_session(server.port, transport, encoding, sent) as session:
            assert session.status in (200, 400, 413, 414), sent
            if session.status == 200:
                first = next(session.replies)
                if "connect" in first:
                    assert outcome(session, encoding) in {None, *CLOSE_CODES}, sent
                elif "error" in first:
                    assert first["error"]["code"] != 100, sent
                else:
                    assert first["push"]["disconnect"]["code"] in CLOSE_CODES, sent


@pytest.mark.parametrize(("transport", "encoding"), JS_PAIRS)
def test_damaged_commands_are_answered_or_close_the_connection(
    server: RealtimeProcess, rng: random.Random, transport: str, encoding: str
) -> None:
    remaining = MESSAGES
    while remaining:
        with connected(server, transport, encoding) as session:
            code = None
            while remaining and code is None:
                remaining -= 1
                sent = mutate(rng, b"".join(random_command(rng, encoding) for _ in range(rng.randrange(1, 4))))
                session.send(sent)
                code = outcome(session, encoding)
                assert code in {None, *CLOSE_CODES}, sent


@pytest.mark.parametrize(("transport", "encoding"), STREAMS)
def test_damaged_emulation_request_is_executed_or_refused(
    server: RealtimeProcess, rng: random.Random, transport: str, encoding: str
) -> None:
    for _ in range(MESSAGES // 2):
        with connected(server, transport, encoding) as session:
            assert isinstance(session, StreamSession)
            body = session.emulation_body(random_command(rng, encoding))
            sent = mutate(rng, body)
            if names_another_worker(sent, body):  # That request would wait for a timeout.
                continue
            status = session.post(sent)
            assert status in (204, 400, 404, 413), sent
            assert outcome(session, encoding) in ({None, *CLOSE_CODES} if status == 204 else {None}), sent


def names_another_worker(sent: bytes, original: bytes) -> bool:
    return not set(WORKER_NAME.findall(sent)) <= set(WORKER_NAME.findall(original))


@pytest.mark.parametrize(("transport", "encoding"), JS_PAIRS)
def test_unusual_payloads_do_not_disturb_subscribers(server: RealtimeProcess, transport: str, encoding: str) -> None:
    for payload in PAYLOADS:
        with connected(server, transport, encoding) as session:
            session.send(encode_command(encoding, 2, "publish", channel=CHANNEL, data=payload))
            assert outcome(session, encoding) in ({None} if encoding == "protobuf" else {None, 1007, 3501}), payload


@pytest.mark.parametrize("encoding", ["json", "protobuf"])
def test_random_filter_is_applied_or_rejected_with_an_error(
    server: RealtimeProcess, rng: random.Random, encoding: str
) -> None:
    codes = set()
    with connected(server, "websocket", encoding) as session:
        for _ in range(MESSAGES):
            sent = random_filter(rng)
            session.send(encode_command(encoding, 2, "subscribe", channel=CHANNEL, tf=sent))
            reply = next(reply for reply in session.replies if reply.get("id") == 2)
            codes.add(reply.get("error", {}).get("code"))
            server.api("publish", channel=CHANNEL, data=1, tags={"t": rng.choice(WORDS)})
            session.send(encode_command(encoding, 3, "unsubscribe", channel=CHANNEL))
            assert outcome(session, encoding) is None, sent
    assert codes == {None, 107}


def nested_filter(depth: int) -> bytes:
    node = field(2, b"t") + field(3, b"ex")
    for _ in range(depth):
        node = field(1, b"not") + field(6, node)
    return node


ID = b"\x08\x02"
PRESENCE = ID + field(8, field(1, CHANNEL.encode()))
MALFORMED_PROTOBUF = {
    "length without a command": b"\x05",
    "length beyond the message": varint(len(PRESENCE) + 1) + PRESENCE,
    "length of 4 GB": varint(2**32 - 1) + PRESENCE,
    "length of 64 bits": varint(2**64 - 1) + PRESENCE,
    "unterminated length": b"\x80" * 20,
    "no length": PRESENCE,
    "incomplete second command": prefixed(PRESENCE) + prefixed(PRESENCE)[:-1],
    "unsolicited pongs": bytes(10_000),
    "ID without a request": prefixed(ID),
    "field number 0": prefixed(b"\x00\x01" + PRESENCE),
    "wire type 7": prefixed(PRESENCE + b"\x0f"),
    "unterminated varint": prefixed(PRESENCE + b"\x08" + b"\xff" * 11),
    "field beyond the command": prefixed(ID + b"\x42\x7f\x0a"),
    "request of the wrong wire type": prefixed(ID + b"\x40\x01"),
    "end of a group without a start": prefixed(PRESENCE + b"\x0c"),
    "deeply nested groups": prefixed(PRESENCE + b"\x1b" * 5000 + b"\x1c" * 5000),
    "invalid UTF-8 in a string": prefixed(ID + field(8, field(1, b"\xff"))),
    "deeply nested filter": prefixed(ID + field(5, field(1, b"a") + field(13, nested_filter(1500)))),
    "JSON": b'{"id":2,"presence":{"channel":"shared"}}',
}


@pytest.mark.parametrize("transport", ["websocket", "http_stream"])
def test_malformed_protobuf_closes_the_connection_as_a_bad_request(server: RealtimeProcess, transport: str) -> None:
    codes = {}
    for name, sent in MALFORMED_PROTOBUF.items():
        with connected(server, transport, "protobuf") as session:
            session.send(sent)
            codes[name] = outcome(session, "protobuf")
    assert codes == dict.fromkeys(MALFORMED_PROTOBUF, 3501)


@pytest.mark.parametrize(
    "tag_filter",
    [b"[1]", b'{"nodes":[null]}', b'{"key":"t","cmp":"in","vals":[1]}', b'{"nodes":[' * 1200 + b"]}" * 1200],
    ids=len,
)
def test_json_filter_of_the_wrong_shape_closes_the_connection(server: RealtimeProcess, tag_filter: bytes) -> None:
    with connected(server, "websocket", "json") as session:
        session.send(b'{"id":2,"subscribe":{"channel":"a","tf":%s}}' % tag_filter)
        assert outcome(session, "json") == 3501
