"""Waiting for a latch."""

import gevent

from fastcore_services.common.runtime.latch import Latch
from tests.support.waiting import SECONDS


def test_all_waiters_learn_that_the_latch_was_set_even_if_it_is_cleared_before_they_run() -> None:
    latch = Latch()
    waiters = [gevent.spawn(latch.wait, SECONDS) for _ in range(2)]
    gevent.idle()
    latch.set()
    latch.clear()
    assert [waiter.get() for waiter in waiters] == [True, True]


def test_wait_that_has_timed_out_is_forgotten() -> None:
    latch = Latch()
    assert not latch.wait(0)
    assert not latch._waiters
    latch.set()
    assert latch.wait(0)
