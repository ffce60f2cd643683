"""Property test of job rate limits against a complete log of job starts."""

from hypothesis import given
from hypothesis import strategies as st

from fastcore_client._shared.job_options import Limit
from fastcore_services.tasks.core.limits import SLICES, Usage, available, next_available_at, start, window_end


@given(
    rate=st.integers(1, 5) | st.integers(1, 3 * SLICES),
    per=st.floats(0.001, 20),
    steps=st.lists(st.tuples(st.integers(0, 5000), st.integers(0, 2 * SLICES)), max_size=60),
)
def test_job_starts_never_exceed_rate_in_any_window(rate: int, per: float, steps: list[tuple[int, int]]) -> None:
    limit = Limit("k", rate=rate, per=per)
    usage = Usage()
    now = 1_800_000_000_000
    window = per * 1000
    late = 1 if rate <= SLICES else window / SLICES + 2  # Rounding tolerance in milliseconds.
    started: list[int] = []
    for passed, wanted in steps:
        now += passed
        free = available(limit, usage, now)
        assert rate - sum(at > now - window - late for at in started) <= free
        assert free <= rate - sum(at > now - window for at in started)
        for _ in range(min(free, wanted)):
            start(limit, usage, now)
            started.append(now)
        assert available(limit, usage, now) == free - min(free, wanted)
        opens = next_available_at(limit, usage, now)
        assert opens is not None and available(limit, usage, opens) > 0
        assert opens == now or available(limit, usage, opens - 1) == 0
        assert available(limit, usage, max(now, window_end(limit, usage))) == rate
        assert len(usage.starts) <= SLICES + 1
