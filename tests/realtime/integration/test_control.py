"""The control plane's admin API, in which any worker responds on behalf of all workers."""

import json
import socket
import urllib.error
from collections.abc import Iterator
from pathlib import Path

import jwt
import pytest
from websockets.exceptions import ConnectionClosed

from tests.realtime.support.process import OPEN, Client, RealtimeProcess
from tests.support.waiting import eventually

SECRET = "a secret of thirty-two characters"
SETTINGS = f"""\
tokens: {{keys: [{{alg: HS256, key: '${{SECRET}}'}}]}}
audit_log: AUDIT
{OPEN}namespaces:
  plain: {{allow_subscribe_for_client: true, allow_subscribe_for_anonymous: true}}
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    directory = tmp_path_factory.mktemp("control")
    settings = SETTINGS.replace("AUDIT", str(directory / "audit"))
    running = RealtimeProcess(directory, settings, environment={"SECRET": SECRET})
    yield running
    running.stop()


@pytest.fixture
def ann(server: RealtimeProcess) -> Iterator[list[Client]]:
    """At least four clients of the user ann, spread over both workers."""
    clients: list[Client] = []
    while len({client.connect_result["node"] for client in clients}) < 2 or len(clients) < 4:
        clients.append(
            server.connect(token=jwt.encode({"sub": "ann", "info": {"name": "Ann"}}, jwt.Key.load(SECRET, "HS256")))
        )
    yield clients
    for client in clients:
        client.close()
    eventually(lambda: server.get("/connections") == [], "all clients have disconnected")


def pages(server: RealtimeProcess, path: str, key: str, limit: int) -> Iterator[dict[str, object]]:
    """Yield all items of a paginated list."""
    after = ""
    while found := server.get(f"{path}limit={limit}&after={after}"):
        assert len(found) <= limit
        yield from found
        after = found[-1][key]


def test_connection_list_is_paginated_and_filtered_by_user(server: RealtimeProcess, ann: list[Client]) -> None:
    ids = sorted(client.connect_result["client"] for client in ann)
    with server.connect() as anonymous:
        all_ids = sorted([*ids, anonymous.connect_result["client"]])
        assert [item["client"] for item in pages(server, "/connections?", "client", 2)] == all_ids
        assert [item["client"] for item in pages(server, "/connections?user=ann&", "client", 3)] == ids
        assert [item["client"] for item in server.get("/connections?user=")] == [anonymous.connect_result["client"]]
        assert server.get("/connections?slow=true") == []


def test_connection_details_include_subscriptions(server: RealtimeProcess, ann: list[Client]) -> None:
    ann[0].subscribe("news", positioned=True)
    ann[0].subscribe("plain:weather")
    details = server.get(f"/connections/{ann[0].connect_result['client']}")
    assert (details["user"], json.loads(details["info"]), details["behind_bytes"]) == ("ann", {"name": "Ann"}, 0)
    assert [(item["channel"], item["positioned"]) for item in details["subscriptions"]] == [
        ("news", True),
        ("plain:weather", False),
    ]
    assert not any(item["server_side"] for item in details["subscriptions"])
    with pytest.raises(urllib.error.HTTPError, match="404"):
        server.get("/connections/none")


def test_channel_list_aggregates_clients_and_rates_across_workers(server: RealtimeProcess, ann: list[Client]) -> None:
    for client in ann:
        client.subscribe("busy")
    for number in range(5):
        ann[0].subscribe(f"quiet-{number}")
    for _ in range(10):  # Few enough to fit into the receive queues of clients that do not read.
        server.api("publish", channel="busy", data={"n": 1})
    names = ["busy", *(f"quiet-{number}" for number in range(5))]
    found = list(pages(server, "/channels?", "channel", 2))
    assert [item["channel"] for item in found if item["channel"] in names] == names
    [busy] = server.get("/channels?order=rate&limit=1")
    assert (busy["channel"], busy["clients"]) == ("busy", len(ann)) and 0 < busy["rate"] <= 1
    assert server.get("/channels?order=clients&limit=1")[0]["channel"] == "busy"
    assert [item["channel"] for item in server.get("/channels?text=iet-3")] == ["quiet-3"]


def test_admin_publish_reaches_subscribers_and_appears_in_channel_details(
    server: RealtimeProcess, ann: list[Client]
) -> None:
    ann[0].subscribe("try")
    assert server.post("/channels/try/publish", {"text": "hi"})["offset"] == 1
    assert next(ann[0].publications("try"))["data"] == {"text": "hi"}
    details = server.get("/channels/try")
    assert (details["clients"], details["offset"], details["presence_count"]) == (1, 1, 1)
    assert details["publications"][0]["data"] == {"text": "hi"} and details["presence"][0]["user"] == "ann"
    assert details["settings"]["history_size"] == 1000
    for path in ("/channels/nowhere:x", "/channels/a%0ab"):
        with pytest.raises(urllib.error.HTTPError, match="400"):
            server.get(path)


def test_channel_details_keep_numbers_that_do_not_fit_a_float(server: RealtimeProcess) -> None:
    with server.connect() as client:
        client.socket.send('{"id":99,"publish":{"channel":"numbers","data":1e400}}')
        assert json.loads(client.socket.recv(timeout=30)) == {"id": 99, "publish": {}}
    assert server.get("/channels/numbers")["publications"][0]["data"] == float("inf")


def test_listing_slow_connections_shows_a_client_that_stopped_reading(
    server: RealtimeProcess, ann: list[Client]
) -> None:
    with server.connect() as slow:
        slow.subscribe("heavy")

        def find() -> list[dict[str, int]]:
            server.api("publish", channel="heavy", data="x" * 500_000)
            found: list[dict[str, int]] = server.get("/connections?slow=true")
            return found

        [found] = eventually(find, "a slow client")
        assert found["client"] == slow.connect_result["client"]
        lag = found["behind_bytes"]
        assert lag > 0
        assert find()[0]["behind_bytes"] > lag
        slow.socket.socket.shutdown(socket.SHUT_RDWR)  # A normal close would first read the whole backlog.


def test_admin_disconnect_closes_clients_and_is_audited(
    server: RealtimeProcess, ann: list[Client], tmp_path: Path
) -> None:
    with server.connect() as other:
        assert server.request("DELETE", f"/connections/{ann[0].connect_result['client']}?code=3011") == {
            "disconnected": 1
        }
        assert _closed_with(ann[0]) == 3011
        assert server.request("DELETE", "/users/ann/connections") == {"disconnected": len(ann) - 1}
        assert {_closed_with(client) for client in ann[1:]} == {3503}
        assert other.command("presence_stats", channel="news")["presence_stats"]["num_clients"] == 0
    with pytest.raises(urllib.error.HTTPError, match="404"):
        server.request("DELETE", f"/connections/{ann[0].connect_result['client']}")
    lines = [json.loads(line) for line in (server.file.parent / "audit").read_text().splitlines()][-3:]
    assert [(line["method"], line["status"], line["number"]) for line in lines] == [
        ("DELETE", 200, 1),
        ("DELETE", 200, len(ann) - 1),
        ("DELETE", 404, 0),
    ]


def _closed_with(client: Client) -> int | None:
    with pytest.raises(ConnectionClosed) as closed:
        while True:
            client.push()
    return closed.value.rcvd.code if closed.value.rcvd else None


def test_unknown_or_invalid_query_parameter_returns_400(server: RealtimeProcess) -> None:
    for path in ("/connections?usr=ann", "/channels?order=size", "/connections?limit=0", "/statistics?span=1d"):
        with pytest.raises(urllib.error.HTTPError, match="400"):
            server.get(path)


def test_every_get_endpoint_in_openapi_document_responds(server: RealtimeProcess, ann: list[Client]) -> None:
    server.api("stream_write", batches=[{"name": "job", "job": "job", "attempt": 1}])
    ann[0].subscribe("described")
    document = server.get("/openapi.json")
    for path, methods in document["paths"].items():
        if "get" in methods:
            server.get(path.format(client=ann[0].connect_result["client"], channel="described", jid="job"))
