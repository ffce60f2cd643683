"""A client that may publish is never refused for lack of memory, and cannot evict the history of smaller publishers."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

import jwt
import pytest

from tests.realtime.support.process import ALLOWED, Client, RealtimeProcess

SECRET = "a-secret-of-at-least-thirty-two-bytes"
SETTINGS = f"""\
anonymous: true
tokens: {{keys: [{{alg: HS256, key: '${{TOKEN_SECRET}}'}}]}}
memory: {{channels: 256, history: 4MB}}
channels: {{{ALLOWED}}}
"""
FLOODS = {
    "channels": [(f"invented-{n}", "x") for n in range(1000)],
    "bytes": [("large", "x" * 30_000)] * 300,
}


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    running = RealtimeProcess(tmp_path_factory.mktemp("eviction"), SETTINGS, environment={"TOKEN_SECRET": SECRET})
    yield running
    running.stop()


def connect(server: RealtimeProcess, user: str) -> Client:
    return server.connect(token=jwt.encode({"sub": user}, jwt.Key.load(SECRET, "HS256"))) if user else server.connect()


def flood(server: RealtimeProcess, user: str, publications: list[tuple[str, str]]) -> None:
    """Publish on a new connection for every 50 publications. None may be refused."""
    for begin in range(0, len(publications), 50):
        batch = publications[begin : begin + 50]
        with connect(server, user) as client:
            for channel, data in batch:
                client.socket.send(json.dumps({"id": 9, "publish": {"channel": channel, "data": data}}))
            assert [client._line() for _ in batch] == [{"id": 9, "publish": {}}] * len(batch)


@pytest.mark.parametrize("kind", FLOODS)
@pytest.mark.parametrize(("attacker", "victim"), [("eve", ""), ("", "ann")])
def test_publication_flood_from_one_client_does_not_evict_the_history_of_other_publishers(
    server: RealtimeProcess, kind: str, attacker: str, victim: str
) -> None:
    data = f"{kind} {attacker}"
    server.api("publish", channel="from-backend", data=data)
    flood(server, victim, [("from-client", data)])
    flood(server, attacker, FLOODS[kind])
    for channel, expected in [("from-backend", data), ("from-client", data), FLOODS[kind][-1]]:
        latest = server.api("history", channel=channel, limit=1, reverse=True)["publications"]
        assert [publication["data"] for publication in latest] == [expected]


def test_history_traffic_does_not_evict_idempotency_keys(server: RealtimeProcess) -> None:
    first = server.api("publish", channel="keyed", data=1, idempotency_key="b")
    for number in range(10):
        server.call("batch", {"commands": [{"publish": {"channel": f"other-{number}", "data": "x" * 3_000}}] * 500})
    assert server.api("publish", channel="keyed", data=1, idempotency_key="b") == first


def test_publication_too_large_for_the_channel_history_is_rejected(server: RealtimeProcess) -> None:
    with pytest.raises(OSError, match=r"at most \d+ bytes.*memory\.history"):
        server.api("publish", channel="oversized", data="x" * 300_000)
    assert server.api("publish", channel="oversized", data="x" * 300_000, skip_history=True) == {}
    assert server.api("publish", channel="oversized", data="x" * 260_000)["offset"] == 1
    assert len(server.api("history", channel="oversized", limit=-1)["publications"]) == 1


@pytest.mark.full
def test_default_history_keeps_a_publication_of_several_megabytes(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        server = RealtimeProcess(tmp_path, workers=1)
        stack.callback(server.stop)
        sent = ["small", "x" * (2 << 20), "small"]
        for data in sent:
            server.api("publish", channel="large", data=data)
        history = server.api("history", channel="large", limit=-1)
        assert [publication["data"] for publication in history["publications"]] == sent
