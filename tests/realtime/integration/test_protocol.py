"""The client protocol frame by frame, where client libraries would hide what comes: PROTOCOL.md."""

import asyncio
import contextlib
import http.client
import itertools
import json
import socket
import time
import urllib.parse
from collections.abc import Iterator
from typing import Any

import picows
import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import ClientConnection, connect

from tests.support.fragmenting import OVER_TLS, Pki, fragmented
from tests.support.realtime.functions import ENVIRONMENT, TOKENS, signed
from tests.support.realtime.process import ALLOWED, OPEN, Client, RealtimeProcess
from tests.support.waiting import SECONDS, eventually

SETTINGS = f"""{OPEN}{TOKENS}\
compress: 64
limits: {{connections: 20, commands: 50, user_connections: 2, channels: 4, history: 5, message_bytes: 16k}}
memory: {{ring: 64k}}
origins: https://chat.example
namespaces:
  strict: {{{ALLOWED}}}
  latest: {{{ALLOWED}, slow: latest}}
  again: {{{ALLOWED}, slow: recover}}
  open: {{{ALLOWED}, force_recovery: true}}
"""


@pytest.fixture(scope="module", params=["plain", OVER_TLS])
def backend(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    folder = tmp_path_factory.mktemp("realtime")
    pki = Pki(folder) if request.param == "tls" else None
    settings = f"{SETTINGS}tls: {pki.block()}\n" if pki else SETTINGS
    running = RealtimeProcess(folder, settings, workers=1, environment=ENVIRONMENT)
    with fragmented(running, pki):
        yield running
    running.stop()


@pytest.fixture(scope="module")
def hasty(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    """Does not wait long for anybody."""
    settings = f"{SETTINGS}timeouts: {{connect: 1s, ping: 1s, pong: 2s}}\n"
    running = RealtimeProcess(tmp_path_factory.mktemp("hasty"), settings, workers=1, environment=ENVIRONMENT)
    yield running
    running.stop()


def close_code(ws: ClientConnection) -> int:
    """With which he is closed; what comes before is passed over."""
    with pytest.raises(ConnectionClosed) as closed:
        while True:
            ws.recv(SECONDS)
    assert closed.value.rcvd is not None
    return closed.value.rcvd.code


class TestConnect:
    def test_the_answer(self, backend: RealtimeProcess) -> None:
        with backend.connect(token=signed(60, sub="ann"), name="test", flag=3, unknown={"new": True}) as client:
            hello = client.hello
            assert 60 - SECONDS / 2 <= hello.pop("ttl") <= 60
            assert abs(hello.pop("time") / 1000 - time.time()) < 5
            assert hello.pop("session") == hello.pop("client")
            assert hello.pop("version") and hello.pop("node")
            assert hello == {"expires": True, "ping": 25, "pong": True}

    def test_all_in_one_frame(self, backend: RealtimeProcess) -> None:
        """As npm's centrifuge does: it does not wait for the answer to `connect`."""
        with connect(backend.url) as ws:
            commands = [{"id": 1, "connect": {}}, *({"id": n, "subscribe": {"channel": f"c{n}"}} for n in (2, 3))]
            ws.send("\n".join(map(json.dumps, commands)) + "\n")
            answers = [json.loads(line) for line in ws.recv(SECONDS).split("\n")]
            assert [next(kind for kind in answer if kind != "id") for answer in answers] == [
                "connect",
                "subscribe",
                "subscribe",
            ]
            assert [answer["id"] for answer in answers] == [1, 2, 3]

    def test_who_says_nothing_goes(self, hasty: RealtimeProcess) -> None:
        with connect(hasty.url) as ws:
            assert close_code(ws) == 3502

    def test_an_error_is_no_connection(self, hasty: RealtimeProcess) -> None:
        """He may not go on, nor stay, and nobody sees him."""
        with connect(hasty.url) as ws:
            ws.send(json.dumps({"id": 1, "connect": {"token": signed(sub="ann", channels=["fine", "no:such"])}}))
            assert json.loads(ws.recv(SECONDS)) == {"id": 1, "error": {"code": 102, "message": "unknown channel"}}
            assert hasty.api("presence_stats", channel="fine") == {"num_clients": 0, "num_users": 0}
            assert close_code(ws) == 3502

    def test_the_connections_of_a_user(self, backend: RealtimeProcess) -> None:
        token = signed(sub="often")
        with backend.connect(token=token), backend.connect(token=token) as second:
            with connect(backend.url) as third:
                third.send(json.dumps({"id": 1, "connect": {"token": token}}))
                assert close_code(third) == 3504
            second.close()
            eventually(lambda: backend.api("info")["nodes"][0]["num_clients"] == 1, "gone")
            with backend.connect(token=token) as fourth:
                assert fourth.hello["client"]

    def test_too_many_channels_from_the_server(self, backend: RealtimeProcess) -> None:
        with connect(backend.url) as ws:
            given = [f"given{n}" for n in range(5)]
            ws.send(json.dumps({"id": 1, "connect": {"token": signed(sub="ann", channels=given)}}))
            assert close_code(ws) == 3505


class TestDoor:
    """Whom it lets in, before he says a word."""

    def status(self, backend: RealtimeProcess, path: str = "", **headers: str) -> int:
        """Of the answer to a handshake with these fields changed."""
        fields = {
            "Connection": "Upgrade",
            "Upgrade": "websocket",
            "Sec-WebSocket-Version": "13",
            "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==",
            **{name.replace("_", "-"): value for name, value in headers.items()},
        }
        connection = http.client.HTTPConnection("127.0.0.1", backend.port, timeout=SECONDS)
        with contextlib.closing(connection):
            connection.request("GET", f"/connection/websocket{path}", headers=fields)
            return connection.getresponse().status

    def test_handshakes(self, backend: RealtimeProcess) -> None:
        assert self.status(backend) == 101
        assert self.status(backend, Connection="close") == 426
        assert self.status(backend, Sec_WebSocket_Version="12") == 426
        assert self.status(backend, Sec_WebSocket_Key="short") == 400
        assert self.status(backend, "?cf_protocol=protobuf") == 400
        assert self.status(backend, Content_Length="5") == 400
        assert self.status(backend, Transfer_Encoding="chunked") == 400

    def test_pages_of_others(self, backend: RealtimeProcess) -> None:
        assert self.status(backend, Origin=f"http://127.0.0.1:{backend.port}") == 101
        assert self.status(backend, Origin="https://chat.example") == 101
        for origin in ("https://evil.example", "http://chat.example", "null", f"http://127.0.0.1:{backend.port + 1}"):
            assert self.status(backend, Origin=origin) == 403

    def test_as_many_as_there_is_room_for(self, backend: RealtimeProcess) -> None:
        with contextlib.ExitStack() as held:
            while self.status(backend) == 101:
                held.enter_context(connect(backend.url))
            assert self.status(backend) == 503
        eventually(lambda: self.status(backend) == 101, "there is room again")


class TestPings:
    def test_who_does_not_answer_goes(self, hasty: RealtimeProcess) -> None:
        with connect(hasty.url) as ws:
            ws.send('{"id":1,"connect":{}}')
            ws.recv(SECONDS)
            assert ws.recv(SECONDS) == "{}"
            ws.send("{}")
            assert ws.recv(SECONDS) == "{}"
            assert close_code(ws) == 3012

    def test_an_answer_to_nothing(self, backend: RealtimeProcess) -> None:
        with backend.connect() as client:
            client.socket.send("{}")
            assert close_code(client.socket) == 3501

    def test_ping_frames_for_who_asks_for_them(self, hasty: RealtimeProcess) -> None:
        """picows answers them by itself, as browsers do."""

        async def live() -> None:
            pings, texts, over = itertools.count(), [], asyncio.Event()

            class Listener(picows.WSListener):  # type: ignore[misc]
                def on_ws_connected(self, transport: picows.WSTransport) -> None:
                    transport.send(picows.WSMsgType.TEXT, b'{"id":1,"connect":{}}')

                def on_ws_frame(self, transport: picows.WSTransport, frame: picows.WSFrame) -> None:
                    if frame.msg_type == picows.WSMsgType.PING:
                        transport.send_pong(frame.get_payload_as_bytes())
                        if next(pings) == 1:
                            over.set()
                    else:
                        texts.append(frame.get_payload_as_utf8_text())

            url = f"{hasty.url}?cf_ws_frame_ping_pong=true"
            transport, _ = await picows.ws_connect(Listener, url, enable_auto_pong=False)
            await asyncio.wait_for(over.wait(), SECONDS)
            transport.disconnect()
            (hello,) = texts
            assert "ping" not in json.loads(hello)["connect"]

        asyncio.run(live())


class TestLimits:
    def test_commands_a_second(self, backend: RealtimeProcess) -> None:
        with backend.connect() as client:
            answers = client.pipeline(300, "presence_stats", channel="x")
            refused = [answer["error"] for answer in answers if "error" in answer]
            assert refused[0] == {"code": 111, "message": "too many requests", "temporary": True}
            assert client.ask("unsubscribe", channel="x") == {"id": 302, "unsubscribe": {}}

    def test_channels_and_publications(self, backend: RealtimeProcess) -> None:
        with backend.connect() as client:
            for n in range(4):
                client.subscribe(f"open:{n}")
            assert client.ask("subscribe", channel="open:5")["error"]["code"] == 106
            assert client.ask("subscribe", channel="open:0")["error"]["code"] == 105
            for n in range(8):
                backend.api("publish", channel="open:0", data=n)
            some = client.ask("history", channel="open:0", limit=-1)["history"]
            assert [one["data"] for one in some["publications"]] == [0, 1, 2, 3, 4]
            assert some["offset"] == 8


class TestRecovery:
    def ask(self, backend: RealtimeProcess, channel: str, **position: Any) -> dict[str, Any]:
        with backend.connect() as client:
            return client.subscribe(channel, recover=True, **position)

    def test_all_or_nothing(self, backend: RealtimeProcess) -> None:
        for n in range(1, 8):
            backend.api("publish", channel="open:r", data=n)
        epoch = backend.api("history", channel="open:r")["epoch"]
        told = {"recoverable": True, "positioned": True, "epoch": epoch, "was_recovering": True}
        for offset in (7, 5, 2):
            answer = self.ask(backend, "open:r", offset=offset, epoch=epoch)
            assert [one["data"] for one in answer.pop("publications", [])] == list(range(offset + 1, 8))
            assert answer == {**told, "offset": offset, "recovered": True}
        for offset, theirs in ((1, epoch), (8, epoch), (7, "another"), (7, "_")):
            assert self.ask(backend, "open:r", offset=offset, epoch=theirs) == {**told, "offset": 7}

    def test_or_an_error_for_who_has_another_way(self, backend: RealtimeProcess) -> None:
        backend.api("publish", channel="open:e", data=1)
        with backend.connect() as client:
            lost = {"recover": True, "epoch": "x", "offset": 9, "flag": 2}
            assert client.ask("subscribe", channel="open:e", **lost)["error"]["code"] == 112
            client.subscribe("open:e")  # he is not in it yet

    def test_nothing_comes_behind_a_gap(self, backend: RealtimeProcess) -> None:
        """He is told that something is missing before he gets what follows."""
        with backend.connect() as careful, backend.connect() as careless:
            assert careful.subscribe("strict:gap", positioned=True)["positioned"]
            assert "positioned" not in careless.subscribe("strict:gap")
            backend.api("publish", channel="strict:gap", data=1)
            backend.api("history_remove", channel="strict:gap")
            backend.api("publish", channel="strict:gap", data=2)
            assert careful.push()["pub"]["data"] == 1
            assert careful.push()["unsubscribe"]["code"] == 2500
            assert [careless.push()["pub"]["data"] for _ in range(2)] == [1, 2]

    def test_positions_in_the_history(self, backend: RealtimeProcess) -> None:
        for n in range(1, 5):
            backend.api("publish", channel="open:h", data=n)
        with backend.connect() as client:

            def history(**request: Any) -> list[Any]:
                return [
                    one["offset"]
                    for one in client.ask("history", channel="open:h", **request)["history"]["publications"]
                ]

            top = client.ask("history", channel="open:h")["history"]
            assert top == {"publications": [], "offset": 4, "epoch": top["epoch"]}
            assert history(limit=2) == [1, 2]
            assert history(limit=2, reverse=True) == [4, 3]
            assert history(limit=9, since={"offset": 2, "epoch": top["epoch"]}) == [3, 4]
            assert history(limit=9, since={"offset": 3, "epoch": top["epoch"]}, reverse=True) == [2, 1]
            assert client.ask("history", channel="open:h", since={"epoch": "x"}, limit=1)["error"]["code"] == 112


def test_compressed_or_not(backend: RealtimeProcess) -> None:
    """One text, once with permessage-deflate and once without."""
    text = "the same again and again " * 40
    with connect(backend.url, compression=None) as plain, connect(backend.url) as packed:
        assert packed.response is not None
        assert "server_no_context_takeover" in packed.response.headers["Sec-WebSocket-Extensions"]
        for ws in (plain, packed):
            ws.send('{"id":1,"connect":{}}\n{"id":2,"subscribe":{"channel":"open:z"}}')
            ws.recv(SECONDS)
        for _ in range(3):
            backend.api("publish", channel="open:z", data=text)
            for ws in (plain, packed):
                while (message := ws.recv(SECONDS)) == "{}":
                    ws.send("{}")
                assert json.loads(message)["push"]["pub"]["data"] == text


class Sleeper:
    """A client who does not read, with next to no room for what he is sent."""

    def __init__(self, backend: RealtimeProcess, channel: str, **request: Any):
        place = urllib.parse.urlsplit(backend.url)
        sock = socket.socket()
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        sock.connect((place.hostname, place.port))
        self.client = Client(backend.url, {}, sock=sock, max_queue=1)
        self.client.subscribe(channel, **request)

    def sleep_through(self, backend: RealtimeProcess, channel: str) -> None:
        """More than kernel and ring can hold of it."""
        one = {"publish": {"channel": channel, "data": "x" * 7000}}
        for _ in range(3):
            backend.call("batch", {"commands": [one] * 1000})


class TestWhoReadsTooSlowly:
    """The ring has 64 KB here. What he has missed is gone when he looks again; each channel has its own way."""

    def test_is_closed(self, backend: RealtimeProcess) -> None:
        sleeper = Sleeper(backend, "strict:s")
        sleeper.sleep_through(backend, "strict:s")
        assert close_code(sleeper.client.socket) == 3008

    def test_goes_on_with_the_latest(self, backend: RealtimeProcess) -> None:
        sleeper = Sleeper(backend, "latest:s", recoverable=True)
        sleeper.sleep_through(backend, "latest:s")
        backend.api("publish", channel="latest:s", data="last")
        offsets = []
        for publication in sleeper.client.publications("latest:s"):
            offsets.append(publication["offset"])
            if publication["data"] == "last":
                break
        assert offsets[-1] == 3001
        assert len(offsets) < 3001
        assert offsets == sorted(set(offsets))
        backend.api("publish", channel="latest:s", data="more")
        assert next(sleeper.client.publications("latest:s"))["offset"] == 3002
        sleeper.client.close()

    def test_subscribes_again(self, backend: RealtimeProcess) -> None:
        sleeper = Sleeper(backend, "again:s", recoverable=True)
        sleeper.sleep_through(backend, "again:s")
        offsets = []
        while "unsubscribe" not in (push := sleeper.client.push()):
            offsets.append(push["pub"]["offset"])
        assert push["unsubscribe"]["code"] == 2500
        assert offsets == list(range(1, len(offsets) + 1))
        sleeper.client.subscribe("again:s", recoverable=True)
        sleeper.client.close()
