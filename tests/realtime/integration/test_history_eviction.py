"""A client that may publish is never refused for lack of memory, and cannot evict the history of smaller publishers."""

import json
from collections.abc import Iterator

import jwt
import pytest

from tests.support.realtime.process import ALLOWED, Client, RealtimeProcess

SECRET = "a-secret-of-at-least-thirty-two-bytes"
SETTINGS = f"""\
anonymous: true
tokens: {{keys: [{{alg: HS256, env: TOKEN_SECRET}}]}}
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
    return server.connect(token=jwt.encode({"sub": user}, SECRET)) if user else server.connect()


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
def test_flood_from_reconnecting_client_does_not_evict_history(
    server: RealtimeProcess, kind: str, attacker: str, victim: str
) -> None:
    data = f"{kind} {attacker}"
    server.api("publish", channel="from-backend", data=data)
    flood(server, victim, [("from-client", data)])
    flood(server, attacker, FLOODS[kind])
    for channel, expected in [("from-backend", data), ("from-client", data), FLOODS[kind][-1]]:
        latest = server.api("history", channel=channel, limit=1, reverse=True)["publications"]
        assert [publication["data"] for publication in latest] == [expected]
