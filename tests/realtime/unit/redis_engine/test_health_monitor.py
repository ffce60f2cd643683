"""What the failure of a self-test means for a worker's health."""

import time
from unittest.mock import MagicMock

import pytest

from fastcore_services.realtime.engine.base import EngineBusyError, EngineError
from fastcore_services.realtime.engine.redis.health import HealthMonitor


@pytest.mark.parametrize(
    ("error", "is_replying", "state"),
    [(EngineBusyError, True, "up"), (EngineBusyError, False, "down"), (EngineError, True, "down")],
)
def test_self_test_that_is_stuck_in_the_workers_queue_fails_only_if_redis_is_silent(
    error: type[EngineError], is_replying: bool, state: str
) -> None:
    link = MagicMock(is_up=True, last_reply_time=time.monotonic() + (60 if is_replying else -60))
    topics = MagicMock(on_change=[], problems=list)
    topics.servers.configure_mock(primaries=lambda: [link], links=lambda: [link], problems=list)
    monitor = HealthMonitor(topics, MagicMock(), MagicMock(side_effect=[None, error("the test failed")]))
    for _ in range(2):
        topics.on_change[0]()
        monitor._test()
    assert monitor.health().state == state
