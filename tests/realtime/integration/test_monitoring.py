"""Alert rules and dashboard of the real-time backend, and what its figures count."""

import json
import re
from collections.abc import Iterator

import pytest
from websockets.sync.client import connect

from tests.support.contracts.monitoring import MonitoringContract
from tests.support.realtime.process import RealtimeProcess
from tests.support.waiting import eventually


@pytest.fixture(scope="module")
def backend(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    """With one client who has gone, and one who came back for what he missed."""
    running = RealtimeProcess(tmp_path_factory.mktemp("realtime"))
    with running.connect() as client:
        client.subscribe("news")
        running.api("publish", channel="news", data="x" * 100)
        next(client.publications("news"))
        assert client.ask("rpc", method="none")["error"]["code"] == 104
    with running.connect() as client:
        assert client.subscribe("news", recover=True, recoverable=True)["recovered"]
    yield running
    running.stop()


def figures(backend: RealtimeProcess) -> dict[str, float]:
    found = re.findall(r"^fastcore_realtime_(\S+) (\S+)$", backend.get("/metrics"), re.MULTILINE)
    return {name: float(value) for name, value in found}


class TestMonitoring(MonitoringContract):
    service = "realtime"

    @pytest.fixture
    def exposition(self, backend: RealtimeProcess) -> str:
        text: str = backend.get("/metrics")
        return text


def test_what_happened_is_counted_whichever_worker_it_happened_in(backend: RealtimeProcess) -> None:
    expected = {
        "connects_total": 2,
        'disconnects_total{code="1000"}': 2,
        'commands_total{command="connect"}': 2,
        'commands_total{command="rpc"}': 1,
        'errors_total{code="104"}': 1,
        'publications_total{namespace=""}': 1,
        'recoveries_total{recovered="true"}': 1,
        "deliveries_total": 1,
        "clients": 0,
        "subscriptions": 0,
        "history_entries": 1,
    }
    eventually(lambda: figures(backend).items() >= expected.items(), f"{expected} in {figures(backend)}")


def test_close_codes_of_clients_own_making_get_no_series(backend: RealtimeProcess) -> None:
    for code in (4001, 4002, 4999):
        with connect(backend.url) as client:
            client.send(json.dumps({"id": 1, "connect": {}}))
            client.recv()
            client.close(code)
    eventually(lambda: figures(backend).get('disconnects_total{code="4xxx"}') == 3)
    assert not any("4001" in name for name in figures(backend))


def test_counts_outlive_a_reload(backend: RealtimeProcess) -> None:
    before, workers = figures(backend), backend.workers()
    backend.process.send_signal(1)
    eventually(lambda: not backend.workers() & workers, "new workers")
    eventually(lambda: figures(backend)["connects_total"] == before["connects_total"])
    assert figures(backend)["clients"] == 0
