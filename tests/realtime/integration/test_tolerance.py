"""Input that Centrifugo accepts is accepted, unless ignoring a part of it would grant access or lose data."""

import base64
import contextlib
import json
import urllib.request
from collections.abc import Iterator
from typing import Any

import jwt
import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from tests.realtime.support.process import ALLOWED, KEY, Client, RealtimeProcess
from tests.realtime.support.webhook_backend import WebhookBackend
from tests.support.waiting import SECONDS

pytestmark = pytest.mark.filterwarnings("ignore:The HMAC key is")

SECRET = "secret"
FILTER = {"key": "team", "cmp": "eq", "val": "a"}
COOKIE = "; ".join(f"c{n}={'x' * 3000}" for n in range(9))
SETTINGS = f"""
tokens: {{keys: [{{alg: HS256, key: {SECRET}}}], allow_short_secrets: true}}
user_channels: ""
anonymous: true
channels: {{{ALLOWED}}}
namespaces:
  plain: {{allow_subscribe_for_client: true}}
  hooked: {{subscribe_webhook: true, publish_webhook: true}}
"""


def token(**claims: Any) -> str:
    return jwt.api_jws.encode(json.dumps(claims).encode(), jwt.Key.load(SECRET, "HS256"))


@pytest.fixture(scope="module")
def backend() -> Iterator[WebhookBackend]:
    with contextlib.closing(WebhookBackend()) as running:
        yield running


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory, backend: WebhookBackend) -> Iterator[RealtimeProcess]:
    directory = tmp_path_factory.mktemp("realtime")
    names = ("connect", "subscribe", "publish", "collab")
    webhooks = ", ".join(f"{name}: {{url: '{backend.url}/{name}', timeout: 4s}}" for name in names)
    running = RealtimeProcess(
        directory, f"{SETTINGS}collab: {directory}/documents\nwebhooks: {{{webhooks}}}\n", workers=1
    )
    yield running
    running.stop()


def close_code(client: Client) -> int:
    with pytest.raises(ConnectionClosed) as closed:
        client.push()
    assert closed.value.rcvd is not None
    return closed.value.rcvd.code


def post(server: RealtimeProcess, path: str, body: Any, **headers: str) -> Any:
    """Return the first line of the response."""
    url = f"http://127.0.0.1:{server.port}{path}"
    request = urllib.request.Request(url, json.dumps(body).encode(), {"Authorization": f"APIKey {KEY}", **headers})
    with urllib.request.urlopen(request, timeout=SECONDS) as response:  # noqa: S310
        return json.loads(response.readline().removeprefix(b"data: "))


class TestSettings:
    def test_default_personal_channel_is_reserved_for_its_user(self, server: RealtimeProcess) -> None:
        with server.connect(token=token(sub="42")) as client:
            server.api("publish", channel="#42", data=1)
            assert next(client.publications("#42"))["data"] == 1
            assert client.command("subscribe", channel="#43")["error"]["code"] == 103

    def test_short_secret_is_logged(self, server: RealtimeProcess) -> None:
        server.wait_for_output(lambda: "tokens.allow_short_secrets" in server.log_text(), "the warning")


GOCENT = {"Disconnect": {"code": 4500, "reason": "x", "reconnect": False}, "ClientWhitelist": None}


class TestServerApi:
    @pytest.mark.parametrize(
        ("path", "body", "code"),
        [
            ("/api/disconnect", {"user": "u", **GOCENT}, 4500),
            ("/api", {"method": "disconnect", "params": {"user": "u", **GOCENT}}, 4500),
            ("/api", {"Method": 3, "Params": {"USER": "u"}, "uid": "x"}, 3503),
            ("/api/batch", {"Commands": [{"id": 1, "publish": None, "Disconnect": {"User": "u", **GOCENT}}]}, 4500),
            ("/api/disconnect", {"user": "u", "disconnect": {"Code": 4001, "reason": None}}, 4001),
            ("/api/disconnect", {"user": "u", "disconnect": {"code": 1000}}, 1000),
            ("/api/disconnect", {"user": "u", "disconnect": {"code": 403}}, 3503),
            ("/api/refresh", {"user": "u", "Expired": True}, 3005),
        ],
    )
    def test_user_is_disconnected(self, server: RealtimeProcess, path: str, body: Any, code: int) -> None:
        with server.connect(token=token(sub="u")) as client:
            assert "error" not in json.dumps(post(server, path, body))
            assert close_code(client) == code

    @pytest.mark.parametrize(
        ("method", "fields"),
        [("subscribe", {"channel": "a"}), ("unsubscribe", {}), ("disconnect", {}), ("refresh", {"expired": True})],
    )
    def test_selector_that_matches_nothing_succeeds(self, server: RealtimeProcess, method: str, fields: Any) -> None:
        with server.connect(token=token(sub="u")) as client:
            server.api(method, user="u", client=client.connect_result["client"], session="other", **fields)
            server.api(method, user="u", session=".", **fields)
            server.api("subscribe", user="u", channel="next")
            assert client.push()["channel"] == "next"

    def test_empty_user_selects_the_anonymous_clients(self, server: RealtimeProcess) -> None:
        with server.connect(token=token()) as anonymous, server.connect(token=token(sub="u")) as named:
            server.api("disconnect", user="")
            assert close_code(anonymous) == 3503
            named.subscribe("a")

    @pytest.mark.parametrize(
        ("method", "body"),
        [
            ("info", []),
            ("batch", {}),
            ("refresh", {"user": "u"}),
            ("publish", {"channel": "plain:é", "data": 1, "tags": []}),
            ("publish", {"channel": "a", "b64data": base64.encodebytes(bytes(99)).decode()}),
            ("subscribe", {"user": "u", "channel": "plain:a", "recover_since": {"offset": 1}, "presence": True}),
        ],
    )
    def test_request_succeeds(self, server: RealtimeProcess, method: str, body: Any) -> None:
        assert "error" not in server.call(method, body)

    @pytest.mark.parametrize(
        ("method", "body"),
        [
            ("disconnect", {"user_id": "u"}),
            ("subscribe", {"user": "", "channel": "a"}),
            ("subscribe", {"user": "u", "channel": "a", "Server_Tags_Filter": FILTER}),
            ("subscribe", {"user": "u", "channel": "a", "label_filter": FILTER}),
            ("batch", {"commands": [{"info": {}, "Disconnect": {"user": "u"}}]}),
        ],
    )
    def test_request_that_would_fail_open_is_refused(self, server: RealtimeProcess, method: str, body: Any) -> None:
        reply = server.call(method, body)
        assert reply.get("replies", [reply])[0]["error"]["code"] == 107

    def test_payload_is_unchanged_and_an_unknown_field_is_logged_once(self, server: RealtimeProcess) -> None:
        data = {"Data": None, "List": []}
        for _ in range(2):
            server.api("publish", Channel="kept", Data=data, colour="red")
        history = server.api("history", channel="kept", limit=9, since={"Offset": 1}, shape="round")
        assert [each["data"] for each in history["publications"]] == [data]
        server.wait_for_output(lambda: "'shape'" in server.log_text(), "the last unknown field")
        assert server.log_text().count("'colour'") == 1

    @pytest.mark.parametrize(("pattern", "names"), [("p{1,{2,9}}", {"p1", "p2"}), (r"p\*", {"p*"}), ("p[{]", {"p{"})])
    def test_channel_pattern_has_alternatives_and_escapes(
        self, server: RealtimeProcess, pattern: str, names: set[str]
    ) -> None:
        with server.connect(token=token(channels=["p1", "p2", "p3", "p*", "p{"])):
            assert set(server.api("channels", pattern=pattern)["channels"]) == names


class TestTokens:
    @pytest.mark.parametrize(
        "claims",
        [
            {"caps": [{"channels": ["a"], "allow": ["sub"]}]},
            {"iat": 1 << 42},
            {"channel": ""},
            {"channels": ["plain:é"]},
            {"subs": {"plain:a": {"override": {"recover": {"value": True}, "force_recovery": {"value": True}}}}},
        ],
    )
    def test_connection_token_is_accepted(self, server: RealtimeProcess, claims: Any) -> None:
        server.connect(token=token(sub="u", **claims)).close()

    def test_allow_claim_is_accepted_and_grants_nothing(self, server: RealtimeProcess) -> None:
        with server.connect(token=token(sub="u")) as client:
            client.subscribe("plain:a", token=token(sub="u", channel="plain:a", allow=["prs", "pub"]))
            assert client.command("publish", channel="plain:a", data=1)["error"]["code"] == 103

    @pytest.mark.parametrize(("claims", "code"), [({"Exp": 1}, 109), ({"Server_tags_filter": FILTER}, 103)])
    def test_restriction_applies_in_any_case(self, server: RealtimeProcess, claims: Any, code: int) -> None:
        with server.connect(token=token(Sub="u")) as client:
            reply = client.command("subscribe", channel="a", token=token(sub="u", Channel="a", **claims))
            assert reply["error"]["code"] == code


class TestWebhooks:
    @pytest.mark.parametrize(
        ("response", "channels"),
        [
            ({"result": {"user": "u", "caps": [{"channels": ["a"], "allow": ["sub"]}], "labels": {"a": "b"}}}, {"#u"}),
            ({"Result": {"User": "u", "Subs": {"A": {"Info": 1, "cache_recover": True}}}, "Error": None}, {"#u", "A"}),
            ({"result": {"user": "u"}, "took": 1}, {"#u"}),
            ({"result": {}}, set()),
            ({}, set()),
        ],
    )
    def test_connect_result_is_accepted(
        self, server: RealtimeProcess, backend: WebhookBackend, response: Any, channels: set[str]
    ) -> None:
        backend.responses["/connect"] = response
        with server.connect() as client:
            assert set(client.connect_result.get("subs", ())) == channels

    @pytest.mark.parametrize("command", ["subscribe", "publish"])
    @pytest.mark.parametrize(
        ("response", "code"),
        [
            ({"Result": {}, "Error": None}, None),
            ({}, 100),
            ({"result": {}, "Error": {"Code": 403}}, 403),
            ({"detail": "forbidden"}, 100),
        ],
    )
    def test_only_a_result_without_an_error_approves(
        self, server: RealtimeProcess, backend: WebhookBackend, command: str, response: Any, code: int | None
    ) -> None:
        backend.responses[f"/{command}"] = response
        with server.connect(token=token(sub="u")) as client:
            assert client.command(command, channel="hooked:a", data=1).get("error", {}).get("code") == code


class TestClients:
    def test_large_cookies_reach_the_webhooks(self, server: RealtimeProcess, backend: WebhookBackend) -> None:
        backend.responses |= {"/connect": {"result": {"user": "u"}}, "/collab": {"result": {"access": "read"}}}
        backend.requests.clear()
        Client(server.url, {}, additional_headers={"Cookie": COOKIE}).close()
        for transport in ("sse", "http_stream"):
            assert "connect" in post(server, f"/connection/{transport}", {"id": 1, "connect": {}}, Cookie=COOKIE)
        with connect(f"ws://127.0.0.1:{server.port}/collab/a", additional_headers={"Cookie": COOKIE}) as editor:
            editor.recv(SECONDS)
        assert [headers["Cookie"] for _, _, headers in backend.requests] == [COOKIE] * 4

    def test_null_fields_and_unknown_options_are_ignored(self, server: RealtimeProcess) -> None:
        request = {"token": token(sub="u"), "name": None, "subs": {"a": {"epoch": None}}, "headers": {"X-App": "1"}}
        with Client(f"{server.url}?cf_protocol=other", request) as client:
            client.subscribe("b", token=None, limit=5)
            client.socket.send(b'{"id":9,"publish":{"channel":"b","data":null,"key":"k"}}')  # A binary message.
            assert "pub" in client.socket.recv(SECONDS)

    def test_message_with_too_many_null_fields_is_refused(self, server: RealtimeProcess) -> None:
        with server.connect(token=token(sub="u")) as client:
            client.socket.send('{"id":1,"unsubscribe":{"channel":null}}\n' * 1000)
            assert close_code(client) == 3501
