"""The Python helper publishes, signs tokens and verifies webhooks for a real server."""

import asyncio
import contextlib
import http.client
import json
import os
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from fastcore_client import realtime
from fastcore_client.realtime import RealtimeError, RealtimeUnavailableError, settings
from tests.realtime.support.process import KEY, RealtimeProcess
from tests.realtime.support.tokens import ENVIRONMENT, TOKENS
from tests.realtime.support.webhook_backend import WebhookBackend
from tests.support.ports import free_ports
from tests.support.tokens import SECRET
from tests.support.waiting import SECONDS

WEBHOOK_SECRET = "secret-of-the-webhooks"


@pytest.fixture(scope="module")
def backend() -> Iterator[WebhookBackend]:
    with contextlib.closing(WebhookBackend()) as running:
        yield running


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory, backend: WebhookBackend) -> Iterator[RealtimeProcess]:
    text = f"""{TOKENS}\
channels: {{history_size: 100, history_ttl: 5m}}
namespaces: {{asked: {{subscribe_webhook: true}}}}
webhooks:
  connect: {{url: '{backend.url}/connect', timeout: 4500ms}}
  subscribe: {{url: '{backend.url}/subscribe', timeout: 4500ms}}
"""
    environment = {**ENVIRONMENT, settings.WEBHOOK_VARIABLE: WEBHOOK_SECRET}
    running = RealtimeProcess(tmp_path_factory.mktemp("server"), text, workers=1, environment=environment)
    yield running
    running.stop()


@pytest.fixture(autouse=True)
def _configure(server: RealtimeProcess, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(settings.URL_VARIABLE, f"http://127.0.0.1:{server.port}")
    monkeypatch.setenv(settings.API_KEY_VARIABLE, KEY)
    monkeypatch.setenv(settings.TOKEN_VARIABLE, SECRET.decode())
    monkeypatch.setenv(settings.WEBHOOK_VARIABLE, WEBHOOK_SECRET)
    settings._create_api.cache_clear()


@pytest.fixture
def opened(monkeypatch: pytest.MonkeyPatch) -> list[http.client.HTTPConnection]:
    """The HTTP connections that this process opens."""
    connections = []
    original = http.client.HTTPConnection.connect

    def record(connection: http.client.HTTPConnection) -> None:
        connections.append(connection)
        original(connection)

    monkeypatch.setattr(http.client.HTTPConnection, "connect", record)
    return connections


def history(channel: str) -> list[Any]:
    return [each["data"] for each in realtime.call("history", channel=channel, limit=-1)["publications"]]


def use_nodes(monkeypatch: pytest.MonkeyPatch, *urls: str) -> None:
    """Put `urls` in front of the real server's."""
    monkeypatch.setenv(settings.URL_VARIABLE, ", ".join([*urls, os.environ[settings.URL_VARIABLE]]))


def refusal(server: RealtimeProcess, token: str) -> int:
    """Return the error code or close code with which a connection is refused."""
    with connect(server.url) as socket:
        socket.send(json.dumps({"id": 1, "connect": {"token": token}}))
        try:
            return int(json.loads(socket.recv(SECONDS))["error"]["code"])
        except ConnectionClosed as closed:
            return closed.rcvd.code


# --- publishing and calls ---


def test_publication_reaches_a_subscriber_with_its_event_as_a_tag(server: RealtimeProcess) -> None:
    with server.connect(token=realtime.connection_token("ann", channels=["one", "two"])) as client:
        realtime.publish("one", {"text": "é\n"}, event="note", tags={"kind": "a"})
        assert client.push()["pub"] == {"data": {"text": "é\n"}, "tags": {"kind": "a", "event": "note"}, "offset": 1}
        asyncio.run(realtime.apublish(iter(["one", "two"]), 0))
        pushes = [client.push(), client.push()]
        assert sorted((push["channel"], push["pub"]["data"]) for push in pushes) == [("one", 0), ("two", 0)]


@pytest.mark.parametrize("channels", ["unknown:a", ["known", "unknown:a"]])
def test_refused_channel_is_an_error_also_in_a_broadcast(channels: Any) -> None:
    with pytest.raises(RealtimeError, match=r"unknown channel \(code 102\)") as raised:
        realtime.publish(channels, 1)
    assert not isinstance(raised.value, RealtimeUnavailableError)


def test_batch_returns_its_replies() -> None:
    result = asyncio.run(realtime.acall("batch", commands=[{"publish": {"channel": "batch", "data": 1}}]))
    assert result["replies"][0]["publish"]["offset"] == 1


def test_wrong_key_or_path_names_the_variable_to_correct(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(settings.API_KEY_VARIABLE, "wrong")
    with pytest.raises(RealtimeError, match=settings.API_KEY_VARIABLE):
        realtime.call("info")
    monkeypatch.setenv(settings.URL_VARIABLE, os.environ[settings.URL_VARIABLE] + "/elsewhere")
    with pytest.raises(RealtimeError, match=settings.URL_VARIABLE):
        realtime.call("info")


def test_connection_is_kept_but_not_shared_with_a_forked_child(
    opened: list[http.client.HTTPConnection], monkeypatch: pytest.MonkeyPatch
) -> None:
    realtime.publish("kept", 1)
    realtime.publish("kept", 2)
    assert len(opened) == 1
    monkeypatch.setattr(os, "getpid", lambda: -1)
    realtime.publish("kept", 3)
    assert len(opened) == 2


def test_connection_that_a_stopped_server_has_closed_is_not_used(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    other = RealtimeProcess(tmp_path, workers=1)
    try:
        monkeypatch.setenv(settings.URL_VARIABLE, f"http://127.0.0.1:{other.port}")
        realtime.publish("a", 1)
    finally:
        other.stop()
    with pytest.raises(RealtimeUnavailableError, match="Connection refused"):
        realtime.publish("a", 2)


@pytest.mark.parametrize(
    ("method", "channels", "failure"),
    [
        ("publish", "retried", 502),
        ("publish", "retried-error", {"error": {"code": 100}}),
        ("broadcast", ["retried-a", "retried-b"], {"result": {"responses": [{}, {"error": {"code": 100}}]}}),
    ],
)
def test_publication_whose_reply_was_a_failure_is_repeated_on_the_next_node_but_delivered_once(
    server: RealtimeProcess,
    backend: WebhookBackend,
    monkeypatch: pytest.MonkeyPatch,
    method: str,
    channels: Any,
    failure: Any,
) -> None:
    def execute_and_fail(request: dict[str, Any]) -> Any:
        server.api(method, **{**request, "data": "first attempt"})
        return failure

    backend.responses[f"/api/{method}"] = execute_and_fail
    use_nodes(monkeypatch, f"http://127.0.0.1:{free_ports(1)[0]}", backend.url)
    realtime.publish(channels, "second attempt")
    realtime.publish(channels, "next")  # This one goes straight to the node that works.
    for channel in [channels] if method == "publish" else channels:
        assert history(channel) == ["first attempt", "next"]


def test_call_that_is_not_safe_to_repeat_fails_and_the_next_one_uses_another_node(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    use_nodes(monkeypatch, f"http://127.0.0.1:{free_ports(1)[0]}")
    commands = [{"publish": {"channel": "unrepeated", "data": 1}}]
    with pytest.raises(RealtimeUnavailableError):
        realtime.call("batch", commands=commands)
    realtime.call("batch", commands=commands)
    assert history("unrepeated") == [1]


# --- tokens ---


@pytest.mark.parametrize("user", ["änn", 42, uuid.UUID(int=7)])
def test_tokens_connect_and_subscribe_their_user(server: RealtimeProcess, user: Any) -> None:
    with server.connect(token=realtime.connection_token(user, expires_in=600, info={"a": 1})) as client:
        assert 0 < client.connect_result["ttl"] <= 600
        assert client.command("subscribe", channel="closed")["error"]["code"] == 103
        assert client.subscribe("closed", token=realtime.subscription_token(user, "closed"))["expires"]
        realtime.call("disconnect", user=str(user))
        with pytest.raises(ConnectionClosed, match="3503"):
            client.push()


@pytest.mark.parametrize(("user", "channel"), [("bob", "closed"), ("ann", "other")])
def test_subscription_token_is_valid_only_for_its_user_and_channel(
    server: RealtimeProcess, user: str, channel: str
) -> None:
    with (
        server.connect(token=realtime.connection_token("ann")) as client,
        pytest.raises(ConnectionClosed, match="3500"),
    ):
        client.subscribe("closed", token=realtime.subscription_token(user, channel))


def test_expired_or_foreign_token_and_subscription_token_do_not_connect(
    server: RealtimeProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert refusal(server, realtime.connection_token("ann", expires_in=-5)) == 109
    assert refusal(server, realtime.subscription_token("ann", "closed")) == 3500
    monkeypatch.setenv(settings.TOKEN_VARIABLE, "x" * 32)
    assert refusal(server, realtime.connection_token("ann")) == 3500


# --- webhooks ---


def test_server_passes_verification_and_understands_the_replies(
    server: RealtimeProcess, backend: WebhookBackend
) -> None:
    backend.responses["/connect"] = realtime.allow(user=42, expires_in=600)
    backend.responses["/subscribe"] = lambda event: (
        realtime.allow(data=event["user"]) if event["channel"] == "asked:yes" else realtime.deny()
    )
    with server.connect() as client:
        assert client.subscribe("asked:yes")["data"] == "42"
        assert client.command("subscribe", channel="asked:no")["error"]["code"] == 403
    _, _, headers = backend.requests[-1]
    realtime.verify_webhook(headers)
