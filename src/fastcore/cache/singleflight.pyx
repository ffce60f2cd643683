"""Duplicate call suppression: concurrent callers with the same key share one computation.

A waiting thread blocks on a native lock with the GIL released. In a greenlet, that would block the hub and possibly the
computing greenlet. Threads that have a gevent hub therefore wait through the hub, with or without monkey-patching. They
are woken by `run_callback_threadsafe`, because the computation may run in another thread. Threads, greenlets and
asyncio tasks of any event loop can wait for the same computation.
"""

import os
import sys
import weakref
from contextvars import ContextVar

from fastcore._compat.gevent import hub_finder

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

# The innermost computation (Flight) whose function is running, which is used to detect deadlocks. An asyncio task
# inherits it, so the detection also covers a function that waits through `gather` or `wait_for`.
cdef object innermost = ContextVar("fastcore.cache.singleflight", default=None)
# Maps each waiter to the computation that it waits for.
cdef dict waiting = {}
# asyncio does not always reveal whether a function awaits a task that it has created. If that would be a deadlock, the
# task waits for this long before it reports one.
_POSSIBLE_DEADLOCK_SECONDS = 60.0

cdef str DEADLOCK = (
    "deadlock: the computation of this key cannot finish while the caller waits for it; a function must not request "
    "the key that it is computing"
)


cdef object current():
    """Return the current greenlet if the greenlet module is loaded, or else the thread ID."""
    greenlet = sys.modules.get("greenlet")
    return PyThread_get_thread_ident() if greenlet is None else greenlet.getcurrent()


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
        """Block until `wake` releases the lock. A signal interrupts the wait so that its handler can run."""
        cdef PyThread_type_lock lock = self.lock
        cdef PyLockStatus status = PY_LOCK_INTR
        while status == PY_LOCK_INTR:
            with nogil:
                status = PyThread_acquire_lock_timed(lock, timeout=-1, interruptible=1)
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


cdef class _TaskWaiter:
    """Suspends an asyncio task."""

    cdef object loop, event, task
    cdef bint may_deadlock

    def __cinit__(self):
        import asyncio
        self.loop = asyncio.get_running_loop()
        self.event = asyncio.Event()
        self.task = asyncio.current_task()

    def wake(self):
        if not self.loop.is_closed():
            self.loop.call_soon_threadsafe(self.event.set)


@cython.final
cdef class Flight:
    """One running computation of a SingleFlight, with its result and the callers that wait for it."""

    def __cinit__(self, key, loop):
        self.key = key
        self.loop = loop
        if loop is not None:
            task = sys.modules["asyncio"].current_task(loop)
            if task is not None:
                self.task = weakref.ref(task)
        self.owner = current()
        self.thread = PyThread_get_thread_ident()
        self.process = getpid()
        self.waiters = []
        self.awaited = []
        # The parent is the innermost enclosing computation that is still running.
        self.parent = innermost.get()
        while self.parent is not None and self.parent.state != RUNNING:
            self.parent = self.parent.parent

    cdef bint is_owner(self) except -1:
        """Return whether the computation runs in the calling greenlet or thread."""
        if type(self.owner) is int:
            return self.owner == PyThread_get_thread_ident()
        return self.owner == current()

    cdef bint can_join(self, Flight caller) except -1:
        """Return whether a caller can wait for this computation instead of running its own, which is `caller`."""
        if self.process != caller.process:   # The computation was inherited through fork.
            return False
        # A coroutine makes no progress if its event loop has stopped, or if a synchronous caller blocks that loop.
        if self.loop is not None:
            if not self.loop.is_running():
                return False
            if caller.loop is None and self.is_owner():
                return False
        # A finished computation stays registered if the key's `__eq__` raised during its removal.
        return self.state == RUNNING and not self.stale

    cdef bint depends_on(self, object waiter, list enclosing) except -1:
        """Return whether this computation waits for the caller, assuming that all `enclosing` computations do."""
        cdef list pending = [self]
        cdef set seen = set()
        cdef Flight flight
        while pending:
            flight = pending.pop()
            if flight.state != RUNNING or flight in seen:
                continue
            if flight in enclosing:
                return True
            # Waiting blocks the caller's greenlet or thread, and with it any computation that runs there.
            if isinstance(waiter, _HubWaiter) and flight.is_owner():
                return True
            if isinstance(waiter, _ThreadWaiter) and flight.thread == PyThread_get_thread_ident():
                return True
            seen.add(flight)
            pending += flight.awaited
        return False

    cdef bint awaits_task(self, object task) except -1:
        """Return whether this computation is known to await `task`, through `await`, `gather` or other computations."""
        cdef dict flight_by_task = {
            (<_TaskWaiter>waiter).task: flight
            for waiter, flight in waiting.copy().items() if isinstance(waiter, _TaskWaiter)
        }
        cdef list pending = [self]
        cdef set seen = set()
        while pending:
            awaited = pending.pop()
            if awaited is task:
                return True
            if awaited is None or awaited in seen:
                continue
            seen.add(awaited)
            if not isinstance(awaited, Flight):
                # `_fut_waiter` is the future that a task awaits, and `_children` are the futures of a `gather`. Both
                # are private to asyncio. If they are missing, the time limit in `wait_async` detects the deadlock.
                pending += [flight_by_task.get(awaited), getattr(awaited, "_fut_waiter", None)]
                pending += getattr(awaited, "_children", ())
            elif (<Flight>awaited).state == RUNNING and (<Flight>awaited).task is not None:
                pending.append((<Flight>awaited).task())  # `task` is a weak reference.
        return False

    cdef list add_waiter(self, object waiter):
        """Register `waiter`, and return the computations that enclose the caller and therefore may wait too.

        Raises RuntimeError if waiting would deadlock.
        """
        cdef list enclosing = []
        cdef Flight flight = innermost.get()
        while flight is not None:
            enclosing.append(flight)
            flight = flight.parent
        if self.depends_on(waiter, enclosing):
            # A task inherits the enclosing computations of the code that created it, but those need not await it.
            # Unless one is known to, the task waits anyway, and `wait_async` checks again after a time limit.
            if not isinstance(waiter, _TaskWaiter) or self.task is None or self.awaits_task((<_TaskWaiter>waiter).task):
                raise RuntimeError(DEADLOCK)
            (<_TaskWaiter>waiter).may_deadlock = True
        for flight in enclosing:
            flight.awaited.append(self)
        self.waiters.append(waiter)
        waiting[waiter] = self
        return enclosing

    cdef int remove_waiter(self, object waiter, list enclosing) except -1:
        cdef Flight flight
        for flight in enclosing:
            flight.awaited.remove(self)
        waiting.pop(waiter, None)
        if self.state == RUNNING:   # The wait was interrupted, was cancelled or timed out.
            self.waiters.remove(waiter)
        return 0

    cdef int wake_waiters(self) except -1:
        waiters = self.waiters
        self.waiters = []
        for waiter in waiters:
            try:
                waiter.wake()
            except Exception as error:
                # Waking fails if the waiter's gevent hub was destroyed. Report the error and wake the other waiters.
                PyErr_SetObject(type(error), error)
                PyErr_WriteUnraisable(waiter)
        return 0

    cdef bint succeeded(self) except -1:
        """Return True if `value` holds the result, or False if the caller must retry. Raise the function's error."""
        if self.state == FAILED:
            raise self.error
        return self.state == SUCCEEDED

    cdef bint wait(self) except -1:
        """Block until the computation finishes. See `succeeded` for the result."""
        hub = None
        if "gevent" in sys.modules:
            get_hub_if_exists = hub_finder()
            hub = get_hub_if_exists()
        waiter = _ThreadWaiter() if hub is None else _HubWaiter(hub)
        enclosing = self.add_waiter(waiter)
        try:
            if self.state == RUNNING:  # It may have finished before the waiter was registered.
                waiter.sleep()
        finally:
            self.remove_waiter(waiter, enclosing)
        return self.succeeded()

    async def wait_async(self):
        """Suspend the current task until the computation finishes. See `succeeded` for the result."""
        cdef _TaskWaiter waiter = _TaskWaiter()
        enclosing = self.add_waiter(waiter)
        timer = waiter.loop.call_later(_POSSIBLE_DEADLOCK_SECONDS, waiter.event.set) if waiter.may_deadlock else None
        try:
            if self.state == RUNNING:  # It may have finished before the waiter was registered.
                await waiter.event.wait()
        finally:
            self.remove_waiter(waiter, enclosing)
            if timer is not None:
                timer.cancel()
        # If the dependency still exists after the time limit, treat it as a deadlock.
        if timer is not None and self.depends_on(waiter, enclosing):
            raise RuntimeError(DEADLOCK)
        return self.succeeded()


def _after_fork():
    """Let the greenlets that survive a fork take over from the threads that do not."""
    cdef Flight flight
    for flight in list(waiting.values()):
        if flight.state == RUNNING and flight.thread != PyThread_get_thread_ident():
            flight.state = ABANDONED
            flight.wake_waiters()


os.register_at_fork(after_in_child=_after_fork)


@cython.final
cdef class SingleFlight:
    """SingleFlight()\n--\n
    Merges concurrent calls with the same key into one computation, like Go's singleflight.Group.
    """

    def __cinit__(self):
        self.in_flight = {}

    cdef Flight join(self, object key, object loop, bint *first):
        """Return the running computation for `key`, or register and return a new one.

        For a new computation, `first[0]` is set to true. The caller must then compute the value and report the outcome
        with `succeed` or `fail`. `loop` is the caller's event loop if the caller is a coroutine, and otherwise None.
        """
        cdef Flight new_flight = Flight(key, loop)
        cdef Flight flight = None
        while True:
            flight = self.in_flight.setdefault(key, new_flight)
            if flight is new_flight or flight.can_join(new_flight):
                break
            self.in_flight[key] = new_flight  # Replace a computation that this caller cannot wait for.
        first[0] = flight is new_flight
        if first[0]:
            innermost.set(flight)
        return flight

    cdef int finish(self, object key, Flight flight) except -1:
        cdef Flight found
        try:
            # The garbage collector closes an abandoned coroutine in an unrelated context, which must not be changed.
            if innermost.get() is flight:
                innermost.set(flight.parent)
            # Unregister the finished computation. Another thread may already have registered a new one for the same
            # key; if pop() removed that one, put it back.
            found = self.in_flight.pop(key, None)
            if found is not None and found is not flight and found.state == RUNNING:
                self.in_flight.setdefault(key, found)
        finally:
            flight.wake_waiters()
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
        cdef bint is_leader = False
        cdef Flight flight
        while True:
            flight = self.join(key, loop=None, first=&is_leader)
            if is_leader:
                try:
                    value = fn()
                except BaseException as error:
                    self.fail(key, flight, error)
                    raise
                self.succeed(key, flight, value)
                return value
            if flight.wait():  # False means that the leader was interrupted, so try again.
                return flight.value

    def waiting(self):
        """Return the number of callers that are waiting for a result."""
        return sum([len((<Flight>flight).waiters) for flight in list(self.in_flight.values())])

    def __len__(self):
        """Return the number of computations in progress."""
        return len(self.in_flight)
