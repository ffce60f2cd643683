"""A hierarchical timer wheel for millions of deadlines, driven by the caller's clock. See fc/ds/wheel.h."""

cimport cython
from cpython.object cimport PyObject, PyTypeObject, inquiry, traverseproc
from cpython.pyport cimport PY_SSIZE_T_MAX
from cpython.ref cimport Py_DECREF, Py_INCREF
from libc.math cimport INFINITY, ceil, fabs, floor, isfinite, rint
from libc.stdlib cimport calloc, free


__all__ = ["TimerWheelFullError", "Timer", "TimerWheel"]

# The C timer wheel stores times as unsigned tick counts. ZERO is added to every time so that negative times can be
# stored.
cdef uint64_t ZERO = 1ull << 63


class TimerWheelFullError(RuntimeError):
    """The timer wheel already holds `max_timers` timers."""


@cython.final
cdef class _WheelLink:
    """A weak reference to a TimerWheel, shared by its Timer objects so that they can detect its deallocation."""


@cython.final
@cython.freelist(256)
cdef class Timer:
    """Timer()\n--\n
    A handle to a scheduled item, returned by `TimerWheel.set`.
    """

    def __init__(self, *args, **kwargs):
        raise TypeError("a Timer must be created by TimerWheel.set()")

    cdef bint is_armed(self) noexcept:
        return self.link is not None and self.link.wheel != NULL and fc_timer_armed(&self.box.timer)

    cpdef bint cancel(self):
        """Cancel the timer in O(1). Return False if it had already fired or been cancelled."""
        if not self.is_armed():
            return False
        fc_wheel_cancel((<TimerWheel>self.link.wheel).wheel, &self.box.timer)
        Py_DECREF(self)
        return True

    def reset(self, deadline):
        """Reschedule the timer in O(1), even if it has fired or been cancelled. On error it is unchanged.

        Raises:
            TimerWheelFullError: The timer is not armed and the wheel already holds `max_timers` timers.
            ValueError: `deadline` is not finite or is out of range.
            ReferenceError: The wheel no longer exists.
        """
        if self.link is None or self.link.wheel == NULL:
            raise ReferenceError("the timer's TimerWheel no longer exists")
        cdef TimerWheel wheel = <TimerWheel>self.link.wheel
        wheel.arm(self, wheel.ticks(deadline, up=True, what="deadline"))

    @property
    def armed(self):
        """Whether the timer is scheduled, that is, it has neither fired nor been cancelled."""
        return bool(self.is_armed())

    @property
    def deadline(self):
        """The deadline rounded up to a whole tick, or None if the timer is not armed."""
        if not self.is_armed():
            return None
        return (<TimerWheel>self.link.wheel).time(self.box.timer.at)

    def __repr__(self):
        state = f"due at {self.deadline!r}" if self.armed else "idle"
        return f"<Timer {state}: {self.item!r}>"


@cython.final
cdef class TimerWheel:
    """TimerWheel(now=0, tick=0.001, max_timers=None)\n--\n
    A hierarchical timer wheel with O(1) set, cancel and reset.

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

    def __cinit__(self, now=0, tick=0.001, max_timers=None):
        self.link = _WheelLink()
        self.link.wheel = <void *>self
        self.wheel = <fc_wheel *>calloc(1, sizeof(fc_wheel))
        if self.wheel == NULL:
            raise MemoryError
        self.tick = tick
        self.int_tick = isinstance(tick, int)
        self.seconds = tick
        if not (self.seconds > 0 and isfinite(self.seconds)):
            raise ValueError(f"tick must be positive and finite, not {tick!r}")
        self.max_timers = PY_SSIZE_T_MAX if max_timers is None else max_timers
        if self.max_timers < 0:
            raise ValueError(f"max_timers must be non-negative, not {max_timers!r}")
        # The C wheel's ticks are unsigned. Adding ZERO lets them represent negative times.
        fc_wheel_init(self.wheel, ZERO + <uint64_t>self.ticks(now, up=False, what="now"))

    def __dealloc__(self):
        if self.wheel != NULL:
            self.link.wheel = NULL
            drop_timers(self)
            free(self.wheel)

    cdef int64_t ticks(self, object when, bint up, str what) except? -1:
        """Convert `when` to ticks, rounding up if `up` is true and down otherwise."""
        cdef double in_ticks, nearest
        if isinstance(when, float):
            in_ticks = when
        elif self.int_tick and isinstance(when, int):
            count = -(-when // self.tick) if up else when // self.tick  # Integer division keeps the result exact.
            if not -(1 << 63) < count < (1 << 63) - 1:
                raise ValueError(
                    f"{what} is out of range: {when!r} divided by the timer wheel's tick length must fit in a signed "
                    "64-bit integer"
                )
            return count
        else:
            try:
                in_ticks = when
            except OverflowError:
                in_ticks = INFINITY
        in_ticks /= self.seconds
        if not fabs(in_ticks) < 9.2e18:  # The bound is just below 2**63. NaN fails the comparison.
            raise ValueError(
                f"{what} is out of range: {when!r} divided by the timer wheel's tick length must be finite and fit in "
                "a signed 64-bit integer"
            )
        nearest = rint(in_ticks)
        # Treat a time that is almost a whole number of ticks as exact. The tolerance grows with the time, as
        # floating-point rounding error does.
        if fabs(in_ticks - nearest) <= 1e-6 + fabs(in_ticks) * 1e-15:
            in_ticks = nearest
        return <int64_t>(ceil(in_ticks) if up else floor(in_ticks))

    cdef object time(self, uint64_t at):
        return <int64_t>(at - ZERO) * self.tick

    cdef Timer set_ticks(self, int64_t ticks, object item):
        """Schedule `item` like `set`, with the deadline in ticks."""
        cdef Timer timer = Timer.__new__(Timer)
        timer.box.owner = <void *>timer
        timer.item = item
        self.arm(timer, ticks)
        timer.link = self.link
        return timer

    cdef int arm(self, Timer timer, int64_t ticks) except -1:
        if not fc_timer_armed(&timer.box.timer):
            if <Py_ssize_t>self.wheel.count >= self.max_timers:
                raise TimerWheelFullError(f"the timer wheel is full: max_timers is {self.max_timers}")
            Py_INCREF(timer)  # The wheel owns one reference to each armed timer.
        fc_wheel_add(self.wheel, &timer.box.timer, ZERO + <uint64_t>ticks)
        return 0

    cdef list advance_ticks(self, int64_t now, Py_ssize_t limit):
        """Collect due items like `advance`, with `now` in ticks. A negative `limit` means unlimited."""
        cdef list due = []
        cdef fc_timer *entry
        cdef Timer timer
        while limit != 0:
            # ZERO shifts the time into the C wheel's unsigned ticks.
            entry = fc_wheel_pop(self.wheel, ZERO + <uint64_t>now)
            if entry == NULL:
                break
            timer = <Timer>(<BoxedTimer *>entry).owner
            try:
                due.append(timer.item)
            except MemoryError:
                # Put the timer back, and return the items already removed so that none is lost.
                fc_wheel_add(self.wheel, entry, entry.at)
                if not due:
                    raise
                break
            Py_DECREF(timer)  # Release the wheel's reference.
            limit -= 1
        return due

    def set(self, deadline, item):
        """Schedule `item` to be returned by `advance` at `deadline`, and return its Timer. O(1).

        A deadline that is not in the future is due immediately.

        Raises:
            TimerWheelFullError: The wheel already holds `max_timers` timers.
            ValueError: `deadline` is not finite or is out of range.
        """
        return self.set_ticks(self.ticks(deadline, up=True, what="deadline"), item)

    def advance(self, now, limit=None):
        """Advance the wheel to `now`, remove the due timers and return their items.

        Items are ordered by deadline, and by insertion within a tick.

        Args:
            now: The current time. An earlier time than the wheel's does not move it back.
            limit: Maximum number of items to return. The others remain due.
        """
        cdef Py_ssize_t max_items = -1  # There is no limit.
        if limit is not None:
            max_items = limit
            if max_items < 0:
                raise ValueError(f"limit must be non-negative, not {limit!r}")
        return self.advance_ticks(self.ticks(now, up=False, what="now"), max_items)

    def next_deadline(self):
        """Return the earliest deadline, rounded up to a whole tick, or None if the wheel is empty.

        This scans the timers in one slot of the wheel. See `next_wakeup` for an O(1) alternative.
        """
        if self.wheel.count == 0:
            return None
        return self.time(fc_wheel_deadline(self.wheel))

    def next_wakeup(self):
        """Return a time that is no later than the next deadline, or None if there are no timers. Takes O(1).

        The result is an estimate: an event loop that sleeps until then and calls `advance` may find nothing due. That
        happens at most ten times per deadline.
        """
        if self.wheel.count == 0:
            return None
        return self.time(fc_wheel_next(self.wheel))

    def clear(self):
        """Cancel every timer."""
        drop_timers(self)

    @property
    def now(self):
        """The time up to which the wheel has advanced, rounded down to a whole tick.

        This is normally the latest time passed to `advance`. If that call stopped early because it had collected
        `limit` items, it is the deadline of the last of those items.
        """
        return self.time(self.wheel.now)

    def __len__(self):
        return self.wheel.count

    def __repr__(self):
        return f"<TimerWheel at {self.now!r}: {len(self)} timers>"


cdef void drop_timers(TimerWheel self) noexcept:
    """Cancel all timers and release the wheel's references to them.

    Releasing a timer may run its item's __del__ method, which may use the wheel, so each timer is unlinked first.
    """
    cdef fc_timer *entry
    cdef Timer timer
    # Iterate a fixed number of times, because an item's __del__ method could keep adding new timers.
    for _ in range(self.wheel.count):
        entry = fc_wheel_any(self.wheel)
        if entry == NULL:
            break
        fc_wheel_cancel(self.wheel, entry)
        timer = <Timer>(<BoxedTimer *>entry).owner
        Py_DECREF(timer)
        timer = None  # Drop this reference too, before the next timer is taken from the wheel.


# Garbage collector support. A TimerWheel keeps its Timer objects in C linked lists, which the code that Cython
# generates cannot see, so the functions below replace the type's tp_traverse and tp_clear. Keeping the timers in a
# Python list or set instead would cost an extra 8 to 70 bytes per timer.
ctypedef int (*visit_fn)(PyObject *referent, void *arg) noexcept
ctypedef int (*traverse_fn)(PyObject *self, visit_fn visit, void *arg) noexcept

cdef struct Visit:
    visit_fn fn
    void *arg

cdef traverse_fn traverse_attributes


cdef int visit_timer(fc_timer *timer, void *ctx) noexcept:
    cdef Visit *visit = <Visit *>ctx
    return visit.fn(<PyObject *>(<BoxedTimer *>timer).owner, visit.arg)


cdef int wheel_traverse(PyObject *self, visit_fn fn, void *arg) noexcept:
    cdef Visit visit = Visit(fn, arg)
    cdef int result = traverse_attributes(self, fn, arg)
    cdef fc_wheel *wheel = (<TimerWheel>self).wheel
    if result == 0 and wheel != NULL:
        result = fc_wheel_each(wheel, visit_timer, &visit)
    return result


cdef int wheel_clear(PyObject *self) noexcept:
    drop_timers(<TimerWheel>self)
    return 0


cdef PyTypeObject *wheel_type = <PyTypeObject *>TimerWheel
traverse_attributes = <traverse_fn>wheel_type.tp_traverse
wheel_type.tp_traverse = <traverseproc>wheel_traverse
wheel_type.tp_clear = <inquiry>wheel_clear
