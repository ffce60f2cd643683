"""Large histories do not overflow Redis's output buffer for the connection that all of a worker's clients share."""

import contextlib
import itertools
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


def test_ten_publications_are_recovered_with_one_script_and_two_range_commands(
    server: RealtimeProcess, redis: RedisServer
) -> None:
    with server.connect() as subscriber, server.connect() as client:
        epoch = subscriber.subscribe("ten", recoverable=True)["epoch"]
        for number in range(10):
            server.api("publish", channel="ten", data=number)
        with redis.client().monitor() as monitor:
            result = client.subscribe("ten", recoverable=True, recover=True, offset=0, epoch=epoch)
            redis.client().echo("end")
            commands = itertools.takewhile("ECHO end".__ne__, (entry["command"] for entry in monitor.listen()))
            names = [command.split()[0] for command in commands if "{:ten}:history" in command]
    assert len(result["publications"]) == 10
    assert names == ["EVALSHA", "XRANGE", "XRANGE"]


@pytest.mark.parametrize("missed", [1, 2], ids=["small", "with a large one"])
def test_redis_copies_a_large_publication_only_once_for_a_recovery(
    server: RealtimeProcess, redis: RedisServer, missed: int
) -> None:
    channel = f"mixed-{missed}"
    with server.connect() as subscriber, server.connect() as client:
        epoch = subscriber.subscribe(channel, recoverable=True)["epoch"]
        for data in DATA[0], "small":
            server.api("publish", channel=channel, data=data)
        with redis.client().monitor() as monitor:
            result = client.subscribe(channel, recoverable=True, recover=True, offset=2 - missed, epoch=epoch)
            redis.client().echo("end")
            commands = itertools.takewhile("ECHO end".__ne__, (entry["command"] for entry in monitor.listen()))
            names = [command.split()[0] for command in commands if f"{{:{channel}}}:history" in command]
    assert len(result["publications"]) == missed
    assert names == ["EVALSHA"] * missed + ["XRANGE"]


@pytest.mark.parametrize("reverse", [False, True])
def test_history_omits_expired_publications_that_redis_still_has(
    server: RealtimeProcess, redis: RedisServer, reverse: bool
) -> None:
    channel = f"expired-{reverse}"
    server.api("publish", channel=channel, data=0)
    store = redis.client()
    key = f"fastcore{{:{channel}}}:history"
    store.delete(key)
    for offset in range(1, 21):
        published_ms = 1 if offset <= 10 else store.time()[0] * 1000
        store.xadd(key, {"p": json.dumps({"data": 0, "offset": offset})}, f"{offset}-{published_ms}")
    publications = server.api("history", channel=channel, limit=-1, reverse=reverse)["publications"]
    assert [publication["offset"] for publication in publications] == sorted(range(11, 21), reverse=reverse)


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
