"""Duplicate call suppression: concurrent callers with the same key share one computation.

A waiting thread blocks on a native lock with the GIL released. In a greenlet, that would block the hub and possibly the
computing greenlet. Threads that have a gevent hub therefore wait through the hub, with or without monkey-patching. They
are woken by `run_callback_threadsafe`, because the computation may run in another thread. Threads and greenlets can
wait for the same computation.
"""

import sys

from cpython.exc cimport PyErr_CheckSignals, PyErr_SetObject, PyErr_WriteUnraisable
from cpython.pythread cimport (
    WAIT_LOCK, PyThread_acquire_lock, PyThread_allocate_lock, PyThread_free_lock, PyThread_get_thread_ident,
    PyThread_release_lock, PyThread_type_lock,
)
from posix.unistd cimport getpid

cimport cython

__all__ = ["SingleFlight"]

# Redeclare this function as noexcept. Cython's own declaration checks for exceptions on return, which needs the GIL,
# and the function is called without it.
cdef extern from "pythread.h" nogil:
    ctypedef enum PyLockStatus:
        PY_LOCK_INTR
    PyLockStatus PyThread_acquire_lock_timed(PyThread_type_lock lock, long long timeout, int interruptible) noexcept

# Maps each blocked thread or greenlet to the computation (Flight) that it waits for. Used to detect deadlocks.
cdef dict waiting = {}


cdef object current():
    """Return the current greenlet if the greenlet module is loaded, or else the thread ID."""
    greenlet = sys.modules.get("greenlet")
    return PyThread_get_thread_ident() if greenlet is None else greenlet.getcurrent()


cdef object current_hub():
    """Return this thread's gevent hub, or None."""
    if "gevent" not in sys.modules:
        return None
    from gevent._hub_local import get_hub_if_exists
    return get_hub_if_exists()


cdef class _ThreadWaiter:
    """Blocks a thread on a native lock, which is not affected by monkey-patching."""

    cdef PyThread_type_lock lock

    def __cinit__(self):
        self.lock = PyThread_allocate_lock()
        if self.lock == NULL:
            raise MemoryError
        PyThread_acquire_lock(self.lock, WAIT_LOCK)

    def __dealloc__(self):
        if self.lock != NULL:
            PyThread_free_lock(self.lock)

    def sleep(self):
        cdef PyThread_type_lock lock = self.lock
        cdef PyLockStatus status = PY_LOCK_INTR
        while status == PY_LOCK_INTR:
            with nogil:
                status = PyThread_acquire_lock_timed(lock, -1, 1)
            if status == PY_LOCK_INTR:
                PyErr_CheckSignals()

    def wake(self):
        PyThread_release_lock(self.lock)


cdef class _HubWaiter:
    """Blocks a greenlet by switching to its thread's gevent hub."""

    cdef object hub, waiter

    def __cinit__(self, hub):
        from gevent.hub import Waiter
        self.hub = hub
        self.waiter = Waiter(hub)

    def sleep(self):
        self.waiter.get()

    def wake(self):
        self.hub.loop.run_callback_threadsafe(self.waiter.switch, None)


@cython.final
cdef class Flight:
    """One running computation of a SingleFlight, with its result and the callers that wait for it."""

    def __cinit__(self):
        self.owner = current()
        self.thread = PyThread_get_thread_ident()
        self.process = getpid()
        self.waiters = []

    cdef int wait(self) except -1:
        """Block until the computation finishes. Raises RuntimeError if waiting would deadlock."""
        caller = current()
        hub = current_hub()
        cdef Flight flight = self
        cdef Py_ssize_t steps = len(waiting)
        while flight is not None and steps >= 0:
            if flight.owner == caller or (hub is None and flight.thread == PyThread_get_thread_ident()):
                raise RuntimeError(
                    "deadlock: the computation of this key cannot finish while the caller waits for it; a function "
                    "must not request the key that it is computing"
                )
            flight = waiting.get(flight.owner)
            steps -= 1
        waiter = _ThreadWaiter() if hub is None else _HubWaiter(hub)
        if self.state != RUNNING:
            return 0
        self.waiters.append(waiter)
        waiting[caller] = self
        try:
            waiter.sleep()
        finally:
            waiting.pop(caller, None)
            if self.state == RUNNING:   # The wait was interrupted or timed out.
                self.waiters.remove(waiter)
        return 0


@cython.final
cdef class SingleFlight:
    """Merges concurrent calls with the same key into one computation, like Go's singleflight.Group."""

    def __cinit__(self):
        self.in_flight = {}

    cdef Flight join(self, object key, bint *first):
        """Return the running computation for `key`, or register and return a new one.

        For a new computation, `first[0]` is set to true. The caller must then compute the value and report the outcome
        with `succeed` or `fail`.
        """
        cdef Flight new_flight = Flight(), flight = None
        while True:
            flight = self.in_flight.setdefault(key, new_flight)
            # Use the computation that was just registered, or join one that is still running in this process. Otherwise
            # replace the dict entry, because it would never wake a waiter: it was either inherited through fork, or has
            # finished but could not be removed because the key's `__eq__` raised.
            if flight is new_flight or (flight.state == RUNNING and flight.process == new_flight.process):
                break
            self.in_flight[key] = new_flight
        first[0] = flight is new_flight
        return flight

    cdef int finish(self, object key, Flight flight) except -1:
        cdef Flight found
        waiters = flight.waiters
        flight.waiters = []
        try:
            # Unregister the finished computation. Another thread may already have registered a new one for the same
            # key; if pop() removed that one, put it back.
            found = self.in_flight.pop(key, None)
            if found is not None and found is not flight and found.state == RUNNING:
                self.in_flight.setdefault(key, found)
        finally:
            for waiter in waiters:
                try:
                    waiter.wake()
                except Exception as error:
                    # Waking fails if the waiter's gevent hub was destroyed. Report the error and wake the remaining
                    # waiters.
                    PyErr_SetObject(type(error), error)
                    PyErr_WriteUnraisable(waiter)
        return 0

    cdef int succeed(self, object key, Flight flight, object value) except -1:
        flight.value = value
        flight.state = SUCCEEDED
        return self.finish(key, flight)

    cdef int fail(self, object key, Flight flight, object error) except -1:
        """End the computation with `error`. An Exception is raised in all waiters. After any other BaseException, such
        as GreenletExit, the waiters retry instead.
        """
        flight.error = error
        flight.state = FAILED if isinstance(error, Exception) else ABANDONED
        return self.finish(key, flight)

    def run(self, key, fn):
        """Call `fn()` and return its result, or wait for the call in progress for an equal `key`.

        All waiters receive the same result or exception. If the computing caller is interrupted (GreenletExit,
        gevent.Timeout, KeyboardInterrupt), one of the waiters calls its own `fn` instead.

        Raises:
            RuntimeError: `fn` directly or indirectly waits for its own key.
        """
        cdef bint first = False
        cdef Flight flight
        while True:
            flight = self.join(key, &first)
            if first:
                try:
                    value = fn()
                except BaseException as error:
                    self.fail(key, flight, error)
                    raise
                self.succeed(key, flight, value)
                return value
            flight.wait()
            if flight.state == SUCCEEDED:
                return flight.value
            if flight.state == FAILED:
                raise flight.error

    def waiting(self):
        """Return the number of callers that are waiting for a result."""
        return sum([len((<Flight>flight).waiters) for flight in list(self.in_flight.values())])

    def __len__(self):
        """Return the number of computations in progress."""
        return len(self.in_flight)
