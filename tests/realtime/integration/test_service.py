"""End-to-end tests of publishing, recovery and presence across workers and worker crashes."""

import os
import signal
from collections.abc import Iterator

import pytest

from tests.realtime.support.process import RealtimeProcess
from tests.support.waiting import eventually


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    running = RealtimeProcess(tmp_path_factory.mktemp("realtime"))
    yield running
    running.stop()


def test_api_publication_reaches_clients_of_all_workers(server: RealtimeProcess) -> None:
    clients = server.connect_to_each_worker(4)
    for client in clients:
        client.subscribe("news")
    position = server.api("publish", channel="news", data={"text": "hi"})
    for client in clients:
        assert next(client.publications("news")) == {"data": {"text": "hi"}, "offset": position["offset"]}
        client.close()


def test_reconnecting_client_recovers_missed_publications_without_duplicates(server: RealtimeProcess) -> None:
    with server.connect() as client:
        begin = client.subscribe("missed", recoverable=True)
        server.api("publish", channel="missed", data=1)
        assert next(client.publications("missed"))["data"] == 1
    for data in (2, 3):
        server.api("publish", channel="missed", data=data)
    with server.connect() as client:
        again = client.subscribe("missed", recoverable=True, recover=True, offset=1, epoch=begin["epoch"])
        assert again["recovered"]
        assert [item["data"] for item in again["publications"]] == [2, 3]
        server.api("publish", channel="missed", data=4)
        assert next(client.publications("missed")) == {"data": 4, "offset": 4}


def test_history_and_presence_survive_a_worker_crash(server: RealtimeProcess) -> None:
    server.api("publish", channel="life", data="before")
    clients = server.connect_to_each_worker(4)
    for client in clients:
        client.subscribe("life")
    assert server.api("presence_stats", channel="life") == {"num_clients": 8, "num_users": 1}
    victim = min(server.workers())
    os.kill(victim, signal.SIGKILL)
    eventually(lambda: len(server.workers() - {victim}) == 2, "another worker")
    eventually(lambda: server.api("presence_stats", channel="life")["num_clients"] == 4, "its clients are removed")
    assert [item["data"] for item in server.api("history", channel="life", limit=-1)["publications"]] == ["before"]
