"""One client of whom much is asked at once, while the store of channels hesitates and fails.

Whatever happens, the store ends up with what the client was told: he is in the channels he has, seen there, and nowhere
else; and once he has gone, nowhere.
"""

import json
from collections.abc import Callable, Iterable
from typing import Any
from unittest.mock import MagicMock

import gevent
import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from fastcore_services.realtime.api import requests
from fastcore_services.realtime.config.settings import load_settings
from fastcore_services.realtime.core.codes import FORCE_DISCONNECT, SERVER_ERROR, SLOW
from fastcore_services.realtime.core.publications import Position
from fastcore_services.realtime.data import session as session_module
from fastcore_services.realtime.data.node import Node
from fastcore_services.realtime.data.session import WORK_MAX, Session
from fastcore_services.realtime.data.subscription import joins_channel
from fastcore_services.realtime.engine.base import EngineFailed, Place

SETTINGS = """
anonymous: true
channels:
  {presence: true, force_push_join_leave: true, history_size: 9, history_ttl: 1m, force_recovery: true,
   allow_subscribe_for_client: true, allow_subscribe_for_anonymous: true}
"""


class Engine:
    """Remembers who is where. waits: others get their turn in each call; fails: at which calls it does."""

    def __init__(self, waits: bool, fails: Iterable[bool]):
        self.waits, self._fails = waits, iter(fails)
        self.subscribed: set[int] = set()
        self.present: dict[tuple[str, str], bytes] = {}
        self.slots: dict[str, int] = {}
        self.has_failed = False

    def _hesitate(self, may_fail: bool = True) -> None:
        if self.waits:
            gevent.sleep(0)
        if may_fail and next(self._fails, False):
            self.has_failed = True
            raise EngineFailed("as the test wants")

    def subscribe(self, client: "Client", channel: str, options: Any, since: Position | None, limit: int) -> Place:
        self._hesitate()
        if client.closing:
            raise ConnectionError
        slot = self.slots.setdefault(channel, len(self.slots))
        assert slot not in self.subscribed, "twice"
        self.subscribed.add(slot)
        return Place(slot, 0, Position(0, "e"), [])

    def unsubscribe(self, client: "Client", slot: int, channel: str) -> None:
        self._hesitate(may_fail=False)
        self.subscribed.discard(slot)

    def enter(self, channel: str, client: str, info: bytes) -> None:
        self._hesitate()
        self.present[channel, client] = info

    def leave(self, channel: str, client: str) -> None:
        self._hesitate(may_fail=False)
        self.present.pop((channel, client), None)

    def push(self, channel: str, message: bytes) -> None:
        self._hesitate()

    def start(self, heard: Callable[[bytes], None], gap: object, gone: object) -> None:
        self.tell = heard

    def stop(self) -> None: ...


class Client:
    """A connection whose other end reads everything."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self.said: list[dict[str, Any]] = []
        self.closing = False
        self.unread = 0
        self.code = 0

    def send(self, data: bytes) -> bool:
        self.said += [] if self.closing else map(json.loads, data.split(b"\n"))
        return not self.closing

    def close(self, code: int, reason: str) -> None:
        self.code = self.code or code
        self.closing = True

    def follow(self, slot: int, ring: int, offset: int) -> None: ...

    def leave(self, slot: int) -> None:
        self._engine.subscribed.discard(slot)

    def pause(self) -> None: ...
    def resume(self) -> None: ...


class Talk:
    """With a client who is connected, through a node of which all is real but the store and the sockets."""

    def __init__(self, waits: bool, fails: Iterable[bool] = ()):
        loaded = load_settings(text=SETTINGS, environ={})
        assert loaded.settings is not None, loaded.problems
        self.engine = Engine(waits, fails)
        self.client = Client(self.engine)
        self.node = Node(loaded.settings, MagicMock(), self.engine, MagicMock())  # type: ignore[arg-type]
        self.node.start()
        self.session = Session(self.node, {}, 25)
        self.session.client = self.client  # type: ignore[assignment]
        self._asked: list[tuple[str, str]] = []
        self._say("connect", "")

    def _say(self, kind: str, channel: str) -> None:
        self._asked.append((kind, channel))
        line = {"id": len(self._asked), kind: {"channel": channel}}
        self.session.message(json.dumps(line).encode(), False)

    def settle(self) -> None:
        """Wait until all queued work is done, including commands that wait for their next time slice."""
        gevent.idle()
        while self.session._work is not None:
            gevent.sleep(0.001)

    # --- what may happen to him ---

    def subscribe(self, channel: str) -> None:
        self._say("subscribe", channel)

    def unsubscribe(self, channel: str) -> None:
        self._say("unsubscribe", channel)

    def be_given(self, channel: str) -> None:
        self._order("subscribe", requests.Subscribe, channel)

    def be_taken(self, channel: str) -> None:
        self._order("unsubscribe", requests.Unsubscribe, channel)

    def _order(self, kind: str, request: type[requests.Subscribe | requests.Unsubscribe], channel: str) -> None:
        """As the API does."""
        self.node.order(kind, **msgspec.to_builtins(request(client=self.session.id, channel=channel)))

    def miss_something(self, channel: str) -> None:
        self.session.missed(self.engine.slots.get(channel, 99))

    def go(self, channel: str) -> None:
        self.client.closing = True
        self.session.closed(1006)

    def be_sent_away(self, channel: str) -> None:
        self.session.dismiss(FORCE_DISCONNECT)

    # --- what he knows ---

    def channels(self) -> set[str]:
        """That he has, from what he was told."""
        found: set[str] = set()
        answered = []
        for line in self.client.said:
            push = line.get("push", {})
            if "subscribe" in push:
                found.add(push["channel"])
            elif "unsubscribe" in push:
                found.discard(push["channel"])
            elif "id" in line:
                answered.append(line["id"])
                kind, channel = self._asked[line["id"] - 1]
                if "error" not in line:
                    found = found | {channel} if kind == "subscribe" else found - {channel}
        assert answered == list(range(1, len(self._asked) + 1)), "each is answered once, in order"
        return found

    def check(self) -> None:
        assert self.client.code != SERVER_ERROR.code or self.engine.has_failed, "nothing surprises us"
        has = set() if self.client.closing else self.channels()
        assert set(self.session.subscriptions) == has
        assert {channel for channel, _ in self.engine.present} == has
        topics = has | {joins_channel(channel) for channel in has}
        assert self.engine.subscribed == {self.engine.slots[topic] for topic in topics}
        assert len(self.node.sessions) == (not self.client.closing)


STEPS = ["subscribe", "unsubscribe", "be_given", "be_taken", "miss_something", "settle"]


@settings(deadline=None)
@given(
    waits=st.booleans(),
    fails=st.just([]) | st.lists(st.sampled_from([False, False, False, True]), max_size=20),
    steps=st.lists(st.tuples(st.sampled_from(STEPS), st.sampled_from("aaab"), st.integers(0, 3)), max_size=12),
    end=st.sampled_from(["settle", "go", "be_sent_away"]),
)
def test_all_agree_in_the_end(waits: bool, fails: list[bool], steps: list[tuple[str, str, int]], end: str) -> None:
    """After each step others go on for some turns."""
    talk = Talk(waits, fails)
    for name, channel, turns in [*steps, (end, "", 0)]:
        if name == "settle":
            talk.settle()
        else:
            getattr(talk, name)(channel)
        for _ in range(turns):
            gevent.sleep(0)
    talk.settle()
    talk.check()
    talk.node.stop()


def test_what_failed_half_way_can_be_tried_again() -> None:
    talk = Talk(False, [False, False, True])  # he is in, and hears who comes, and cannot be seen
    talk.subscribe("a")
    talk.settle()
    assert talk.client.said[-1]["error"]["temporary"]
    talk.check()
    talk.subscribe("a")
    talk.settle()
    assert talk.channels() == {"a"}
    talk.check()
    talk.node.stop()


def test_what_is_to_be_done_has_a_bound() -> None:
    talk = Talk(True)
    talk.subscribe("a")
    talk.settle()
    for _ in range(WORK_MAX + 2):
        talk.be_given("b")
    assert talk.client.code == SLOW.code
    talk.settle()
    talk.check()
    talk.node.stop()


def test_large_reply_is_rejected_while_the_worker_holds_too_many_unread_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    large = b'"%s"' % (b"x" * (2 << 20))
    monkeypatch.setitem(session_module.ANSWERS, "history", lambda session, request: large)  # type: ignore[arg-type]
    slow, second, third = talks = [Talk(False) for _ in range(3)]
    for talk in talks:
        talk.settle()
        talk.node.stop()
        talk.session.node = slow.node
    monkeypatch.setattr(slow.client, "send", lambda data: setattr(slow.client, "unread", 1 << 30))
    slow._say("history", "a")
    while not slow.client.unread:
        gevent.sleep(0.001)
    second._say("history", "a")
    second.settle()
    assert second.client.code == SLOW.code
    slow.client.unread = 0
    slow.settle()
    third._say("history", "a")
    third.settle()
    assert "history" in third.client.said[-1]
