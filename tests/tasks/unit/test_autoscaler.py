"""The autoscaler during a rolling upgrade of the brokers."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from fastcore_client._worker import autoscaler
from fastcore_client.errors import RejectedError


def test_scaling_resumes_after_replies_from_a_broker_of_the_first_release(monkeypatch: pytest.MonkeyPatch) -> None:
    replies = [b'{"slots":9}', b'{"startable":3}', RejectedError("the end of the test")]
    monkeypatch.setattr(autoscaler, "Client", lambda addresses: Mock(call=Mock(side_effect=replies)))
    monkeypatch.setattr(autoscaler, "POLL_SECONDS", 0)
    group = SimpleNamespace(min_children=1, max_children=4, slots=1)
    processes = Mock(group=group, queues=["default"], busy_slots=0, size=1)
    autoscaler.Autoscaler(processes).run()
    assert processes.size == 3
