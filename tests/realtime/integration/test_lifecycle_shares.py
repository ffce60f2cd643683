"""A user who floods the lifecycle webhook with events delays only its own, with default settings."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from fastcore_services.realtime.core.event_shares import QUEUED_MAX
from fastcore_services.realtime.data.lifecycle import EVENTS_MAX
from tests.realtime.support.process import Client, RealtimeProcess
from tests.realtime.support.tokens import ENVIRONMENT, TOKENS, signed
from tests.realtime.support.webhook_backend import WebhookBackend
from tests.support.redis_server import RedisServer
from tests.support.waiting import eventually

SETTINGS = """
anonymous: true
channels: {presence: true, allow_subscribe_for_client: true, allow_subscribe_for_anonymous: true}
"""
FLOOD = 1000


@pytest.fixture
def backend() -> Iterator[WebhookBackend]:
    with contextlib.closing(WebhookBackend()) as backend:
        backend.responses["/lifecycle"] = {}
        yield backend


@pytest.fixture(params=["memory", "redis"])
def server(request: pytest.FixtureRequest, backend: WebhookBackend, tmp_path: Path) -> Iterator[RealtimeProcess]:
    settings = f"{TOKENS}{SETTINGS}webhooks: {{lifecycle: {{url: '{backend.url}/lifecycle', timeout: 1m}}}}\n"
    with contextlib.ExitStack() as stack:
        if request.param == "redis":
            settings += f"redis: '{stack.enter_context(contextlib.closing(RedisServer(tmp_path))).url}'\n"
        server = RealtimeProcess(tmp_path, settings, workers=1, environment=ENVIRONMENT)
        stack.callback(server.stop)
        stack.callback(backend.released.set)
        yield server


def visit_channels(client: Client, names: list[str]) -> None:
    commands = [{"id": 9, kind: {"channel": name}} for name in names for kind in ("subscribe", "unsubscribe")]
    client.socket.send("\n".join(map(json.dumps, commands)))
    assert not any("error" in client._line() for _ in commands)


@pytest.mark.full
@pytest.mark.parametrize("is_anonymous", [False, True], ids=["user", "address"])
def test_event_of_another_user_overtakes_a_flood_of_which_nothing_is_lost(
    server: RealtimeProcess, backend: WebhookBackend, is_anonymous: bool
) -> None:
    def occupied() -> list[str]:
        events = [event for _, payload, _ in list(backend.requests) for event in payload["events"]]
        return [event["channel"] for event in events if event["type"] == "occupied"]

    backend.released.clear()
    for begin in range(0, FLOOD, 100):  # More connections do not enlarge the share.
        with server.connect(**({} if is_anonymous else {"token": signed(sub="mallory")})) as flooder:
            visit_channels(flooder, [f"flood{number}" for number in range(begin, begin + 100)])
    eventually(occupied, "the first call")
    with server.connect(token=signed(sub="ann")) as victim:
        victim.subscribe("wanted")
        backend.released.set()
        eventually(lambda: len(set(occupied())) == FLOOD + 1, "all events")
    # The event reaches the queue with the next flush, which may also bring the flooder's second turn.
    assert occupied().index("wanted") <= 2 * QUEUED_MAX + EVENTS_MAX
