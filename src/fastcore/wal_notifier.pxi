# Wakes the greenlets that wait for a log position. Included by wal.pyx.


@cython.final
cdef class Waiter:
    """A greenlet that waits for a log position to become durable."""


@cython.final
@cython.no_gc_clear
cdef class HubNotifier:
    """Wakes the greenlets of one gevent hub when their log positions become durable.

    Waiters are sorted by position, so a wakeup visits only those that are ready. The hub watches the eventfd only while
    there are waiters, so that an idle event loop can exit.
    """

    def __cinit__(self, Core core not None, object hub):
        self.watch.event_fd = -1  # If this method raises, `__dealloc__` must find no eventfd to close.
        cdef fc_wal *wal = core.use()
        cdef int fd = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC)
        if fd < 0:
            raise OSError(errno.EMFILE, "cannot create an eventfd to wait for the log")
        self.core = core
        self.hub = weakref.ref(hub)
        self.watch.event_fd = fd
        fc_wal_watch_add(wal, &self.watch)
        self.io = hub.loop.io(fd, 1)  # 1 is gevent's READ event.

    def __dealloc__(self):
        if self.watch.event_fd < 0:
            return
        if self.core.generation == generation:
            fc_wal_watch_remove(self.core.w, &self.watch)
        close(self.watch.event_fd)

    cdef void insert(self, Waiter waiter) noexcept:
        # Search from the tail. The list is sorted by log position, and a new waiter usually waits for the newest
        # record.
        cdef Waiter before = self.tail
        while before is not None and before.pos > waiter.pos:
            before = before.before
        waiter.before = before
        waiter.after = self.head if before is None else before.after
        if before is None:
            self.head = waiter
        else:
            before.after = waiter
        if waiter.after is None:
            self.tail = waiter
        else:
            waiter.after.before = waiter
        waiter.queued = True

    cdef void remove(self, Waiter waiter) noexcept:
        """Unlink `waiter`. After the last one, stop watching the eventfd so that an idle event loop can exit."""
        if waiter.before is None:
            self.head = waiter.after
        else:
            waiter.before.after = waiter.after
        if waiter.after is None:
            self.tail = waiter.before
        else:
            waiter.after.before = waiter.before
        waiter.before = None
        waiter.after = None
        waiter.queued = False
        if self.head is None and self.watching:
            self.watching = False
            self.io.stop()

    def ready(self):
        """Wake the greenlets whose log records are now on disk. gevent calls this when the eventfd is readable."""
        cdef uint64_t count
        cdef Waiter waiter
        # Greenlets that wait for a log position up to `reached` are woken. In a forked child, `reached` keeps this
        # initial value, the highest possible position, so that all of them wake up and raise ForkedError.
        cdef fc_wal_pos reached = FC_WAL_NOTHING
        hub = self.hub()
        if self.core.generation == generation:
            _ = read(self.watch.event_fd, &count, sizeof(count))
            reached = fc_wal_durable(self.core.w)
        while self.head is not None:
            waiter = self.head
            if waiter.pos > reached:
                # Request a wakeup for the first waiter that is not ready. That fails if its wait has just ended.
                if fc_wal_watch_for(self.core.w, &self.watch, waiter.pos):
                    break
                reached = fc_wal_durable(self.core.w)
                if waiter.pos > reached:   # The log has failed or is closed, so wake all waiters.
                    reached = FC_WAL_NOTHING
            self.remove(waiter)
            hub.loop.run_callback(waiter.greenlet.switch, None)

    cdef int wait(self, object hub, fc_wal_pos pos, object timeout) except 1:
        """Block this greenlet until the log is on disk up to `pos`.

        Returns 0 on success, -EAGAIN after `timeout` seconds, or another negative code if the log has failed or is
        closed.
        """
        from gevent.hub import Waiter as Switch
        cdef Waiter waiter = Waiter.__new__(Waiter)
        waiter.pos = pos
        waiter.greenlet = Switch(hub)
        if not fc_wal_watch_for(self.core.w, &self.watch, pos):  # The outcome is already known.
            return fc_wal_state(self.core.w, pos)
        self.insert(waiter)
        if not self.watching:
            self.watching = True
            self.io.start(self.ready)
        try:
            if timeout is None:
                waiter.greenlet.get()
            else:
                from gevent import Timeout
                with Timeout(timeout, False):  # With False, the timeout ends the block without an exception.
                    waiter.greenlet.get()
        finally:
            if waiter.queued:
                self.remove(waiter)
        if self.core.generation != generation:
            self.core.use()  # The process has forked meanwhile, so this raises ForkedError.
        return fc_wal_state(self.core.w, pos)


# --- The public Log class ---
