"""A history that disappears between two pages is not returned as if it were complete."""

from unittest.mock import MagicMock

import pytest

from fastcore_services.realtime.engine.base import EngineError
from fastcore_services.realtime.engine.redis.broker import PAGE_BYTES, RedisBroker


@pytest.mark.parametrize("reverse", [False, True], ids=["forward", "reverse"])
@pytest.mark.parametrize("second_epoch", [b"old", b"new"], ids=["removed", "lost"])
def test_paginated_history_read_fails_if_the_history_is_removed_between_pages(
    reverse: bool, second_epoch: bytes
) -> None:
    broker = RedisBroker.__new__(RedisBroker)
    topics = MagicMock()
    broker._topics = topics
    first_page = [b"9", b"old", [bytes(PAGE_BYTES)], b"9" if reverse else b"1"]
    empty_page = [b"9", second_epoch, [], b"0"]
    topics.execute.side_effect = [first_page, empty_page, empty_page]
    with pytest.raises(EngineError, match="removed while it was being read"):
        broker.history("news", MagicMock(), None, 100, reverse)
