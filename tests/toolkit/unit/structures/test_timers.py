import gc
import math
import random
import sys
import weakref

import pytest

from fastcore.timers import Timer, TimerWheel, TimerWheelFullError
from tests.support.endurance import LEAK_OPERATIONS, NOT_SANITIZED, resident_bytes


class Item:
    """An object that supports weak references."""


def test_advance_returns_items_in_deadline_order():
    wheel = TimerWheel(now=100.0)
    wheel.set(101.5, "b")
    wheel.set(100.25, "a")
    wheel.set(101.5, "c")
    wheel.set(9999, "far")
    assert len(wheel) == 4
    assert wheel.advance(100.2) == []
    assert wheel.next_deadline() == 100.25
    assert wheel.advance(101.5) == ["a", "b", "c"]
    assert wheel.advance(101.5) == []
    assert len(wheel) == 1
    assert wheel.now == 101.5


def test_past_deadline_is_due_immediately():
    wheel = TimerWheel(now=10)
    wheel.set(10, "now")
    wheel.set(-5, "long ago")
    assert wheel.next_deadline() == wheel.next_wakeup() == 10
    assert wheel.advance(10) == ["now", "long ago"]


def test_advance_with_limit_leaves_remaining_items_due():
    wheel = TimerWheel()
    for i in range(10):
        wheel.set(1 + i // 3, i)
    assert wheel.advance(3, limit=0) == []
    assert wheel.advance(3, limit=4) == [0, 1, 2, 3]
    assert wheel.now == 2
    wheel.set(1.5, "late")
    assert wheel.advance(3, limit=3) == [4, 5, "late"]
    assert wheel.advance(3) == [6, 7, 8]
    assert wheel.advance(4) == [9]


def test_callback_exception_loses_no_other_timers_if_due_timers_are_fetched_one_at_a_time():
    wheel = TimerWheel()
    called = []

    def fail():
        raise ZeroDivisionError

    for call in (lambda: called.append(1), fail, lambda: called.append(2)):
        wheel.set(1, call)
    with pytest.raises(ZeroDivisionError):
        while due := wheel.advance(1, limit=1):
            due[0]()
    assert (called, len(wheel)) == ([1], 1)
    while due := wheel.advance(1, limit=1):
        due[0]()
    assert called == [1, 2]


def test_timer_can_be_reset_after_cancel_or_expiry():
    wheel = TimerWheel()
    timer = wheel.set(5, "item")
    assert (timer.item, timer.armed, timer.deadline) == ("item", True, 5)
    timer.reset(7)
    assert wheel.advance(6) == []
    assert timer.deadline == 7
    assert timer.cancel() is True
    assert timer.cancel() is False
    assert (timer.armed, timer.deadline, len(wheel)) == (False, None, 0)
    assert wheel.advance(8) == []
    timer.reset(9)
    assert wheel.advance(9) == ["item"]
    assert timer.armed is False
    timer.reset(10)
    assert wheel.advance(10) == ["item"]
    assert "idle" in repr(timer)
    timer.reset(11)
    assert repr(timer) == "<Timer due at 11.0: 'item'>"
    assert repr(wheel) == "<TimerWheel at 10.0: 1 timers>"


def test_exceeding_max_timers_raises():
    wheel = TimerWheel(max_timers=2)
    first = wheel.set(1, "a")
    wheel.set(2, "b")
    with pytest.raises(TimerWheelFullError, match="max_timers"):
        wheel.set(3, "c")
    first.reset(4)  # An armed timer already counts toward the limit.
    first.cancel()
    other = wheel.set(3, "c")
    with pytest.raises(TimerWheelFullError):
        first.reset(4)
    assert (first.armed, len(wheel)) == (False, 2)
    assert wheel.advance(9) == ["b", "c"]
    assert other.armed is False
    assert wheel.max_timers == 2


def test_advance_to_earlier_time_does_not_move_wheel_back():
    wheel = TimerWheel(now=50)
    timer = wheel.set(60, "x")
    assert wheel.advance(10) == []
    assert wheel.now == 50
    assert timer.deadline == 60
    wheel.set(20, "y")
    assert wheel.advance(-1) == ["y"]


@pytest.mark.parametrize("tick", [0.001, 0.01, 0.1, 1 / 3, 1.0, 1e-6, 1e-9])
@pytest.mark.parametrize("start", [0.0, -17.3, 86_400.123, 1.7e9])
def test_timer_fires_at_its_deadline_despite_float_rounding(tick, start):
    """Division errors must not move a requested or reported deadline into the next tick."""
    rng = random.Random(1)
    wheel = TimerWheel(now=start, tick=tick)
    now = start
    for _ in range(500):
        now += rng.choice([1, 3, 1000, 86_400]) * tick  # Rounding errors accumulate in this sum.
        wheel.set(round(now / tick) * tick, "whole")
        assert wheel.advance(round(now / tick) * tick) == ["whole"]
        wheel.set(now + rng.random(), "next")
        deadline = wheel.next_deadline()
        assert wheel.advance(deadline) == ["next"]
        now = deadline


def test_timer_is_never_early_and_less_than_one_tick_late():
    rng = random.Random(2)
    for tick in (0.25, 3, 0.001):
        wheel = TimerWheel(now=1000, tick=tick)
        now = 1000.0
        pending = []
        for _ in range(300):
            deadline = now + rng.random() * 100 * tick
            wheel.set(deadline, deadline)
            pending.append(deadline)
            now += rng.random() * 10 * tick
            for due in wheel.advance(now):
                assert due <= now + 1e-6 * tick
                pending.remove(due)
            assert all(deadline > now - tick * (1 + 1e-6) for deadline in pending)


def test_timer_with_an_integer_deadline_fires_at_exactly_that_nanosecond():
    now = 1_764_000_000_123_456_789
    wheel = TimerWheel(now=now, tick=1)
    wheel.set(now + 1, "one")
    wheel.set(now + 10**15 + 3, "far")
    assert wheel.advance(now) == []
    assert wheel.advance(now + 1) == ["one"]
    assert wheel.next_deadline() == now + 10**15 + 3
    assert wheel.advance(now + 10**15 + 2) == []
    assert wheel.advance(now + 10**15 + 3) == ["far"]


def test_deadlines_are_accepted_only_within_int64_range():
    wheel = TimerWheel(now=-(2**63) + 1, tick=1)
    wheel.set(2**63 - 2, "last")
    assert wheel.next_deadline() == 2**63 - 2
    assert wheel.advance(2**63 - 3) == []
    assert wheel.advance(2**63 - 2) == ["last"]
    for when in (2**63 - 1, 2**63, -(2**63), 10**400):
        with pytest.raises(ValueError, match="tick length must fit"):
            wheel.set(when, "too far")


@pytest.mark.parametrize("when", [math.nan, math.inf, -math.inf, 1e300, 10**400])
def test_non_finite_or_huge_time_raises_value_error(when):
    wheel = TimerWheel()
    timer = wheel.set(1, "kept")
    for call in (
        lambda: wheel.set(when, 0),
        lambda: wheel.advance(when),
        lambda: timer.reset(when),
        lambda: TimerWheel(when),
    ):
        with pytest.raises(ValueError):
            call()
    assert (timer.deadline, len(wheel), wheel.now) == (1, 1, 0)


@pytest.mark.parametrize("when", ["1", None, [], object(), 1j])
def test_non_numeric_time_raises_type_error(when):
    wheel = TimerWheel()
    timer = wheel.set(1, "kept")
    for call in (lambda: wheel.set(when, 0), lambda: wheel.advance(when), lambda: timer.reset(when)):
        with pytest.raises(TypeError):
            call()
    assert (timer.deadline, len(wheel)) == (1, 1)


def test_exception_while_converting_a_time_argument_to_float_reaches_the_caller():
    class Raises:
        def __float__(self):
            raise KeyError("mine")

    wheel = TimerWheel()
    for call in (lambda: wheel.set(Raises(), 0), lambda: wheel.advance(Raises())):
        with pytest.raises(KeyError, match="mine"):
            call()
    assert len(wheel) == 0


def test_timer_wheel_stays_consistent_if_the_float_method_of_a_deadline_modifies_it():
    wheel = TimerWheel()
    timer = wheel.set(1, "old")

    class MutatesWheel:
        def __float__(self):
            timer.cancel()
            wheel.set(1, "new")
            return 2.0

    timer.reset(MutatesWheel())
    assert wheel.advance(MutatesWheel()) == ["new", "new"]


@pytest.mark.parametrize(
    "arguments",
    [{"tick": 0}, {"tick": -1}, {"tick": math.nan}, {"tick": math.inf}, {"max_timers": -1}, {"now": math.nan}],
)
def test_out_of_range_options_raise_value_error(arguments):
    with pytest.raises(ValueError):
        TimerWheel(**arguments)


@pytest.mark.parametrize("arguments", [{"tick": "1"}, {"tick": None}, {"max_timers": 1.5}, {"now": "0"}])
def test_options_of_wrong_type_raise_type_error(arguments):
    with pytest.raises(TypeError):
        TimerWheel(**arguments)


def test_advance_rejects_invalid_limit():
    wheel = TimerWheel()
    wheel.set(0, "x")
    with pytest.raises(ValueError, match="limit"):
        wheel.advance(1, limit=-1)
    with pytest.raises(TypeError):
        wheel.advance(1, limit="1")
    assert len(wheel) == 1


def test_timer_cannot_be_constructed_directly():
    with pytest.raises(TypeError, match=r"TimerWheel\.set"):
        Timer()
    stray = Timer.__new__(Timer)
    assert (stray.cancel(), stray.armed, stray.deadline) == (False, False, None)
    with pytest.raises(ReferenceError):
        stray.reset(1)


def test_clear_cancels_timers_and_keeps_current_time():
    wheel = TimerWheel(now=5)
    timers = [wheel.set(5 + 10**i, i) for i in range(8)]
    wheel.clear()
    assert (len(wheel), wheel.now, wheel.next_deadline(), wheel.next_wakeup()) == (0, 5, None, None)
    assert not any(timer.armed for timer in timers)
    timers[0].reset(6)
    assert wheel.advance(6) == [0]


def test_event_loop_wakes_up_early_at_most_ten_times_for_a_timer_far_in_the_future():
    wheel = TimerWheel(now=0, tick=1)
    wheel.set(987_654_321_987, "far")
    woken = 0
    while not wheel.advance(wheel.next_wakeup()):
        woken += 1
    assert woken <= 10
    assert wheel.now == 987_654_321_987


# Reference counting


def test_wheel_releases_fired_and_cancelled_items():
    wheel = TimerWheel()
    item = Item()
    ref = weakref.ref(item)
    wheel.set(1, item)
    del item
    assert ref() is not None
    assert wheel.advance(1) == [ref()]
    assert ref() is None
    timer = wheel.set(2, Item())
    ref = weakref.ref(timer.item)
    timer.cancel()
    assert ref() is not None  # The handle keeps the item, because it can be reset.
    del timer
    assert ref() is None


def test_timer_handle_is_disarmed_when_wheel_is_freed():
    wheel = TimerWheel()
    timer = wheel.set(1, Item())
    other = weakref.ref(wheel.set(2, Item()).item)
    del wheel
    assert other() is None
    assert (timer.armed, timer.deadline, timer.cancel()) == (False, None, False)
    assert isinstance(timer.item, Item)
    with pytest.raises(ReferenceError):
        timer.reset(3)


@pytest.mark.parametrize("distance", [0, 1, 100, 10**9])
def test_cycles_through_the_wheel_are_collected(distance):
    class Owner:
        def __init__(self):
            self.wheel = TimerWheel()
            self.timer = self.wheel.set(distance, self.on_time)  # wheel -> timer -> method -> owner -> wheel

        def on_time(self):
            pass

    owner = Owner()
    wheel = owner.wheel
    assert owner.timer in gc.get_referents(wheel)
    ref = weakref.ref(owner)
    del owner
    gc.collect()
    assert ref() is not None  # The wheel keeps the owner alive.
    del wheel
    gc.collect()
    assert ref() is None


def test_self_referencing_wheel_is_collected():
    wheel = TimerWheel()
    wheel.set(1, (wheel, watched := Item()))
    ref = weakref.ref(watched)
    del wheel, watched
    gc.collect()
    assert ref() is None


def test_item_finalizer_can_modify_wheel_during_clear():
    wheel = TimerWheel()

    class Rearms:
        def __del__(self):
            wheel.set(50, Rearms())
            other.cancel()

    other = wheel.set(3, "other")
    for _ in range(5):
        wheel.set(1, Rearms())
    wheel.clear()
    assert 0 < len(wheel) <= 6
    Rearms.__del__ = lambda self: other.cancel()
    wheel.clear()
    assert len(wheel) == 0


def test_finalizer_cannot_cancel_or_reset_timers_while_their_timer_wheel_is_being_freed():
    seen = []

    class MutatesWheel:
        def __del__(self):
            for timer in timers:
                seen.append((timer.cancel(), timer.armed))
                with pytest.raises(ReferenceError):
                    timer.reset(1)

    wheel = TimerWheel()
    timers = [wheel.set(i, None) for i in range(3)]
    wheel.set(0, MutatesWheel())
    timers += [wheel.set(i, None) for i in range(3)]
    del wheel
    assert seen == [(False, False)] * 6


@NOT_SANITIZED
def test_operations_do_not_leak_memory():
    """Set FASTCORE_LEAK_OPERATIONS for a longer run."""
    rng = random.Random(5)
    wheel = TimerWheel(tick=1, max_timers=2000)

    def work(operations):
        timers = []
        for i in range(operations):
            roll = rng.random()
            if roll < 0.5 and len(wheel) < 2000:
                timers.append(wheel.set(wheel.now + rng.randrange(1, 5000), Item()))
            elif roll < 0.7 and timers:
                timers.pop(rng.randrange(len(timers))).cancel()
            elif roll < 0.9 and timers and timers[-1].armed:
                timers[-1].reset(wheel.now + rng.randrange(1, 100_000))
            else:
                wheel.advance(wheel.now + 20)
            if i % 97 == 0:
                with pytest.raises(ValueError):
                    wheel.set(math.nan, Item())
            if len(timers) > 3000:
                del timers[:2000]
        wheel.clear()

    work(50_000)
    before = resident_bytes()
    blocks = sys.getallocatedblocks()
    work(LEAK_OPERATIONS)
    grown = resident_bytes() - before
    assert sys.getallocatedblocks() - blocks < 1000
    assert grown < 4 << 20


def test_cancelled_or_fired_timer_cannot_be_reset_after_its_wheel_is_freed():
    wheel = TimerWheel()
    cancelled = wheel.set(1, "cancelled")
    fired = wheel.set(1, "fired")
    cancelled.cancel()
    assert wheel.advance(2) == ["fired"]
    del wheel
    for timer in (cancelled, fired):
        with pytest.raises(ReferenceError):
            timer.reset(3)
