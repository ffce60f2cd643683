"""Matching of replies to commands on a Redis connection that also carries unrequested pushes."""

from types import SimpleNamespace
from typing import Any
from unittest.mock import MagicMock

import gevent
import pytest
import redis

from fastcore.resp import PushNotification
from fastcore_services.realtime.engine.base import LEASE_SECONDS, EngineError
from fastcore_services.realtime.engine.redis.link import Link
from tests.support.waiting import SECONDS


@pytest.mark.parametrize("is_redirected", [True, False])
def test_slot_migration_during_sunsubscribe_does_not_shift_later_replies(is_redirected: bool) -> None:
    link = Link("here", dict, 1, 10, MagicMock(), needs_primary=False)
    link.close()
    link.is_up = True
    replies: list[Any] = []
    link.send("SUNSUBSCRIBE", b"news")
    link.send("GET", b"key", on_reply=replies.append)
    assert [command[0] for command in link._unsent] == ["SUNSUBSCRIBE", "HELLO", "GET"]

    link._handle_push([b"sunsubscribe", b"news", 0])  # The slot has migrated.
    if is_redirected:
        link._handle_reply(redis.exceptions.MovedError("1 127.0.0.1:7000"))
    else:
        link._handle_push([b"sunsubscribe", b"news", 0])
    link._handle_reply({b"role": b"master"})
    link._handle_reply(b"value")
    assert replies == [b"value"] and not link.is_busy


def test_command_times_out_only_once_redis_is_silent(monkeypatch: pytest.MonkeyPatch) -> None:
    now = [0.0]
    replies = list(range(8))
    monkeypatch.setattr(f"{Link.__module__}.time", SimpleNamespace(monotonic=lambda: now[0]))
    link = Link("here", dict, 4, 100, MagicMock(), needs_primary=False)
    link.close()
    link.is_up = True
    link.send_all([("GET", b"key")] * 9)

    def wait_for_last_reply(seconds: float) -> bool:
        now[0] += seconds
        if replies and seconds >= 1:
            link._handle_reply(replies.pop())
        return False

    assert not link.wait(wait_for_last_reply)
    assert not replies and now[0] == pytest.approx(9 * 4, abs=1)


def test_only_an_answered_probe_postpones_the_end_of_a_silent_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    link = Link("here", dict, 1, 10, MagicMock(), needs_primary=False)
    link.close()
    monkeypatch.setattr(f"{Link.__module__}.SILENCE_SECONDS", 0)
    link._on_probed(0, {})
    monkeypatch.setattr(f"{Link.__module__}.SILENCE_SECONDS", 3600)
    link._on_probed(0, {})
    gevent.idle()  # The first deadline would interrupt this.
    monkeypatch.setattr(f"{Link.__module__}.SILENCE_SECONDS", 0)
    link._on_probed(0, EngineError("the connection was lost"))
    gevent.idle()
    link._on_probed(0, {})
    with pytest.raises(TimeoutError):
        gevent.sleep(SECONDS)


def test_waiting_messages_are_not_delivered_after_the_worker_was_frozen(monkeypatch: pytest.MonkeyPatch) -> None:
    """The lease has ended by then, so the subscriber may have been revoked. No timer runs between two such messages."""
    now = [0.0]
    delivered = []

    def deliver_and_freeze(link: Link, key: bytes, message: bytes) -> None:
        delivered.append(message)
        now[0] += LEASE_SECONDS

    frames = [PushNotification([b"message", b"news", text]) for text in (b"public", b"secret")]
    monkeypatch.setattr(f"{Link.__module__}.time", SimpleNamespace(monotonic=lambda: now[0]))
    monkeypatch.setattr(f"{Link.__module__}.read_frames", lambda connection: frames)
    link = Link("here", dict, 1, 10, MagicMock(on_message=deliver_and_freeze), needs_primary=False)
    link.close()
    try:
        with pytest.raises(EngineError, match="stalled"):
            link._read()
    finally:
        link._silence.close()
    assert delivered == [b"public"]
