"""Matching of replies to commands on a Redis connection that also carries unrequested pushes."""

from typing import Any
from unittest.mock import MagicMock

import gevent
import pytest
import redis

from fastcore_services.realtime.engine.redis.link import Link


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


def test_command_times_out_only_once_redis_is_silent() -> None:
    link = Link("here", dict, 0.2, 100, MagicMock(), needs_primary=False)
    link.close()
    link.is_up = True
    waiting = gevent.spawn(link.send_all([("GET", b"key")] * 9).wait)
    for number in range(8):  # These replies take twice the timeout.
        gevent.sleep(0.05)
        link._handle_reply(number)
    *replies, last = waiting.get()
    assert replies == list(range(8)) and "timed out" in str(last)
