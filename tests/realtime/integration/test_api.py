"""The server API, tested with the `cent` client library."""

import contextlib
import http.client
import json
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from typing import Any

import cent
import pytest
from websockets.exceptions import ConnectionClosed

from fastcore_services.realtime.api.app import BODY_BYTES
from tests.realtime.support.process import ALLOWED, KEY, OPEN, RealtimeProcess
from tests.realtime.support.tokens import ENVIRONMENT, TOKENS, signed
from tests.support.waiting import SECONDS, eventually

SETTINGS = f"{OPEN}{TOKENS}namespaces: {{quiet: {{}}, kept: {{{ALLOWED}, force_recovery: true}}}}\n"


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    running = RealtimeProcess(tmp_path_factory.mktemp("realtime"), SETTINGS, environment=ENVIRONMENT)
    yield running
    running.stop()


@pytest.fixture(scope="module")
def api(server: RealtimeProcess) -> Iterator[cent.Client]:
    with cent.Client(f"http://127.0.0.1:{server.port}/api", api_key=KEY) as client:
        yield client


def assert_error(code: int, call: Callable[..., object], **fields: object) -> None:
    with pytest.raises(cent.ApiError) as refusal:
        call(**fields)
    assert refusal.value.code == code


def test_wrong_api_key_is_unauthorized(server: RealtimeProcess) -> None:
    with (
        cent.Client(f"http://127.0.0.1:{server.port}/api", api_key="another") as client,
        pytest.raises(cent.UnauthorizedError),
    ):
        client.info()


class TestRequestsThatCentrifugoAccepts:
    def post(self, server: RealtimeProcess, body: bytes | Iterator[bytes], **headers: str) -> tuple[int, Any]:
        """Call `publish`. An iterator is sent with the chunked transfer coding."""
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", server.port, timeout=SECONDS)) as connection:
            connection.request("POST", "/api/publish", body, {"X-API-Key": KEY, **headers})
            with connection.getresponse() as response:
                return response.status, json.load(response)

    @pytest.mark.parametrize("headers", [{}, {"Content-Type": "application/x-www-form-urlencoded"}])
    def test_content_type_is_not_required(self, server: RealtimeProcess, headers: dict[str, str]) -> None:
        assert self.post(server, b'{"channel": "quiet:a", "data": 1}', **headers) == (200, {"result": {}})

    def test_chunked_body_is_read_up_to_the_size_limit(self, server: RealtimeProcess) -> None:
        chunks = [b'{"channel": "quiet:a",', b'"data": 1}']
        headers = {"Content-Type": "application/json"}
        assert self.post(server, iter(chunks), **headers) == (200, {"result": {}})
        assert self.post(server, iter([b"".join(chunks).ljust(BODY_BYTES + 1)]), **headers)[0] == 413

    @pytest.mark.parametrize(("data", "received"), [(None, None), ("Ann \ud83d", "Ann \ufffd")], ids=["null", "cut"])
    def test_null_options_and_lone_surrogates_are_accepted(
        self, server: RealtimeProcess, data: str | None, received: str | None
    ) -> None:
        request = {"channel": "lenient", "data": data, "tags": None, "idempotency_key": None}
        with server.connect() as client:
            client.subscribe("lenient")
            server.api("publish", **request)
            assert "publish" in server.call("batch", {"commands": [{"publish": request}]})["replies"][0]
            assert [client.push()["pub"]["data"] for _ in range(2)] == [received] * 2

    def test_legacy_endpoint_executes_each_line(self, server: RealtimeProcess) -> None:
        def post(body: bytes, key: str = KEY) -> tuple[int, list[Any]]:
            with contextlib.closing(
                http.client.HTTPConnection("127.0.0.1", server.port, timeout=SECONDS)
            ) as connection:
                connection.request("POST", "/api", body, {"Authorization": f"apikey {key}"})
                with connection.getresponse() as response:
                    return response.status, [json.loads(line) for line in response.read().split(b"\n")]

        publish = b'{"id": 7, "method": "publish", "params": {"channel": "legacy", "data": "\\ud83d"}}'
        with server.connect() as client:
            client.subscribe("legacy")
            status, replies = post(b'{"method": "nothing"}\n%s\n{"method": "INFO", "params": []}\n' % publish)
            assert client.push()["pub"]["data"] == "\ufffd"
        unknown, published, info = replies
        assert (status, unknown["error"]["code"], published["id"]) == (200, 104, 7)
        assert "result" in published and info["result"]["nodes"]
        assert post(publish, key="wrong")[0] == 401
        for invalid in (b"", b"1", publish + b"\n{", publish.replace(b"legacy", b"\xff")):
            assert post(invalid)[0] == 400


class TestPublishing:
    def test_publish_and_broadcast_reach_subscribers(self, server: RealtimeProcess, api: cent.Client) -> None:
        with server.connect() as client:
            for channel in ("kept:1", "kept:2"):
                client.subscribe(channel)
            first = api.publish(channel="kept:1", data={"a": 1}, tags={"kind": "x"})
            assert first.offset == 1 and first.epoch
            assert client.push()["pub"] == {"data": {"a": 1}, "tags": {"kind": "x"}, "offset": 1}
            with pytest.raises(cent.BroadcastFailedChannelsError) as failure:
                api.broadcast(channels=["kept:1", "no:such", "kept:2"], data=2)
            replies = failure.value.result.channels
            assert [reply.result and reply.result.offset for reply in replies] == [2, None, 1]
            assert isinstance(replies[1].error, cent.UnknownChannelError)
            assert [client.push()["channel"] for _ in range(2)] == ["kept:1", "kept:2"]
            api.publish(channel="kept:2", b64data="eyJiIjoyfQ==", skip_history=True)
            assert client.push()["pub"] == {"data": {"b": 2}}

    def test_repeated_idempotency_key_publishes_once(self, server: RealtimeProcess, api: cent.Client) -> None:
        first, second = (api.publish(channel="once", data=1, idempotency_key="k") for _ in range(2))
        assert first == second
        assert api.history(channel="once").offset == 1

    def test_publication_with_older_version_is_dropped(self, server: RealtimeProcess, api: cent.Client) -> None:
        for version, value in ((5, "five"), (4, "four"), (6, "six")):
            api.publish(channel="versions", data=value, version=version)
        kept = api.history(channel="versions", limit=-1).publications
        assert [item.data for item in kept] == ["five", "six"]


class TestQueries:
    def test_history_can_be_read_from_a_position_and_removed(self, api: cent.Client) -> None:
        for n in range(1, 4):
            api.publish(channel="history", data=n)
        top = api.history(channel="history")
        assert (top.offset, top.publications) == (3, [])
        since = cent.StreamPosition(offset=1, epoch=top.epoch)
        some = api.history(channel="history", limit=5, since=since)
        assert [(item.offset, item.data) for item in some.publications] == [(2, 2), (3, 3)]
        api.history_remove(channel="history")
        after = api.history(channel="history", limit=5)
        assert (after.offset, after.epoch, after.publications) == (top.offset, top.epoch, [])
        assert_error(108, api.history, channel="quiet:x")

    def test_connected_clients_are_reported_by_the_presence_channels_and_info_endpoints(
        self, server: RealtimeProcess, api: cent.Client
    ) -> None:
        tokens = [signed(sub=user, info={"name": user.title()}) for user in ("ann", "ann", "bob")]
        clients = [server.connect(token=token) for token in tokens]
        for client in clients:
            client.subscribe("room-1")
        stats = api.presence_stats(channel="room-1")
        assert (stats.num_clients, stats.num_users) == (3, 2)
        present = api.presence(channel="room-1").presence
        assert {(client, info.user, info.conn_info["name"]) for client, info in present.items()} == {
            (client.connect_result["client"], user, user.title())
            for client, user in zip(clients, ("ann", "ann", "bob"), strict=True)
        }
        assert api.channels(pattern="room-*").channels["room-1"].num_clients == 3
        nodes = api.info().nodes
        assert len(nodes) == 2
        assert sum(node.num_clients for node in nodes) == 3
        for client in clients:
            client.close()

    def test_batch_executes_commands_in_order(self, api: cent.Client) -> None:
        batch = api.new_batch(parallel=True)
        published = batch.publish(channel="batch", data=1)
        history = batch.history(channel="batch", limit=1)
        batch.send()
        assert published.result().offset == 1
        assert history.result().publications[0].data == 1

    def test_failed_batch_command_does_not_stop_later_ones(self, server: RealtimeProcess) -> None:
        commands = [{"batch": {}}, {"unknown": {}}, {}, {"publish": {}}, {"publish": {"channel": "batch", "data": 2}}]
        replies = server.call("batch", {"commands": commands})["replies"]
        assert [reply["error"]["code"] for reply in replies[:4]] == [104, 104, 104, 107]
        assert "publish" in replies[4]


class TestClients:
    """Methods that act on clients, which may be connected to any worker."""

    def test_api_subscribes_and_unsubscribes_selected_clients(self, server: RealtimeProcess, api: cent.Client) -> None:
        for n in (1, 2):
            api.publish(channel="kept:given", data=n)
        epoch = api.history(channel="kept:given").epoch
        first, second = (server.connect(token=signed(sub="carl")) for _ in range(2))
        since = cent.StreamPosition(offset=1, epoch=epoch)
        override = cent.SubscribeOptionOverride(presence=False)
        api.subscribe(
            user="carl",
            client=first.connect_result["client"],
            channel="kept:given",
            info={"a": 1},
            recover_since=since,
            override=override,
        )
        push = first.push()["subscribe"]
        assert (push["recoverable"], push["positioned"], push["offset"]) == (True, True, 1)
        assert first.push()["pub"]["data"] == 2
        assert api.presence_stats(channel="kept:given").num_clients == 0
        api.unsubscribe(user="carl", channel="kept:given")
        assert first.push() == {"channel": "kept:given", "unsubscribe": {"code": 2000, "reason": "server unsubscribe"}}
        api.publish(channel="kept:given", data=3)
        api.subscribe(user="carl", channel="other")
        for client in (first, second):
            assert client.push()["channel"] == "other"
            client.close()

    def test_disconnect_closes_user_clients_except_whitelisted_ones(
        self, server: RealtimeProcess, api: cent.Client
    ) -> None:
        whitelisted, other = (server.connect(token=signed(sub="dora")) for _ in range(2))
        api.disconnect(
            user="dora",
            whitelist=[whitelisted.connect_result["client"]],
            disconnect=cent.Disconnect(code=4500, reason="é" * 100),
        )
        with pytest.raises(ConnectionClosed) as closed:
            other.push()
        assert closed.value.rcvd is not None
        # The reason is truncated to fit a Close frame.
        assert (closed.value.rcvd.code, closed.value.rcvd.reason) == (4500, "é" * 61)
        eventually(lambda: sum(node.num_clients for node in api.info().nodes) == 1, "one client is left")
        assert whitelisted.command("presence_stats", channel="x")
        whitelisted.close()

    def test_server_api_can_subscribe_an_anonymous_client_by_its_client_id(
        self, server: RealtimeProcess, api: cent.Client
    ) -> None:
        with server.connect() as client, server.connect() as other:
            api.subscribe(user="", client=client.connect_result["client"], channel="mine")
            assert client.push()["channel"] == "mine"
            other.subscribe("mine")
            assert_error(107, api.subscribe, user="", channel="mine")

    def test_server_api_refresh_call_updates_the_client_info_shown_in_presence(
        self, server: RealtimeProcess, api: cent.Client
    ) -> None:
        with server.connect(token=signed(sub="eve", info={"mood": "good"})) as client:
            client.subscribe("seen")
            api.refresh(user="eve", info={"mood": "bad"}, expire_at=0)
            eventually(
                lambda: [item.conn_info for item in api.presence(channel="seen").presence.values()] == [{"mood": "bad"}]
            )

    def test_changing_a_connections_expiry_through_the_api_sends_the_new_ttl_to_the_client(
        self, server: RealtimeProcess, api: cent.Client
    ) -> None:
        with server.connect(token=signed(600, sub="fay")) as client:
            api.refresh(user="fay", info={"mood": "fine"})  # This leaves the expiry unchanged.
            api.refresh(user="fay", expire_at=int(time.time()) + 60)
            push = client.push()
            assert 60 - SECONDS / 2 <= push["refresh"]["ttl"] <= 60


def test_openapi_document_requires_key_and_lists_methods(server: RealtimeProcess) -> None:
    url = f"http://127.0.0.1:{server.port}/api/openapi.json"
    with pytest.raises(urllib.error.HTTPError) as refusal:
        urllib.request.urlopen(url)
    assert refusal.value.code == 401
    refusal.value.close()
    with urllib.request.urlopen(urllib.request.Request(url, headers={"X-API-Key": KEY})) as reply:
        assert b'"/api/history_remove"' in reply.read()
