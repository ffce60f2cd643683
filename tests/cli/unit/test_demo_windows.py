"""The analytics windows match a brute-force model: exactly for small inputs, and within error bounds for large ones."""

import random
from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

pytest.importorskip("datasketches", reason="it has no wheel, so it is not installed by default")

from fastcore_services.demo.windows import Summary, Window, Windows

STEP = 2
PANES = 5
LATE = 3
AHEAD = 1
START = 1000

seconds = st.integers(0, 40).map(lambda tenths: tenths / 10)
adding = st.tuples(seconds, st.sampled_from("abcd"), st.sampled_from(["ann", "bob", "eve"]), st.integers(0, 9))
steps = st.lists(
    st.one_of(
        st.tuples(st.just("wait"), st.one_of(seconds, st.sampled_from([8.0, 10.0, 60.0]))),
        st.tuples(st.just("add"), adding),
        st.tuples(st.just("advance"), st.none()),
    ),
    max_size=60,
)


def expected_stats(events: list[tuple[float, str, str, int]], begin: float, end: float) -> tuple[object, ...]:
    """The brute-force model of one window."""
    inside = [event for event in events if begin <= event[0] < end]
    keys = Counter(key for _, key, _, _ in inside)
    values = sorted(value for *_, value in inside)
    return (
        len(inside),
        sorted(keys.items(), key=lambda item: (-item[1], item[0])),
        len({user for _, _, user, _ in inside}),
        [values[0], values[-1]] if values else [],
    )


def actual_stats(summary: Summary) -> tuple[object, ...]:
    return summary.count, summary.top(9), summary.distinct(), summary.quantiles([0, 1])


@given(steps)
def test_windowed_aggregates_match_a_brute_force_model(steps: list[tuple[str, object]]) -> None:
    # `emitted` holds the end times of the emitted windows.
    now = float(START)
    events = []
    emitted = [START - LATE - (START - LATE) % STEP]
    windows = Windows(now, step=STEP, panes=PANES, late=LATE, ahead=AHEAD)

    def check(window: Window) -> None:
        assert window.end > emitted[-1] and window.end + LATE <= now
        assert window.end == emitted[-1] + STEP or window.end + LATE > now - PANES * STEP, "a window was skipped"
        emitted.append(window.end)
        assert actual_stats(window.tumbling) == expected_stats(events, window.end - STEP, window.end)
        assert actual_stats(window.sliding) == expected_stats(events, window.end - STEP * PANES, window.end)

    for action, argument in [*steps, ("advance", None)]:
        if action == "wait":
            now += argument
        elif action == "add":
            back, key, user, value = argument
            at = now + AHEAD + 0.5 - 2 * back  # Some events are too far in the future, and some are too late.
            is_accepted = windows.add(at, now, key, user, value)
            assert is_accepted == (emitted[-1] <= at <= now + AHEAD)
            if is_accepted:
                events.append((at, key, user, value))
        else:
            for window in windows.advance(now):
                check(window)
            assert emitted[-1] + STEP + LATE > now, "a completed window was not emitted"


def test_merged_sketches_stay_within_their_error_bounds() -> None:
    rng = random.Random(7)
    merged = Summary()
    parts = [Summary() for _ in range(10)]
    for number in range(100_000):
        key = "often" if number % 10 == 0 else f"rare {rng.randrange(20_000)}"
        parts[number % 10].add(key, f"user {number % 30_000}", number)
    for part in parts:
        merged.merge(part)
    assert merged.count == 100_000
    assert merged.top(1)[0] == ("often", pytest.approx(10_000, rel=0.02))
    assert merged.distinct() == pytest.approx(30_000, rel=0.06)
    assert merged.quantiles([0.5, 0.99]) == pytest.approx([50_000, 99_000], abs=3_000)
