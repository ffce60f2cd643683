"""One message to many personal channels, with default settings."""

import contextlib
import http.client
import json
import secrets
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from tests.realtime.support.process import ALLOWED, KEY, Client, RealtimeProcess
from tests.support.redis_server import RedisServer
from tests.support.waiting import eventually

# The history must outlast the longest test, which takes a quarter of an hour under sanitizers.
CHAT = ALLOWED.replace("history_size: 1000, history_ttl: 5m", "history_size: 300, history_ttl: 2h")
SETTINGS = f"""anonymous: true
channels: {{{CHAT}}}
namespaces: {{job: {{history_size: 9, history_ttl: 5s, history_meta_ttl: 2m}}}}
"""


def room(members: int) -> list[str]:
    return [f"user-{number}" for number in range(members)]


def broadcast(server: RealtimeProcess, members: int, number: int) -> None:
    data = f"{number:0300}"
    responses = server.api("broadcast", channels=room(members), data=data, idempotency_key=f"{number}")["responses"]
    assert [response["result"]["offset"] for response in responses] == [number] * members


def offsets(server: RealtimeProcess, channel: str, **request: Any) -> list[int]:
    return [each["offset"] for each in server.api("history", channel=channel, limit=-1, **request)["publications"]]


@contextlib.contextmanager
def running(directory: Path, settings: str = "") -> Iterator[RealtimeProcess]:
    server = RealtimeProcess(directory, SETTINGS + settings, workers=1)
    try:
        yield server
    finally:
        server.stop()


@pytest.fixture
def redis(tmp_path: Path) -> Iterator[RedisServer]:
    with contextlib.closing(RedisServer(tmp_path)) as server:
        yield server


@pytest.mark.parametrize(
    ("members", "messages", "settings"),
    [
        (1000, 150, "memory: {history: 1MB, idempotency: 4MB}"),
        pytest.param(10_000, 200, "", marks=pytest.mark.full),
        # Ten million publications take over two minutes on a slow core.
        pytest.param(100_000, 100, "", marks=[pytest.mark.full, pytest.mark.timeout(600)]),
    ],
)
def test_busy_room_loses_only_its_own_oldest_messages(
    tmp_path: Path, members: int, messages: int, settings: str
) -> None:
    with running(tmp_path, settings) as server:
        server.api("publish", channel="alone", data=1)
        server.api("broadcast", channels=["alone", "friend"], data=2)
        for number in range(1, messages + 1):
            broadcast(server, members, number)
            if number == 3:
                assert offsets(server, "user-7") == [1, 2, 3]
        assert server.api("publish", channel="alone", data=3, idempotency_key="new")["offset"] == 3
        assert offsets(server, "alone") == [1, 2, 3]
        for channel in room(20):
            kept = offsets(server, channel)
            assert len(kept) >= (messages if members == 10_000 else 30)
            assert kept == list(range(kept[0], messages + 1)) == offsets(server, channel, reverse=True)[::-1]


@pytest.mark.parametrize("engine", ["embedded", "redis"])
@pytest.mark.parametrize("members", [20_000, pytest.param(100_000, marks=pytest.mark.full)])
def test_other_clients_are_served_during_a_large_broadcast(
    tmp_path: Path, redis: RedisServer, engine: str, members: int
) -> None:
    settings = f"redis: {redis.url}" if engine == "redis" else ""
    with running(tmp_path, settings) as server, server.connect() as client, ThreadPoolExecutor(1) as pool:
        first, *_, last = room(members)
        client.subscribe(first)
        sending = pool.submit(broadcast, server, members, 1)
        assert client.push()["channel"] == first
        assert client.command("history", channel=last)["history"]["offset"] == 0
        sending.result()
        assert offsets(server, last) == [1]


@pytest.mark.parametrize("method", ["broadcast", "publish", "history", "presence_stats"])
def test_requests_with_many_channels_are_pipelined(tmp_path: Path, redis: RedisServer, method: str) -> None:
    commands = [{method: {"channel": channel} | ({"data": 1} if method == "publish" else {})} for channel in room(2000)]
    with running(tmp_path, f"redis: {redis.url}") as server:
        before = redis.client().info()["total_reads_processed"]
        if method == "broadcast":
            broadcast(server, 2000, 1)
        else:
            assert all(method in reply for reply in server.call("batch", {"commands": commands})["replies"])
        assert redis.client().info()["total_reads_processed"] - before < 1000


def test_finished_channel_leaves_redis_after_its_meta_ttl(tmp_path: Path, redis: RedisServer) -> None:
    with running(tmp_path, f"redis: {redis.url}") as server:
        server.api("broadcast", channels=["job:1", "chat"], data=1)
    assert 60 < redis.client().ttl("fastcore{:job:1}:meta") <= 120
    assert redis.client().ttl("fastcore{:chat}:meta") > 29 * 24 * 3600


def test_errors_have_http_statuses_if_the_caller_asks_for_them(tmp_path: Path, redis: RedisServer) -> None:
    def post(method: str, **request: Any) -> set[tuple[int, Any]]:
        replies = set()
        for key in ({"X-API-Key": KEY}, {"Authorization": f"apikey {KEY}"}):
            with contextlib.closing(http.client.HTTPConnection("127.0.0.1", server.port)) as connection:
                headers = key | {"X-Centrifugo-Error-Mode": "transport"}
                connection.request("POST", f"/api/{method}", json.dumps(request), headers)
                response = connection.getresponse()
                replies.add((response.status, json.load(response).get("code")))
        return replies

    with running(tmp_path, f"redis: {{url: '{redis.url}', timeout: 200ms}}") as server:
        eventually(lambda: post("publish", channel="news", data=1) == {(200, None)})
        assert post("publish", channel="unknown:x", data=1) == {(404, 102)}
        assert post("publish", channel="news") == {(400, 107)}
        assert post("history", channel="news", since={"epoch": "other"}) == {(416, 112)}
        redis.client().config_set("maxmemory", 1)
        assert post("publish", channel="other", data=1) == {(500, 100)}
        assert post("broadcast", channels=["a", "b"], data=1) == {(500, None)}


def test_broadcast_that_is_larger_than_the_ring_reaches_every_subscriber(tmp_path: Path) -> None:
    server = RealtimeProcess(tmp_path, SETTINGS + "memory: {ring: 4MB}\ncompress: 512")
    # Compression makes delivering slower than publishing.
    channels = room(1280)
    data = secrets.token_hex(15_000)
    with contextlib.ExitStack() as stack:
        stack.callback(server.stop)
        clients = [
            stack.enter_context(Client(server.url, {}, compression="deflate", max_queue=None)) for _ in range(10)
        ]
        for number, channel in enumerate(channels):
            clients[number % 10].subscribe(channel)
        server.api("broadcast", channels=channels, data=data)
        for number, client in enumerate(clients):
            assert [client.push()["channel"] for _ in range(128)] == channels[number::10]
