"""Concurrent operations on one session while the engine yields and fails.

The engine's subscriptions and presence entries must always end up matching the replies and pushes that the client
received, and must be empty after a disconnect.
"""

import gc
import json
import sys
from collections.abc import Callable, Iterable, Iterator
from typing import Any
from unittest.mock import MagicMock

import gevent
import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from fastcore._internal import fanout
from fastcore_services.common.runtime.time_slice import SLICE_SECONDS
from fastcore_services.realtime.api import requests
from fastcore_services.realtime.config.settings import load_settings
from fastcore_services.realtime.core import codes, event_shares
from fastcore_services.realtime.core.claims import Grant
from fastcore_services.realtime.core.codes import FORCE_DISCONNECT, SERVER_ERROR, SLOW
from fastcore_services.realtime.core.publications import Position
from fastcore_services.realtime.data import session as session_module
from fastcore_services.realtime.data.lifecycle import Lifecycle
from fastcore_services.realtime.data.node import Node
from fastcore_services.realtime.data.session import WORK_MAX, Session
from fastcore_services.realtime.data.subscription import joins_channel
from fastcore_services.realtime.engine.base import Cursor, EngineError, Recipients

SETTINGS = """
anonymous: true
channels:
  {presence: true, join_leave: true, force_push_join_leave: true, history_size: 9, history_ttl: 1m,
   force_recovery: true, allow_subscribe_for_client: true, allow_subscribe_for_anonymous: true}
"""
WEBHOOK_SETTINGS = SETTINGS.replace("{", "{subscribe_webhook: true, ") + "webhooks: {subscribe: 'http://127.0.0.1/'}"


def grant_later(*_: object, **fields: object) -> Grant:
    gevent.sleep(0)
    return Grant()


class Engine:
    """A fake engine. With `may_block`, each call yields to other greenlets. `fails` selects the calls that fail."""

    address = ""

    def __init__(self, may_block: bool, fails: Iterable[bool]):
        self.may_block = may_block
        self._fails = iter(fails)
        self.subscribed: set[int] = set()
        self.present: dict[tuple[str, str], bytes] = {}
        self.announced: set[str] = set()
        self.slots: dict[str, int] = {}
        self.has_failed = False
        self.worker = "only"
        self.broker = self
        self.presence = self
        self.control = self

    def _yield_or_fail(self, may_fail: bool = True) -> None:
        if self.may_block:
            gevent.sleep(0)
        if may_fail and next(self._fails, False):
            self.has_failed = True
            raise EngineError("injected failure")

    def subscribe(self, client: Client, channel: str, options: Any, since: Position | None, limit: int) -> Cursor:
        self._yield_or_fail()
        if client.closing:
            raise ConnectionError
        slot = self.slots.setdefault(channel, len(self.slots))
        assert slot not in self.subscribed, "twice"
        self.subscribed.add(slot)
        return Cursor(slot, 0, Position(0, "e"), since and [])

    def add(self, channel: str, client: str, info: bytes, *, account: str) -> None:
        self.present[channel, client] = info  # A call that fails may have succeeded.
        self._yield_or_fail()

    def remove(self, channel: str, client: str, *, account: str, announce: Callable[[], object] = bool) -> None:
        if self.present.pop((channel, client), None) is not None:
            announce()

    def announce(self, channel: str, client: str, message: bytes) -> None:
        if b'"leave"' in message:
            assert channel in self.announced or self.has_failed, "only a failed subscription leaves without a join"
            self.announced.discard(channel)
        else:
            assert channel not in self.announced, "joins and leaves must alternate"
            self.announced.add(channel)

    def flush(self, channel: str) -> None:
        self._yield_or_fail(may_fail=False)

    def remove_orphans(self) -> None: ...

    def listen(self, *_: Any) -> None:
        pass

    def start(self, on_control: Callable[[bytes], None], on_orphan: object) -> None:
        self.broadcast = on_control
        self.broadcast_command = lambda command, revokes: on_control(command)
        self.reply = lambda address, message: on_control(message)

    def await_workers(self) -> None: ...

    def delivering_workers(self) -> Recipients:
        return Recipients(number=1)

    def stop(self) -> None: ...


class Client:
    """A connection whose other end reads everything."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self.received: list[dict[str, Any]] = []
        self.closing = False
        self.unread = 0
        self.code = 0

    def send(self, data: bytes, binary: bool = False) -> bool:
        self.received += [] if self.closing else map(json.loads, data.split(b"\n"))
        return not self.closing

    def close(self, code: int, reason: str) -> None:
        self.code = self.code or code
        self.closing = True

    def follow(self, slot: int, ring: int, offset: int) -> None: ...

    def unsubscribe(self, slot: int) -> None:
        self._engine.subscribed.discard(slot)

    def set_account(self, account: str) -> bool:
        return True

    def has_room(self, size: int) -> bool:
        return True

    def pause(self) -> None: ...
    def resume(self) -> None: ...


@pytest.fixture(autouse=True, scope="module")
def without_reservations() -> Iterator[None]:
    """Replace `Reservation`, which requires a real client, by another object with an `add` method."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(f"{Session.__module__}.Reservation", lambda client, size: {size})
        yield


class Harness:
    """A connected session on a real node, with a fake engine and a fake connection."""

    def __init__(self, may_block: bool, fails: Iterable[bool] = (), uses_webhook: bool = False):
        self._uses_webhook = uses_webhook
        loaded = load_settings(text=WEBHOOK_SETTINGS if uses_webhook else SETTINGS, environ={})
        assert loaded.settings is not None, loaded.problems
        self.engine = Engine(may_block, fails)
        self.client = Client(self.engine)
        self.node = Node(loaded.settings, MagicMock(**{"channels.reader_count": 1}), self.engine, MagicMock())  # type: ignore[arg-type]
        self.node.webhooks.call = grant_later  # type: ignore[method-assign, assignment]
        self.node.start()
        self.session = Session(self.node, {}, 25)
        self.session.client = self.client  # type: ignore[assignment]
        self._sent: list[tuple[str, str]] = []
        self._send("connect", "")

    def _send(self, kind: str, channel: str) -> None:
        self._sent.append((kind, channel))
        line = {"id": len(self._sent), kind: {"channel": channel}}
        self.session.message(json.dumps(line).encode(), False)

    def settle(self) -> None:
        """Wait until all queued work is done, including commands that wait for their next time slice."""
        gevent.idle()
        while self.session.is_busy or self.session._commands is not None or self.session.pending is not None:
            gevent.sleep(0.001)

    # --- operations ---

    def subscribe(self, channel: str) -> None:
        self._send("subscribe", channel)

    def unsubscribe(self, channel: str) -> None:
        self._send("unsubscribe", channel)

    def server_subscribe(self, channel: str) -> None:
        self._send_control("subscribe", requests.Subscribe, channel)

    def server_unsubscribe(self, channel: str) -> None:
        self._send_control("unsubscribe", requests.Unsubscribe, channel)

    def _send_control(self, kind: str, request: type[requests.Subscribe | requests.Unsubscribe], channel: str) -> None:
        """Send a control command as the server API does, but without waiting for its confirmation."""
        details = request(client=self.session.id, channel=channel)
        self.node.messenger.receive(msgspec.json.encode({"order": kind, "details": details}))

    def report_gap(self, channel: str) -> None:
        self.session.missed(self.engine.slots.get(channel, 99))

    def close(self, channel: str) -> None:
        self.client.closing = True
        self.session.closed(1006)

    def server_disconnect(self, channel: str) -> None:
        self.session.disconnect(FORCE_DISCONNECT)

    # --- checks ---

    def channels(self) -> set[str]:
        """Return the client's subscriptions according to the replies and pushes that it has received."""
        found: set[str] = set()
        reply_ids = []
        for line in self.client.received:
            push = line.get("push", {})
            if "subscribe" in push:
                found.add(push["channel"])
            elif "unsubscribe" in push:
                found.discard(push["channel"])
            elif "id" in line:
                reply_ids.append(line["id"])
                kind, channel = self._sent[line["id"] - 1]
                if "error" not in line:
                    found = found | {channel} if kind == "subscribe" else found - {channel}
        expected = list(range(1, len(self._sent) + 1))
        if self._uses_webhook:  # Only the commands on one channel stay in order.
            for ids in (reply_ids, expected):
                ids.sort(key=lambda number: self._sent[number - 1][1])
        assert reply_ids == expected, "each command must get one reply, in order"
        return found

    def check(self) -> None:
        assert self.client.code != SERVER_ERROR.code or self.engine.has_failed, (
            "server error without an injected failure"
        )
        expected = set() if self.client.closing else self.channels()
        assert [subscription.channel for subscription in self.session.subscriptions] == sorted(expected)
        assert {channel for channel, _ in self.engine.present} == expected
        assert self.engine.announced == {joins_channel(channel) for channel in expected}
        topics = expected | self.engine.announced
        assert self.engine.subscribed == {self.engine.slots[topic] for topic in topics}
        assert len(self.node.sessions) == (not self.client.closing)


STEPS = ["subscribe", "unsubscribe", "server_subscribe", "server_unsubscribe", "report_gap", "settle"]


@settings(deadline=None)
@given(
    may_block=st.booleans(),
    uses_webhook=st.booleans(),
    fails=st.just([]) | st.lists(st.sampled_from([False, False, False, True]), max_size=20),
    steps=st.lists(st.tuples(st.sampled_from(STEPS), st.sampled_from("aaab"), st.integers(0, 3)), max_size=12),
    end=st.sampled_from(["settle", "close", "server_disconnect"]),
)
def test_client_and_server_subscription_state_stays_consistent_after_random_operations(
    may_block: bool, uses_webhook: bool, fails: list[bool], steps: list[tuple[str, str, int]], end: str
) -> None:
    """After each step, other greenlets run for a random number of loop iterations."""
    harness = Harness(may_block, fails, uses_webhook)
    for name, channel, iterations in [*steps, (end, "", 0)]:
        if name == "settle":
            harness.settle()
        else:
            getattr(harness, name)(channel)
        for _ in range(iterations):
            gevent.sleep(0)
    harness.settle()
    harness.check()
    harness.node.stop()


def test_partly_failed_subscribe_is_rolled_back_and_can_be_retried() -> None:
    harness = Harness(False, [False, False, True])  # Both engine subscriptions succeed, then adding presence fails.
    harness.subscribe("a")
    harness.settle()
    assert harness.client.received[-1]["error"]["temporary"]
    harness.check()
    harness.subscribe("a")
    harness.settle()
    assert harness.channels() == {"a"}
    harness.check()
    harness.node.stop()


def test_client_is_disconnected_when_too_many_commands_are_queued_for_its_session() -> None:
    harness = Harness(True)
    harness.subscribe("a")
    harness.settle()
    for _ in range(WORK_MAX + 2):
        harness.server_subscribe("b")
    assert harness.client.code == SLOW.code
    harness.settle()
    harness.check()
    harness.node.stop()


@pytest.fixture
def slow_engine(monkeypatch: pytest.MonkeyPatch) -> Iterator[Harness]:
    """A session with a new time slice, which each call of the engine uses up by waiting."""
    harness = Harness(may_block=True)
    harness.settle()
    harness.node.time_slice_of(harness.session.id).restart()
    monkeypatch.setattr(harness.engine, "_yield_or_fail", lambda may_fail=True: gevent.sleep(2 * SLICE_SECONDS))
    yield harness
    harness.node.stop()


def test_command_is_not_postponed_because_the_previous_one_has_waited(
    slow_engine: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    postpone = MagicMock(wraps=slow_engine.session._continue_later)
    monkeypatch.setattr(Session, "_continue_later", postpone)
    slow_engine.subscribe("a")
    slow_engine.subscribe("b")
    slow_engine.settle()
    assert slow_engine.channels() == {"a", "b"}
    assert not postpone.called


def test_commands_that_wait_do_not_hold_up_an_operation_of_the_server(slow_engine: Harness) -> None:
    seen = []
    slow_engine.subscribe("a")
    slow_engine.subscribe("b")
    slow_engine.session.submit(lambda: seen.extend(each.channel for each in slow_engine.session.subscriptions))
    slow_engine.settle()
    assert seen == ["a"]


def execute(harness: Harness, kind: str, request: requests.ClientSelector) -> None:
    harness.node.messenger.execute([(kind, msgspec.to_builtins(request))])


def test_unsubscribe_is_confirmed_only_after_a_subscription_that_is_under_way_has_ended() -> None:
    harness = Harness(may_block=True)
    harness.settle()
    harness.subscribe("a")
    while not harness.engine.subscribed:
        gevent.sleep(0)
    execute(harness, "unsubscribe", requests.Unsubscribe(client=harness.session.id, channel="a"))
    assert not harness.engine.subscribed
    harness.node.stop()


@pytest.mark.parametrize("may_block", [False, True])
def test_client_that_reads_no_replies_cannot_hold_up_its_unsubscription(may_block: bool) -> None:
    harness = Harness(may_block)
    harness.subscribe("a")
    harness.settle()
    harness.client.unread = session_module.UNREAD_BYTES + 1
    harness.subscribe("b")
    gevent.idle()
    execute(harness, "unsubscribe", requests.Unsubscribe(client=harness.session.id, channel="a"))
    assert harness.session.subscriptions == ()
    harness.close("")
    harness.node.stop()


@pytest.mark.parametrize("may_block", [False, True])
def test_server_side_subscription_that_fails_is_not_confirmed(may_block: bool) -> None:
    harness = Harness(may_block, fails=[True])
    harness.settle()
    with pytest.raises(EngineError, match="failed to apply"):
        execute(harness, "subscribe", requests.Subscribe(client=harness.session.id, channel="a"))
    harness.node.stop()


def test_user_with_too_many_waiting_lifecycle_events_is_refused_further_subscriptions(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(event_shares, "WAITING_MAX", 2)
    harness = Harness(may_block=False)
    harness.node.engine = MagicMock()
    lifecycle = Lifecycle(harness.node, 1000)
    harness.node.lifecycle = lifecycle
    gevent.killall(lifecycle._greenlets)
    on_change = harness.node.engine.presence.on_change
    harness.node.engine = harness.engine  # type: ignore[assignment]
    for account, channel in (("user other", "a"), (harness.session.account, "b")):
        on_change("first", account)
        on_change("second", account)
        harness.subscribe(channel)
        harness.settle()
    assert [subscription.channel for subscription in harness.session.subscriptions] == ["a"]
    assert harness.client.received[-1]["error"]["code"] == codes.TOO_MANY_REQUESTS.code
    harness.node.lifecycle = None
    harness.node.stop()


def test_node_with_collaborative_editing_disabled_treats_collab_requests_as_no_ops() -> None:
    harness = Harness(may_block=False)
    try:
        harness.node.messenger.execute([("collab_refresh", {"user": "ann", "expire_at": 0})])
        assert harness.node.messenger.query("collab_remove", room="notes") == [None]
    finally:
        harness.node.stop()


@pytest.mark.parametrize(
    ("error", "is_final"), [(codes.INTERNAL, False), (codes.TOKEN_EXPIRED, False), (codes.UNKNOWN_CHANNEL, True)]
)
def test_close_code_after_a_failed_connect_is_final_only_if_the_error_is(
    monkeypatch: pytest.MonkeyPatch, error: codes.ErrorCode, is_final: bool
) -> None:
    monkeypatch.setitem(session_module.HANDLERS, "connect", MagicMock(side_effect=codes.CommandError(error)))  # type: ignore[arg-type]
    harness = Harness(may_block=False)
    harness.subscribe("sent without waiting for the reply to connect")
    harness.settle()
    harness.session.enforce_connect_timeout()
    assert [reply["error"]["code"] for reply in harness.client.received] == [error.code]
    assert codes.CloseReason(harness.client.code, "").is_final == is_final
    harness.node.stop()


def test_expired_server_side_subscription_makes_the_client_reconnect() -> None:
    """Clients never resubscribe to a server-side subscription after an `unsubscribe` push."""
    harness = Harness(may_block=False)
    harness.settle()
    request = requests.Subscribe(client=harness.session.id, channel="a", expire_at=1000)
    harness.node.messenger.execute([("subscribe", msgspec.to_builtins(request))])
    harness.session.expire(2000)
    assert harness.client.code == 3006
    harness.node.stop()


def test_refreshed_token_extends_the_subscriptions_that_it_lists() -> None:
    harness = Harness(may_block=False)
    harness.node.tokens = MagicMock(claims=lambda token: {"subs": {"a": {"expire_at": int(token)}}})
    session = Session(harness.node, {}, 25)
    harness.session = session
    session.client = harness.client  # type: ignore[assignment]
    session.message(b'{"id":1,"connect":{"token":"1000"}}\n{"id":2,"refresh":{"token":"3000"}}', False)
    harness.settle()
    session.expire(2000)
    assert session.subscription("a") is not None
    session.expire(4000)
    assert (session.subscriptions, harness.client.code) == ((), 0)
    harness.node.stop()


@pytest.mark.parametrize(("first", "second"), [(1000, 3000), (1000, 0), (0, 1000)])
def test_connection_token_cannot_postpone_the_sub_refresh_webhook(first: int, second: int) -> None:
    harness = Harness(may_block=False)
    harness.node.tokens = MagicMock(claims=lambda token: {"subs": {"a": {"expire_at": int(token)}}})
    session = Session(harness.node, {}, 25)
    harness.session = session
    session.client = harness.client  # type: ignore[assignment]
    session.message(b'{"id":1,"connect":{"token":"%d"}}' % first, False)
    harness.settle()
    [subscription] = session.subscriptions
    subscription.options = subscription.options.model_copy(update={"sub_refresh_webhook": True})
    session.message(b'{"id":2,"refresh":{"token":"%d"}}' % second, False)
    harness.settle()
    assert (subscription.expires, harness.client.code) == (1000, 0)
    harness.node.stop()


def test_connect_timeout_is_not_final_if_the_server_is_still_authenticating_the_client() -> None:
    harness = Harness(may_block=True)  # The `connect` command waits for its greenlet to run.
    harness.session.enforce_connect_timeout()
    assert harness.client.code == SERVER_ERROR.code
    harness.settle()
    harness.node.stop()


def test_socket_is_not_read_further_while_a_command_that_waited_for_the_webhook_is_completed() -> None:
    harness = Harness(may_block=True, uses_webhook=True)
    harness.settle()
    pause = MagicMock()
    harness.client.pause = pause  # type: ignore[method-assign]
    harness.session.execute_pending()
    harness.unsubscribe("a")
    pause.assert_called()
    harness.settle()
    harness.node.stop()


def test_objects_of_an_idle_client_with_one_subscription_fit_its_memory_budget() -> None:
    """The C subscription, the worker's tables and the allocators' overhead take the rest of the documented 1 KB."""
    harnesses = [Harness(may_block=False) for _ in range(2)]
    reachable = []
    for harness in harnesses:
        harness.subscribe("a")
        harness.settle()
        harness.node.stop()
        session = harness.session
        parts = [session, *gc.get_referents(session), *session.subscriptions]
        reachable.append({id(part): part for part in parts if part not in (harness.node, harness.client)})
    own = [part for key, part in reachable[0].items() if key not in reachable[1] and not isinstance(part, int)]
    assert sum(map(sys.getsizeof, [*own, fanout.Client.__new__(fanout.Client)])) <= 848


def test_overrun_ends_a_subscription_with_join_and_leave_events_that_would_otherwise_skip() -> None:
    harness = Harness(may_block=False)
    harness.subscribe("a")
    harness.settle()
    (subscription,) = harness.session.subscriptions
    subscription.is_positioned = False
    subscription.options = subscription.options.model_copy(update={"slow": "latest"})
    harness.session.overrun()
    harness.node.stop()
    assert harness.client.received[-1]["push"]["unsubscribe"]["code"] == codes.INSUFFICIENT_STATE.code
