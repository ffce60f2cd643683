"""A client gets all that `history_size` keeps, or is told that it is too much for one reply. Both engines agree."""

import contextlib
from collections.abc import Iterator
from typing import Any

import pytest

from fastcore_services.realtime.config.settings import load_settings
from tests.realtime.support.process import ALLOWED, Client, RealtimeProcess
from tests.support.redis_server import RedisServer

OPTIONS = ALLOWED.replace("history_size: 1000", "history_size: 20000")
SETTINGS = f"""\
anonymous: true
memory: {{history: 256MB}}
channels: {{{OPTIONS}, force_recovery: true, allow_tags_filter: true, allowed_delta_types: [fossil]}}
namespaces:
  cache: {{{OPTIONS}, force_recovery: true, force_recovery_mode: cache, allow_tags_filter: true}}
"""
WANTED = {"key": "kind", "cmp": "eq", "val": "wanted"}
COUNTS = {"answer": 800, "long": 5000, "numerous": 17_000, "large": 20}


@pytest.fixture(scope="module", params=["embedded", "redis"])
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    directory = tmp_path_factory.mktemp(request.param)
    settings = SETTINGS
    with contextlib.ExitStack() as stack:
        if request.param == "redis":
            redis = stack.enter_context(contextlib.closing(RedisServer(directory)))
            settings += f"redis: {{urls: '{redis.url}', timeout: 20s}}\n"
        running = RealtimeProcess(directory, settings, workers=1)
        stack.callback(running.stop)
        for channel, count in COUNTS.items():
            publish(running, channel, count, data="x" * 500_000 if channel == "large" else "token")
        yield running


@pytest.fixture
def client(server: RealtimeProcess) -> Iterator[Client]:
    with Client(server.url, {}, max_size=None) as connected:
        yield connected


def publish(server: RealtimeProcess, channel: str, count: int, data: str, kind: str = "wanted") -> None:
    command = {"publish": {"channel": channel, "data": data, "tags": {"kind": kind}}}
    batch_size = 1 if len(data) > 1000 else 1000
    for begin in range(0, count, batch_size):
        replies = server.call("batch", {"commands": [command] * min(batch_size, count - begin)})["replies"]
        assert all("publish" in reply for reply in replies)


def offsets(result: dict[str, Any]) -> list[int]:
    return [publication["offset"] for publication in result.get("publications", [])]


@pytest.mark.parametrize(
    ("channel", "options"), [("answer", {}), ("answer", {"tf": WANTED}), ("long", {"delta": "fossil"}), ("long", {})]
)
def test_late_subscriber_recovers_the_whole_history(client: Client, channel: str, options: dict[str, Any]) -> None:
    result = client.subscribe(channel, recover=True, **options)
    assert result.get("recovered")
    assert offsets(result) == list(range(1, COUNTS[channel] + 1))


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("limit", [-1, 10**9])
@pytest.mark.parametrize("channel", ["answer", "long"])
def test_history_command_returns_the_whole_history(client: Client, channel: str, limit: int, reverse: bool) -> None:
    result = client.command("history", channel=channel, limit=limit, reverse=reverse)["history"]
    assert offsets(result) == sorted(range(1, COUNTS[channel] + 1), reverse=reverse)


@pytest.mark.parametrize(("channel", "options"), [("numerous", {}), ("large", {}), ("long", {"tf": WANTED})])
def test_recovery_that_exceeds_one_reply_fails_as_a_whole(
    client: Client, channel: str, options: dict[str, Any]
) -> None:
    result = client.subscribe(channel, recover=True, **options)
    assert not result.get("recovered")
    assert offsets(result) == []
    assert result["offset"] == COUNTS[channel]

    client.command("unsubscribe", channel=channel)
    recent = client.subscribe(channel, recover=True, offset=COUNTS[channel] - 2, epoch=result["epoch"])
    assert offsets(recent) == [COUNTS[channel] - 1, COUNTS[channel]]


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("channel", ["numerous", "large"])
def test_history_that_exceeds_one_reply_is_refused_but_can_be_read_in_pages(
    client: Client, channel: str, reverse: bool
) -> None:
    error = client.command("history", channel=channel, limit=-1, reverse=reverse)["error"]
    assert error["code"] == 106
    assert "`limit`" in error["message"]

    half = COUNTS[channel] // 2
    first = offsets(client.command("history", channel=channel, limit=half, reverse=reverse)["history"])
    rest = client.command("history", channel=channel, limit=-1, reverse=reverse, since={"offset": first[-1]})
    assert first + offsets(rest["history"]) == sorted(range(1, COUNTS[channel] + 1), reverse=reverse)


@pytest.mark.parametrize("channel", ["numerous", "large"])
def test_server_api_reads_more_than_a_client(server: RealtimeProcess, channel: str) -> None:
    assert len(server.api("history", channel=channel, limit=-1)["publications"]) == COUNTS[channel]


def test_failed_recovery_counts_towards_the_bound_of_a_connect_command(server: RealtimeProcess) -> None:
    """A client could otherwise make the worker read the maximum once for each of its channels."""
    subs = {"large": {"recover": True}, "answer": {"recover": True}}
    with Client(server.url, {"subs": subs}, max_size=None) as client:
        assert [result.get("recovered") for result in client.connect_result["subs"].values()] == [None, None]


def test_cache_mode_finds_a_match_behind_many_other_publications(server: RealtimeProcess, client: Client) -> None:
    publish(server, "cache:a", 1, "match")
    publish(server, "cache:a", 800, "other", kind="other")
    assert offsets(client.subscribe("cache:a", recover=True, tf=WANTED)) == [1]


def test_removed_limit_is_an_error_with_advice() -> None:
    (problem,) = load_settings(None, text="limits: {history: 300}", environ={}).problems
    assert "has been removed" in str(problem)
    assert "history_size" in str(problem)
