"""The command log when workers move to a new primary at different times. The workers run in this process."""

import contextlib
import json
import time
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest
import redis

from fastcore_services.realtime.engine.redis import control, scripts
from tests.support.redis_server import RedisServer


class Worker:
    """A control channel without a Pub/Sub subscription."""

    def __init__(self, primary: redis.Redis):
        self._primary = primary
        self._topics: Any = SimpleNamespace(
            key=lambda channel, kind="": (channel + kind).encode(),
            execute=lambda channel, *command: self._primary.execute_command(*command),
            link=lambda channel: SimpleNamespace(is_up=True),
            servers=SimpleNamespace(publish="PUBLISH"),
            on_change=[],
            isolated_at=0.0,
            check_length=bool,
            open=lambda channel, is_pinned: None,
            timeout=1,
            await_other_shards=bool,
            send_locally=lambda channel, message: self._channel._receive_own(message),
        )
        self.executed: list[dict[str, Any]] = []
        self._channel = control.RedisControl(self._topics)
        self._channel._started -= 1
        self._channel._on_control = lambda message: self.executed.append(json.loads(message))

    def send(self, order: str) -> None:
        self._channel.broadcast_command(b'{"order":"%s"}' % order.encode(), order != "subscribe")

    def move(self, primary: redis.Redis) -> None:
        self._primary = primary
        for callback in self._topics.on_change:
            callback()

    def receive(self, message: bytes) -> None:
        self._channel._receive_command(message.partition(b"\n")[2])

    def poll(self) -> list[str]:
        """Return all commands that the worker has executed so far."""
        assert self._channel._catch_up()
        self._channel._repeat_lost_revocations()
        return [command["order"] for command in self.executed]


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer]:
    with contextlib.closing(RedisServer(tmp_path_factory.mktemp("redis"))) as running:
        for script in scripts.SCRIPTS:
            running.client().script_load(script.text)
        yield running


@pytest.fixture
def primaries(server: RedisServer) -> list[redis.Redis]:
    """Two empty databases, which stand for the old and the new primary."""
    server.client().flushall()
    return [server.client(db=number) for number in range(2)]


def test_revocation_on_a_replaced_primary_is_executed_once_by_every_worker(primaries: list[redis.Redis]) -> None:
    old, new = primaries
    sender = Worker(old)
    late = Worker(old)
    early = Worker(new)
    sender.send("subscribe")
    sender.send("disconnect")
    assert late.poll() == ["subscribe", "disconnect"]
    time.sleep(0.05)  # The repeated command must keep its age.
    for primary in (old, new, new):
        sender.move(primary)
        sender.poll()
    late.move(new)
    assert early.poll() == ["disconnect"] and early.executed[0]["age"] >= 0.04
    assert late.poll() == sender.poll() == ["subscribe", "disconnect"]
    assert new.xlen(control.CONTROL_CHANNEL + ":commands") == 1


def test_worker_that_leaves_a_replaced_primary_executes_the_earlier_revocations_of_the_new_one(
    primaries: list[redis.Redis],
) -> None:
    old, new = primaries
    late = Worker(old)
    early = Worker(new)
    for order in ["subscribe"] * control.PAGE_COMMANDS + ["disconnect", "subscribe"]:
        early.send(order)
    time.sleep(0.002)  # IDs have a resolution of one millisecond.
    late.send("unsubscribe")
    assert late.poll() == ["unsubscribe"]
    late.move(new)
    assert late.poll() == ["unsubscribe", "disconnect"], "an earlier subscribe must not undo the unsubscribe"
    early.send("subscribe")
    assert late.poll() == ["unsubscribe", "disconnect", "subscribe"]


def test_revocation_that_was_trimmed_from_the_log_is_not_repeated(
    primaries: list[redis.Redis], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(control, "LOG_MAX", 3)
    worker = Worker(primaries[0])
    for order in ("unsubscribe", "subscribe", "subscribe", "subscribe"):
        worker.send(order)
        worker.poll()
    worker.move(primaries[0])
    worker.poll()
    other = Worker(primaries[0])
    assert other.poll() == ["subscribe"] * 3


def log_future_refresh(primaries: list[redis.Redis]) -> None:
    """Add a command as a primary would whose clock is an hour ahead."""
    log_id = f"{int(time.time() + 3600) * 1000}-1"
    entry: Any = {"previous": "0-0", "revocation": "", "command": '{"order":"refresh"}'}
    for primary in primaries:
        primary.xadd(control.CONTROL_CHANNEL + ":commands", entry, log_id)


def test_new_commands_are_executed_when_the_clock_of_the_new_primary_is_behind(primaries: list[redis.Redis]) -> None:
    log_future_refresh(primaries[:1])
    worker = Worker(primaries[0])
    worker.poll()
    worker.move(primaries[1])
    worker.poll()
    worker.send("subscribe")
    assert worker.poll() == ["refresh", "subscribe"]


def test_commands_are_told_apart_when_the_clocks_of_both_primaries_are_behind_the_log(
    primaries: list[redis.Redis],
) -> None:
    log_future_refresh(primaries)
    late, early = map(Worker, primaries)
    late.send("unsubscribe")
    early.send("disconnect")
    assert late.poll() == ["refresh", "unsubscribe"]
    late.move(primaries[1])
    assert late.poll() == ["refresh", "unsubscribe", "disconnect"]
    assert early.poll() == ["refresh", "disconnect", "unsubscribe"]


def test_queued_subscribe_from_a_replaced_primary_does_not_undo_a_later_unsubscribe(
    primaries: list[redis.Redis],
) -> None:
    old, new = primaries
    with contextlib.closing(old.pubsub()) as messages:
        messages.subscribe(control.CONTROL_CHANNEL)
        listener = messages.listen()
        next(listener)
        Worker(old).send("subscribe")
        queued = next(listener)["data"]
    worker = Worker(new)
    worker.send("unsubscribe")
    assert worker.poll() == ["unsubscribe"]
    worker.receive(queued)
    assert worker.poll() == ["unsubscribe"]
