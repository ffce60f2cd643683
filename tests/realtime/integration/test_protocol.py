"""Frame-level tests of the client protocol (PROTOCOL.md), for behaviour that client libraries hide."""

import asyncio
import contextlib
import http.client
import itertools
import json
import time
from collections.abc import Iterator
from typing import Any

import picows
import pytest
from websockets.exceptions import ConnectionClosed, InvalidStatus
from websockets.sync.client import ClientConnection, connect

from tests.realtime.support.process import ALLOWED, OPEN, Client, RealtimeProcess
from tests.realtime.support.stalled_client import StalledClient
from tests.realtime.support.tokens import ENVIRONMENT, TOKENS, signed
from tests.support.fragmenting import OVER_TLS, Pki, fragmented
from tests.support.waiting import SECONDS, eventually

SETTINGS = f"""{OPEN}{TOKENS}\
compress: 64
limits: {{connections: 20, commands: 50, user_connections: 2, channels: 4, message_bytes: 16k}}
memory: {{ring: 64k}}
origins: https://chat.example
namespaces:
  strict: {{{ALLOWED}}}
  latest: {{{ALLOWED}, slow: latest}}
  again: {{{ALLOWED}, slow: recover}}
  open: {{{ALLOWED}, force_recovery: true}}
"""


@pytest.fixture(scope="module", params=["plain", OVER_TLS])
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    directory = tmp_path_factory.mktemp("realtime")
    pki = Pki(directory) if request.param == "tls" else None
    settings = f"{SETTINGS}tls: {pki.block()}\n" if pki else SETTINGS
    running = RealtimeProcess(directory, settings, workers=1, environment=ENVIRONMENT)
    with fragmented(running, pki):
        yield running
    running.stop()


@pytest.fixture(scope="module")
def short_timeout_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    """A server with short connect, ping and pong timeouts."""
    settings = f"{SETTINGS}timeouts: {{connect: 1s, ping: 1s, pong: 2s}}\n"
    running = RealtimeProcess(tmp_path_factory.mktemp("short-timeouts"), settings, workers=1, environment=ENVIRONMENT)
    yield running
    running.stop()


def close_code(ws: ClientConnection) -> int:
    """Discard messages until the connection closes, and return the close code."""
    with pytest.raises(ConnectionClosed) as closed:
        while True:
            ws.recv(SECONDS)
    assert closed.value.rcvd is not None
    return closed.value.rcvd.code


class TestConnect:
    def test_connect_reply_has_expected_fields(self, server: RealtimeProcess) -> None:
        with server.connect(token=signed(60, sub="ann"), name="test", flag=3, unknown={"new": True}) as client:
            hello = client.connect_result
            assert 60 - SECONDS / 2 <= hello.pop("ttl") <= 60
            assert abs(hello.pop("time") / 1000 - time.time()) < 5
            assert hello.pop("session") == hello.pop("client")
            assert hello.pop("version") and hello.pop("node")
            assert hello == {"expires": True, "ping": 25, "pong": True}

    def test_commands_pipelined_with_connect_get_replies_in_order(self, server: RealtimeProcess) -> None:
        """npm's centrifuge subscribes without waiting for the reply to `connect`."""
        with connect(server.url) as ws:
            commands = [{"id": 1, "connect": {}}, *({"id": n, "subscribe": {"channel": f"c{n}"}} for n in (2, 3))]
            ws.send("\n".join(map(json.dumps, commands)) + "\n")
            replies: list[dict[str, object]] = []
            while len(replies) < len(commands):  # A client that uses up its time slice gets several messages.
                replies += map(json.loads, ws.recv(SECONDS).split("\n"))
            assert [next(kind for kind in reply if kind != "id") for reply in replies] == [
                "connect",
                "subscribe",
                "subscribe",
            ]
            assert [reply["id"] for reply in replies] == [1, 2, 3]

    def test_client_that_never_sends_connect_is_closed(self, short_timeout_server: RealtimeProcess) -> None:
        with connect(short_timeout_server.url) as ws:
            assert close_code(ws) == 3502

    def test_failed_connect_leaves_no_presence_and_is_closed(self, short_timeout_server: RealtimeProcess) -> None:
        with connect(short_timeout_server.url) as ws:
            ws.send(json.dumps({"id": 1, "connect": {"token": signed(sub="ann", channels=["fine", "no:such"])}}))
            assert json.loads(ws.recv(SECONDS)) == {"id": 1, "error": {"code": 102, "message": "unknown channel"}}
            assert short_timeout_server.api("presence_stats", channel="fine") == {"num_clients": 0, "num_users": 0}
            assert close_code(ws) == 3502

    def test_connections_per_user_are_limited(self, server: RealtimeProcess) -> None:
        token = signed(sub="often")
        with server.connect(token=token), server.connect(token=token) as second:
            with connect(server.url) as third:
                third.send(json.dumps({"id": 1, "connect": {"token": token}}))
                assert close_code(third) == 3504
            second.close()
            eventually(lambda: server.api("info")["nodes"][0]["num_clients"] == 1, "one client is left")
            with server.connect(token=token) as fourth:
                assert fourth.connect_result["client"]

    def test_too_many_server_side_subscriptions_close_connection(self, server: RealtimeProcess) -> None:
        with connect(server.url) as ws:
            channels = [f"given{n}" for n in range(5)]
            ws.send(json.dumps({"id": 1, "connect": {"token": signed(sub="ann", channels=channels)}}))
            assert close_code(ws) == 3505


class TestUpgrade:
    """Checks that apply to the WebSocket handshake."""

    def status(self, server: RealtimeProcess, path: str = "", **headers: str) -> int:
        """Send a handshake with these header overrides, and return the response status."""
        fields = {
            "Connection": "Upgrade",
            "Upgrade": "websocket",
            "Sec-WebSocket-Version": "13",
            "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==",
            **{name.replace("_", "-"): value for name, value in headers.items()},
        }
        connection = http.client.HTTPConnection("127.0.0.1", server.port, timeout=SECONDS)
        with contextlib.closing(connection):
            connection.request("GET", f"/connection/websocket{path}", headers=fields)
            return connection.getresponse().status

    def test_invalid_handshake_is_rejected(self, server: RealtimeProcess) -> None:
        assert self.status(server) == 101
        assert self.status(server, Connection="close") == 426
        assert self.status(server, Sec_WebSocket_Version="12") == 426
        assert self.status(server, Sec_WebSocket_Key="short") == 400
        assert self.status(server, Content_Length="5") == 400
        assert self.status(server, Transfer_Encoding="chunked") == 400

    def test_only_same_host_and_listed_origins_are_allowed(self, server: RealtimeProcess) -> None:
        for origin in (f"http://127.0.0.1:{server.port}", "https://chat.example"):
            with Client(server.url, {}, origin=origin) as client:
                assert client.connect_result["client"]
        for origin in ("https://evil.example", "http://chat.example", "null", f"http://127.0.0.1:{server.port + 1}"):
            with (
                connect(server.url, additional_headers={"Origin": origin}) as ws,
                pytest.raises(ConnectionClosed, match="3507"),
            ):
                ws.recv(SECONDS)
            assert self.status(server, Origin=origin, Connection="close") == 403

    def test_handshake_returns_503_at_connection_limit(self, server: RealtimeProcess) -> None:
        with contextlib.ExitStack() as stack, pytest.raises(InvalidStatus, match="HTTP 503"):
            for _ in range(21):  # One more than limits.connections.
                stack.enter_context(connect(server.url))
        eventually(lambda: self.status(server) == 101, "connections are accepted again")


class TestPings:
    def test_missing_pong_closes_connection(self, short_timeout_server: RealtimeProcess) -> None:
        with connect(short_timeout_server.url) as ws:
            ws.send('{"id":1,"connect":{}}')
            ws.recv(SECONDS)
            assert ws.recv(SECONDS) == "{}"
            ws.send("{}")
            assert ws.recv(SECONDS) == "{}"
            assert close_code(ws) == 3012

    def test_unsolicited_pong_closes_connection(self, server: RealtimeProcess) -> None:
        with server.connect() as client:
            client.socket.send("{}")
            assert close_code(client.socket) == 3501

    def test_client_can_request_ping_frames_instead_of_json_pings(self, short_timeout_server: RealtimeProcess) -> None:
        """The test client replies to Ping frames as a browser would."""

        async def live() -> None:
            pings = itertools.count()
            texts = []
            finished = asyncio.Event()

            class Listener(picows.WSListener):  # type: ignore[misc]
                def on_ws_connected(self, transport: picows.WSTransport) -> None:
                    transport.send(picows.WSMsgType.TEXT, b'{"id":1,"connect":{}}')

                def on_ws_frame(self, transport: picows.WSTransport, frame: picows.WSFrame) -> None:
                    if frame.msg_type == picows.WSMsgType.PING:
                        transport.send_pong(frame.get_payload_as_bytes())
                        if next(pings) == 1:
                            finished.set()
                    else:
                        texts.append(frame.get_payload_as_utf8_text())

            url = f"{short_timeout_server.url}?cf_ws_frame_ping_pong=true"
            transport, _ = await picows.ws_connect(Listener, url, enable_auto_pong=False)
            await asyncio.wait_for(finished.wait(), SECONDS)
            transport.disconnect()
            (hello,) = texts
            assert "ping" not in json.loads(hello)["connect"]

        asyncio.run(live())


class TestLimits:
    def test_commands_except_unsubscribe_are_rate_limited(self, server: RealtimeProcess) -> None:
        with server.connect() as client:
            replies = client.pipeline(300, "presence_stats", channel="x")
            refused = [reply["error"] for reply in replies if "error" in reply]
            assert refused[0] == {"code": 111, "message": "too many requests", "temporary": True}
            assert client.command("unsubscribe", channel="x") == {"id": 302, "unsubscribe": {}}

    def test_subscription_count_is_limited(self, server: RealtimeProcess) -> None:
        with server.connect() as client:
            for n in range(4):
                client.subscribe(f"open:{n}")
            assert client.command("subscribe", channel="open:5")["error"]["code"] == 106
            assert client.command("subscribe", channel="open:0")["error"]["code"] == 105


class TestRecovery:
    def recover(self, server: RealtimeProcess, channel: str, **position: Any) -> dict[str, Any]:
        with server.connect() as client:
            return client.subscribe(channel, recover=True, **position)

    def test_recovery_returns_all_missed_publications_or_none(self, server: RealtimeProcess) -> None:
        for n in range(1, 8):
            server.api("publish", channel="open:r", data=n)
        epoch = server.api("history", channel="open:r")["epoch"]
        expected = {"recoverable": True, "positioned": True, "epoch": epoch, "was_recovering": True}
        for offset in (7, 5, 1):
            reply = self.recover(server, "open:r", offset=offset, epoch=epoch)
            assert [item["data"] for item in reply.pop("publications", [])] == list(range(offset + 1, 8))
            assert reply == {**expected, "offset": offset, "recovered": True}
        for offset, client_epoch in ((8, epoch), (7, "another"), (7, "_")):
            assert self.recover(server, "open:r", offset=offset, epoch=client_epoch) == {**expected, "offset": 7}

    def test_failed_history_recovery_is_an_error_if_the_client_opts_in(self, server: RealtimeProcess) -> None:
        server.api("publish", channel="open:e", data=1)
        with server.connect() as client:
            lost = {"recover": True, "epoch": "x", "offset": 9, "flag": 2}
            assert client.command("subscribe", channel="open:e", **lost)["error"]["code"] == 112
            client.subscribe("open:e")  # The failed attempt left no subscription.

    def test_history_honours_limit_since_and_reverse(self, server: RealtimeProcess) -> None:
        for n in range(1, 5):
            server.api("publish", channel="open:h", data=n)
        with server.connect() as client:

            def history(**request: Any) -> list[Any]:
                return [
                    item["offset"]
                    for item in client.command("history", channel="open:h", **request)["history"]["publications"]
                ]

            top = client.command("history", channel="open:h")["history"]
            assert top == {"publications": [], "offset": 4, "epoch": top["epoch"]}
            assert history(limit=2) == [1, 2]
            assert history(limit=2, reverse=True) == [4, 3]
            assert history(limit=9, since={"offset": 2, "epoch": top["epoch"]}) == [3, 4]
            assert history(limit=9, since={"offset": 3, "epoch": top["epoch"]}, reverse=True) == [2, 1]
            assert client.command("history", channel="open:h", since={"epoch": "x"}, limit=1)["error"]["code"] == 112


def test_publication_reaches_clients_with_and_without_compression(server: RealtimeProcess) -> None:
    text = "the same again and again " * 40
    with connect(server.url, compression=None) as plain, connect(server.url) as compressed:
        assert compressed.response is not None
        assert "server_no_context_takeover" in compressed.response.headers["Sec-WebSocket-Extensions"]
        for ws in (plain, compressed):
            for number, command in enumerate([{"connect": {}}, {"subscribe": {"channel": "open:z"}}], 1):
                ws.send(json.dumps({"id": number, **command}))
                assert json.loads(ws.recv(SECONDS)).keys() == {"id", *command}
        for _ in range(3):
            server.api("publish", channel="open:z", data=text)
            for ws in (plain, compressed):
                while (message := ws.recv(SECONDS)) == "{}":
                    ws.send("{}")
                assert json.loads(message)["push"]["pub"]["data"] == text


class TestSlowClients:
    """The `slow` policies, which apply when the 64 KB ring buffer overwrites a client's undelivered messages."""

    def test_slow_client_is_disconnected_when_the_slow_client_policy_is_disconnect(
        self, server: RealtimeProcess
    ) -> None:
        stalled = StalledClient(server, "strict:s")
        stalled.overrun(server, "strict:s")
        assert close_code(stalled.client.socket) == 3008

    def test_slow_client_policy_latest_skips_to_the_latest_publication(self, server: RealtimeProcess) -> None:
        stalled = StalledClient(server, "latest:s")
        stalled.overrun(server, "latest:s")
        server.api("publish", channel="latest:s", data="last")
        offsets = []
        for publication in stalled.client.publications("latest:s"):
            offsets.append(publication["offset"])
            if publication["data"] == "last":
                break
        assert offsets[-1] == 3001
        assert len(offsets) < 3001
        assert offsets == sorted(set(offsets))
        server.api("publish", channel="latest:s", data="more")
        assert next(stalled.client.publications("latest:s"))["offset"] == 3002
        stalled.client.close()

    def test_slow_client_must_resubscribe_when_the_slow_client_policy_is_recover(self, server: RealtimeProcess) -> None:
        stalled = StalledClient(server, "again:s", recoverable=True)
        stalled.overrun(server, "again:s")
        offsets = []
        while "unsubscribe" not in (push := stalled.client.push()):
            offsets.append(push["pub"]["offset"])
        assert push["unsubscribe"]["code"] == 2500
        assert offsets == list(range(1, len(offsets) + 1))
        stalled.client.subscribe("again:s", recoverable=True)
        stalled.client.close()
