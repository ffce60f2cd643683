"""A client's join and leave events stay in order, whatever the order of the replies from Redis."""

from typing import Any
from unittest.mock import MagicMock

from fastcore_services.realtime.engine.base import EngineError
from fastcore_services.realtime.engine.redis.presence import RedisPresence


def test_event_waits_for_the_previous_one_which_is_not_retried_after_it() -> None:
    sent: list[tuple[bytes, Any]] = []
    topics = MagicMock()
    topics.send_command = lambda channel, message: (message,)
    topics.link().send = lambda message, on_reply: sent.append((message, on_reply))
    presence = RedisPresence(topics, MagicMock())
    presence.announce("room", "ann", b"leave")
    presence.announce("room", "ann", b"join")
    assert len(sent) == 1
    sent[0][1](EngineError("the channel has moved"))
    sent[1][1](1)
    assert [message for message, _ in sent] == [b"leave", b"join"]
    assert not presence._unsent_events and not presence._sending
