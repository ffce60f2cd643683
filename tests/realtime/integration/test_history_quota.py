"""A client that may publish cannot evict the history of other channels, or fill Redis."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

import jwt
import pytest

from tests.support.realtime.process import ALLOWED, Client, RealtimeProcess
from tests.support.redis_server import RedisServer

SECRET = "a-secret-of-at-least-thirty-two-bytes"
ENVIRONMENT = {"TOKEN_SECRET": SECRET}
SETTINGS = f"""\
anonymous: true
tokens: {{keys: [{{alg: HS256, env: TOKEN_SECRET}}]}}
memory: {{channels: 256, history: 4MB}}
channels: {{{ALLOWED}}}
namespaces:
  real: {{history_size: 10, history_ttl: 1h, allow_publish_for_client: true}}
"""
FLOODS = {
    "channels": [(f"invented-{n}", "x") for n in range(1500)],
    "bytes": [("large", "x" * 30_000)] * 300,
    "growing": [("growing", "x")] * 1000 + [("growing", "x" * 10_000)] * 800,
}


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    running = RealtimeProcess(tmp_path_factory.mktemp("quota"), SETTINGS, environment=ENVIRONMENT)
    yield running
    running.stop()


def connect(server: RealtimeProcess, user: str) -> Client:
    return server.connect(token=jwt.encode({"sub": user}, SECRET)) if user else server.connect()


def flood(server: RealtimeProcess, user: str, publications: list[tuple[str, str]]) -> set[int]:
    """Publish on a new connection for every 50 publications, and return the error codes."""
    errors = set()
    for begin in range(0, len(publications), 50):
        batch = publications[begin : begin + 50]
        with connect(server, user) as client:
            for channel, data in batch:
                client.socket.send(json.dumps({"id": 9, "publish": {"channel": channel, "data": data}}))
            errors |= {reply["error"]["code"] for _ in batch if "error" in (reply := client._line())}
    return errors


@pytest.mark.parametrize(
    ("kind", "user"), [("channels", "eve"), ("bytes", "mallory"), ("growing", "trudy"), ("channels", "")]
)
def test_flood_from_reconnecting_client_does_not_evict_history(server: RealtimeProcess, kind: str, user: str) -> None:
    channels = [f"real:{n}" for n in range(20)]
    data = f"{kind} {user}"
    with connect(server, "ann") as other:
        for channel in channels[:10]:
            server.api("publish", channel=channel, data=data)
        for channel in channels[10:]:
            assert "error" not in other.ask("publish", channel=channel, data=data)
        errors = flood(server, user, FLOODS[kind])
        for channel in channels:
            latest = server.api("history", channel=channel, limit=1, reverse=True)["publications"]
            assert [publication["data"] for publication in latest] == [data]
        assert errors == {106}
        assert "error" not in other.ask("publish", channel=f"new-{kind}-{user}", data=data)


def test_publications_that_replace_own_history_are_not_limited(server: RealtimeProcess) -> None:
    assert not flood(server, "bob", [("real:busy", "x" * 5000)] * 300)


def test_one_anonymous_connection_leaves_quota_for_others(tmp_path: Path) -> None:
    server = RealtimeProcess(tmp_path, SETTINGS, workers=1, environment=ENVIRONMENT)
    try:
        with server.connect() as greedy, server.connect() as other:
            replies = [greedy.ask("publish", channel=f"invented-{n}", data=1) for n in range(100)]
            assert replies[-1]["error"]["code"] == 106
            assert "error" not in other.ask("publish", channel="new", data=1)
    finally:
        server.stop()


def test_flood_does_not_grow_redis_without_bound(tmp_path: Path) -> None:
    with contextlib.closing(RedisServer(tmp_path)) as redis:
        server = RealtimeProcess(tmp_path, f"{SETTINGS}redis: '{redis.url}'\n", workers=1, environment=ENVIRONMENT)
        try:
            flood(server, "eve", FLOODS["channels"])
            assert len(redis.client().keys("*invented*:meta")) == 25
            flood(server, "mallory", FLOODS["bytes"])
            assert 0 < redis.client().xlen("fastcore{:large}:history") < 20
        finally:
            server.stop()
