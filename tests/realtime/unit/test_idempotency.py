"""The embedded engine's table of idempotency keys."""

import itertools
from collections.abc import Callable

import gevent.event
import pytest
from hypothesis import given
from hypothesis import strategies as st

from fastcore.shm import Region
from fastcore_services.realtime.engine.base import IDEMPOTENCY_SECONDS, EngineError, Outcome
from fastcore_services.realtime.engine.embedded.idempotency import CLAIM_SECONDS, IdempotencyKeys

CAPACITY = 1 << 20
CHANNELS = st.lists(st.sampled_from("abcdef"), max_size=4)


class Table:
    def __init__(self) -> None:
        self.now = 1000.0
        self.keys = IdempotencyKeys(Region(4 * CAPACITY), CAPACITY, lambda: self.now)
        self._offsets = itertools.count(1)
        self.failing: list[str] = []

    def broadcast(self, key: str, *chunks: list[str], meanwhile: Callable[[], object] = object) -> list[Outcome]:
        def send(channels: list[str]) -> list[Outcome]:
            meanwhile()
            return [ValueError() if channel in self.failing else (next(self._offsets), 7) for channel in channels]

        return self.keys.publish_once(key, chunks, send)

    def publish(self, key: str, channel: str = "news") -> int:
        [outcome] = self.broadcast(key, [channel])
        if isinstance(outcome, Exception):
            raise outcome
        return outcome[0]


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
    table = Table()
    accepted = 0
    with pytest.raises(EngineError, match=r"memory\.idempotency"):
        for number in range(CAPACITY):
            accepted = table.publish(str(number))
    assert accepted >= CAPACITY // 300
    assert [table.publish(str(number)) for number in range(accepted)] == list(range(1, accepted + 1))
    table.now += IDEMPOTENCY_SECONDS + 1
    assert table.publish("new") == accepted + 1


@given(st.lists(st.tuples(st.sampled_from("kl"), st.lists(CHANNELS, max_size=3), CHANNELS), max_size=10))
def test_each_channel_succeeds_once_per_key_however_the_requests_are_divided(
    steps: list[tuple[str, list[list[str]], list[str]]],
) -> None:
    table = Table()
    model: dict[tuple[str, str], Outcome] = {}
    for key, chunks, table.failing in steps:
        for channel, outcome in zip(itertools.chain(*chunks), table.broadcast(key, *chunks), strict=True):
            if (key, channel) in model:
                assert outcome == model[key, channel]
            elif channel in table.failing:
                assert isinstance(outcome, ValueError)
            else:
                assert isinstance(outcome, tuple) and outcome not in model.values()
                model[key, channel] = outcome


def test_broadcasts_that_fill_the_table_leave_room_for_other_publications() -> None:
    table = Table()
    room = [f"user-{number}" for number in range(500)]
    accepted = next(key for key in itertools.count() if isinstance(table.broadcast(str(key), room)[0], EngineError))
    assert accepted * len(room) > CAPACITY // 16
    assert table.publish("other")


@pytest.mark.parametrize("has_died", [False, True])
def test_retry_waits_until_the_first_attempt_has_finished_or_its_claim_has_expired(has_died: bool) -> None:
    table = Table()
    may_finish = gevent.event.Event()
    first = gevent.spawn(table.broadcast, "a", ["news"], meanwhile=may_finish.wait)
    retry = gevent.spawn(table.publish, "a")
    gevent.idle()
    assert not retry.ready()
    if has_died:
        table.now += CLAIM_SECONDS + 1
    else:
        may_finish.set()
        assert first.get() == [(1, 7)]
    assert retry.get() == 1
    first.kill()
