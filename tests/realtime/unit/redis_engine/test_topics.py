"""What a worker makes of what Redis says, in every order in which it can say it."""

from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any

import gevent
import pytest
import redis

from fastcore.metrics import Metrics
from fastcore_services.realtime.config.redis import Redis
from fastcore_services.realtime.engine.base import EngineFailed
from fastcore_services.realtime.engine.redis import topics as module
from fastcore_services.realtime.engine.redis.scripts import RENEW
from fastcore_services.realtime.engine.redis.topics import REPLAYED, REPLAYED_BYTES, Topics
from fastcore_services.realtime.metrics import Figures

KEY = b"fastcore{:news}"


class Ring:
    """Notes what is put into it. One channel has a client, unless a test says otherwise."""

    place = 3

    def __init__(self) -> None:
        self.notes: list[tuple[Any, ...]] = []
        self.clients = 1

    def publish(self, name: str, text: bytes, *, offset: int, epoch: int, delay: int) -> None:
        self.notes.append((name, text, offset, epoch))

    def move(self, name: str, offset: int, epoch: int) -> None:
        self.notes.append((name, offset, epoch))

    def position(self, name: str) -> Any:
        return SimpleNamespace(epoch=1, slot=0)


class Link:
    """A Redis that answers when the test does."""

    name, is_up, is_busy = "here", True, False

    def __init__(self) -> None:
        self.asked: list[tuple[Callable[[Any], object], tuple[Any, ...]]] = []

    def await_connection(self) -> None:
        pass

    def close(self) -> None:
        pass

    def send(self, *command: Any, answered: Callable[[Any], object] = bool) -> None:
        self.asked.append((answered, command))

    def next(self) -> tuple[Callable[[Any], object], tuple[Any, ...]]:
        with gevent.Timeout(5):
            while not self.asked:
                gevent.sleep(0.001)
        return self.asked.pop(0)

    def confirm(self, answer: object = 1) -> None:
        answered, command = self.next()
        assert command == ("SUBSCRIBE", KEY)
        answered(answer)


@pytest.fixture
def link() -> Link:
    return Link()


@pytest.fixture
def ring() -> Ring:
    return Ring()


@pytest.fixture
def topics(link: Link, ring: Ring, monkeypatch: pytest.MonkeyPatch) -> Iterator[Topics]:
    servers = SimpleNamespace(
        home=lambda key: link,
        links=lambda: [link],
        look_again=lambda: None,
        subscribe="SUBSCRIBE",
        unsubscribe="UNSUBSCRIBE",
    )
    monkeypatch.setattr(module, "connect", lambda settings, hearer: servers)
    fanout: Any = SimpleNamespace(channels=ring, count=lambda slot: ring.clients)
    settings = Redis.model_validate({"urls": "redis://here", "timeout": "3s"})
    made = Topics(fanout, settings, Figures(Metrics()))
    yield made
    made.close()


def opened(topics: Topics, link: Link, offset: int = 5, epoch: bytes = b"0000000a") -> None:
    opening = gevent.spawn(topics.open, "news", 60_000)
    link.confirm()
    answered, _ = link.next()
    answered([b"%d" % offset, epoch, []])
    opening.get(timeout=5)


def lost(topics: Topics, link: Link) -> Callable[[Any], object]:
    """And found again: what answers the question where the channel stands now."""
    topics.went(link)  # type: ignore[arg-type]
    topics.came(link)  # type: ignore[arg-type]
    link.confirm()
    answered, command = link.next()
    assert command[-5:-1] == (6, "+", REPLAYED, REPLAYED_BYTES)
    return answered


def test_only_what_comes_behind_the_position_is_new(topics: Topics, link: Link, ring: Ring) -> None:
    opening = gevent.spawn(topics.open, "news", 60_000)
    link.confirm()
    answered, _ = link.next()
    topics.heard(KEY, b"5 0000000a 0\nfive")
    assert not ring.notes
    answered([b"5", b"0000000a", []])
    topics.heard(KEY, b"6 0000000a 0\nsix")
    assert ring.notes == [("\x003 news", 5, 10), ("\x003 news", b"six", 6, 10)]
    assert opening.get(timeout=5).offset == 6


def test_what_was_missed_is_made_up_for(topics: Topics, link: Link, ring: Ring) -> None:
    opened(topics, link)
    answered = lost(topics, link)
    ring.notes.clear()
    answered([b"7", b"0000000a", [b'{"data":6}', b'{"data":7}']])
    topics.heard(KEY, b"8 0000000a 0\neight")
    texts = [b'{"push":{"channel":"news","pub":{"data":%d}}}' % data for data in (6, 7)]
    assert ring.notes == [
        ("\x003 news", texts[0], 6, 10),
        ("\x003 news", texts[1], 7, 10),
        ("\x003 news", 7, 10),
        ("\x003 news", b"eight", 8, 10),
    ]


@pytest.mark.parametrize(
    "answer",
    [[b"1000", b"0000000a", [b"{}"] * REPLAYED], [b"7", b"0000000a", [b"{}"]], [b"6", b"0000000b", [b"{}"]]],
    ids=["too much", "gone", "another epoch"],
)
def test_what_cannot_be_made_up_for_is_a_gap(topics: Topics, link: Link, ring: Ring, answer: list[Any]) -> None:
    opened(topics, link)
    answered = lost(topics, link)
    ring.notes.clear()
    answered(answer)
    assert ring.notes == [("\x003 news", int(answer[0]), int(answer[1], 16))]


def test_a_refusal_is_said(topics: Topics, link: Link) -> None:
    opening = gevent.spawn(topics.open, "news")
    link.confirm(redis.exceptions.NoPermissionError("this user has no permissions"))
    with pytest.raises(EngineFailed, match="no permissions"):
        opening.get(timeout=5)


def test_what_others_say_there_is_passed_over(topics: Topics, link: Link, ring: Ring) -> None:
    opened(topics, link)
    ring.notes.clear()
    for message in (b"hello", b"1 2\n", b"x y z\n", b""):
        topics.heard(KEY, message)
    topics.heard(b"another", b"1 1 0\nnobody asked")
    assert not ring.notes


def test_a_channel_without_clients_is_left(
    topics: Topics, link: Link, ring: Ring, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "ROUND_SECONDS", 0.002)
    topics.close()
    topics._greenlets = [gevent.spawn(topics._leave_idle)]
    opened(topics, link)
    gevent.sleep(0.02)
    assert not link.asked
    ring.clients = 0
    assert link.next()[1] == ("UNSUBSCRIBE", KEY)
    ring.clients = 1
    opened(topics, link)  # it is subscribed to again


def test_unused_topics_are_dropped_early_when_there_are_many(
    topics: Topics, link: Link, ring: Ring, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "OPENED_MAX", 10)
    monkeypatch.setattr(link, "send", lambda *command, answered=bool: gevent.spawn(answered, 1))
    topics._topics_max, ring.clients = 10, 0
    for number in range(200):
        assert topics.open(f"invented-{number}").key in topics._topics
        assert len(topics._topics) < 30


def test_epoch_without_publications_is_renewed_while_it_has_subscribers(
    topics: Topics, link: Link, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "ROUND_SECONDS", 0.002)
    opened(topics, link, offset=0)
    topics._is_round_due.set()
    _, (_, script, _, key, lifetime) = link.next()
    assert (script, key) == (RENEW.sha, KEY + b":meta")
    assert lifetime > 2 * module.RENEW_SECONDS * 1000
