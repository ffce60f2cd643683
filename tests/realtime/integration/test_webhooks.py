"""The operator's backend is asked who connects, and who may subscribe."""

import contextlib
import json
import time
from collections.abc import Iterator
from typing import Any

import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from tests.support.realtime.functions import ENVIRONMENT, TOKENS, signed
from tests.support.realtime.npm_clients import NpmClients
from tests.support.realtime.process import ALLOWED, Client, RealtimeProcess
from tests.support.realtime.webhook_backend import Operator
from tests.support.waiting import SECONDS, eventually


@pytest.fixture(scope="module")
def operator() -> Iterator[Operator]:
    running = Operator()
    yield running
    running.close()


@pytest.fixture(scope="module")
def backend(tmp_path_factory: pytest.TempPathFactory, operator: Operator) -> Iterator[RealtimeProcess]:
    settings = f"""{TOKENS}\
anonymous: true
webhooks:
  connect: {{url: '{operator.url}/connect', timeout: 1500ms, headers: [Cookie, X-Trace]}}
  subscribe: {{url: '{operator.url}/subscribe', timeout: 1500ms, headers: X-Trace}}
  at_once: 2
  waiting: 2
channels: {{{ALLOWED}}}
namespaces:
  asked: {{{ALLOWED}, subscribe_webhook: true, allow_user_limited_channels: true}}
"""
    running = RealtimeProcess(tmp_path_factory.mktemp("realtime"), settings, workers=1, environment=ENVIRONMENT)
    yield running
    running.stop()


@pytest.fixture(autouse=True)
def fresh(operator: Operator) -> None:
    operator.asked.clear()
    operator.says = {"/connect": {"result": {"user": "ann"}}, "/subscribe": {"result": {}}}


def refusal(backend: RealtimeProcess) -> Any:
    """The error or close code that `connect` gets."""
    with connect(backend.url) as ws:
        ws.send('{"id":1,"connect":{}}')
        try:
            return json.loads(ws.recv(SECONDS))["error"]
        except ConnectionClosed as closed:
            assert closed.rcvd is not None
            return closed.rcvd.code, closed.rcvd.reason


def test_who_connects(backend: RealtimeProcess, operator: Operator) -> None:
    operator.says["/connect"] = {
        "result": {
            "user": "ann",
            "info": {"name": "Ann"},
            "data": {"hello": 1},
            "channels": ["news"],
            "subs": {"asked:given": {"data": 2}},
            "expire_at": int(time.time()) + 100,
        }
    }
    headers = {"Cookie": "session=1", "X-Trace": "t", "X-Secret": "s"}
    with Client(backend.url, {"data": {"from": "test"}, "name": "me"}, additional_headers=headers) as client:
        hello = client.hello
        assert hello["data"] == {"hello": 1}
        assert set(hello["subs"]) == {"news", "asked:given"}
        assert hello["subs"]["asked:given"]["data"] == 2
        assert "expires" not in hello  # he has no token to refresh
        ((path, question, got),) = operator.asked
        assert path == "/connect"
        assert question == {
            "client": hello["client"],
            "transport": "websocket",
            "protocol": "json",
            "encoding": "json",
            "name": "me",
            "data": {"from": "test"},
        }
        assert (got["Cookie"], got["X-Trace"], got.get("X-Secret")) == ("session=1", "t", None)
        (present,) = client.ask("presence", channel="news")["presence"]["presence"].values()
        assert present == {"user": "ann", "client": hello["client"], "conn_info": {"name": "Ann"}}


def test_anonymous_connection_requires_an_explicit_empty_user(backend: RealtimeProcess, operator: Operator) -> None:
    operator.says["/connect"] = {"result": {}}
    assert refusal(backend) == TEMPORARY
    operator.says["/connect"] = {"result": {"user": ""}}
    with backend.connect() as client:
        assert client.hello["client"]


def test_who_has_a_token_is_known(backend: RealtimeProcess, operator: Operator) -> None:
    with backend.connect(token=signed(sub="bob")):
        assert not operator.asked


def test_who_subscribes(backend: RealtimeProcess, operator: Operator) -> None:
    headers = {"Cookie": "session=1", "X-Trace": "t"}
    operator.says["/connect"] = {"result": {"user": "ann", "meta": {"plan": "free"}}}
    with Client(backend.url, {}, additional_headers=headers) as client:
        operator.says["/subscribe"] = {
            "result": {"info": {"role": "guest"}, "data": [1], "expire_at": int(time.time()) + 9}
        }
        assert client.subscribe("asked:x", data={"why": "because"})["data"] == [1]
        _, question, got = operator.asked[-1]
        assert (question["user"], question["channel"], question["data"]) == ("ann", "asked:x", {"why": "because"})
        assert question["meta"] == {"plan": "free"}
        assert (got["X-Trace"], got.get("Cookie")) == ("t", None)
        (present,) = client.ask("presence", channel="asked:x")["presence"]["presence"].values()
        assert present["chan_info"] == {"role": "guest"}
        operator.says["/subscribe"] = {"error": {"code": 1000, "message": "not today"}}
        assert client.ask("subscribe", channel="asked:y")["error"] == {"code": 1000, "message": "not today"}
        operator.asked.clear()
        assert client.ask("subscribe", channel="asked:room#bob")["error"]["code"] == 103
        assert client.ask("subscribe", channel="$asked:x")["error"]["code"] == 103
        client.subscribe("plain")
        assert not operator.asked
        operator.says["/subscribe"] = {"disconnect": {"code": 4501, "reason": "enough"}}
        with pytest.raises(ConnectionClosed) as closed:
            client.ask("subscribe", channel="asked:y")
        assert closed.value.rcvd is not None
        assert closed.value.rcvd.code == 4501


TEMPORARY = {"code": 100, "message": "internal server error", "temporary": True}
ANSWERS: dict[str, tuple[Any, Any]] = {
    "an error": ({"error": {"code": 401, "message": "who?"}}, {"code": 401, "message": "who?"}),
    "a temporary error": (
        {"error": {"code": 500, "message": "busy", "temporary": True}},
        {"code": 500, "message": "busy", "temporary": True},
    ),
    "a goodbye": ({"disconnect": {"code": 4000, "reason": "bye"}}, (4000, "bye")),
    "a goodbye that cannot be said": ({"disconnect": {"code": 1}}, TEMPORARY),
    "what is over": ({"result": {"user": "ann", "expire_at": 1}}, {"code": 110, "message": "expired"}),
    "a status of 500": (b"", TEMPORARY),
    "no JSON": (b"<html>", TEMPORARY),
    "a list": (b"[]", TEMPORARY),
    "no text": (b'{"result":{"user":"\xff"}}', TEMPORARY),
    "a user that is a number": ({"result": {"user": 1}}, TEMPORARY),
    "info that is no JSON": ({"result": {"user": "ann", "b64info": "aGVsbG8="}}, TEMPORARY),
    "channels that are none": ({"result": {"user": "ann", "channels": {"a": 1}}}, TEMPORARY),
    "subs that are none": ({"result": {"user": "ann", "subs": {"a": 1}}}, TEMPORARY),
    "too much": (b" " * 2_000_000 + b"{}", TEMPORARY),
}


@pytest.mark.parametrize("name", ANSWERS)
def test_what_the_operator_may_say(backend: RealtimeProcess, operator: Operator, name: str) -> None:
    operator.says["/connect"], expected = ANSWERS[name]
    assert refusal(backend) == expected


class TestWaiting:
    """Two questions are under way at a time, and two may wait."""

    @pytest.fixture(autouse=True)
    def _held(self, operator: Operator) -> Iterator[None]:
        operator.held.clear()
        yield
        operator.held.set()

    def test_no_answer(self, backend: RealtimeProcess) -> None:
        begin = time.monotonic()
        assert refusal(backend) == TEMPORARY
        assert 1.5 <= time.monotonic() - begin < 5

    def test_too_many_questions(self, backend: RealtimeProcess, operator: Operator) -> None:
        with contextlib.ExitStack() as held:
            sockets = [held.enter_context(connect(backend.url)) for _ in range(5)]
            for ws in sockets:
                ws.send('{"id":1,"connect":{}}')
            codes = {json.loads(ws.recv(SECONDS))["error"]["code"] for ws in sockets}
        assert codes == {100, 111}  # two were asked about, two waited in vain, one was too many

    def test_who_does_not_wait_for_the_answer_is_not_there(self, backend: RealtimeProcess, operator: Operator) -> None:
        operator.says["/connect"] = {"result": {"user": "ann", "channels": ["impatient"]}}
        with connect(backend.url) as ws:
            ws.send('{"id":1,"connect":{}}')
            eventually(lambda: operator.asked, "asked")
            ws.socket.close()
        operator.held.set()
        with backend.connect(token=signed(sub="bob")):
            eventually(lambda: backend.api("info")["nodes"][0]["num_clients"] == 1, "he is alone")
            assert backend.api("presence_stats", channel="impatient")["num_clients"] == 0

    def test_orders_wait_for_what_is_under_way(self, backend: RealtimeProcess, operator: Operator) -> None:
        """The answer to a command comes before what somebody else does about the same client."""
        with backend.connect(token=signed(sub="eve")) as client:
            client.socket.send('{"id":9,"subscribe":{"channel":"asked:slow"}}')
            eventually(lambda: operator.asked, "asked")
            backend.api("subscribe", user="eve", channel="given")
            backend.api("unsubscribe", user="eve", channel="asked:slow")
            operator.held.set()
            lines = [client._line() for _ in range(3)]
            assert [line.get("id") or line["push"]["channel"] for line in lines] == [9, "given", "asked:slow"]


def test_an_unmodified_client(backend: RealtimeProcess, operator: Operator) -> None:
    """Who is let in for a while is asked about again when it is over."""
    npm = NpmClients()
    operator.says["/connect"] = {"result": {"user": "ann", "expire_at": int(time.time()) + 60}}
    client = npm.client(backend.url, data={"cookie": "none"})
    client.subscribe("asked:x")
    backend.api("refresh", user="ann", expire_at=int(time.time()) - 30)
    operator.says["/connect"] = {"result": {"user": "bob"}}
    assert client.wait("connecting", lambda event: event["code"])["code"] == 3005
    client.wait("connected")
    assert [path for path, _, _ in operator.asked].count("/connect") == 2
    npm.close()
