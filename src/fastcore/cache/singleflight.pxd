cdef enum:
    RUNNING
    SUCCEEDED  # `value` holds the result.
    FAILED  # `error` holds an Exception that is raised in all waiters.
    ABANDONED  # The computing greenlet or thread was killed or interrupted, so a waiter must take over.


cdef class Flight:
    cdef object owner  # The greenlet or thread that runs the computation.
    cdef object loop  # The event loop that runs the computation, or None if it is not a coroutine.
    cdef Flight parent  # The computation whose function started this one, or None.
    cdef list awaited  # The computations for which this one's function is waiting.
    cdef object key
    cdef bint stale  # True if the key was written or deleted after the computation began. No caller may join it then.
    cdef bint storing  # True while the owner is storing the result in a cache.
    cdef unsigned long thread
    cdef int process
    cdef int state
    cdef object value
    cdef object error
    cdef list waiters
    cdef object task  # A weak reference to the asyncio task that runs the computation, or None.
    cdef bint is_owner(self) except -1
    cdef bint can_join(self, Flight caller) except -1
    cdef bint depends_on(self, object waiter, list enclosing) except -1
    cdef bint awaits_task(self, object task) except -1
    cdef list add_waiter(self, object waiter)
    cdef int remove_waiter(self, object waiter, list enclosing) except -1
    cdef int wake_waiters(self) except -1
    cdef bint succeeded(self) except -1
    cdef bint wait(self) except -1


cdef class SingleFlight:
    cdef dict in_flight  # Maps each key to the computation that is running for it (a Flight object).
    cdef Flight join(self, object key, object loop, bint *first)
    cdef int finish(self, object key, Flight flight) except -1
    cdef int succeed(self, object key, Flight flight, object value) except -1
    cdef int fail(self, object key, Flight flight, object error) except -1
