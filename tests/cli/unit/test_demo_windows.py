"""Windows of the analytics demo say what counting every event again says; their sketches are exact for as few as these,
and within their bounds for many."""

import random
from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fastcore_services.demo.windows import Summary, Window, Windows

STEP, PANES, LATE, AHEAD = 2, 5, 3, 1
START = 1000

seconds = st.integers(0, 40).map(lambda tenths: tenths / 10)
adding = st.tuples(seconds, st.sampled_from("abcd"), st.sampled_from(["ann", "bob", "eve"]), st.integers(0, 9))
steps = st.lists(
    st.one_of(
        st.tuples(st.just("wait"), st.one_of(seconds, st.sampled_from([8.0, 10.0, 60.0]))),
        st.tuples(st.just("add"), adding),
        st.tuples(st.just("turn"), st.none()),
    ),
    max_size=60,
)


def counted(events: list[tuple[float, str, str, int]], begin: float, end: float) -> tuple[object, ...]:
    """The brute-force model of one window."""
    inside = [event for event in events if begin <= event[0] < end]
    keys = Counter(key for _, key, _, _ in inside)
    values = sorted(value for *_, value in inside)
    return (
        len(inside),
        sorted(keys.items(), key=lambda one: (-one[1], one[0])),
        len({user for _, _, user, _ in inside}),
        [values[0], values[-1]] if values else [],
    )


def told(summary: Summary) -> tuple[object, ...]:
    return summary.count, summary.top(9), summary.distinct(), summary.quantiles([0, 1])


@given(steps)
def test_every_window_is_what_the_events_it_covers_make(steps: list[tuple[str, object]]) -> None:
    now, events, given = float(START), [], [START - LATE - (START - LATE) % STEP]  # ends of those that were given
    windows = Windows(now, step=STEP, panes=PANES, late=LATE, ahead=AHEAD)

    def check(window: Window) -> None:
        assert window.end > given[-1] and window.end + LATE <= now
        assert window.end == given[-1] + STEP or window.end + LATE > now - PANES * STEP, "left out without a pause"
        given.append(window.end)
        assert told(window.tumbling) == counted(events, window.end - STEP, window.end)
        assert told(window.sliding) == counted(events, window.end - STEP * PANES, window.end)

    for what, argument in [*steps, ("turn", None)]:
        if what == "wait":
            now += argument
        elif what == "add":
            back, key, user, value = argument
            at = now + AHEAD + 0.5 - 2 * back  # some lie further ahead than they may, some too far back
            is_taken = windows.add(at, now, key, user, value)
            assert is_taken == (given[-1] <= at <= now + AHEAD)
            if is_taken:
                events.append((at, key, user, value))
        else:
            for window in windows.advance(now):
                check(window)
            assert given[-1] + STEP + LATE > now, "one that is complete was not given"


def test_many_events_are_told_within_bounds() -> None:
    chance = random.Random(7)
    whole, parts = Summary(), [Summary() for _ in range(10)]
    for number in range(100_000):
        key = "often" if number % 10 == 0 else f"rare {chance.randrange(20_000)}"
        parts[number % 10].add(key, f"user {number % 30_000}", number)
    for part in parts:
        whole.merge(part)
    assert whole.count == 100_000
    assert whole.top(1)[0] == ("often", pytest.approx(10_000, rel=0.02))
    assert whole.distinct() == pytest.approx(30_000, rel=0.06)
    assert whole.quantiles([0.5, 0.99]) == pytest.approx([50_000, 99_000], abs=3_000)
