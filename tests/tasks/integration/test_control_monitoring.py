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
