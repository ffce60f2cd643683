"""Reading the history in pages: how many are in flight, and what happens if it disappears between two."""

from unittest.mock import MagicMock

import gevent
import pytest

from fastcore_services.realtime.engine.base import EngineError
from fastcore_services.realtime.engine.redis.broker import PAGE_BYTES, RedisBroker
from fastcore_services.realtime.engine.redis.link import READS_MAX, SMALL_READS_MAX, Link


@pytest.mark.parametrize("reverse", [False, True], ids=["forward", "reverse"])
@pytest.mark.parametrize("second_epoch", [b"old", b"new"], ids=["removed", "lost"])
def test_paginated_history_read_fails_if_the_history_is_removed_between_pages(
    reverse: bool, second_epoch: bytes
) -> None:
    broker = RedisBroker.__new__(RedisBroker)
    topics = MagicMock()
    broker._topics = topics
    topics.link().allows_small_read = False
    first_page = [b"9", b"old", [bytes(PAGE_BYTES)], b"9" if reverse else b"1"]
    empty_page = [b"9", second_epoch, [], b"0"]
    topics.execute.side_effect = [first_page, empty_page, empty_page]
    with pytest.raises(EngineError, match="removed while it was being read"):
        broker.history("news", MagicMock(), None, 100, reverse)


@pytest.mark.parametrize(("readers", "sent"), [(100, 100), (1000, SMALL_READS_MAX + READS_MAX)])
def test_simultaneous_reads_share_a_round_trip_up_to_a_limit(readers: int, sent: int) -> None:
    link = Link("here", dict, 3600, 10_000, MagicMock(), needs_primary=False)
    link.close()
    link.is_up = True
    broker = RedisBroker.__new__(RedisBroker)
    topics = MagicMock(link=lambda channel: link, read=lambda *_, **__: (), execute=lambda _: link.execute("EVALSHA"))
    broker._topics = topics
    options = MagicMock()
    greenlets = [gevent.spawn(broker.history, "news", options, None, 10, False) for _ in range(readers)]
    gevent.idle()
    gevent.killall(greenlets)
    assert len(link._unsent) == sent
