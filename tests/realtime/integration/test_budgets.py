"""One user or address gets a bounded share of a worker's memory and connections."""

import contextlib
import itertools
import json
import re
import socket
from collections.abc import Callable, Iterator
from pathlib import Path

import jwt
import pytest
from websockets.sync.client import connect

from fastcore_services.realtime.collab.protocol import STEP1, STEP2, UPDATE, sync_message
from tests.realtime.support.process import OPEN, RealtimeProcess
from tests.realtime.support.raw_websocket import BINARY, PING, TEXT, UPGRADE, frame
from tests.realtime.support.yjs_updates import Typist
from tests.support.abuse import Abuser, peak_megabytes, shipped_megabytes
from tests.support.http1 import get
from tests.support.tokens import SECRET
from tests.support.waiting import SECONDS, eventually

Start = Callable[..., RealtimeProcess]
SIGNING_KEY = jwt.Key.load(SECRET, "HS256")
ANN = jwt.encode({"sub": "ann", "collab": {"a": "write", "b": "write"}}, SIGNING_KEY)
EVE = jwt.encode({"sub": "eve", "collab": {"a": "read"}}, SIGNING_KEY)
WEBSOCKET = UPGRADE + b"\r\n"
READER = WEBSOCKET.replace(b"/connection/websocket", f"/collab/a?token={EVE}".encode())
TABS = itertools.count()
SYNC_REQUEST = sync_message(STEP1, b"\0")


def command(kind: str, **request: object) -> bytes:
    return frame(TEXT, json.dumps({"id": 1, kind: request}).encode())


def unfinished(size: int) -> bytes:
    length = b"\x7f" + size.to_bytes(8) if size > 65_535 else b"\x7e" + size.to_bytes(2)
    return frame(BINARY, length=length) + bytes(size - 1)


LOGIN = command("connect", token=EVE)
# The number of connections, and what each of them sends.
ATTACKS: dict[str, Callable[[], tuple[int, list[bytes]]]] = {
    "unfinished updates": lambda: (300, [READER, unfinished(4_190_000)]),
    "unfinished documents": lambda: (30, [READER, unfinished(33_000_000)]),
    "unread documents": lambda: (300, [READER, frame(BINARY, SYNC_REQUEST)]),
    "unread pongs": lambda: (4, [WEBSOCKET, LOGIN + frame(PING) * 150_000]),
    "unfinished commands": lambda: (14_000, [WEBSOCKET, LOGIN + unfinished(65_000)]),
    "unread history": lambda: (1000, [WEBSOCKET, LOGIN + command("history", channel="news", limit=1)]),
    "unread publications": lambda: (1000, [WEBSOCKET, LOGIN + command("subscribe", channel="news")]),
    "unanswered calls": lambda: (4000, [WEBSOCKET, LOGIN + command("rpc", data="x" * 65_000) * 2]),
    "unfinished heads": lambda: (14_000, [UPGRADE + b"Cookie: %s\r\n" % (b"c" * 7000) * 9]),
    "unfinished bodies": lambda: (14_000, [get("/emulation", "Content-Length: 65000", method="POST") + bytes(64_000)]),
}


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    with contextlib.ExitStack() as stack:

        def start(more: str = "", workers: int = 1) -> RealtimeProcess:
            settings = (
                f"{OPEN}tokens: {{keys: [{{alg: HS256, key: '${{KEY}}'}}]}}\ncollab: {tmp_path}/documents\n{more}"
            )
            server = RealtimeProcess(tmp_path, settings, workers=workers, environment={"KEY": SECRET.decode()})
            stack.callback(server.stop)
            return server

        yield start


def edit(server: RealtimeProcess, room: str, size: int) -> None:
    """Add `size` characters to a document with a message in two parts, and read the document back."""
    update = sync_message(UPDATE, Typist().write("x" * size))
    with connect(f"ws://127.0.0.1:{server.port}/collab/{room}?token={ANN}", max_size=None) as editor:
        editor.send([update[:-10], update[-10:]])
        editor.send(SYNC_REQUEST)
        while (reply := editor.recv(SECONDS))[:2] != bytes([0, STEP2]):
            pass
        assert len(reply) > size


def flood(abuser: Abuser, server: RealtimeProcess, count: int, handshake: bytes, *parts: bytes) -> None:
    """Vary the query string of an editor, so that its refusals do not delay its next handshakes."""
    for _ in range(count):
        abuser.flood(server.port, 1, handshake.replace(b"?token", b"?%d&token" % next(TABS)), *parts)


def test_unread_pongs_do_not_occupy_a_buffer_each(start: Start) -> None:
    server = start()
    before = peak_megabytes(server)
    with Abuser() as abuser, server.connect(token=ANN) as other:
        other.subscribe("done")
        abuser.flood(
            server.port, 1, WEBSOCKET, LOGIN + frame(PING) * 100_000 + command("publish", channel="done", data=1)
        )
        next(other.publications("done"))
    assert peak_megabytes(server) < before + 50


def test_unfinished_messages_of_a_reader_do_not_block_the_edits_of_another_user(start: Start) -> None:
    server = start()
    with Abuser() as abuser:
        flood(abuser, server, 32, READER, unfinished(4_190_000))
        flood(abuser, server, 4, READER, unfinished(70_000))
        edit(server, "b", 300_000)
    server.wait_log("share of the worker's buffer memory")


@pytest.mark.full
def test_editors_beyond_their_share_receive_the_document_once_others_have_read_it(start: Start) -> None:
    server = start()
    edit(server, "a", 3_500_000)
    with Abuser() as abuser:
        abuser.flood(server.port, 40, READER, frame(BINARY, SYNC_REQUEST))
        edit(server, "a", 1)
        with connect(f"ws://127.0.0.1:{server.port}/collab/a?token={EVE}", max_size=None) as editor:
            editor.send(SYNC_REQUEST)
            edit(server, "a", 1)
            abuser.close()
            while len(editor.recv(SECONDS)) < 3_500_000:
                pass


@pytest.mark.full
def test_crowd_of_slow_readers_does_not_block_another_user(start: Start) -> None:
    server = start()
    news = "x" * 1_000_000
    server.api("publish", channel="news", data=news)
    with Abuser() as crowd:
        for number in range(200):
            login = command("connect", token=jwt.encode({"sub": str(number)}, SIGNING_KEY))
            crowd.flood(server.port, 1, WEBSOCKET, login + command("history", channel="news", limit=1))
        with server.connect(token=ANN) as other:
            other.subscribe("news")
            server.api("publish", channel="news", data=news)
            assert next(other.publications("news"))["data"] == news


@pytest.mark.sampled
@pytest.mark.parametrize(
    "parts", [(WEBSOCKET + LOGIN, b""), (WEBSOCKET, b""), (READER, b"")], ids=["user", "address", "editor"]
)
def test_one_client_cannot_take_all_connections_but_the_users_of_one_address_can(
    start: Start, parts: tuple[bytes]
) -> None:
    server = start("limits: {connections: 20}")
    with Abuser() as stack:
        stack.flood(server.port, 30, *parts)
        stack.enter_context(server.connect(token=ANN))
    eventually(lambda: re.search(r"^fastcore_realtime_clients 0", server.get("/metrics"), re.MULTILINE))
    with contextlib.ExitStack() as users:
        for number in range(20):
            users.enter_context(server.connect(token=jwt.encode({"sub": str(number)}, SIGNING_KEY)))


@pytest.mark.full
@pytest.mark.parametrize("attack", ATTACKS)
def test_flood_stays_within_the_shipped_memory_limit(start: Start, attack: str) -> None:
    count, parts = ATTACKS[attack]()
    with socket.create_server(("127.0.0.1", 0)) as backend, Abuser() as abuser:
        server = start(f"webhooks: {{rpc: 'http://127.0.0.1:{backend.getsockname()[1]}'}}", workers=2)
        workers = server.workers()
        news = "x" * 1_000_000
        edit(server, "a", 3_500_000)
        server.api("publish", channel="news", data=news)
        flood(abuser, server, count, *parts)
        with server.connect(token=ANN) as other:
            other.subscribe("news")
            server.api("publish", channel="news", data=news)
            assert next(other.publications("news"))["data"] == news
        edit(server, "a", 300_000)
        assert server.workers() == workers and peak_megabytes(server) < shipped_megabytes("realtime")
