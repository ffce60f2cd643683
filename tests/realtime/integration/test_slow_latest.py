"""What each kind of subscription receives when `slow: latest` applies, with both engines."""

import contextlib
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

import pytest

from tests.realtime.support.process import RealtimeProcess
from tests.realtime.support.stalled_client import StalledClient
from tests.realtime.support.tokens import ENVIRONMENT, TOKENS, signed
from tests.support.redis_server import RedisServer

LATEST = "slow: latest, history_size: 10, history_ttl: 5m, allow_subscribe_for_client: true"
SETTINGS = f"""{TOKENS}\
memory: {{ring: 64k}}
timeouts: {{write: 5m, ping: 5m}}
channels: {{{LATEST}, allow_tags_filter: true, allowed_delta_types: [fossil]}}
namespaces:
  cache: {{{LATEST}, force_recovery: true, force_recovery_mode: cache}}
  recovered: {{{LATEST}, force_recovery: true}}
  positioned: {{{LATEST}, force_positioning: true}}
"""
REQUESTS: dict[str, dict[str, Any]] = {
    "quiet": {},
    "delta": {"delta": "fossil"},
    "filtered": {"tf": {"key": "kind", "cmp": "eq", "val": "old"}},
    "updated": {},
    "reset": {},
    "cache:a": {},
    "recovered:a": {},
    "positioned:a": {},
}
Pushes = dict[str, list[Any]]


@pytest.fixture(scope="module", params=["embedded", pytest.param("redis", marks=pytest.mark.full)])
def redis(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer | None]:
    if request.param == "embedded":
        yield None
        return
    with contextlib.closing(RedisServer(tmp_path_factory.mktemp("redis"))) as running:
        yield running


@pytest.fixture(scope="module")
def server(redis: RedisServer | None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    settings = f"{SETTINGS}redis: '{redis.url}'\n" if redis else SETTINGS
    running = RealtimeProcess(tmp_path_factory.mktemp("realtime"), settings, workers=1, environment=ENVIRONMENT)
    yield running
    running.stop()


@pytest.fixture(scope="module")
def pushes(server: RealtimeProcess, redis: RedisServer | None) -> Pushes:
    """Overrun a client, and return the payloads and unsubscribe codes that it then receives, by channel."""
    for _ in range(2):
        server.api("broadcast", channels=[*REQUESTS, "assigned"], data="old", tags={"kind": "old"})
    stalled = StalledClient(server, "~flood", token=signed(sub="eve", channels=["assigned"]))
    with stalled.client as client:
        for channel, request in REQUESTS.items():
            client.subscribe(channel, **request)
        stalled.overrun(server, "~flood")
        server.api("history_remove", channel="reset")
        if redis:  # The channel also begins a new epoch, whose offsets are below those of the subscription.
            assert redis.client().delete("fastcore{:reset}:meta")
        updated = ["filtered", "updated", "reset", "cache:a", "recovered:a", "positioned:a"]
        server.api("broadcast", channels=updated, data="new", tags={"kind": "new"})
        stalled.overrun(server, "~flood")
        server.api("publish", channel="~flood", data="last")
        received: Pushes = defaultdict(list)
        while received["~flood"][-1:] != ["last"]:  # Channels are handled in order of their names, so this one is last.
            push = client.push()
            received[push["channel"]].append(push["pub"]["data"] if "pub" in push else push["unsubscribe"]["code"])
    return received


@pytest.mark.parametrize("channel", ["quiet", "delta", "filtered", "assigned"])
def test_publication_from_before_the_subscription_is_not_sent(pushes: Pushes, channel: str) -> None:
    assert pushes[channel] == []


@pytest.mark.parametrize("channel", ["updated", "reset", "cache:a"])
def test_latest_publication_since_the_subscription_is_sent(pushes: Pushes, channel: str) -> None:
    assert set(pushes[channel]) == {"new"}


@pytest.mark.parametrize("channel", ["recovered:a", "positioned:a"])
def test_positioned_stream_subscription_ends_instead_of_skipping(pushes: Pushes, channel: str) -> None:
    assert pushes[channel] == [2500]
