"""The connect and subscribe webhooks."""

import contextlib
import json
import time
from collections.abc import Iterator
from typing import Any

import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from tests.realtime.support.npm_clients import NpmClients
from tests.realtime.support.process import ALLOWED, Client, RealtimeProcess
from tests.realtime.support.tokens import ENVIRONMENT, TOKENS, signed
from tests.realtime.support.webhook_backend import WebhookBackend
from tests.support.waiting import SECONDS, eventually


@pytest.fixture(scope="module")
def webhooks() -> Iterator[WebhookBackend]:
    running = WebhookBackend()
    yield running
    running.close()


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory, webhooks: WebhookBackend) -> Iterator[RealtimeProcess]:
    settings = f"""{TOKENS}\
anonymous: true
webhooks:
  connect: {{url: '{webhooks.url}/connect', timeout: 1500ms, headers: [Cookie, X-Trace]}}
  subscribe: {{url: '{webhooks.url}/subscribe', timeout: 1500ms, headers: X-Trace}}
  publish: '{webhooks.url}/publish'
  rpc: '{webhooks.url}/rpc'
  max_concurrent: 2
channels: {{{ALLOWED}}}
namespaces:
  hooked: {{{ALLOWED}, subscribe_webhook: true, allow_user_limited_channels: true}}
  checked: {{allow_subscribe_for_client: true, publish_webhook: true}}
"""
    running = RealtimeProcess(tmp_path_factory.mktemp("realtime"), settings, workers=1, environment=ENVIRONMENT)
    yield running
    running.stop()


@pytest.fixture(autouse=True)
def reset_webhooks(webhooks: WebhookBackend) -> None:
    webhooks.requests.clear()
    webhooks.responses = {"/connect": {"result": {"user": "ann"}}, "/subscribe": {"result": {}}}


def refusal(server: RealtimeProcess) -> Any:
    """The error or close code that `connect` gets."""
    with connect(server.url) as ws:
        ws.send('{"id":1,"connect":{}}')
        try:
            return json.loads(ws.recv(SECONDS))["error"]
        except ConnectionClosed as closed:
            assert closed.rcvd is not None
            return closed.rcvd.code, closed.rcvd.reason


def test_connect_webhook_receives_client_data_and_sets_identity(
    server: RealtimeProcess, webhooks: WebhookBackend
) -> None:
    webhooks.responses["/connect"] = {
        "result": {
            "user": "ann",
            "info": {"name": "Ann"},
            "data": {"hello": 1},
            "channels": ["news"],
            "subs": {"hooked:given": {"data": 2}},
            "expire_at": int(time.time()) + 100,
        }
    }
    headers = {"Cookie": "session=1", "X-Trace": "t", "X-Secret": "s"}
    with Client(server.url, {"data": {"from": "test"}, "name": "me"}, additional_headers=headers) as client:
        hello = client.connect_result
        assert hello["data"] == {"hello": 1}
        assert set(hello["subs"]) == {"news", "hooked:given"}
        assert hello["subs"]["hooked:given"]["data"] == 2
        assert "expires" not in hello  # The client has no token to refresh.
        ((path, payload, received),) = webhooks.requests
        assert path == "/connect"
        assert payload == {
            "client": hello["client"],
            "transport": "websocket",
            "protocol": "json",
            "encoding": "json",
            "name": "me",
            "data": {"from": "test"},
        }
        assert (received["Cookie"], received["X-Trace"], received.get("X-Secret")) == ("session=1", "t", None)
        (present,) = client.command("presence", channel="news")["presence"]["presence"].values()
        assert present == {"user": "ann", "client": hello["client"], "conn_info": {"name": "Ann"}}


def test_empty_user_is_an_anonymous_connection(server: RealtimeProcess, webhooks: WebhookBackend) -> None:
    webhooks.responses["/connect"] = {"result": {"user": ""}}
    with server.connect() as client:
        assert client.connect_result["client"]


def test_connect_webhook_is_skipped_for_client_with_token(server: RealtimeProcess, webhooks: WebhookBackend) -> None:
    with server.connect(token=signed(sub="bob")):
        assert not webhooks.requests


def test_subscribe_webhook_grants_rejects_or_disconnects(server: RealtimeProcess, webhooks: WebhookBackend) -> None:
    headers = {"Cookie": "session=1", "X-Trace": "t"}
    webhooks.responses["/connect"] = {"result": {"user": "ann", "meta": {"plan": "free"}}}
    with Client(server.url, {}, additional_headers=headers) as client:
        webhooks.responses["/subscribe"] = {
            "result": {"info": {"role": "guest"}, "data": [1], "expire_at": int(time.time()) + 9}
        }
        assert client.subscribe("hooked:x", data={"why": "because"})["data"] == [1]
        _, payload, received = webhooks.requests[-1]
        assert (payload["user"], payload["channel"], payload["data"]) == ("ann", "hooked:x", {"why": "because"})
        assert payload["meta"] == {"plan": "free"}
        assert (received["X-Trace"], received.get("Cookie")) == ("t", None)
        (present,) = client.command("presence", channel="hooked:x")["presence"]["presence"].values()
        assert present["chan_info"] == {"role": "guest"}
        webhooks.responses["/subscribe"] = {"error": {"code": 1000, "message": "not today"}}
        assert client.command("subscribe", channel="hooked:y")["error"] == {"code": 1000, "message": "not today"}
        webhooks.requests.clear()
        assert client.command("subscribe", channel="hooked:room#bob")["error"]["code"] == 103
        assert client.command("subscribe", channel="$hooked:x")["error"]["code"] == 103
        client.subscribe("plain")
        assert not webhooks.requests
        webhooks.responses["/subscribe"] = {"disconnect": {"code": 4501, "reason": "enough"}}
        with pytest.raises(ConnectionClosed) as closed:
            client.command("subscribe", channel="hooked:y")
        assert closed.value.rcvd is not None
        assert closed.value.rcvd.code == 4501


def test_temporary_disconnect_of_a_new_client_is_delayed_but_ends_its_subscriptions_at_once(
    server: RealtimeProcess, webhooks: WebhookBackend
) -> None:
    """A successful connect resets a client's back-off, which is only 0.1 s in centrifuge-python."""
    webhooks.responses["/subscribe"] = {"disconnect": {"code": 4000, "reason": "later"}}
    began = time.monotonic()
    with server.connect() as client, pytest.raises(ConnectionClosed) as closed:
        client.subscribe("delayed")
        client.socket.send('{"id":9,"subscribe":{"channel":"hooked:a"}}')
        eventually(lambda: not server.api("channels", pattern="delayed")["channels"], "the session has ended")
        server.api("publish", channel="delayed", data=1)
        client._line()
    assert closed.value.rcvd is not None and closed.value.rcvd.code == 4000
    assert time.monotonic() - began > 0.9


@pytest.mark.parametrize(
    ("data", "received"),
    [
        (b"[0.12345678901234567890123,1e400,1.50]", "[0.12345678901234567890123,1e400,1.50]"),
        (b"[1,\n2]", "[1, 2]"),
        (rb'"\ud83d"', r'"\ufffd"'),
    ],
)
def test_data_of_a_result_reaches_the_client_as_the_webhook_wrote_it(
    server: RealtimeProcess, webhooks: WebhookBackend, data: bytes, received: str
) -> None:
    response = b'{"result":{"user":"ann","data":%s}}' % data
    webhooks.responses = dict.fromkeys(("/connect", "/subscribe", "/publish", "/rpc"), response)
    with connect(server.url) as ws:
        for command in ({"connect": {}}, {"subscribe": {"channel": "hooked:x"}}, {"rpc": {"method": "m"}}):
            ws.send(json.dumps({"id": 1, **command}))
            assert f'"data":{received}' in str(ws.recv(SECONDS))
        ws.send('{"id":1,"subscribe":{"channel":"checked:x"}}')
        ws.recv(SECONDS)
        ws.send('{"id":1,"publish":{"channel":"checked:x","data":1}}')
        while '"pub"' not in (message := str(ws.recv(SECONDS))):
            pass
        assert f'"data":{received}' in message


def test_info_meta_and_subs_of_a_result_keep_their_numbers(server: RealtimeProcess, webhooks: WebhookBackend) -> None:
    numbers = "[0.12345678901234567890123,123456789012345678901234567890,1.50]"
    fields = f'"info":{numbers},"meta":{numbers},"data":{numbers}'
    webhooks.responses = {
        "/connect": f'{{"result":{{"user":"ann",{fields},"subs":{{"exact":{{{fields}}}}}}}}}'.encode(),
        "/subscribe": f'{{"result":{{"info":{numbers}}}}}'.encode(),
    }
    with connect(server.url) as ws:

        def reply(**command: Any) -> str:
            ws.send(json.dumps({"id": 1, **command}))
            while '"id":1' not in (message := str(ws.recv(SECONDS))):
                pass
            return message

        assert reply(connect={}).count(f'"data":{numbers}') == 2
        reply(subscribe={"channel": "hooked:exact"})
        for channel in ("exact", "hooked:exact"):
            assert f'"conn_info":{numbers},"chan_info":{numbers}' in reply(presence={"channel": channel})
    assert f'"meta":{numbers}'.encode() in webhooks.last_body


TEMPORARY = {"code": 100, "message": "internal server error", "temporary": True}
RESPONSES: dict[str, tuple[Any, Any]] = {
    "an error": ({"error": {"code": 401, "message": "who?"}}, {"code": 401, "message": "who?"}),
    "a temporary error": (
        {"error": {"code": 500, "message": "busy", "temporary": True}},
        {"code": 500, "message": "busy", "temporary": True},
    ),
    "a disconnect": ({"disconnect": {"code": 4000, "reason": "bye"}}, (4000, "bye")),
    "an error with null fields": (
        {"error": {"code": 401, "message": None, "temporary": None}},
        {"code": 401, "message": ""},
    ),
    "a disconnect with a null reason": ({"disconnect": {"code": 4500, "reason": None}}, (4500, "")),
    "invalid disconnect code": ({"disconnect": {"code": 1}}, (3503, "force disconnect")),
    "expired result": ({"result": {"user": "ann", "expire_at": 1}}, {"code": 110, "message": "expired"}),
    "a status of 500": (b"", TEMPORARY),
    "a status of 401": (401, {"code": 101, "message": "unauthorized"}),
    "a status of 403": (403, {"code": 103, "message": "permission denied"}),
    "a status of 404": (404, TEMPORARY),
    "a redirect": (307, TEMPORARY),
    "unsupported field": ({"result": {"user": "ann", "server_tags_filter": {"key": "a"}}}, TEMPORARY),
    "unsupported field in subs": (
        {"result": {"user": "ann", "subs": {"a": {"Server_Tags_Filter": {"key": "a"}}}}},
        TEMPORARY,
    ),
    "invalid JSON": (b"<html>", TEMPORARY),
    "a list": (b"[]", TEMPORARY),
    "invalid UTF-8": (b'{"result":{"user":"\xff"}}', TEMPORARY),
    "invalid UTF-8 in data": (b'{"result":{"user":"ann","data":"\xff"}}', TEMPORARY),
    "a user that is a number": ({"result": {"user": 1}}, TEMPORARY),
    "info is not JSON": ({"result": {"user": "ann", "b64info": "aGVsbG8="}}, TEMPORARY),
    "malformed channels": ({"result": {"user": "ann", "channels": {"a": 1}}}, TEMPORARY),
    "malformed subs": ({"result": {"user": "ann", "subs": {"a": 1}}}, TEMPORARY),
    "oversized body": (b" " * 2_000_000 + b"{}", TEMPORARY),
}


@pytest.mark.parametrize("name", RESPONSES)
def test_negative_or_invalid_webhook_response_rejects_connect(
    server: RealtimeProcess, webhooks: WebhookBackend, name: str
) -> None:
    webhooks.responses["/connect"], expected = RESPONSES[name]
    assert refusal(server) == expected


class TestStalledWebhook:
    """The webhook backend stalls. The server allows two concurrent calls and queues two more."""

    @pytest.fixture(autouse=True)
    def _stall(self, webhooks: WebhookBackend) -> Iterator[None]:
        webhooks.released.clear()
        yield
        webhooks.released.set()

    def test_webhook_timeout_is_a_temporary_error(self, server: RealtimeProcess) -> None:
        begin = time.monotonic()
        assert refusal(server) == TEMPORARY
        assert 1.5 <= time.monotonic() - begin < 5

    def test_call_that_cannot_start_in_time_returns_too_many_requests_error(
        self, server: RealtimeProcess, webhooks: WebhookBackend
    ) -> None:
        with contextlib.ExitStack() as stack:
            sockets = [stack.enter_context(connect(server.url)) for _ in range(7)]
            for ws in sockets:
                ws.send('{"id":1,"connect":{}}')
            codes = {json.loads(ws.recv(SECONDS))["error"]["code"] for ws in sockets}
        assert codes == {100, 111}  # Only two calls are made at a time, and each takes its whole timeout.

    def test_no_call_is_made_for_a_client_that_left_while_it_waited(
        self, server: RealtimeProcess, webhooks: WebhookBackend
    ) -> None:
        with contextlib.ExitStack() as stack:
            sockets = [stack.enter_context(connect(server.url)) for _ in range(3)]
            for ws in sockets[:2]:
                ws.send('{"id":1,"connect":{}}')
            eventually(lambda: len(webhooks.requests) == 2, "all permits are taken")
            sockets[2].send('{"id":1,"connect":{"name":"impatient"}}')
            sockets[2].close()
            webhooks.released.set()
            eventually(lambda: 'outcome="abandoned"' in server.get("/metrics"), "the call has been dropped")
        assert "impatient" not in str(webhooks.requests)

    def test_client_that_disconnects_during_webhook_is_not_registered(
        self, server: RealtimeProcess, webhooks: WebhookBackend
    ) -> None:
        webhooks.responses["/connect"] = {"result": {"user": "ann", "channels": ["impatient"]}}
        with connect(server.url) as ws:
            ws.send('{"id":1,"connect":{}}')
            eventually(lambda: webhooks.requests, "the webhook has been called")
            ws.socket.close()
        webhooks.released.set()
        with server.connect(token=signed(sub="bob")):
            eventually(lambda: server.api("info")["nodes"][0]["num_clients"] == 1, "only one client is connected")
            # A socket is not read during the call, so the server may learn of the close just after the reply.
            eventually(
                lambda: not server.api("presence_stats", channel="impatient")["num_clients"], "nobody is present"
            )

    @pytest.mark.parametrize("revoked", ["hooked:slow", ""])
    def test_unsubscribe_through_the_server_api_fails_a_subscription_that_is_being_authorized(
        self, server: RealtimeProcess, webhooks: WebhookBackend, revoked: str
    ) -> None:
        with server.connect(token=signed(sub="eve")) as client:
            client.socket.send('{"id":9,"subscribe":{"channel":"hooked:slow"}}')
            eventually(lambda: webhooks.requests, "the webhook has been called")
            server.api("unsubscribe", user="eve", channel=revoked)
            server.api("subscribe", user="eve", channel="given")
            assert client.push()["channel"] == "given"
            webhooks.released.set()
            assert client._line() == {"id": 9, "error": {"code": 103, "message": "permission denied"}}
            assert server.api("channels", pattern="hooked:slow")["channels"] == {}


def test_token_cannot_extend_what_the_connect_webhook_has_granted(
    server: RealtimeProcess, webhooks: WebhookBackend
) -> None:
    granted = {"user": "ann", "channels": ["$staff"], "expire_at": int(time.time()) + 60}
    webhooks.responses["/connect"] = {"result": granted}
    with server.connect() as client, pytest.raises(ConnectionClosed) as closed:
        client.command("refresh", token=signed(sub="ann"))
    assert closed.value.rcvd is not None and closed.value.rcvd.code == 3501


def test_connect_webhook_is_called_again_after_connection_expires(
    server: RealtimeProcess, webhooks: WebhookBackend
) -> None:
    npm = NpmClients()
    webhooks.responses["/connect"] = {"result": {"user": "ann", "expire_at": int(time.time()) + 60}}
    client = npm.client(server.url, data={"cookie": "none"})
    client.subscribe("hooked:x")
    server.api("refresh", user="ann", expire_at=int(time.time()) - 30)
    webhooks.responses["/connect"] = {"result": {"user": "bob"}}
    assert client.wait("connecting", lambda event: event["code"])["code"] == 3005
    client.wait("connected")
    assert [path for path, _, _ in webhooks.requests].count("/connect") == 2
    npm.close()
