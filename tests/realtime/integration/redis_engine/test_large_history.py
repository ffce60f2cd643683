"""Large histories do not overflow Redis's output buffer for the connection that all of a worker's clients share."""

import contextlib
import json
from collections.abc import Iterator
from typing import Any

import pytest

from tests.realtime.support.process import OPEN, Client, RealtimeProcess
from tests.support.processes import stopped_children
from tests.support.redis_server import RedisServer

COUNT = 80
DATA = [f"{offset:060000}" for offset in range(1, COUNT + 1)]  # 4.8 MB


@pytest.fixture(scope="module")
def redis(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer]:
    with contextlib.closing(RedisServer(tmp_path_factory.mktemp("redis"))) as running:
        running.client().config_set("client-output-buffer-limit", "pubsub 4mb 0 0")
        yield running


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory, redis: RedisServer) -> Iterator[RealtimeProcess]:
    settings = f"{OPEN}redis: {{urls: '{redis.url}', timeout: 20s}}\n"
    running = RealtimeProcess(tmp_path_factory.mktemp("server"), settings, workers=1)
    for data in DATA:
        running.api("publish", channel="large", data=data)
    yield running
    running.stop()


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ({"limit": -1}, slice(None)),
        ({"limit": 13, "since": {"offset": 60}}, slice(60, 73)),
        ({"limit": 5, "since": {"offset": 75}}, slice(75, None)),
        ({"limit": 12, "reverse": True}, slice(None, 67, -1)),
        ({"limit": -1, "reverse": True, "since": {"offset": 11}}, slice(9, None, -1)),
    ],
)
def test_history_spanning_several_redis_pages_is_returned_completely(
    server: RealtimeProcess, query: dict[str, Any], expected: slice
) -> None:
    publications = server.api("history", channel="large", **query)["publications"]
    assert [publication["offset"] for publication in publications] == list(range(1, COUNT + 1))[expected]


def test_many_clients_can_recover_missed_publications_at_the_same_time(server: RealtimeProcess) -> None:
    epoch = server.api("history", channel="large")["epoch"]
    request = {"channel": "large", "recoverable": True, "recover": True, "offset": COUNT - 4, "epoch": epoch}
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(server.connect()) for _ in range(30)]
        with stopped_children(server.process.pid):
            for client in clients:
                client.socket.send(json.dumps({"id": 2, "subscribe": request}))
        assert [len(client._line()["subscribe"]["publications"]) for client in clients] == [4] * len(clients)


def test_client_must_resubscribe_if_its_worker_missed_more_publications_than_it_can_buffer(
    server: RealtimeProcess, redis: RedisServer
) -> None:
    with Client(server.url, {}, max_size=None) as client:
        epoch = client.subscribe("missed", recoverable=True)["epoch"]
        server.api("publish", channel="missed", data="first")
        assert client.push()["pub"]["offset"] == 1
        with stopped_children(server.process.pid):
            store = redis.client()
            store.client_kill_filter(_type="pubsub")
            for offset, data in enumerate(DATA, 2):  # Write the publications directly, as another machine would.
                entry = json.dumps({"data": data, "offset": offset})
                store.xadd("fastcore{:missed}:history", {"p": entry}, f"{offset}-{store.time()[0] * 1000}")
            store.hset("fastcore{:missed}:meta", "offset", COUNT + 1)
        assert client.push()["unsubscribe"]["code"] == 2500
        again = client.subscribe("missed", recoverable=True, recover=True, offset=1, epoch=epoch)
        assert [publication["data"] for publication in again["publications"]] == DATA
