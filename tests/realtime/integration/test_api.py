"""The API for backends, as PyPI's cent speaks it."""

import time
import urllib.error
import urllib.request
from collections.abc import Iterator

import cent
import pytest
from websockets.exceptions import ConnectionClosed

from tests.support.realtime.functions import ENVIRONMENT, TOKENS, signed
from tests.support.realtime.process import ALLOWED, KEY, OPEN, RealtimeProcess
from tests.support.waiting import SECONDS, eventually

FUNCTIONS = (
    "functions: {greet: 'tests.support.realtime.functions:greet', refuse: 'tests.support.realtime.functions:refuse'}\n"
)
SETTINGS = f"{OPEN}{TOKENS}{FUNCTIONS}namespaces: {{quiet: {{}}, kept: {{{ALLOWED}, force_recovery: true}}}}\n"


@pytest.fixture(scope="module")
def backend(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    running = RealtimeProcess(tmp_path_factory.mktemp("realtime"), SETTINGS, environment=ENVIRONMENT)
    yield running
    running.stop()


@pytest.fixture(scope="module")
def api(backend: RealtimeProcess) -> Iterator[cent.Client]:
    with cent.Client(f"http://127.0.0.1:{backend.port}/api", KEY) as client:
        yield client


def refused(code: int, call: object, request: object) -> None:
    with pytest.raises(cent.CentApiResponseError) as refusal:
        call(request)  # type: ignore[operator]
    assert refusal.value.code == code


def test_the_key(backend: RealtimeProcess) -> None:
    with (
        cent.Client(f"http://127.0.0.1:{backend.port}/api", "another") as client,
        pytest.raises(cent.CentUnauthorizedError),
    ):
        client.info(cent.InfoRequest())


def test_functions_are_called(backend: RealtimeProcess) -> None:
    greeted = backend.call("rpc", {"method": "greet", "params": [1]})["result"]
    assert greeted == {"data": {"hello": [1], "user": ""}}
    assert backend.call("rpc", {"method": "greet"})["result"] == {"data": {"hello": None, "user": ""}}
    assert backend.call("rpc", {"method": "refuse"})["error"]["code"] == 103
    assert backend.call("rpc", {"method": "no such"})["error"]["code"] == 104


class TestPublishing:
    def test_to_one_and_to_many(self, backend: RealtimeProcess, api: cent.Client) -> None:
        with backend.connect() as client:
            for channel in ("kept:1", "kept:2"):
                client.subscribe(channel)
            first = api.publish(cent.PublishRequest(channel="kept:1", data={"a": 1}, tags={"kind": "x"}))
            assert first.offset == 1 and first.epoch
            assert client.push()["pub"] == {"data": {"a": 1}, "tags": {"kind": "x"}, "offset": 1}
            answers = api.broadcast(cent.BroadcastRequest(channels=["kept:1", "no:such", "kept:2"], data=2)).responses
            assert [answer.result and answer.result.offset for answer in answers] == [2, None, 1]
            assert answers[1].error is not None and answers[1].error.code == 102
            assert [client.push()["channel"] for _ in range(2)] == ["kept:1", "kept:2"]
            api.publish(cent.PublishRequest(channel="kept:2", data=None, b64data="eyJiIjoyfQ==", skip_history=True))
            assert client.push()["pub"] == {"data": {"b": 2}}

    def test_the_same_is_published_once(self, backend: RealtimeProcess, api: cent.Client) -> None:
        request = cent.PublishRequest(channel="once", data=1, idempotency_key="k")
        assert api.publish(request) == api.publish(request)
        assert api.history(cent.HistoryRequest(channel="once")).offset == 1

    def test_what_is_not_newer_goes_to_nobody(self, backend: RealtimeProcess, api: cent.Client) -> None:
        for version, value in ((5, "five"), (4, "four"), (6, "six")):
            api.publish(cent.PublishRequest(channel="versions", data=value, version=version))
        kept = api.history(cent.HistoryRequest(channel="versions", limit=-1)).publications
        assert [one.data for one in kept] == ["five", "six"]


class TestAsking:
    def test_history(self, api: cent.Client) -> None:
        for n in range(1, 4):
            api.publish(cent.PublishRequest(channel="history", data=n))
        top = api.history(cent.HistoryRequest(channel="history"))
        assert (top.offset, top.publications) == (3, [])
        since = cent.StreamPosition(offset=1, epoch=top.epoch)
        some = api.history(cent.HistoryRequest(channel="history", limit=5, since=since))
        assert [(one.offset, one.data) for one in some.publications] == [(2, 2), (3, 3)]
        api.history_remove(cent.HistoryRemoveRequest(channel="history"))
        after = api.history(cent.HistoryRequest(channel="history", limit=5))
        assert (after.offset, after.publications) == (0, []) and after.epoch != top.epoch
        refused(108, api.history, cent.HistoryRequest(channel="quiet:x"))

    def test_who_and_how_many(self, backend: RealtimeProcess, api: cent.Client) -> None:
        tokens = [signed(sub=user, info={"name": user.title()}) for user in ("ann", "ann", "bob")]
        clients = [backend.connect(token=token) for token in tokens]
        for client in clients:
            client.subscribe("room-1")
        stats = api.presence_stats(cent.PresenceStatsRequest(channel="room-1"))
        assert (stats.num_clients, stats.num_users) == (3, 2)
        present = api.presence(cent.PresenceRequest(channel="room-1")).presence
        assert {(client, info.user, info.conn_info["name"]) for client, info in present.items()} == {
            (client.hello["client"], user, user.title())
            for client, user in zip(clients, ("ann", "ann", "bob"), strict=True)
        }
        assert api.channels(cent.ChannelsRequest(pattern="room-*")).channels["room-1"].num_clients == 3
        nodes = api.info(cent.InfoRequest()).nodes
        assert len(nodes) == 2
        assert sum(node.num_clients for node in nodes) == 3
        for client in clients:
            client.close()

    def test_many_at_once(self, api: cent.Client) -> None:
        requests = [cent.PublishRequest(channel="batch", data=1), cent.HistoryRequest(channel="batch", limit=1)]
        published, history = api.batch(cent.BatchRequest(requests=requests, parallel=True)).replies
        assert published.offset == 1
        assert history.publications[0].data == 1

    def test_what_fails_among_many(self, backend: RealtimeProcess) -> None:
        commands = [{"batch": {}}, {"unknown": {}}, {}, {"publish": {}}, {"publish": {"channel": "batch", "data": 2}}]
        replies = backend.call("batch", {"commands": commands})["replies"]
        assert [reply["error"]["code"] for reply in replies[:4]] == [107, 104, 104, 107]
        assert "publish" in replies[4]


class TestClients:
    """They may be with any worker."""

    def test_channels_are_given_and_taken(self, backend: RealtimeProcess, api: cent.Client) -> None:
        for n in (1, 2):
            api.publish(cent.PublishRequest(channel="kept:given", data=n))
        epoch = api.history(cent.HistoryRequest(channel="kept:given")).epoch
        first, second = (backend.connect(token=signed(sub="carl")) for _ in range(2))
        since = cent.StreamPosition(offset=1, epoch=epoch)
        override = cent.ChannelOptionsOverride(presence=cent.BoolValue(value=False))
        request = cent.SubscribeRequest(
            user="carl",
            client=first.hello["client"],
            channel="kept:given",
            info={"a": 1},
            recover_since=since,
            override=override,
        )
        api.subscribe(request)
        told = first.push()["subscribe"]
        assert (told["recoverable"], told["positioned"], told["offset"]) == (True, True, 1)
        assert first.push()["pub"]["data"] == 2
        assert api.presence_stats(cent.PresenceStatsRequest(channel="kept:given")).num_clients == 0
        api.unsubscribe(cent.UnsubscribeRequest(user="carl", channel="kept:given"))
        assert first.push() == {"channel": "kept:given", "unsubscribe": {"code": 2000, "reason": "server unsubscribe"}}
        api.publish(cent.PublishRequest(channel="kept:given", data=3))
        api.subscribe(cent.SubscribeRequest(user="carl", channel="other"))
        for client in (first, second):
            assert client.push()["channel"] == "other"
            client.close()

    def test_they_are_sent_away(self, backend: RealtimeProcess, api: cent.Client) -> None:
        stays, goes = (backend.connect(token=signed(sub="dora")) for _ in range(2))
        api.disconnect(
            cent.DisconnectRequest(
                user="dora", whitelist=[stays.hello["client"]], disconnect=cent.Disconnect(code=4500, reason="é" * 100)
            )
        )
        with pytest.raises(ConnectionClosed) as closed:
            goes.push()
        assert closed.value.rcvd is not None
        assert (closed.value.rcvd.code, closed.value.rcvd.reason) == (4500, "é" * 61)  # as much as a frame holds
        eventually(lambda: sum(node.num_clients for node in api.info(cent.InfoRequest()).nodes) == 1, "gone")
        assert stays.ask("presence_stats", channel="x")
        stays.close()

    def test_who_has_no_user_is_told_by_his_client(self, backend: RealtimeProcess, api: cent.Client) -> None:
        with backend.connect() as client, backend.connect() as other:
            api.subscribe(cent.SubscribeRequest(user="", client=client.hello["client"], channel="mine"))
            assert client.push()["channel"] == "mine"
            other.subscribe("mine")
            refused(107, api.disconnect, cent.DisconnectRequest(user=""))

    def test_what_others_see_changes(self, backend: RealtimeProcess, api: cent.Client) -> None:
        with backend.connect(token=signed(sub="eve", info={"mood": "good"})) as client:
            client.subscribe("seen")
            api.refresh(cent.RefreshRequest(user="eve", info={"mood": "bad"}, expire_at=0))
            request = cent.PresenceRequest(channel="seen")
            eventually(lambda: [one.conn_info for one in api.presence(request).presence.values()] == [{"mood": "bad"}])

    def test_how_long_they_may_stay(self, backend: RealtimeProcess, api: cent.Client) -> None:
        with backend.connect(token=signed(600, sub="fay")) as client:
            api.refresh(cent.RefreshRequest(user="fay", info={"mood": "fine"}))  # nothing else changes
            api.refresh(cent.RefreshRequest(user="fay", expire_at=int(time.time()) + 60))
            told = client.push()
            assert 60 - SECONDS / 2 <= told["refresh"]["ttl"] <= 60


def test_the_document_describes_all_of_it(backend: RealtimeProcess) -> None:
    url = f"http://127.0.0.1:{backend.port}/api/openapi.json"
    with pytest.raises(urllib.error.HTTPError) as refusal:
        urllib.request.urlopen(url)
    assert refusal.value.code == 401
    refusal.value.close()
    with urllib.request.urlopen(urllib.request.Request(url, headers={"X-API-Key": KEY})) as answer:
        assert b'"/api/history_remove"' in answer.read()
