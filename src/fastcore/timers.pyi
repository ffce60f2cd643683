"""A hierarchical timer wheel for millions of deadlines, driven by the caller's clock. See fc/ds/wheel.h."""

from typing import Any, NoReturn, final

__all__ = ["Timer", "TimerWheel", "TimerWheelFullError"]

class TimerWheelFullError(RuntimeError):
    """The timer wheel already holds `max_timers` timers."""

@final
class Timer:
    """A handle to a scheduled item, returned by `TimerWheel.set`."""
    def __init__(self, *args: object, **kwargs: object) -> NoReturn: ...
    @property
    def item(self) -> Any: ...
    @property
    def armed(self) -> bool:
        """Whether the timer is scheduled, that is, it has neither fired nor been cancelled."""
    @property
    def deadline(self) -> float | None:
        """The deadline rounded up to a whole tick, or None if the timer is not armed."""
    def cancel(self) -> bool:
        """Cancel the timer in O(1). Return False if it had already fired or been cancelled."""
    def reset(self, deadline: float) -> None:
        """Reschedule the timer in O(1), even if it has fired or been cancelled. On error it is unchanged.

        Raises:
            TimerWheelFullError: The timer is not armed and the wheel already holds `max_timers` timers.
            ValueError: `deadline` is not finite or is out of range.
            ReferenceError: The wheel no longer exists.
        """

@final
class TimerWheel:
    """A hierarchical timer wheel with O(1) set, cancel and reset.

    The wheel reads no clock and runs no callbacks: call `advance` with the current time to collect the due items. A
    timer becomes due no earlier than its deadline and less than one tick later. Float times within a millionth of a
    tick of a tick boundary are rounded to it. With an int `tick`, int times are exact. Items may refer to the wheel and
    to their timers. Not thread-safe.

    Args:
        now: The initial time.
        tick: The resolution, in the same unit as all other times (seconds for `time.monotonic()`).
        max_timers: Maximum number of armed timers. None means unlimited.

    Raises:
        ValueError: `tick` is not positive, or `now` is not finite and within 2**63 ticks of zero.
    """
    def __new__(cls, now: float = 0, tick: float = 0.001, max_timers: int | None = None) -> TimerWheel: ...
    @property
    def tick(self) -> float: ...
    @property
    def max_timers(self) -> int: ...
    @property
    def now(self) -> float:
        """The time up to which the wheel has advanced, rounded down to a whole tick.

        This is normally the latest time passed to `advance`. If that call stopped early because it had collected
        `limit` items, it is the deadline of the last of those items.
        """
    def __len__(self) -> int: ...
    def set(self, deadline: float, item: object) -> Timer:
        """Schedule `item` to be returned by `advance` at `deadline`, and return its Timer. O(1).

        A deadline that is not in the future is due immediately.

        Raises:
            TimerWheelFullError: The wheel already holds `max_timers` timers.
            ValueError: `deadline` is not finite or is out of range.
        """
    def advance(self, now: float, limit: int | None = None) -> list[Any]:
        """Advance the wheel to `now`, remove the due timers and return their items.

        Items are ordered by deadline, and by insertion within a tick.

        Args:
            now: The current time. An earlier time than the wheel's does not move it back.
            limit: Maximum number of items to return. The others remain due.
        """
    def next_deadline(self) -> float | None:
        """Return the earliest deadline, rounded up to a whole tick, or None if the wheel is empty.

        This scans the timers in one slot of the wheel. See `next_wakeup` for an O(1) alternative.
        """
    def next_wakeup(self) -> float | None:
        """Return a time that is no later than the next deadline, or None if there are no timers. Takes O(1).

        The result is an estimate: an event loop that sleeps until then and calls `advance` may find nothing due. That
        happens at most ten times per deadline.
        """
    def clear(self) -> None:
        """Cancel every timer."""
