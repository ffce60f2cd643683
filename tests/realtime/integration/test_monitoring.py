"""Metrics, alert rules and dashboard of the real-time server."""

import json
import re
from collections.abc import Iterator

import pytest
from websockets.sync.client import connect

from tests.realtime.support.process import RealtimeProcess
from tests.support.contracts.monitoring import MonitoringContract
from tests.support.waiting import eventually


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    """A server on which one client has disconnected and another has recovered a missed publication."""
    running = RealtimeProcess(tmp_path_factory.mktemp("realtime"))
    with running.connect() as client:
        client.subscribe("news")
        running.api("publish", channel="news", data="x" * 100)
        next(client.publications("news"))
        assert client.command("rpc", method="none")["error"]["code"] == 104
    with running.connect() as client:
        assert client.subscribe("news", recover=True, recoverable=True)["recovered"]
    yield running
    running.stop()


def scrape(server: RealtimeProcess) -> dict[str, float]:
    found = re.findall(r"^fastcore_realtime_(\S+) (\S+)$", server.get("/metrics"), re.MULTILINE)
    return {name: float(value) for name, value in found}


class TestMonitoring(MonitoringContract):
    service = "realtime"

    @pytest.fixture
    def exposition(self, server: RealtimeProcess) -> str:
        text: str = server.get("/metrics")
        return text


def test_metrics_aggregate_events_from_all_workers(server: RealtimeProcess) -> None:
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
    eventually(lambda: scrape(server).items() >= expected.items(), f"{expected} in {scrape(server)}")


def test_custom_close_codes_share_one_metric_series(server: RealtimeProcess) -> None:
    for code in (4001, 4002, 4999):
        with connect(server.url) as client:
            client.send(json.dumps({"id": 1, "connect": {}}))
            client.recv()
            client.close(code)
    eventually(lambda: scrape(server).get('disconnects_total{code="4xxx"}') == 3)
    assert not any("4001" in name for name in scrape(server))


def test_counters_survive_a_reload(server: RealtimeProcess) -> None:
    before = scrape(server)
    workers = server.workers()
    server.process.send_signal(1)
    eventually(lambda: not server.workers() & workers, "new workers")
    eventually(lambda: scrape(server)["connects_total"] == before["connects_total"])
    assert scrape(server)["clients"] == 0


def test_handshake_from_a_foreign_origin_is_counted_as_rejected(server: RealtimeProcess) -> None:
    with connect(server.url, origin="https://elsewhere.example"):
        eventually(lambda: scrape(server).get('connections_rejected_total{status="403"}') == 1)
