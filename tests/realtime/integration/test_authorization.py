"""Access control fails closed: token kinds, expiry, channel permissions, the API key and the handshake."""

import contextlib
import http.client
import json
import socket
import time
import uuid
from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from tests.realtime.support.process import ALLOWED, Client, RealtimeProcess
from tests.realtime.support.raw_websocket import CLOSE, TEXT, frame
from tests.realtime.support.tokens import ENVIRONMENT, TOKENS, signed
from tests.realtime.support.webhook_backend import WebhookBackend
from tests.support.http1 import Wire
from tests.support.waiting import SECONDS

HANDSHAKE = {
    "Connection": "Upgrade",
    "Upgrade": "websocket",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==",
}


@pytest.fixture(scope="module")
def webhooks() -> Iterator[WebhookBackend]:
    with contextlib.closing(WebhookBackend()) as running:
        yield running


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory, webhooks: WebhookBackend) -> Iterator[RealtimeProcess]:
    directory = tmp_path_factory.mktemp("realtime")
    hooks = ", ".join(f"{kind}: {{url: '{webhooks.url}/{kind}', timeout: 4s}}" for kind in ("connect", "subscribe"))
    settings = f"""{TOKENS}\
user_channels: personal
webhooks: {{{hooks}, collab: {{url: '{webhooks.url}/collab', timeout: 4s}}}}
collab: {{directory: {directory}/documents}}
channels: {{{ALLOWED}, allow_user_limited_channels: true}}
namespaces:
  hooked: {{subscribe_webhook: true}}
  hidden: {{presence: true, join_leave: true, allow_subscribe_for_client: true}}
"""
    running = RealtimeProcess(directory, settings, workers=1, environment=ENVIRONMENT)
    yield running
    running.stop()


@pytest.fixture(autouse=True)
def _allow_everything(webhooks: WebhookBackend) -> None:
    webhooks.responses = {
        "/connect": {"result": {"user": "ann"}},
        "/subscribe": {"result": {}},
        "/collab": {"result": {"access": "write"}},
    }


def close_code(closed: ConnectionClosed) -> int:
    assert closed.rcvd is not None
    return closed.rcvd.code


def outcome(client: Client, kind: str, **request: Any) -> int:
    """Return the command's error code, the close code that it causes, or 0 for success."""
    try:
        return int(client.command(kind, **request).get("error", {"code": 0})["code"])
    except ConnectionClosed as closed:
        return close_code(closed)


def connect_outcome(server: RealtimeProcess, **request: Any) -> int:
    with connect(server.url) as ws:
        ws.send(json.dumps({"id": 1, "connect": request}))
        try:
            return int(json.loads(ws.recv(SECONDS)).get("error", {"code": 0})["code"])
        except ConnectionClosed as closed:
            return close_code(closed)


@contextlib.contextmanager
def editor(server: RealtimeProcess, token: str = "") -> Iterator[Any]:
    with connect(f"ws://127.0.0.1:{server.port}/collab/plans?token={token}") as ws:
        yield ws


def editor_outcome(ws: Any) -> int:
    """Request the document. Return 0 if it arrives, and the close code otherwise."""
    with contextlib.suppress(ConnectionClosed):
        ws.send(b"\0\0\1\0")
    try:
        while not ws.recv(SECONDS).startswith(b"\0\1"):
            pass
    except ConnectionClosed as closed:
        return close_code(closed)
    return 0


def token_outcome(server: RealtimeProcess, command: str, token: str) -> int:
    """Present `token` in `command` as the user ann, for the channel $news where the command names one."""
    if command == "connect":
        return connect_outcome(server, token=token)
    if command == "collab":
        with editor(server, token) as ws:
            return editor_outcome(ws)
    with server.connect(token=signed(sub="ann")) as client:
        if command == "sub_refresh":
            client.subscribe("$news", token=signed(sub="ann", channel="$news"))
        return outcome(client, command, channel="$news", token=token)


CONNECTION_COMMANDS = ("connect", "refresh", "collab")
SUBSCRIPTION_COMMANDS = ("subscribe", "sub_refresh")


class TestTokens:
    @pytest.mark.parametrize("command", [*CONNECTION_COMMANDS, *SUBSCRIPTION_COMMANDS])
    def test_connection_and_subscription_tokens_are_not_interchangeable(
        self, server: RealtimeProcess, command: str
    ) -> None:
        right = signed(sub="ann")
        wrong = signed(sub="ann", channel="$news")
        if command in SUBSCRIPTION_COMMANDS:
            right, wrong = wrong, right
        assert token_outcome(server, command, right) == 0
        assert token_outcome(server, command, wrong) == (4401 if command == "collab" else 3500)

    @pytest.mark.parametrize("command", [*CONNECTION_COMMANDS, *SUBSCRIPTION_COMMANDS])
    def test_token_with_past_expire_at_is_rejected(self, server: RealtimeProcess, command: str) -> None:
        claims = {"channel": "$news"} if command in SUBSCRIPTION_COMMANDS else {}
        for expire_at in (time.time() - 1000, time.time() - 1, 0.5, -1):
            token = signed(sub="ann", expire_at=expire_at, **claims)
            assert token_outcome(server, command, token) == (4401 if command == "collab" else 110)

    def test_connect_fails_if_the_token_contains_an_expired_subscription(self, server: RealtimeProcess) -> None:
        assert connect_outcome(server, token=signed(sub="ann", subs={"$news": {"expire_at": 1}})) == 110

    @pytest.mark.parametrize("user", ["bob", None])
    def test_token_refresh_cannot_change_the_user(self, server: RealtimeProcess, user: str | None) -> None:
        assert token_outcome(server, "refresh", signed(sub=user)) == 3500
        assert token_outcome(server, "sub_refresh", signed(sub=user, channel="$news")) == 3500

    def test_webhook_receives_the_meta_claim_of_the_refreshed_token(
        self, server: RealtimeProcess, webhooks: WebhookBackend
    ) -> None:
        with server.connect(token=signed(sub="ann", meta={"role": "admin"})) as client:
            client.command("refresh", token=signed(sub="ann", meta={"role": "guest"}))
            client.subscribe("hooked:x")
        assert webhooks.requests[-1][1]["meta"] == {"role": "guest"}


class TestRefreshedClaims:
    """A refreshed token gives the rights of a new connection with that token, or the client must reconnect."""

    def test_omitted_meta_and_info_are_removed(self, server: RealtimeProcess, webhooks: WebhookBackend) -> None:
        with server.connect(token=signed(sub="ann", meta="admin", info="admin", subs={"a": {"info": 1}})) as client:
            client.command("refresh", token=signed(sub="ann", channels=["a"]))
            [present] = server.api("presence", channel="a")["presence"].values()
            assert present.keys() == {"user", "client"}
            client.subscribe("hooked:x")
        assert "meta" not in webhooks.requests[-1][1]

    @pytest.mark.parametrize(
        ("old", "new", "code"), [(True, True, 0), (None, False, 0), (True, False, 3010), (True, None, 3010)]
    )
    def test_override_must_result_in_the_same_options(
        self, server: RealtimeProcess, old: bool | None, new: bool | None, code: int
    ) -> None:
        first, second = (
            {"override": {} if value is None else {"force_push_join_leave": {"value": value}}} for value in (old, new)
        )
        with server.connect(token=signed(sub="ann", subs={"$b": first})) as client:
            assert outcome(client, "refresh", token=signed(sub="ann", subs={"$b": second})) == code
        with server.connect(token=signed(sub="ann")) as client:
            client.subscribe("$b", token=signed(sub="ann", channel="$b", **first))
            token = signed(sub="ann", channel="$b", **second)
            assert outcome(client, "sub_refresh", channel="$b", token=token) == code

    def test_subs_entry_for_a_subscription_of_another_origin_is_not_ignored(self, server: RealtimeProcess) -> None:
        with server.connect(token=signed(sub="ann")) as client:
            token = signed(sub="ann", subs={"personal#ann": {"expire_at": int(time.time()) + 60}})
            assert outcome(client, "refresh", token=token) == 3010

    @pytest.mark.parametrize(("meta", "has_token", "code"), [("admin", False, 0), ("", False, 3010), ("", True, 0)])
    def test_subscription_that_the_webhook_authorized_requires_the_same_meta(
        self, server: RealtimeProcess, meta: str, has_token: bool, code: int
    ) -> None:
        with server.connect(token=signed(sub="ann", meta="admin")) as client:
            client.subscribe("hooked:x", token=signed(sub="ann", channel="hooked:x") if has_token else "")
            assert outcome(client, "refresh", token=signed(sub="ann", meta=meta)) == code

    def test_refresh_does_not_overtake_a_subscription_that_waits_for_the_webhook(self, server: RealtimeProcess) -> None:
        with server.connect(token=signed(sub="ann", meta="admin")) as client:
            commands = [
                {"id": 8, "subscribe": {"channel": "hooked:x"}},
                {"id": 9, "refresh": {"token": signed(sub="ann")}},
            ]
            client.socket.send("\n".join(map(json.dumps, commands)))
            assert json.loads(client.socket.recv(SECONDS))["id"] == 8
            with pytest.raises(ConnectionClosed) as closed:
                client.socket.recv(SECONDS)
            assert close_code(closed.value) == 3010


class TestWebhooks:
    @pytest.mark.parametrize(
        "reply", [{"detail": "not authenticated"}, {"allowed": False}, {"result": None}, {}, {"result": False}], ids=str
    )
    def test_webhook_response_without_result_denies_access(
        self, server: RealtimeProcess, webhooks: WebhookBackend, reply: Any
    ) -> None:
        webhooks.responses = dict.fromkeys(webhooks.responses, reply)
        assert connect_outcome(server) == (3501 if reply in ({}, {"result": None}) else 100)
        with server.connect(token=signed(sub="ann")) as client:
            assert outcome(client, "subscribe", channel="hooked:x") == 100
        with editor(server) as ws:
            assert editor_outcome(ws) == 4503

    @pytest.mark.parametrize(("result", "code"), [({}, 3501), ({"user": None}, 3501), ({"id": "ann"}, 3501)], ids=str)
    def test_connect_webhook_result_without_user_is_rejected(
        self, server: RealtimeProcess, webhooks: WebhookBackend, result: Any, code: int
    ) -> None:
        webhooks.responses["/connect"] = {"result": result}
        assert connect_outcome(server) == code

    def test_connect_webhook_admits_a_guest_with_an_empty_user(
        self, server: RealtimeProcess, webhooks: WebhookBackend
    ) -> None:
        webhooks.responses["/connect"] = {"result": {"user": ""}}
        with server.connect() as guest:
            assert "subs" not in guest.connect_result  # It has no personal channel.
            assert outcome(guest, "subscribe", channel="hidden:x") == 103

    @pytest.mark.parametrize("expire_at", [1, 0.5, -1])
    def test_webhook_result_with_past_expire_at_is_rejected(
        self, server: RealtimeProcess, webhooks: WebhookBackend, expire_at: float
    ) -> None:
        for reply in webhooks.responses.values():
            reply["result"]["expire_at"] = expire_at
        assert connect_outcome(server) == 110
        with server.connect(token=signed(sub="ann")) as client:
            assert outcome(client, "subscribe", channel="hooked:x") == 110
        with editor(server) as ws:
            assert editor_outcome(ws) == 4403


class TestChannelPermissions:
    @pytest.mark.parametrize("command", ["publish", "history", "presence", "presence_stats"])
    def test_private_and_user_limited_channels_stay_restricted_when_a_command_is_allowed_for_all_clients(
        self, server: RealtimeProcess, command: str
    ) -> None:
        with server.connect(token=signed(sub="ann")) as client:
            for channel in ("$secret", "team#bob,eve", "personal#bob"):
                assert outcome(client, command, channel=channel, data=1) == 103
            client.subscribe("$secret", token=signed(sub="ann", channel="$secret"))
            for channel in ("$secret", "team#bob,ann", "personal#ann", "public"):
                assert outcome(client, command, channel=channel, data=1) == 0

    def test_connect_command_cannot_subscribe_without_asking_the_subscribe_webhook(
        self, server: RealtimeProcess
    ) -> None:
        with server.connect(token=signed(sub="ann"), subs={"public": {}, "hooked:x": {}, "$secret": {}}) as client:
            assert client.connect_result["subs"].keys() == {"public", "personal#ann"}

    def test_join_and_leave_events_require_the_presence_permission(self, server: RealtimeProcess) -> None:
        with (
            server.connect(token=signed(sub="ann")) as subscriber,
            server.connect(token=signed(channels=["hidden:x"]), subs={"hidden:x": {"join_leave": True}}) as assigned,
            server.connect(token=signed(sub="bob")) as bob,
        ):
            subscriber.subscribe("hidden:x", join_leave=True)
            bob.subscribe("hidden:x")
            server.api("publish", channel="hidden:x", data=1)
            assert subscriber.push() == assigned.push() == {"channel": "hidden:x", "pub": {"data": 1}}


class TestServerApi:
    @pytest.mark.parametrize("path", ["/api/info", "//api/info", "///api/info", "/%2Fapi/info", "/%61pi/info"])
    def test_api_key_check_cannot_be_bypassed_with_a_non_canonical_url_path(
        self, server: RealtimeProcess, path: str
    ) -> None:
        assert status(server, "POST", path, {"Content-Type": "application/json"}, b"{}") == 401

    @pytest.mark.parametrize(
        ("method", "request_", "code"),
        [
            ("subscribe", {"user": "ann", "channel": ""}, 107),
            ("subscribe", {"user": "ann", "channel": "a", "expire_at": 1}, 110),
            ("broadcast", {"channels": [], "data": 1}, 107),
        ],
        ids=str,
    )
    def test_server_api_rejects_missing_contradictory_or_unsupported_parameters(
        self, server: RealtimeProcess, method: str, request_: Any, code: int
    ) -> None:
        assert server.call(method, request_).get("error", {}).get("code") == code

    def test_batch_command_with_two_methods_is_an_error(self, server: RealtimeProcess) -> None:
        (reply,) = server.call("batch", {"commands": [{"info": {}, "disconnect": {"user": "ann"}}]})["replies"]
        assert reply["error"]["code"] == 107

    def test_server_api_selects_an_authenticated_client_by_client_id_alone(self, server: RealtimeProcess) -> None:
        with server.connect(token=signed(sub="ann")) as client, pytest.raises(ConnectionClosed) as closed:
            server.api("disconnect", client=client.connect_result["client"])
            client.push()
        assert close_code(closed.value) == 3503

    def test_api_refresh_with_a_past_expiry_disconnects_the_client_immediately(self, server: RealtimeProcess) -> None:
        with server.connect(token=signed(sub="ann")) as client, pytest.raises(ConnectionClosed) as closed:
            server.api("refresh", user="ann", expire_at=int(time.time()) - 1)
            client.push()
        assert close_code(closed.value) == 3005

    @pytest.mark.parametrize(
        ("method", "request_", "code"), [("disconnect", {}, 4403), ("refresh", {"expired": True}, 3005)]
    )
    def test_revoking_a_user_closes_its_editor_connections(
        self, server: RealtimeProcess, method: str, request_: Any, code: int
    ) -> None:
        with editor(server, signed(sub="eve")) as ws:
            server.api(method, user="eve", client="another-connection", **request_)
            server.api("info")  # Control commands run in order.
            assert editor_outcome(ws) == 0
            server.api(method, user="eve", **request_)
            server.api("info")
            assert editor_outcome(ws) == code

    def test_channel_pattern_may_have_several_wildcards(self, server: RealtimeProcess) -> None:
        with server.connect(token=signed(channels=["glob-a-1", "glob-b-1"])):
            assert set(server.api("channels", pattern="gl*-a-*")["channels"]) == {"glob-a-1"}


def status(server: RealtimeProcess, method: str, path: str, headers: dict[str, Any], body: bytes | None = None) -> int:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", server.port, timeout=SECONDS)) as connection:
        connection.request(method, path, body, headers)
        return connection.getresponse().status


class TestHandshake:
    @pytest.mark.parametrize(("path", "code"), [("/connection/websocket", 3507), ("/collab/plans", 4403)])
    @pytest.mark.parametrize(
        "origin", ["https://evil.example", "http://[", "http://]", "http://[x]", "//[", "://", "", "http://\xe9"]
    )
    def test_forbidden_origin_gets_only_a_final_close_code_and_reaches_no_webhook(
        self, server: RealtimeProcess, webhooks: WebhookBackend, path: str, code: int, origin: str
    ) -> None:
        webhooks.requests.clear()
        headers = {**HANDSHAKE, "Host": "localhost", "Origin": origin, "Cookie": "session=secret"}
        head = f"GET {path} HTTP/1.1\r\n" + "".join(f"{name}: {value}\r\n" for name, value in headers.items()) + "\r\n"
        with Wire(socket.create_connection(("127.0.0.1", server.port), SECONDS)) as wire:
            wire.send(head.encode("latin-1") + frame(TEXT, b'{"id":1,"connect":{}}'))
            status = wire.read_head().status
            assert not webhooks.requests
            assert status == 101
            close = frame(CLOSE, code.to_bytes(2) + b"origin not allowed", masked=False)
            assert wire.read(len(close)) == close
        server.api("info")
        assert not webhooks.requests

    def test_plain_get_of_a_room_reaches_no_webhook(self, server: RealtimeProcess, webhooks: WebhookBackend) -> None:
        webhooks.requests.clear()
        assert status(server, "GET", "/collab/plans", {"Cookie": "session=secret"}) == 426
        assert not webhooks.requests

    def test_empty_subprotocol_header_is_ignored(self, server: RealtimeProcess) -> None:
        assert status(server, "GET", "/connection/websocket", {**HANDSHAKE, "Sec-WebSocket-Protocol": ""}) == 101

    @given(
        path=st.sampled_from(["/connection/websocket", "/collab/plans", "/collab/%ff", "/collab/"]),
        query=st.sampled_from(["", "?", "?token=%ff", "?token=%00&&=", "?format=%"]),
        headers=st.dictionaries(
            st.sampled_from(
                [*HANDSHAKE, "Origin", "Host", "Cookie", "Sec-WebSocket-Protocol", "Sec-WebSocket-Extensions"]
            ),
            st.text('[]:/,;="@% \tax1\x80\xff', max_size=12),
            max_size=2,
        ),
    )
    @example(path="/collab/plans", query="", headers={"Cookie": "\xff"})
    def test_malformed_handshake_header_is_never_a_server_error(
        self, server: RealtimeProcess, path: str, query: str, headers: dict[str, str]
    ) -> None:
        # A refusal would delay the next handshakes of an editor with the same URL.
        query += f"{'&' if query else '?'}{uuid.uuid4()}" if path.startswith("/collab") else ""
        assert status(server, "GET", path + query, {**HANDSHAKE, **headers}) < 500
