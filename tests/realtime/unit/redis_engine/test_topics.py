"""A worker's Redis subscriptions under different orderings of replies and messages."""

from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any
from unittest.mock import MagicMock

import gevent.lock
import pytest
import redis

from fastcore._internal.channels import ChannelsError
from fastcore.metrics import Metrics
from fastcore_services.realtime.config.redis import Redis
from fastcore_services.realtime.core.read_budget import ReadBudget
from fastcore_services.realtime.engine.base import EngineError
from fastcore_services.realtime.engine.redis import link as link_module
from fastcore_services.realtime.engine.redis import topics as module
from fastcore_services.realtime.engine.redis.broker import RedisBroker
from fastcore_services.realtime.engine.redis.lost_writes import LostWriteDetector
from fastcore_services.realtime.engine.redis.scripts import RENEW
from fastcore_services.realtime.engine.redis.topics import REPLAY_BYTES_MAX, REPLAY_MAX, Topics
from fastcore_services.realtime.metrics import RealtimeMetrics

KEY = b"fastcore{:news}"


class Ring:
    """A fake ring buffer that records calls. By default, every channel has one client."""

    reader_id = 3

    def __init__(self) -> None:
        self.calls: list[tuple[Any, ...]] = []
        self.clients = 1

    def publish(self, name: str, text: bytes, *, offset: int, epoch: int, delay: int) -> None:
        self.calls.append((name, text, offset, epoch))

    def set_position(self, name: str, offset: int, epoch: int) -> None:
        self.calls.append((name, offset, epoch))

    def position(self, name: str) -> Any:
        return SimpleNamespace(epoch=1, slot=0)


class Link(link_module.Link):
    """A fake Redis connection whose replies the test supplies."""

    name = "here"
    is_up = True
    is_busy = False

    def __init__(self) -> None:
        self._timeout = 3.0
        self.last_reply_time = 0.0
        self._reads = gevent.lock.Semaphore()
        self.sent: list[tuple[Callable[[Any], object], tuple[Any, ...]]] = []

    def await_connection(self) -> None:
        pass

    def close(self) -> None:
        pass

    def send(self, *command: Any, on_reply: Callable[[Any], object] = bool) -> None:
        self.sent.append((on_reply, command))

    def next(self) -> tuple[Callable[[Any], object], tuple[Any, ...]]:
        with gevent.Timeout(5):
            while not self.sent:
                gevent.sleep(0.001)
        return self.sent.pop(0)

    def confirm(self, reply: object = 1) -> None:
        on_reply, command = self.next()
        assert command == ("SUBSCRIBE", KEY)
        on_reply(reply)


@pytest.fixture
def link() -> Link:
    return Link()


@pytest.fixture
def ring() -> Ring:
    return Ring()


@pytest.fixture
def topics(link: Link, ring: Ring, monkeypatch: pytest.MonkeyPatch) -> Iterator[Topics]:
    servers = SimpleNamespace(
        link_for=lambda key: link,
        links=lambda: [link],
        primaries=lambda: [link],
        close=link.close,
        refresh_topology=lambda: None,
        publish="PUBLISH",
        subscribe="SUBSCRIBE",
        unsubscribe="UNSUBSCRIBE",
    )
    monkeypatch.setattr(module, "connect", lambda settings, listener: servers)
    fanout: Any = SimpleNamespace(channels=ring, count=lambda slot: ring.clients)
    settings = Redis.model_validate({"urls": "redis://here", "timeout": "3s"})
    instance = Topics(fanout, settings, RealtimeMetrics(Metrics()))
    yield instance
    instance.close()


def open_topic(topics: Topics, link: Link, offset: int = 5, epoch: bytes = b"0000000a") -> None:
    opening = gevent.spawn(topics.open, "news", 60_000)
    link.confirm()
    on_reply, _ = link.next()
    on_reply([b"%d" % offset, epoch, []])
    opening.get(timeout=5)


def reconnect(topics: Topics, link: Link) -> Callable[[Any], object]:
    """Simulate a reconnect, and return the callback that awaits the channel's position."""
    topics.on_disconnect(link)  # type: ignore[arg-type]
    topics.on_connect(link)  # type: ignore[arg-type]
    link.confirm()
    on_reply, command = link.next()
    assert command[-6:-2] == (6, "+", REPLAY_MAX, REPLAY_BYTES_MAX)
    return on_reply


def test_pubsub_messages_are_ignored_until_redis_has_returned_the_channels_current_offset(
    topics: Topics, link: Link, ring: Ring
) -> None:
    opening = gevent.spawn(topics.open, "news", 60_000)
    link.confirm()
    on_reply, _ = link.next()
    topics.on_message(link, KEY, b"5 0000000a 0\nfive")
    assert not ring.calls
    on_reply([b"5", b"0000000a", []])
    topics.on_message(link, KEY, b"6 0000000a 0\nsix")
    assert ring.calls == [("\x003 news", 5, 10), ("\x003 news", b"six", 6, 10)]
    assert opening.get(timeout=5).offset == 6


def test_missed_publications_are_replayed_after_reconnect(topics: Topics, link: Link, ring: Ring) -> None:
    open_topic(topics, link)
    on_reply = reconnect(topics, link)
    ring.calls.clear()
    on_reply([b"7", b"0000000a", [b'{"data":6}', b'{"data":7}']])
    topics.on_message(link, KEY, b"8 0000000a 0\neight")
    texts = [b'{"push":{"channel":"news","pub":{"data":%d}}}' % data for data in (6, 7)]
    assert ring.calls == [
        ("\x003 news", texts[0], 6, 10),
        ("\x003 news", texts[1], 7, 10),
        ("\x003 news", 7, 10),
        ("\x003 news", b"eight", 8, 10),
    ]


@pytest.mark.parametrize(
    "reply",
    [[b"1000", b"0000000a", [b"{}"] * REPLAY_MAX], [b"7", b"0000000a", [b"{}"]], [b"6", b"0000000b", [b"{}"]]],
    ids=["too many", "expired", "another epoch"],
)
def test_message_gap_is_reported_if_missed_publications_cannot_be_replayed_after_reconnect(
    topics: Topics, link: Link, ring: Ring, reply: list[Any]
) -> None:
    open_topic(topics, link)
    on_reply = reconnect(topics, link)
    ring.calls.clear()
    on_reply(reply)
    assert ring.calls == [("\x003 news", int(reply[0]), int(reply[1], 16))]


def test_subscribe_error_from_redis_is_raised(topics: Topics, link: Link) -> None:
    opening = gevent.spawn(topics.open, "news")
    link.confirm(redis.exceptions.NoPermissionError("this user has no permissions"))
    with pytest.raises(EngineError, match="no permissions"):
        opening.get(timeout=5)


def test_redis_messages_are_ignored_if_malformed_or_for_an_unsubscribed_channel(
    topics: Topics, link: Link, ring: Ring
) -> None:
    open_topic(topics, link)
    ring.calls.clear()
    for message in (b"hello", b"1 2\n", b"x y z\n", b""):
        topics.on_message(link, KEY, message)
    topics.on_message(link, b"another", b"1 1 0\nnobody asked")
    assert not ring.calls


def test_worker_unsubscribes_from_a_redis_channel_that_has_no_clients_left(
    topics: Topics, link: Link, ring: Ring, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "SWEEP_SECONDS", 0.002)
    topics.close()
    topics._greenlets = [gevent.spawn(topics._sweep_idle)]
    open_topic(topics, link)
    gevent.sleep(0.02)
    assert [command[1] for _, command in link.sent] in ([], [RENEW.sha])
    link.sent.clear()
    ring.clients = 0
    assert link.next()[1] == ("UNSUBSCRIBE", KEY)
    ring.clients = 1
    open_topic(topics, link)  # Opening the channel subscribes again.


def test_unused_redis_subscriptions_are_dropped_when_too_many_channels_are_open(
    topics: Topics, link: Link, ring: Ring, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "OPENED_MAX", 10)
    monkeypatch.setattr(link, "send", lambda *command, on_reply=bool: gevent.spawn(on_reply, 1))
    topics._topics_max = 10
    ring.clients = 0
    for number in range(200):
        assert topics.open(f"invented-{number}").key in topics._topics
        assert len(topics._topics) < 30


def test_history_metadata_of_an_idle_channel_does_not_expire_while_it_has_subscribers(
    topics: Topics, link: Link, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "SWEEP_SECONDS", 0.002)
    open_topic(topics, link, offset=0)
    topics._is_sweep_due.set()
    _, (_, script, _, key, lifetime) = link.next()
    assert (script, key) == (RENEW.sha, KEY + b":meta")
    assert lifetime > 2 * module.RENEW_SECONDS * 1000


def test_lock_timeout_during_subscribe_is_raised_as_engine_error() -> None:
    broker = RedisBroker.__new__(RedisBroker)
    client = MagicMock()
    broker._topics = MagicMock()
    client.subscribe.side_effect = TimeoutError("the lock is held")
    with pytest.raises(EngineError, match="the lock is held"):
        broker.subscribe(client, "news", MagicMock(), None, ReadBudget())


def test_subscribe_fails_without_retries_if_the_channel_table_is_full(
    topics: Topics, link: Link, ring: Ring, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(ring, "set_position", MagicMock(side_effect=ChannelsError("the table is full")))
        with pytest.raises(EngineError, match="the table is full"):
            open_topic(topics, link)
    assert [command for _, command in link.sent] == [("UNSUBSCRIBE", KEY)]
    assert not topics.problems()
    link.sent.clear()
    open_topic(topics, link)


@pytest.mark.parametrize("is_reply_late", [False, True])
def test_publication_is_checked_again_on_the_new_primary_after_a_reconnect_to_the_replaced_one(
    topics: Topics, link: Link, is_reply_late: bool
) -> None:
    detector = LostWriteDetector(topics)
    try:
        detector.record("news", "0000000a")
        topics.on_topology_change()
        on_reply, _ = link.next()
        on_reply(1)  # The replaced primary still has the publication's epoch.
        if not is_reply_late:
            gevent.idle()
        topics.on_topology_change()
        _, command = link.next()
        assert command[-3:-1] == (KEY, "0000000a")
    finally:
        detector.stop()


def test_late_confirmation_from_a_former_primary_does_not_open_the_topic(topics: Topics, link: Link) -> None:
    topic = topics.pin("news")
    successor = Link()
    topics.servers.link_for = lambda key: successor  # type: ignore[method-assign]
    topics.on_topology_change()
    link.confirm()
    assert not topic.is_open.is_set
    successor.confirm()
    assert topic.is_open.is_set
