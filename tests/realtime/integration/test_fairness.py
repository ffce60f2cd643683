"""One client cannot monopolise a worker or evict the state of other channels, with either engine."""

import contextlib
import json
from collections.abc import Iterator

import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from fastcore_services.realtime.collab.protocol import awareness_message
from tests.realtime.support.process import OPEN, RealtimeProcess
from tests.support.processes import stopped_children
from tests.support.redis_server import RedisServer
from tests.support.waiting import SECONDS

# A test client replies to pings only while it reads, and some are idle for as long as another client's flood lasts.
SETTINGS = f"{OPEN}memory: {{channels: 256}}\ntimeouts: {{ping: 10m}}\n"
COMMANDS = 1000


@pytest.fixture(scope="module")
def embedded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    directory = tmp_path_factory.mktemp("embedded")
    collab = f"collab: {{directory: {directory}/documents, anonymous: read}}\n"
    running = RealtimeProcess(directory, SETTINGS + collab, workers=1)
    yield running
    running.stop()


@pytest.fixture(scope="module")
def redis(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer]:
    with contextlib.closing(RedisServer(tmp_path_factory.mktemp("redis"))) as running:
        yield running


@pytest.fixture(scope="module")
def with_redis(tmp_path_factory: pytest.TempPathFactory, redis: RedisServer) -> Iterator[RealtimeProcess]:
    running = RealtimeProcess(tmp_path_factory.mktemp("with-redis"), f"{SETTINGS}redis: '{redis.url}'\n", workers=1)
    yield running
    running.stop()


@pytest.fixture(params=["embedded", "with_redis"])
def server(request: pytest.FixtureRequest) -> RealtimeProcess:
    running: RealtimeProcess = request.getfixturevalue(request.param)
    return running


@pytest.mark.parametrize("per_frame", [COMMANDS, 1])
def test_pipelined_commands_do_not_delay_another_client(server: RealtimeProcess, per_frame: int) -> None:
    channel = f"p{per_frame}"
    commands = [f'{{"id":{n + 2},"publish":{{"channel":"{channel}","data":0}}}}' for n in range(COMMANDS)]
    with server.connect() as greedy, server.connect() as other:
        with stopped_children(server.process.pid):
            for begin in range(0, COMMANDS, per_frame):
                greedy.socket.send("\n".join(commands[begin : begin + per_frame]))
            other.socket.send(json.dumps({"id": 2, "history": {"channel": channel}}))
        assert other._line()["history"]["offset"] < COMMANDS
        assert [greedy._line() for _ in commands] == [{"id": n + 2, "publish": {}} for n in range(COMMANDS)]


def test_client_cannot_delay_a_server_side_unsubscribe_by_pipelining_commands(server: RealtimeProcess) -> None:
    server.call("batch", {"commands": [{"publish": {"channel": "revoked", "data": "x" * 1000}}] * 300})
    command = '{"id":9,"history":{"channel":"revoked","limit":-1}}'
    with connect(server.url, max_size=None, max_queue=1, compression=None, close_timeout=0) as ws:
        ws.send('{"id":1,"connect":{}}')
        client = json.loads(ws.recv(SECONDS))["connect"]["client"]
        ws.send('{"id":2,"subscribe":{"channel":"revoked"}}')
        assert "subscribe" in json.loads(ws.recv(SECONDS))
        ws.send("\n".join([command] * COMMANDS))
        ws.recv(SECONDS)
        server.api("unsubscribe", client=client, channel="revoked")
        replies = 0
        while not (message := str(ws.recv(SECONDS))).startswith('{"push"'):
            replies += message.count('{"id":9,')
        assert "unsubscribe" in json.loads(message)["push"]
        assert replies < COMMANDS / 2


@pytest.mark.sampled
def test_subscription_flood_does_not_evict_history_or_presence(server: RealtimeProcess) -> None:
    channels = [f"real-{n}" for n in range(20)]
    published = [server.api("publish", channel=channel, data=channel) for channel in channels]
    with server.connect() as member, server.connect() as greedy:
        member.subscribe("occupied")
        for batch in range(4):
            commands = [
                json.dumps({"id": 9, kind: {"channel": f"invented-{batch}-{n}"}})
                for n in range(400)
                for kind in ("subscribe", "unsubscribe")
            ]
            greedy.socket.send("\n".join(commands))
            assert not [reply for _ in commands if "error" in (reply := greedy._line())]
        for channel, position in zip(channels, published, strict=True):
            history = server.api("history", channel=channel, limit=1)
            assert history == {"publications": [{"data": channel, "offset": 1}], **position}
        assert server.api("presence_stats", channel="occupied")["num_clients"] == 1
        member.subscribe("new")


def test_channels_without_publications_leave_only_short_lived_redis_keys(
    with_redis: RealtimeProcess, redis: RedisServer
) -> None:
    with with_redis.connect() as client:
        client.subscribe("unused")
        client.command("unsubscribe", channel="unused")
        keys = redis.client().keys("fastcore{:unused}*")
        assert keys and all(0 < redis.client().ttl(key) <= 60 for key in keys)
        client.command("publish", channel="unused", data=1)
        assert redis.client().ttl("fastcore{:unused}:meta") > 24 * 3600


@pytest.mark.parametrize(
    "frame", [b"\x03" * 100_000, awareness_message([b"\x01\x01\x04null"] * 100_000)], ids=["messages", "awareness"]
)
def test_editor_is_disconnected_for_too_many_yjs_messages_or_entries_in_one_frame(
    embedded: RealtimeProcess, frame: bytes
) -> None:
    with connect(f"ws://127.0.0.1:{embedded.port}/collab/room") as ws, pytest.raises(ConnectionClosed) as closed:
        ws.send(frame)
        ws.send(b"\0\0\1\0")
        while not bytes(ws.recv(SECONDS, decode=False)).startswith(b"\0\1"):
            pass
    assert closed.value.rcvd is not None and closed.value.rcvd.code == 4400
