cdef enum:
    RUNNING
    SUCCEEDED  # `value` holds the result.
    FAILED  # `error` holds an Exception that is raised in all waiters.
    ABANDONED  # The computing greenlet or thread was killed or interrupted, so a waiter must take over.


cdef class Flight:
    cdef object owner  # The greenlet or thread that runs the computation.
    cdef unsigned long thread
    cdef int process
    cdef int state
    cdef object value
    cdef object error
    cdef list waiters
    cdef int wait(self) except -1


cdef class SingleFlight:
    cdef dict in_flight  # Maps each key to the computation that is running for it (a Flight object).
    cdef Flight join(self, object key, bint *first)
    cdef int finish(self, object key, Flight flight) except -1
    cdef int succeed(self, object key, Flight flight, object value) except -1
    cdef int fail(self, object key, Flight flight, object error) except -1
