"""Stateful tests that compare TimerWheel with tests/support/models/timers.py."""

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from fastcore.timers import TimerWheel, TimerWheelFullError
from tests.support.models.timers import ModelTimer, ModelWheel
from tests.support.short_runs import runs

# Delays of every magnitude, to reach all levels of the wheel, which are powers of 64.
distances = st.one_of(
    st.integers(-5, 130), st.builds(lambda bit, by: (1 << bit) + by, st.integers(6, 60), st.integers(-2, 2))
)


class TimerWheelMachine(RuleBasedStateMachine):
    @initialize(now=st.integers(-(1 << 61), 1 << 61), tick=st.sampled_from([1, 7, 1000]), bound=st.integers(1, 12))
    def begin(self, now, tick, bound):
        self.tick = tick
        self.clock = now
        self.model = ModelWheel(now, bound)
        self.wheel = TimerWheel(now * tick, tick, bound)
        self.timers = []  # Pairs of (Timer, ModelTimer).

    @rule(distance=distances, above=st.integers(0, 999))
    def set(self, distance, above):
        at = self.clock + distance
        model_timer = ModelTimer(f"item {len(self.timers)}")
        deadline = at * self.tick - above % self.tick  # The wheel rounds this up to tick `at`.
        if self.model.set(model_timer, at):
            self.timers.append((self.wheel.set(deadline, model_timer.item), model_timer))
        else:
            try:
                self.wheel.set(deadline, "one too many")
                raise AssertionError("a full wheel should reject the timer")
            except TimerWheelFullError:
                pass

    @precondition(lambda self: self.timers)
    @rule(data=st.data())
    def cancel(self, data):
        timer, model_timer = data.draw(st.sampled_from(self.timers))
        assert timer.cancel() is self.model.cancel(model_timer)

    @precondition(lambda self: self.timers)
    @rule(data=st.data(), distance=distances)
    def reset(self, data, distance):
        timer, model_timer = data.draw(st.sampled_from(self.timers))
        at = self.clock + distance
        if self.model.set(model_timer, at):
            timer.reset(at * self.tick)
        else:
            try:
                timer.reset(at * self.tick)
                raise AssertionError("a full wheel should reject the timer")
            except TimerWheelFullError:
                pass

    @rule(distance=distances, above=st.integers(0, 999), limit=st.one_of(st.none(), st.integers(0, 4)))
    def advance(self, distance, above, limit):
        to = self.clock + distance
        got = self.wheel.advance(to * self.tick + above % self.tick, limit)
        assert got == self.model.advance(to, limit)
        if limit is None:
            self.clock = max(self.clock, to)

    @rule()
    def advance_to_next_deadline(self):
        at = self.model.next_deadline()
        if at is not None:
            assert self.wheel.next_deadline() == at * self.tick
            got = self.wheel.advance(self.wheel.next_deadline(), 1)
            assert got == self.model.advance(at, 1) != []

    @invariant()
    def matches_model(self):
        if not hasattr(self, "wheel"):
            return
        assert len(self.wheel) == self.model.armed()
        assert self.wheel.now == self.model.now * self.tick
        at = self.model.next_deadline()
        assert self.wheel.next_deadline() == (None if at is None else at * self.tick)
        assert (self.wheel.next_wakeup() is None) == (at is None)
        assert at is None or self.wheel.next_wakeup() <= at * self.tick
        for timer, model_timer in self.timers:
            assert timer.armed is (model_timer.at is not None)
            assert timer.deadline == (None if model_timer.at is None else model_timer.at * self.tick)


TestTimerWheelMatchesModel = TimerWheelMachine.TestCase
TestTimerWheelMatchesModel.settings = settings(max_examples=runs(120), stateful_step_count=40, deadline=None)
