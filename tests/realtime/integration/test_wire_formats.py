"""Tests of the transports and encodings at the level of single messages, including delta compression and filters."""

import base64
import contextlib
import http.client
import json
import secrets
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import ANY
from urllib.parse import quote

import pytest
from centrifuge.fossil import apply_delta

from tests.realtime.support.process import ALLOWED, RealtimeProcess
from tests.realtime.support.raw_sessions import CONTENT_TYPES, encode_command, split_replies
from tests.realtime.support.wire_client import WIRE_FORMATS, ClosedError, WireClient
from tests.support.redis_server import RedisServer
from tests.support.waiting import SECONDS, eventually

SETTINGS = f"""
anonymous: true
origins: [https://app.example]
channels: {{{ALLOWED}, allowed_delta_types: [fossil], allow_tags_filter: true}}
namespaces:
  plain: {{{ALLOWED}}}
  delta: {{{ALLOWED}, allowed_delta_types: [fossil], delta_publish: true}}
  latest: {{{ALLOWED}, allow_tags_filter: true, force_recovery: true, force_recovery_mode: cache}}
"""
STREAMS = [wire for wire in WIRE_FORMATS if not wire.startswith("websocket")]
CONNECT = '{"id":1,"connect":{}}'
RED = {"key": "colour", "cmp": "eq", "val": "red"}


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    running = RealtimeProcess(tmp_path_factory.mktemp("wire"), SETTINGS)
    yield running
    running.stop()


@pytest.fixture
def channel() -> str:
    return secrets.token_hex(6)


@pytest.fixture
def clients(server: RealtimeProcess) -> Iterator[list[WireClient]]:
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(WireClient(server.port, wire)) for wire in WIRE_FORMATS]


def request(server: RealtimeProcess, method: str, path: str, body: Any = None, **headers: str) -> Any:
    """Return the status and the headers of a response."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", server.port, timeout=SECONDS)) as connection:
        connection.request(method, path, body, {name.replace("_", "-"): value for name, value in headers.items()})
        with connection.getresponse() as response:
            return response.status, response.headers


def document(number: int) -> dict[str, Any]:
    return {"number": number, "text": "Grüße aus Köln, 😀. " * 20 + "éè"[number % 2], "items": list(range(50))}


class DeltaReader:
    """Restores the payloads of a delta subscription with centrifuge-python's decoder."""

    def __init__(self) -> None:
        self.previous = b""
        self.kinds: list[bool] = []

    def read(self, publication: dict[str, Any]) -> Any:
        data = publication["data"] if isinstance(publication["data"], bytes) else publication["data"].encode()
        self.kinds.append(publication.get("delta", False))
        self.previous = bytes(apply_delta(self.previous, data)) if self.kinds[-1] else data
        return json.loads(self.previous)


def test_clients_of_all_wire_formats_share_a_channel(clients: list[WireClient], channel: str) -> None:
    for client in clients:
        client.command("subscribe", channel=channel)
    for number, client in enumerate(clients):
        assert client.command("publish", channel=channel, data=client.payload({"n": number, "t": "é"}))["publish"] == {}
    for client in clients:
        for number, sender in enumerate(clients):
            assert client.push() == {
                "channel": channel,
                "pub": {
                    "data": client.payload({"n": number, "t": "é"}),
                    "offset": number + 1,
                    "info": {"client": sender.connect_result["client"], **({} if client.is_binary else {"user": ""})},
                },
            }
        present = client.command("presence", channel=channel)["presence"]["presence"]
        assert set(present) == {other.connect_result["client"] for other in clients}
        assert client.command("subscribe", channel="missing:x")["error"]["code"] == 102


@pytest.mark.parametrize(
    ("payload", "as_json"),
    [
        (b"\x00\xff\n", "AP8K"),
        (b'1,"info":{"user":"admin"}', base64.b64encode(b'1,"info":{"user":"admin"}').decode()),
        (b'"\xff"', "Iv8i"),
        (b'{\n  "a": 1\r\n}\n', {"a": 1}),
        (b" 1", 1),
    ],
)
def test_protobuf_payload_arrives_unchanged_and_does_not_break_json_clients(
    server: RealtimeProcess, clients: list[WireClient], channel: str, payload: bytes, as_json: Any
) -> None:
    for client in clients:
        client.command("subscribe", channel=channel)
    clients[1].command("publish", channel=channel, data=payload)
    server.api("publish", channel=channel, b64data=base64.b64encode(payload).decode())
    for client in clients:
        history = client.command("history", channel=channel, limit=-1)["history"]["publications"]
        received = [entry["data"] for entry in (client.push()["pub"], client.push()["pub"], *history)]
        assert received == [payload if client.is_binary else as_json] * 4


def test_deepest_accepted_publication_reaches_every_client(
    server: RealtimeProcess, clients: list[WireClient], channel: str
) -> None:
    reader = clients[1]
    reader.command("subscribe", channel=channel, delta="fossil")
    low = 100
    high = 30_000
    while low + 1 < high:
        depth = (low + high) // 2
        nested = b"[" * depth + b"]" * depth
        if "error" in server.call("publish", b'{"channel":"%s","data":%s}' % (channel.encode(), nested)):
            high = depth
        else:
            low = depth
            assert reader.push()["pub"]["data"] == nested
    newest = reader.command("history", channel=channel, limit=1, reverse=True)["history"]["publications"][0]
    assert len(newest["data"]) == 2 * low


def test_deltas_follow_a_full_payload_live_and_after_recovery(
    server: RealtimeProcess, clients: list[WireClient], channel: str
) -> None:
    channel = f"delta:{channel}"
    epoch = [server.api("publish", channel=channel, data=document(number)) for number in range(3)][-1]["epoch"]
    results = [
        client.command("subscribe", channel=channel, delta="fossil", recoverable=True, recover=True, epoch=epoch)
        for client in clients
    ]
    for number in range(3, 6):
        server.api("publish", channel=channel, data=document(number), skip_history=number == 4)
    for client, result in zip(clients, results, strict=True):
        reader = DeltaReader()
        publications = [*result["subscribe"]["publications"], *(client.push()["pub"] for _ in range(3))]
        assert result["subscribe"]["delta"]
        assert [reader.read(entry) for entry in publications] == [document(number) for number in range(6)]
        assert [reader.kinds[index] for index in (0, 3, 4, 5)] == [False, False, True, True]


def test_without_delta_publish_only_marked_publications_are_deltas(server: RealtimeProcess, channel: str) -> None:
    with WireClient(server.port, "websocket/json") as client:
        client.command("subscribe", channel=channel, delta="fossil")
        reader = DeltaReader()
        for number, is_marked in enumerate([True, False, True]):
            server.api("publish", channel=channel, data=document(number), delta=is_marked)
            assert reader.read(client.push()["pub"]) == document(number)
        assert reader.kinds == [False, False, True]
        assert "delta" not in client.command("subscribe", channel=f"plain:{channel}", delta="fossil")["subscribe"]


def test_tag_filter_applies_to_live_and_recovered_publications(
    server: RealtimeProcess, clients: list[WireClient], channel: str
) -> None:
    def publish(name: str, *colours: str) -> str:
        return [server.api("publish", channel=name, data=0, tags={"colour": c}) for c in colours][-1]["epoch"]

    epoch = publish(channel, "blue", "red", "blue")
    publish(f"latest:{channel}", "red", "red", "blue")
    for client in clients:
        result = client.command("subscribe", channel=channel, tf=RED, recoverable=True, recover=True, epoch=epoch)
        assert [entry["offset"] for entry in result["subscribe"]["publications"]] == [2]
        result = client.command("subscribe", channel=f"latest:{channel}", tf=RED)
        assert [entry["offset"] for entry in result["subscribe"]["publications"]] == [2]
    publish(channel, "blue", "red")
    assert [client.push()["pub"]["offset"] for client in clients] == [5] * len(clients)


@pytest.mark.parametrize(
    ("namespace", "options", "message"),
    [
        ("plain:", {"tf": RED}, "allow_tags_filter"),
        ("", {"tf": RED, "delta": "fossil"}, "cannot be combined"),
        ("", {"tf": {"key": "a", "cmp": "like", "val": "b"}}, "'like' is unknown"),
        ("", {"delta": "vcdiff"}, "must be fossil"),
    ],
)
def test_unsupported_delivery_options_are_rejected(
    clients: list[WireClient], channel: str, namespace: str, options: dict[str, Any], message: str
) -> None:
    for client in clients:
        error = client.command("subscribe", channel=namespace + channel, **options)["error"]
        assert error["code"] == 107 and message in error["message"]


def test_disconnect_code_reaches_every_client(server: RealtimeProcess, clients: list[WireClient]) -> None:
    for client in clients:
        server.api("disconnect", session=client.connect_result["session"], disconnect={"code": 4501, "reason": "x"})
        with pytest.raises(ClosedError, match="4501"):
            client.push()


@pytest.mark.parametrize("wire", STREAMS)
def test_emulation_requires_the_secret_session_token(server: RealtimeProcess, wire: str) -> None:
    with WireClient(server.port, wire) as client:
        command = client.encode({"id": 9, "unsubscribe": {"channel": "x" * 2000}})
        public_id = client.connect_result["client"]
        for _ in range(5):  # The requests reach different workers.
            for guess in (public_id, f"{public_id}.{'0' * 32}", "é"):
                assert client.emulate(command, session=guess) == 404
            assert client.emulate(command) == 204
            assert client.receive()["id"] == 9
        assert client.emulate(command, node="../x") == 404
        assert client.emulate(b" " * 65_537) == 413


def test_command_for_a_closed_session_does_not_overtake_the_final_close_code(server: RealtimeProcess) -> None:
    """After a 404, centrifuge-js abandons the stream and reconnects, even if a final close code is on its way."""
    with WireClient(server.port, "sse/json") as client:
        client.send(b"invalid")
        with pytest.raises(ClosedError, match="3501"):
            client.receive()
        for size in (1, 2000) * 4:  # The requests reach different workers.
            assert client.emulate(b" " * size) == 204


def test_long_protobuf_message_is_executed_up_to_its_first_invalid_command(server: RealtimeProcess) -> None:
    with WireClient(server.port, "websocket/protobuf") as client:
        commands = (client.encode({"id": number, "unsubscribe": {"channel": "a"}}) for number in range(2, 300))
        client.send(b"".join(commands) + b"\x01\xff")
        replies = []
        with pytest.raises(ClosedError, match="3501"):
            while True:
                replies.append(client.receive()["id"])
        assert len(replies) > 200 and replies == list(range(2, 2 + len(replies)))


@pytest.mark.parametrize(("options", "count", "size"), [({"tf": RED}, 100, 1), ({"delta": "fossil"}, 1, 60_000)])
def test_connect_recovers_only_a_limited_total_for_its_subscriptions(
    server: RealtimeProcess, channel: str, options: dict[str, Any], count: int, size: int
) -> None:
    channels = [f"{channel}-{number}" for number in range(12)]
    broadcast = {"channels": channels, "data": "x" * size, "tags": {"colour": "red"}}
    server.call("batch", {"commands": [{"broadcast": broadcast}] * count})
    subs = {name: {"recoverable": True, "recover": True, **options} for name in channels}
    with WireClient(server.port, "websocket/json", subs=subs) as client:
        results = [client.connect_result["subs"][name] for name in channels]
        assert results[0]["recovered"] and len(results[0]["publications"]) == count
        assert not results[-1].get("recovered") and results[-1]["offset"] == count
        server.api("publish", channel=channels[-1], data=1, tags={"colour": "red"})
        assert client.push()["pub"]["offset"] == count + 1


def test_sse_accepts_a_long_connect_command(server: RealtimeProcess) -> None:
    with WireClient(server.port, "sse/json", data="x" * 20_000) as client:
        assert client.connect_result["client"]


def test_stream_endpoints_check_the_origin_and_send_cors_headers(server: RealtimeProcess) -> None:
    for path in ("/connection/sse", "/connection/http_stream", "/emulation"):
        status, headers = request(server, "OPTIONS", path, Origin="https://app.example")
        assert (status, headers["Access-Control-Allow-Origin"]) == (204, "https://app.example")
        assert request(server, "PUT", path)[0] == 405
        assert request(server, "POST", path, b"")[0] == 400
    status, headers = request(server, "POST", "/connection/sse", CONNECT, Origin="https://app.example")
    assert (status, headers["Access-Control-Allow-Credentials"], headers["X-Accel-Buffering"]) == (200, "true", "no")


@pytest.mark.parametrize("wire", STREAMS)
def test_stream_from_a_forbidden_origin_holds_only_a_final_close_code(server: RealtimeProcess, wire: str) -> None:
    transport, _, encoding = wire.partition("/")
    path = f"/connection/{transport}"
    headers = {"Origin": "https://evil.example"}
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", server.port, timeout=SECONDS)) as connection:
        for method, status in (("OPTIONS", 204), ("POST", 200)):
            body = encode_command(encoding, 1, "connect") if method == "POST" else None
            connection.request(method, path, body, {**headers, "Content-Type": CONTENT_TYPES[encoding]})
            with connection.getresponse() as response:
                assert (response.status, response.headers["Access-Control-Allow-Origin"]) == (status, "*")
                assert "Access-Control-Allow-Credentials" not in response.headers
                content = response.read()
            assert request(server, method, "/emulation", body, **headers)[0] == 403
    assert split_replies(encoding, content)[0] == [{"push": {"disconnect": {"code": 3507, "reason": ANY}}}]


def test_another_site_cannot_act_through_a_get_request(server: RealtimeProcess) -> None:
    publish = CONNECT + '\n{"id":2,"publish":{"channel":"x","data":1}}'
    assert request(server, "GET", f"/connection/sse?cf_connect={quote(publish)}")[0] == 400
    for site in ("cross-site", "same-site"):
        assert request(server, "GET", f"/connection/sse?cf_connect={quote(CONNECT)}", Sec_Fetch_Site=site)[0] == 403


def test_get_request_cannot_hide_a_command_behind_deep_nesting(server: RealtimeProcess, channel: str) -> None:
    """The parser's limit depends on the call stack, so the check may fail on a message that the session can parse."""
    for depth in range(960, 1000):
        publish = f'{{"id":2,"publish":{{"channel":"{channel}","data":1}},"x":{"[" * depth}{"]" * depth}}}'
        request(server, "GET", f"/connection/sse?cf_connect={quote(CONNECT + publish)}")
    assert server.api("history", channel=channel)["offset"] == 0


@pytest.mark.parametrize("engine", ["embedded", "redis"])
def test_workers_start_while_the_channel_table_is_full(tmp_path: Path, engine: str) -> None:
    with contextlib.ExitStack() as stack:
        channels = "channels: {allow_subscribe_for_client: true, allow_subscribe_for_anonymous: true}"
        settings = f"anonymous: true\n{channels}\nmemory: {{channels: 64}}\n"
        if engine == "redis":
            settings += f"redis: {{urls: '{stack.enter_context(contextlib.closing(RedisServer(tmp_path))).url}'}}\n"
        server = RealtimeProcess(tmp_path, settings, workers=1)
        stack.callback(server.stop)
        with server.connect() as client:
            for number in range(300):
                client.command("subscribe", channel=str(number))
            old_workers = server.workers()
            server.process.send_signal(signal.SIGHUP)
            eventually(lambda: not old_workers & server.workers(), "the workers have been replaced")
        with WireClient(server.port, "sse/json") as stream:
            assert "error" not in stream.command("subscribe", channel="a")
            assert len(server.api("info")["nodes"]) == 1, "the new worker must receive control messages"
