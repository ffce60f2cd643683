"""The embedded engine's table of idempotency keys."""

import itertools
from collections.abc import Callable

import pytest

from fastcore.shm import Region
from fastcore_services.realtime.core.publications import Position
from fastcore_services.realtime.engine.base import IDEMPOTENCY_SECONDS, EngineError
from fastcore_services.realtime.engine.embedded.idempotency import CLAIM_SECONDS, IdempotencyKeys

CAPACITY = 1 << 20


class Table:
    def __init__(self) -> None:
        self.now = 1000.0
        self.keys = IdempotencyKeys(Region(4 * CAPACITY), CAPACITY, lambda: self.now)
        self._offsets = itertools.count(1)

    def publish(self, key: str, channel: str = "news", meanwhile: Callable[[], object] = object) -> int:
        def send() -> Position:
            meanwhile()
            return Position(next(self._offsets), "epoch")

        return self.keys.publish_once(channel, key, send).offset


def test_idempotency_key_is_remembered_for_five_minutes() -> None:
    table = Table()
    assert table.publish("a") == 1
    table.now += IDEMPOTENCY_SECONDS - 1
    assert table.publish("a") == 1
    table.now += 2
    assert table.publish("a") == 2


def test_idempotency_keys_of_different_channels_do_not_collide() -> None:
    table = Table()
    assert [table.publish("bc", "a"), table.publish("c", "ab"), table.publish("k" * 100_000)] == [1, 2, 3]


def test_full_idempotency_table_rejects_new_keys_without_evicting_old_ones() -> None:
    table, accepted = Table(), 0
    with pytest.raises(EngineError, match=r"memory\.idempotency"):
        for number in range(CAPACITY):
            accepted = table.publish(str(number))
    assert accepted >= CAPACITY // 300
    assert [table.publish(str(number)) for number in range(accepted)] == list(range(1, accepted + 1))
    table.now += IDEMPOTENCY_SECONDS + 1
    assert table.publish("new") == accepted + 1


def test_publish_with_the_same_idempotency_key_fails_while_the_first_attempt_is_in_progress() -> None:
    table = Table()

    def retry_while_the_first_worker_is_stalled() -> None:
        with pytest.raises(EngineError, match="in progress"):
            table.publish("a")
        table.now += CLAIM_SECONDS + 1  # The first worker's claim has now expired.
        assert table.publish("a") == 1

    table.publish("a", meanwhile=retry_while_the_first_worker_is_stalled)
