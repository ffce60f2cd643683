"""The real-time backend from outside: connect, subscribe, publish, recover, across workers and their deaths."""

import os
import signal
from collections.abc import Iterator

import pytest

from tests.support.realtime.process import RealtimeProcess
from tests.support.waiting import eventually


@pytest.fixture(scope="module")
def backend(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    running = RealtimeProcess(tmp_path_factory.mktemp("realtime"))
    yield running
    running.stop()


def test_what_the_backend_publishes_reaches_clients_of_all_workers(backend: RealtimeProcess) -> None:
    clients = backend.connect_to_each_worker(4)
    for client in clients:
        client.subscribe("news")
    position = backend.api("publish", channel="news", data={"text": "hi"})
    for client in clients:
        assert next(client.publications("news")) == {"data": {"text": "hi"}, "offset": position["offset"]}
        client.close()


def test_who_comes_back_gets_all_that_he_missed_and_nothing_twice(backend: RealtimeProcess) -> None:
    with backend.connect() as client:
        begin = client.subscribe("missed", recoverable=True)
        backend.api("publish", channel="missed", data=1)
        assert next(client.publications("missed"))["data"] == 1
    for data in (2, 3):
        backend.api("publish", channel="missed", data=data)
    with backend.connect() as client:
        again = client.subscribe("missed", recoverable=True, recover=True, offset=1, epoch=begin["epoch"])
        assert again["recovered"]
        assert [one["data"] for one in again["publications"]] == [2, 3]
        backend.api("publish", channel="missed", data=4)
        assert next(client.publications("missed")) == {"data": 4, "offset": 4}


def test_history_and_presence_outlive_a_worker(backend: RealtimeProcess) -> None:
    backend.api("publish", channel="life", data="before")
    clients = backend.connect_to_each_worker(4)
    for client in clients:
        client.subscribe("life")
    assert backend.api("presence_stats", channel="life") == {"num_clients": 8, "num_users": 1}
    victim = min(backend.workers())
    os.kill(victim, signal.SIGKILL)
    eventually(lambda: len(backend.workers() - {victim}) == 2, "another worker")
    eventually(lambda: backend.api("presence_stats", channel="life")["num_clients"] == 4, "its clients are removed")
    assert [one["data"] for one in backend.api("history", channel="life", limit=-1)["publications"]] == ["before"]
