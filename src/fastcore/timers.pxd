from libc.stdint cimport int64_t, uint64_t


cdef extern from "fc/ds/wheel.h" nogil:
    ctypedef struct fc_timer:
        fc_timer *next
        uint64_t at
    ctypedef struct fc_wheel:
        uint64_t now
        size_t count
    void fc_wheel_init(fc_wheel *w, uint64_t now)
    void fc_wheel_add(fc_wheel *w, fc_timer *t, uint64_t at)
    void fc_wheel_cancel(fc_wheel *w, fc_timer *t)
    fc_timer *fc_wheel_pop(fc_wheel *w, uint64_t now)
    uint64_t fc_wheel_next(const fc_wheel *w)
    uint64_t fc_wheel_deadline(const fc_wheel *w)
    fc_timer *fc_wheel_any(const fc_wheel *w)
    bint fc_timer_armed(const fc_timer *t)


cdef extern from "fc/ds/wheel.h":  # Not nogil, because the callback needs the GIL.
    int fc_wheel_each(const fc_wheel *w, int (*fn)(fc_timer *timer, void *ctx) noexcept, void *ctx)


ctypedef struct BoxedTimer:
    fc_timer timer
    void *owner  # The Timer object that contains this struct.


cdef class _WheelLink:
    cdef void *wheel  # A pointer to the TimerWheel that does not keep it alive. NULL once the wheel has been freed.


cdef class Timer:
    cdef BoxedTimer box
    cdef _WheelLink link
    cdef readonly object item
    cdef bint is_armed(self) noexcept
    cpdef bint cancel(self)


cdef class TimerWheel:
    """The timer wheel as seen by other Cython modules.

    `set_ticks` and `advance_ticks` are faster forms of `set` and `advance`. They take times as integer counts of
    `tick`, the wheel's resolution.
    """

    cdef fc_wheel *wheel  # The C timer wheel, which this object frees. It holds a reference to each scheduled Timer.
    cdef _WheelLink link
    cdef readonly object tick
    cdef readonly Py_ssize_t max_timers
    # Whether the wheel's resolution (`tick`) is an int. If so, int times are converted to ticks with exact integer
    # division.
    cdef bint int_tick
    cdef double seconds  # The wheel's resolution (`tick`), converted to a C double.

    cdef int64_t ticks(self, object when, bint up, str what) except? -1
    cdef object time(self, uint64_t at)
    cdef Timer set_ticks(self, int64_t ticks, object item)
    cdef int arm(self, Timer timer, int64_t ticks) except -1
    cdef list advance_ticks(self, int64_t now, Py_ssize_t limit)
