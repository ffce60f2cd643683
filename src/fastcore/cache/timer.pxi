# The Timer class, which wraps a TTLCache's timer function and converts the times that it returns to C doubles.

cdef object MICROSECOND = timedelta(microseconds=1)
cdef object SYSTEM_MONOTONIC = time.monotonic
cdef enum:
    EXACT_BITS = 53   # Integers up to 2**53 are exact as doubles.

# Safety margin, in seconds, for expiry checks that use the fast CLOCK_MONOTONIC_COARSE. That clock runs up to one
# kernel tick behind the precise clock, or up to three ticks on a busy machine.
cdef double COARSE_LAG = 4 * coarse_tick()


@cython.final
@cython.freelist(8)
cdef class _FrozenTime:
    pass


@cython.final
cdef class Timer:
    """The timer of a TTLCache. Call it for the current time, or use it in a `with` block to freeze the time.

    Blocks may be nested, and affect only the calling thread. Other attributes are delegated to the wrapped function.
    """

    # The cache stores times as doubles, but a timer function may return datetimes, or ints that are too large for a
    # double to hold exactly. Such a time is stored as the time elapsed since the function's first call: in microseconds
    # for datetimes, and in the timer's own unit for ints.

    def __init__(self, timer):
        self.timer = timer
        self.native = timer is SYSTEM_MONOTONIC
        self.plain = self.native

    cdef _FrozenTime find_frozen(self):
        """Return the calling thread's frozen time, or None."""
        cdef _FrozenTime frozen = self.frozen
        while frozen is not None and frozen.thread != thread_id():
            frozen = frozen.next
        return frozen

    cdef double read(self) except? -1.0:
        """Return the current time as a double, or the frozen time if the calling thread is in a `with` block."""
        cdef _FrozenTime frozen
        if self.frozen is not None:
            frozen = self.find_frozen()
            if frozen is not None:
                return frozen.number
        return monotonic() if self.native else self.number(self.timer())

    cdef double number(self, object instant) except? -1.0:
        """Convert a value of the timer to a double.

        If the timer's values fit in a double, `plain` is true and they convert directly. Others, such as datetimes, are
        converted to their distance from the timer's first value, `origin`.
        """
        cdef double converted
        if not self.plain and self.origin is None:  # The first value decides whether times convert directly.
            if isinstance(instant, int):
                self.plain = instant.bit_length() <= EXACT_BITS
            else:
                self.plain = isinstance(instant, float) or hasattr(instant, "__float__")
            if not self.plain:
                self.origin = instant
        if self.plain:
            converted = instant
        else:
            elapsed = instant - self.origin
            converted = elapsed / MICROSECOND if isinstance(elapsed, timedelta) else elapsed
        if isnan(converted):
            raise ValueError("the time must not be NaN; check the cache's timer function")
        return converted

    cdef double span(self, object ttl) except? -1.0:
        """Convert `ttl` to a double in the cache's internal time unit. The timer must have been read at least once.

        Raises TypeError if `ttl` cannot be added to the timer's values.
        """
        cdef double duration
        # If the timer's values are numbers, the TTL is already in their unit. For others, such as datetimes, adding it
        # to `origin` and converting the sum gives its length.
        if self.plain or (isinstance(ttl, (int, float)) and isinstance(self.origin, int)):
            duration = ttl
        else:
            duration = self.number(self.origin + ttl)
        if isnan(duration):
            raise ValueError("ttl must not be NaN")
        return duration

    cdef bint passed(self, double deadline) noexcept:
        """Return whether `deadline` has passed. The cache's timer must be the default, `time.monotonic`.

        CLOCK_MONOTONIC_COARSE is checked first, because reading it takes 5 ns instead of 25. The precise clock is read
        only if the deadline is near or past.
        """
        if self.frozen is not None:  # A thread has frozen the time, and `read` knows whether it is this one.
            return not self.read() < deadline
        return not monotonic_coarse() + COARSE_LAG < deadline and not monotonic() < deadline

    def __call__(self):
        cdef _FrozenTime frozen = self.find_frozen()
        return self.timer() if frozen is None else frozen.value

    def __enter__(self):
        # Freeze the time for the calling thread and return it. A nested block keeps the time of the outer one.
        cdef _FrozenTime frozen = self.find_frozen()
        if frozen is None:
            frozen = _FrozenTime.__new__(_FrozenTime)
            frozen.thread = thread_id()
            frozen.value = self.timer()
            frozen.number = self.number(frozen.value)
            frozen.next = self.frozen
            self.frozen = frozen
        frozen.nesting += 1
        return frozen.value

    def __exit__(self, *exc):
        # Leaving the outermost block unlinks the thread's frozen time from the list.
        cdef _FrozenTime frozen = self.find_frozen()
        cdef _FrozenTime previous = self.frozen
        if frozen is None:   # A generator can enter the block in one thread and leave it in another.
            frozen = self.frozen
        if frozen is None:
            raise RuntimeError("the timer is not frozen; __exit__ must follow __enter__")
        frozen.nesting -= 1
        if frozen.nesting > 0:
            return
        if frozen is previous:
            self.frozen = frozen.next
            return
        while previous.next is not frozen:
            previous = previous.next
        previous.next = frozen.next

    def __getattr__(self, name):
        return getattr(self.timer, name)

    def __copy__(self):
        cdef Timer copy = Timer(self.timer)
        copy.origin = self.origin
        copy.plain = self.plain
        return copy

    # Defined explicitly, because __getattr__ would otherwise forward __deepcopy__ to the wrapped timer.
    def __deepcopy__(self, memo):
        cdef Timer copy = self.__copy__()
        copy.timer = deepcopy(self.timer, memo)
        return copy

    def __reduce__(self):
        return Timer, (self.timer,), (self.origin, self.plain)

    def __setstate__(self, state):
        self.origin, self.plain = state
