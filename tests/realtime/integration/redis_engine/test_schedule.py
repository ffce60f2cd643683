"""The scripts of the lifecycle schedule run in Redis. The drills cover the events that follow a grace period."""

import contextlib
from pathlib import Path

from tests.realtime.support.process import OPEN, RealtimeProcess
from tests.realtime.support.webhook_backend import WebhookBackend
from tests.support.redis_server import RedisServer
from tests.support.waiting import eventually


def test_first_subscriber_is_reported_and_the_lease_is_released(tmp_path: Path) -> None:
    with contextlib.closing(RedisServer(tmp_path)) as redis, contextlib.ExitStack() as stack:
        backend = stack.enter_context(contextlib.closing(WebhookBackend()))
        backend.responses["/"] = 200
        settings = f"{OPEN}redis: '{redis.url}'\nwebhooks: {{lifecycle: '{backend.url}/'}}\n"
        server = RealtimeProcess(tmp_path, settings, workers=1)
        stack.callback(server.stop)

        def events() -> list[tuple[str, str]]:
            return [
                (each["type"], each.get("channel", "")) for _, call, _ in backend.requests for each in call["events"]
            ]

        eventually(events, "the first call")
        stack.enter_context(server.connect()).subscribe("room")
        eventually(lambda: events() == [("reset", ""), ("occupied", "room")], "the subscriber is reported")
        admin = redis.client()
        eventually(lambda: not admin.exists("fastcore{:\x00lifecycle}:lease"), "the release")
        stack.enter_context(server.connect()).subscribe("later")  # This event follows a check of the schedule's lag.
        eventually(lambda: ("occupied", "later") in events(), "the next call")
        assert "ERROR" not in server.log_text()
