"""The publish, rpc and refresh webhooks, and the order of the commands that wait for a webhook."""

import base64
import contextlib
import json
import re
import threading
import time
from collections import Counter
from collections.abc import Iterator
from typing import Any

import pytest
from websockets.exceptions import ConnectionClosed

from fastcore_services.realtime.data.pending_commands import CONCURRENT_MAX, WINDOW
from tests.realtime.support.process import ALLOWED, Client, RealtimeProcess
from tests.realtime.support.tokens import ENVIRONMENT, TOKENS, signed
from tests.realtime.support.webhook_backend import WebhookBackend
from tests.realtime.support.wire_client import WireClient
from tests.support.waiting import SECONDS, eventually

CHANNELS_MAX = 40


@pytest.fixture(scope="module")
def backend() -> Iterator[WebhookBackend]:
    running = WebhookBackend()
    yield running
    running.close()


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory, backend: WebhookBackend) -> Iterator[RealtimeProcess]:
    directory = tmp_path_factory.mktemp("realtime")
    (directory / "secret").write_text("the-shared-secret\n")
    settings = f"""{TOKENS}
webhooks:
  secret: ${{file:{directory}/secret}}
  max_concurrent: 12
  connect:
    url: {backend.url}/connect
    timeout: 4500ms
    headers: [cookie, X-Forwarded-For, x_real_ip, X-Static]
    static_headers: {{x-static: the-static-value}}
  refresh: {{url: '{backend.url}/refresh', timeout: 1m}}
  sub_refresh: {{url: '{backend.url}/sub_refresh', timeout: 1m}}
  subscribe: {{url: '{backend.url}/subscribe', timeout: 4500ms, binary_encoding: true}}
  publish: {{url: '{backend.url}/publish', timeout: 4500ms}}
  rpc: {{url: '{backend.url}/rpc', timeout: 1m}}
limits: {{channels: {CHANNELS_MAX}}}
channels: {{{ALLOWED}}}
namespaces:
  hooked: {{{ALLOWED}, subscribe_webhook: true, sub_refresh_webhook: true}}
  checked: {{allow_subscribe_for_client: true, history_size: 9, history_ttl: 1m, publish_webhook: true}}
"""
    running = RealtimeProcess(directory, settings, workers=1, environment=ENVIRONMENT)
    yield running
    running.stop()


@pytest.fixture(scope="module")
def binary_server(tmp_path_factory: pytest.TempPathFactory, backend: WebhookBackend) -> Iterator[RealtimeProcess]:
    settings = f"""anonymous: true
webhooks:
  publish: {{url: '{backend.url}/publish', timeout: 4500ms, binary_encoding: true}}
  rpc: {{url: '{backend.url}/rpc', timeout: 1m, binary_encoding: true}}
channels: {{allow_subscribe_for_client: true, allow_subscribe_for_anonymous: true, publish_webhook: true}}
"""
    running = RealtimeProcess(tmp_path_factory.mktemp("realtime"), settings, workers=1)
    yield running
    running.stop()


@pytest.fixture(autouse=True)
def reset_backend(backend: WebhookBackend) -> None:
    backend.requests.clear()
    backend.responses = {path: {"result": {}} for path in ("/subscribe", "/publish", "/rpc")}
    backend.responses["/connect"] = {"result": {"user": "ann", "meta": {"plan": "free"}}}


@pytest.fixture
def gate() -> Iterator[threading.Event]:
    event = threading.Event()
    yield event
    event.set()


def send(client: Client, *commands: tuple[str, dict[str, Any]]) -> None:
    """Send commands in one frame. Their IDs start at 100."""
    client.socket.send("\n".join(json.dumps({"id": n, kind: body}) for n, (kind, body) in enumerate(commands, 100)))


def calls(backend: WebhookBackend, path: str) -> list[Any]:
    return [payload for called, payload, _ in backend.requests if called == path]


def test_client_cannot_forge_the_secret_its_address_or_a_static_header(
    server: RealtimeProcess, backend: WebhookBackend
) -> None:
    forged = dict.fromkeys(("X-Webhook-Secret", "X-Forwarded-For", "X-Real-IP", "X-Static"), "10.0.0.1")
    with Client(server.url, {}, additional_headers={**forged, "Cookie": "a=1"}) as client:
        client.command("rpc")
    (_, _, received), (_, _, later) = backend.requests
    assert "10.0.0.1" not in received.values()
    assert received["X-Real-Ip"] == received["X-Forwarded-For"] == "127.0.0.1"
    assert received["X-Static"] == "the-static-value"
    assert received["X-Webhook-Secret"] == later["X-Webhook-Secret"] == "the-shared-secret"
    assert received["Cookie"] == later["Cookie"] == "a=1"
    shown = json.dumps(server.get("/config"))
    assert "the-shared-secret" not in shown and "the-static-value" not in shown


def test_publish_webhook_accepts_changes_or_refuses_a_publication(
    server: RealtimeProcess, backend: WebhookBackend
) -> None:
    with server.connect() as client:
        client.subscribe("checked:a")

        def publish(response: Any, channel: str = "checked:a") -> Any:
            backend.responses["/publish"] = response
            return client.command("publish", channel=channel, data="sent").get("error", {}).get("code")

        assert publish({"error": {"code": 1000, "message": "no"}}) == 1000
        assert publish(403) == 103
        assert publish({"result": {"skip_history": "yes"}}) == 100
        assert publish({"result": {}}, "$checked:a") == 103
        assert publish({"result": {"data": None, "tags": None}}) is None
        assert publish({"result": {"data": "changed", "skip_history": True, "tags": {"a": "b"}}}) is None
        for _ in range(2):
            assert publish({"result": {"b64data": "WzFd", "idempotency_key": "once"}}) is None
        assert publish({"result": {"data": "new", "version": 2}}) is None
        assert publish({"result": {"data": "old", "version": 1}}) is None
        assert publish({"result": {"data": "last"}}) is None
        received = [client.push()["pub"] for _ in range(5)]
        assert [(pub["data"], pub.get("offset")) for pub in received] == [
            *(("sent", 1), ("changed", None), ([1], 2), ("new", 3), ("last", 4))
        ]
        assert (received[1]["tags"], received[1]["info"]["user"]) == ({"a": "b"}, "ann")
        assert calls(backend, "/publish")[0] == {
            "client": client.connect_result["client"],
            "transport": "websocket",
            "protocol": "json",
            "encoding": "json",
            "user": "ann",
            "channel": "checked:a",
            "data": "sent",
            "meta": {"plan": "free"},
        }


def test_rpc_webhook_returns_data_or_an_error(server: RealtimeProcess, backend: WebhookBackend) -> None:
    with server.connect() as client:
        assert client.command("rpc", method="nothing")["rpc"] == {}
        backend.responses["/rpc"] = lambda request: {"result": {"data": [request["method"], request["data"]]}}
        assert client.command("rpc", method="echo", data=0)["rpc"] == {"data": ["echo", 0]}
        backend.responses["/rpc"] = {"error": {"code": 404, "message": "what?"}}
        assert client.command("rpc", method="other")["error"] == {"code": 404, "message": "what?"}


def test_lone_surrogate_in_a_webhook_result_is_replaced(server: RealtimeProcess, backend: WebhookBackend) -> None:
    """The error for an invalid result is temporary, so a user whose name was cut inside an emoji would loop."""
    backend.responses["/connect"] = {"result": {"user": "ann", "data": "Ann \ud83d"}}
    with server.connect() as client:
        assert client.connect_result["data"] == "Ann \ufffd"


def test_binary_encoding_sends_the_payload_as_base64(server: RealtimeProcess, backend: WebhookBackend) -> None:
    with server.connect() as client:
        client.subscribe("hooked:a", data=[1])
    (request,) = calls(backend, "/subscribe")
    assert (request["encoding"], base64.b64decode(request["b64data"]), request.get("data")) == ("binary", b"[1]", None)


@pytest.mark.parametrize("transport", ["websocket", "http_stream"])
def test_payload_that_is_not_json_passes_through_webhooks_with_binary_encoding(
    binary_server: RealtimeProcess, backend: WebhookBackend, transport: str
) -> None:
    def reverse(request: Any) -> Any:
        return {"result": {"b64data": base64.b64encode(base64.b64decode(request["b64data"])[::-1]).decode()}}

    backend.responses |= {"/rpc": reverse, "/publish": reverse}
    with contextlib.closing(WireClient(binary_server.port, f"{transport}/protobuf")) as client:
        client.command("subscribe", channel="binary")
        assert client.command("rpc", data=b"\xff\x00")["rpc"]["data"] == b"\x00\xff"
        client.command("publish", channel="binary", data=b"\xfe\x01")
        assert client.push()["pub"]["data"] == b"\x01\xfe"
    assert {(request["transport"], request["protocol"]) for _, request, _ in backend.requests} == {
        (transport, "protobuf")
    }


@pytest.mark.parametrize(("kind", "fields"), [("publish", {"channel": "checked:binary"}), ("rpc", {})])
def test_payload_that_is_not_json_is_refused_without_binary_encoding(
    server: RealtimeProcess, backend: WebhookBackend, kind: str, fields: dict[str, str]
) -> None:
    with contextlib.closing(WireClient(server.port, "websocket/protobuf")) as protobuf, server.connect() as client:
        for reply in (
            protobuf.command(kind, data=b"<script>", **fields),
            client.command(kind, data="PHNjcmlwdD4=", binary=True, **fields),
        ):
            assert reply["error"]["code"] == 107
            assert f"webhooks.{kind}.binary_encoding" in reply["error"]["message"]
        assert not calls(backend, f"/{kind}")
        assert "error" not in protobuf.command(kind, data=b"[1]", **fields)


def test_subscriptions_of_one_frame_are_authorized_concurrently_up_to_the_channel_limit(
    server: RealtimeProcess, backend: WebhookBackend
) -> None:
    together = threading.Barrier(CONCURRENT_MAX)
    backend.responses["/subscribe"] = lambda request: (together.wait(SECONDS), {"result": {}})[1]
    with server.connect() as client:
        replies = {}
        send(client, *(("subscribe", {"channel": f"hooked:{n}"}) for n in range(CHANNELS_MAX + 2)))
        for _ in range(CHANNELS_MAX + 2):
            reply = client._line()
            replies[reply["id"]] = reply.get("error", {}).get("code")
    assert [replies[key] for key in sorted(replies)] == [None] * CHANNELS_MAX + [106] * 2
    assert len(calls(backend, "/subscribe")) == CHANNELS_MAX


def test_commands_wait_for_an_earlier_subscribe_only_if_they_depend_on_it(
    server: RealtimeProcess, backend: WebhookBackend, gate: threading.Event
) -> None:
    backend.responses["/subscribe"] = lambda request: (gate.wait(SECONDS), {"result": {}})[1]
    slow = {"channel": "hooked:ordered"}
    with server.connect() as client:
        send(
            client,
            *(("subscribe", slow), ("subscribe", slow), ("publish", {**slow, "data": 1}), ("unsubscribe", slow)),
            *(("rpc", {}), ("presence", {"channel": "independent"})),
        )
        assert client._line()["id"] == 105
        gate.set()
        replies: list[Any] = []
        while len(replies) < 5:
            line = client._line()
            assert replies or "id" in line, "a push preceded the subscribe reply"
            replies += [(line["id"], line.get("error", {}).get("code"))] if "id" in line else []
        assert replies == [(100, None), (101, 105), (102, None), (103, None), (104, None)]
        assert server.api("channels", pattern="hooked:ordered")["channels"] == {}


def test_calls_of_a_client_reach_the_application_one_at_a_time_and_in_order(
    server: RealtimeProcess, backend: WebhookBackend
) -> None:
    steps: list[int] = []

    def handle(request: Any) -> Any:
        number = request["data"] if "data" in request else int(base64.b64decode(request["b64data"]))
        steps.append(number)
        threading.Event().wait(0.02)  # A concurrent call would begin in this time.
        steps.append(number)
        return {"result": {}}

    backend.responses |= dict.fromkeys(("/rpc", "/publish", "/subscribe"), handle)
    kinds = ["rpc", "rpc", "rpc", "publish", "rpc", "subscribe", "publish", "subscribe", "rpc"]
    namespaces = {"rpc": "", "publish": "checked", "subscribe": "hooked"}
    with server.connect() as client:
        send(client, *((kind, {"channel": f"{namespaces[kind]}:{n}", "data": n}) for n, kind in enumerate(kinds)))
        assert [client._line()["id"] for _ in kinds] == list(range(100, 100 + len(kinds)))
    assert steps == sorted(2 * list(range(len(kinds))))


def test_rpcs_that_wait_for_an_earlier_one_survive_the_clients_close(
    server: RealtimeProcess, backend: WebhookBackend, gate: threading.Event
) -> None:
    backend.responses["/rpc"] = lambda request: (gate.wait(SECONDS), {"result": {}})[1]
    with server.connect() as client:
        send(client, *(("rpc", {"data": n}) for n in range(20)))
        client.socket.socket.sendall(b"\x88\x80\0\0\0\0")  # A Close frame. `close` would wait for the response.
        eventually(lambda: calls(backend, "/rpc"), "the webhook has been called")
        gate.set()
        eventually(lambda: len(calls(backend, "/rpc")) == 20, "all calls have been made")
    assert [request["data"] for request in calls(backend, "/rpc")] == list(range(20))


def test_publications_of_a_client_stay_in_order_across_channels_and_beyond_the_window(
    server: RealtimeProcess, backend: WebhookBackend
) -> None:
    count = WINDOW + 20
    with server.connect() as reader, server.connect() as writer:
        channels = ["checked:order", "order"]
        for channel in channels:
            reader.subscribe(channel)
        send(writer, *(("publish", {"channel": channels[n % 2], "data": n}) for n in range(count)))
        assert [writer._line()["id"] for _ in range(count)] == list(range(100, 100 + count))
        received = [reader.push()["pub"]["data"] for _ in range(count)]
        assert [n for n in received if n % 2] == list(range(1, count, 2))
        assert [n for n in received if not n % 2] == list(range(0, count, 2))
        assert "rpc" in writer.command("rpc")  # The server reads from the socket again.


def test_publications_that_wait_for_the_webhook_survive_the_clients_close(
    server: RealtimeProcess, backend: WebhookBackend, gate: threading.Event
) -> None:
    backend.responses["/publish"] = lambda request: (gate.wait(SECONDS), {"result": {}})[1]
    with server.connect() as reader, server.connect() as writer:
        reader.subscribe("checked:parting")
        send(writer, *(("publish", {"channel": "checked:parting", "data": n}) for n in range(3)))
        writer.socket.socket.sendall(b"\x88\x80\0\0\0\0")  # A Close frame. `close` would wait for the response.
        eventually(lambda: calls(backend, "/publish"), "the webhook has been called")
        gate.set()
        assert [reader.push()["pub"]["data"] for _ in range(3)] == [0, 1, 2]


def test_stalled_rpcs_delay_neither_reads_nor_other_users(
    server: RealtimeProcess, backend: WebhookBackend, gate: threading.Event
) -> None:
    backend.responses["/rpc"] = lambda request: (request["user"] == "ann" and gate.wait(SECONDS), {"result": {}})[1]
    with contextlib.ExitStack() as stack:
        greedy = [stack.enter_context(server.connect()) for _ in range(12)]
        for client in greedy:
            send(client, ("rpc", {}))
        eventually(lambda: len(calls(backend, "/rpc")) == 9, "the user has three quarters of the permits")
        assert "presence" in greedy[0].command("presence", channel="meanwhile")
        backend.responses["/connect"] = {"result": {"user": "bob"}}
        with server.connect() as other:
            assert "rpc" in other.command("rpc")
        assert len(calls(backend, "/rpc")) == 10
        gate.set()
        assert all("rpc" in client._line() for client in greedy)


def test_publication_to_a_private_channel_that_the_webhook_accepts_survives_a_disconnect(
    server: RealtimeProcess, backend: WebhookBackend, gate: threading.Event
) -> None:
    backend.responses["/connect"] = {"result": {"user": "ann", "channels": ["$checked:parting"]}}
    backend.responses["/publish"] = lambda request: (gate.wait(SECONDS), {"result": {}})[1]
    with server.connect() as reader:
        with server.connect() as writer:
            send(writer, ("publish", {"channel": "$checked:parting", "data": 1}))
            eventually(lambda: calls(backend, "/publish"), "the webhook has been called")
        eventually(lambda: server.api("channels", pattern="$*")["channels"]["$checked:parting"]["num_clients"] == 1)
        gate.set()
        assert reader.push()["pub"]["data"] == 1


@pytest.mark.parametrize(("kind", "fields"), [("refresh", {}), ("sub_refresh", {"channel": "hooked:kept"})])
def test_client_cannot_escape_a_refresh_webhook_with_a_token(
    server: RealtimeProcess, kind: str, fields: dict[str, str]
) -> None:
    with server.connect() as client:
        client.subscribe("hooked:kept")
        with pytest.raises(ConnectionClosed) as closed:
            client.command(kind, token=signed(sub="ann", **fields), **fields)
    assert closed.value.rcvd is not None and closed.value.rcvd.code == 3501


def test_outcomes_of_webhook_calls_are_counted(server: RealtimeProcess, backend: WebhookBackend) -> None:
    def counts() -> Counter[str]:
        pattern = r'backend_calls_total{name="publish",outcome="(\w+)"} (\d+)'
        return Counter({outcome: int(count) for outcome, count in re.findall(pattern, server.get("/metrics"))})

    before = counts()
    with server.connect() as client:
        responses: list[Any] = [{"result": {}}, 403, {"error": {"code": 1000}}, 500, b"[]", {}]
        for response in responses:
            backend.responses["/publish"] = response
            client.command("publish", channel="checked:counted", data=1)
    assert counts() - before == {"succeeded": 1, "refused": 2, "failed": 3}


def test_repeated_backend_failures_are_logged_once(server: RealtimeProcess, backend: WebhookBackend) -> None:
    backend.responses["/rpc"] = 502
    with server.connect() as client:
        assert {reply["error"]["code"] for reply in client.pipeline(CONCURRENT_MAX, "rpc")} == {100}
        backend.responses["/rpc"] = b"[]"
        client.command("rpc")
    eventually(lambda: "/rpc failed: ValidationError" in server.log_text(), "the last failure has been logged")
    assert server.log_text().count("/rpc failed: OSError: the response has status 502") == 1


@pytest.mark.full
def test_refresh_webhooks_extend_access_through_an_outage_and_then_end_it(
    server: RealtimeProcess, backend: WebhookBackend
) -> None:
    def soon(**fields: Any) -> Any:
        return lambda request: {"result": {"expire_at": int(time.time()) + 3, **fields}}

    backend.responses |= {"/connect": soon(user="ann"), "/subscribe": soon(), "/refresh": 503, "/sub_refresh": 503}
    with Client(server.url, {}, additional_headers={"Cookie": "a=1"}) as client:
        client.subscribe("hooked:expiring")
        eventually(lambda: calls(backend, "/refresh") and calls(backend, "/sub_refresh"), "both have been called")
        backend.responses |= {"/refresh": soon(info="renewed", meta=7), "/sub_refresh": soon(info="again")}

        def infos() -> Any:
            (entry,) = server.api("presence", channel="hooked:expiring")["presence"].values()
            return entry.get("conn_info"), entry.get("chan_info")

        eventually(lambda: infos() == ("renewed", "again"), "both have been extended")
        backend.responses["/sub_refresh"] = {"result": {"expired": True}}
        assert client.push()["unsubscribe"]["code"] == 2501
        backend.responses["/refresh"] = 401
        with pytest.raises(ConnectionClosed) as closed:
            client.push()
        assert closed.value.rcvd is not None and closed.value.rcvd.code == 3005
    _, request, headers = [request for request in backend.requests if request[0] == "/refresh"][-1]
    assert (request["user"], request["meta"], headers["Cookie"]) == ("ann", 7, "a=1")
