"""The control plane of the real-time backend: whichever worker is asked, it answers for all."""

import json
import socket
import urllib.error
from collections.abc import Iterator
from pathlib import Path

import jwt
import pytest
from websockets.exceptions import ConnectionClosed

from tests.support.realtime.process import OPEN, Client, RealtimeProcess
from tests.support.waiting import eventually

SECRET = "a secret of thirty-two characters"
SETTINGS = f"""\
tokens: {{keys: [{{alg: HS256, env: SECRET}}]}}
audit_log: AUDIT
{OPEN}namespaces:
  plain: {{allow_subscribe_for_client: true, allow_subscribe_for_anonymous: true}}
"""


@pytest.fixture(scope="module")
def backend(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    folder = tmp_path_factory.mktemp("control")
    settings = SETTINGS.replace("AUDIT", str(folder / "audit"))
    running = RealtimeProcess(folder, settings, environment={"SECRET": SECRET})
    yield running
    running.stop()


@pytest.fixture
def ann(backend: RealtimeProcess) -> Iterator[list[Client]]:
    """Her clients, with both workers."""
    clients: list[Client] = []
    while len({client.hello["node"] for client in clients}) < 2 or len(clients) < 4:
        clients.append(backend.connect(token=jwt.encode({"sub": "ann", "info": {"name": "Ann"}}, SECRET, "HS256")))
    yield clients
    for client in clients:
        client.close()
    eventually(lambda: backend.get("/connections") == [], "all gone")


def pages(backend: RealtimeProcess, path: str, mark: str, limit: int) -> Iterator[dict[str, object]]:
    """All of a list, asked for piece by piece."""
    after = ""
    while found := backend.get(f"{path}limit={limit}&after={after}"):
        assert len(found) <= limit
        yield from found
        after = found[-1][mark]


def test_clients_are_found_by_user_and_page_by_page(backend: RealtimeProcess, ann: list[Client]) -> None:
    ids = sorted(client.hello["client"] for client in ann)
    with backend.connect() as nobody:
        everybody = sorted([*ids, nobody.hello["client"]])
        assert [one["client"] for one in pages(backend, "/connections?", "client", 2)] == everybody
        assert [one["client"] for one in pages(backend, "/connections?user=ann&", "client", 3)] == ids
        assert [one["client"] for one in backend.get("/connections?user=")] == [nobody.hello["client"]]
        assert backend.get("/connections?slow=true") == []


def test_one_client_with_his_channels(backend: RealtimeProcess, ann: list[Client]) -> None:
    ann[0].subscribe("news", positioned=True)
    ann[0].subscribe("plain:weather")
    told = backend.get(f"/connections/{ann[0].hello['client']}")
    assert (told["user"], json.loads(told["info"]), told["behind_bytes"]) == ("ann", {"name": "Ann"}, 0)
    assert [(one["channel"], one["positioned"]) for one in told["subscriptions"]] == [
        ("news", True),
        ("plain:weather", False),
    ]
    with pytest.raises(urllib.error.HTTPError, match="404"):
        backend.get("/connections/none")


def test_channels_are_counted_over_workers(backend: RealtimeProcess, ann: list[Client]) -> None:
    for client in ann:
        client.subscribe("busy")
    for number in range(5):
        ann[0].subscribe(f"quiet-{number}")
    for _ in range(10):  # no more than its clients take without being asked to read
        backend.api("publish", channel="busy", data={"n": 1})
    names = ["busy", *(f"quiet-{number}" for number in range(5))]
    found = list(pages(backend, "/channels?", "channel", 2))
    assert [one["channel"] for one in found if one["channel"] in names] == names
    [busy] = backend.get("/channels?order=rate&limit=1")
    assert (busy["channel"], busy["clients"]) == ("busy", len(ann)) and 0 < busy["rate"] <= 1
    assert backend.get("/channels?order=clients&limit=1")[0]["channel"] == "busy"
    assert [one["channel"] for one in backend.get("/channels?text=iet-3")] == ["quiet-3"]


def test_a_message_to_try_a_channel(backend: RealtimeProcess, ann: list[Client]) -> None:
    ann[0].subscribe("try")
    assert backend.post("/channels/try/publish", {"text": "hi"})["offset"] == 1
    assert next(ann[0].publications("try"))["data"] == {"text": "hi"}
    told = backend.get("/channels/try")
    assert (told["clients"], told["offset"], told["present_count"]) == (1, 1, 1)
    assert told["publications"][0]["data"] == {"text": "hi"} and told["present"][0]["user"] == "ann"
    assert told["settings"]["history_size"] == 1000
    for path in ("/channels/nowhere:x", "/channels/a%0ab"):
        with pytest.raises(urllib.error.HTTPError, match="400"):
            backend.get(path)


def test_who_does_not_read_is_found(backend: RealtimeProcess, ann: list[Client]) -> None:
    with backend.connect() as slow:
        slow.subscribe("heavy")

        def find() -> list[dict[str, int]]:
            backend.api("publish", channel="heavy", data="x" * 500_000)
            found: list[dict[str, int]] = backend.get("/connections?slow=true")
            return found

        [found] = eventually(find, "a slow client")
        assert found["client"] == slow.hello["client"]
        behind = found["behind_bytes"]
        assert behind > 0
        assert find()[0]["behind_bytes"] > behind
        slow.socket.socket.shutdown(socket.SHUT_RDWR)  # he would read all of it before he says goodbye


def test_who_is_sent_away_and_who_did_it(backend: RealtimeProcess, ann: list[Client], tmp_path: Path) -> None:
    with backend.connect() as other:
        assert backend.ask("DELETE", f"/connections/{ann[0].hello['client']}?code=3011") == {"disconnected": 1}
        assert _closed_with(ann[0]) == 3011
        assert backend.ask("DELETE", "/users/ann/connections") == {"disconnected": len(ann) - 1}
        assert {_closed_with(client) for client in ann[1:]} == {3503}
        assert other.ask("presence_stats", channel="news")["presence_stats"]["num_clients"] == 0
    with pytest.raises(urllib.error.HTTPError, match="404"):
        backend.ask("DELETE", f"/connections/{ann[0].hello['client']}")
    lines = [json.loads(line) for line in (backend.file.parent / "audit").read_text().splitlines()][-3:]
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


def test_a_filter_with_a_slip_of_the_pen_is_refused(backend: RealtimeProcess) -> None:
    for path in ("/connections?usr=ann", "/channels?order=size", "/connections?limit=0", "/statistics?span=1d"):
        with pytest.raises(urllib.error.HTTPError, match="400"):
            backend.get(path)


def test_what_it_describes_is_there(backend: RealtimeProcess, ann: list[Client]) -> None:
    ann[0].subscribe("described")
    document = backend.get("/openapi.json")
    for path, methods in document["paths"].items():
        if "get" in methods:
            backend.get(path.format(client=ann[0].hello["client"], channel="described"))
