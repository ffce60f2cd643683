"""Alert rules and dashboard of the task queue."""

from pathlib import Path

import pytest

from tests.support.contracts.monitoring import MonitoringContract
from tests.tasks.support.broker_process import BrokerProcess


class TestMonitoring(MonitoringContract):
    service = "tasks"

    @pytest.fixture
    def exposition(self, tmp_path: Path) -> str:
        broker = BrokerProcess(tmp_path / "jobs")
        try:
            with broker.connect("w") as peer:
                peer.push("a")
                assert peer.fetch() is not None and peer.call("ACK", {"jid": "a"}) == "OK"
                text: str = broker.get("/metrics")
        finally:
            broker.stop()
        return text


def test_metrics_stay_bounded_and_complete_with_many_queues_and_tasks(tmp_path: Path) -> None:
    broker = BrokerProcess(tmp_path / "jobs")
    try:
        with broker.connect("w") as peer:
            jobs = [
                {"jid": f"j{n}", "jobtype": f"shop.task{n}", "queue": f"q{n % 300}", "args": []} for n in range(600)
            ]
            assert peer.call("PUSHB", jobs) == b"{}"
            peer.call("FETCHB", {"n": 600, "queues": [f"q{n}" for n in range(300)]})
            assert peer.call("REPORT", {"done": [{"jid": job["jid"]} for job in jobs]}) == b"{}"
        text = broker.get("/metrics")
    finally:
        broker.stop()
    assert text.count('attempts_total{outcome="done"') == 501 and 'overflow="' not in text
    assert 'attempts_total{outcome="done",task="(others)"} 100\n' in text
