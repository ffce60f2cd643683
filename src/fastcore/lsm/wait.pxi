# Defines Core, which owns the C store, and the classes that suspend a thread or greenlet until a disk read finishes,
# the store accepts writes again, or a write is synced to disk.

cdef extern from "<sys/eventfd.h>" nogil:
    int eventfd(unsigned int initval, int flags)
    int EFD_NONBLOCK, EFD_CLOEXEC

cdef extern from *:
    """
    static inline uint64_t word_load(const uint64_t *p) { return __atomic_load_n(p, __ATOMIC_RELAXED); }
    static inline void word_store(uint64_t *p, uint64_t value) { __atomic_store_n(p, value, __ATOMIC_RELAXED); }
    static inline void sleep_ns(uint64_t ns)
    {
        struct timespec t = {(time_t)(ns / 1000000000u), (long)(ns % 1000000000u)};
        nanosleep(&t, NULL);
    }
    """
    uint64_t word_load(const uint64_t *p) nogil
    void word_store(uint64_t *p, uint64_t value) nogil
    void sleep_ns(uint64_t ns) nogil

cdef enum:
    # Maximum number of threads in the I/O pool. A disk could serve more concurrent reads, but more threads would
    # compete for CPU.
    READ_THREADS = 4
    SIGNAL_CHECK_NS = 50000000  # How often a blocked thread checks for signals such as Ctrl-C.
    # A throttled writer sleeps only once its delays add up to this value, because a shorter sleep has more overhead
    # than the write itself.
    MIN_SLEEP_NS = 200000
    # If a throttled writer sleeps longer than requested, up to this many nanoseconds of the excess are deducted from
    # later delays. Event loops typically oversleep by 1 ms.
    CREDIT_NS = 2000000


cdef uint64_t read_clock(void *ctx) noexcept nogil:
    return word_load(<const uint64_t *>ctx)


# Several classes below use no_gc_clear. Their __dealloc__ methods use objects that they reference, and the garbage
# collector could otherwise clear those references first to break a cycle.

@cython.final
@cython.no_gc_clear
cdef class Core:
    """Owns the C store, which is freed once no Store, keyspace, snapshot, iterator or waiter references it."""

    cdef inline fc_store *use(self) except NULL:
        if self.s != NULL and not self.closed and self.generation == generation and self.clock is None:
            return self.s
        return self.use_slow_path()

    cdef fc_store *use_slow_path(self) except NULL:
        """Return the C store, or raise the reason why it cannot be used."""
        if self.s == NULL:
            raise ValueError("the store has not been opened; open it by calling Store(location)")
        if self.generation != generation:
            raise ForkedError(errno.EPERM, "the store was opened before this process was forked; close it in the "
                              "parent process and then open it again", self.display_path)
        if self.closed:
            raise ClosedError(errno.EBADF, "the store is closed; open it again", self.display_path)
        # Read the user-supplied clock here and cache the value for the store's background threads. If they called it
        # themselves, they could deadlock by waiting for the GIL while holding a lock that this thread needs.
        if self.clock is not None:
            word_store(&self.clock_ms, <uint64_t>(self.clock() * 1000))
        return self.s

    cdef object exception(self, int error):
        """Return the exception for a C error code. The error that stopped all writes becomes a ReadOnlyError."""
        cdef fc_damage damage
        if self.closed and error == -errno.EBADF:  # Another thread closed the store during a read.
            return ClosedError(errno.EBADF, "the store is closed; open it again", self.display_path)
        # Iterators return the table reader's error code for corruption. Convert it to the store's code.
        if error == FC_TABLE_ECORRUPT:
            error = FC_STORE_ECORRUPT
        if error == FC_STORE_ECORRUPT and self.s != NULL and fc_store_damage(self.s, &damage):
            return damage_error(&damage, self.display_path)
        exc = error_of(error, self.display_path)
        if self.s != NULL and error == fc_store_error(self.s):
            exc = ReadOnlyError(exc.errno or errno.EIO,
                                f"the store is read-only because a write failed ({exc.strerror}); "
                                "close it, fix the disk and reopen it. No durable write is lost", self.display_path)
        return exc

    cdef int fail(self, int error) except? -1:
        raise self.exception(error)

    cdef inline int check(self, int result) except -1:
        """Raise the matching exception if `result` is a negative error code. Otherwise return `result`."""
        if result < 0:
            self.fail(result)
        return result

    cdef int open(self, fc_disk *d, fc_store_options *options, fc_damage *damage):
        """Open the C store and return its error code. The disk stays pinned while the store is open."""
        cdef fc_store *store = NULL
        cdef int error
        self.disk.pin()
        with nogil:
            error = fc_store_open(d, options, damage, &store)
        if error < 0:
            self.disk.unpin()
        else:
            self.s = store
        return error

    cdef uint64_t expiry(self, object ttl) except? 0:
        """Convert a TTL in seconds to an expiry time in Unix milliseconds."""
        cdef double seconds = ttl
        if not 0 < seconds < 1e12:
            raise ValueError(f"ttl must be None or a positive number of seconds below 1e12, not {ttl}")
        self.use()   # Refresh `clock_ms` from the user-supplied clock, if there is one.
        cdef uint64_t now_ms = fc_wall_ns() // 1000000 if self.clock is None else self.clock_ms
        return now_ms + <uint64_t>ceil(seconds * 1000)

    def __dealloc__(self):
        fc_batch_free(&self.scratch)
        if self.s == NULL or self.generation != generation:
            # Skip closing if the store was never opened or this is a forked child. In a child, closing could hang: the
            # store's threads do not exist there, and one of them may have held a lock during the fork.
            return
        with nogil:
            fc_pool_close(self.pool)
            fc_store_close(self.s)
        if not self.closed:  # `close` has otherwise unpinned the disk.
            self.disk.unpin()


cdef Core UNOPENED_CORE = Core.__new__(Core)


# --- Jobs for the I/O thread pool ---

cdef enum WorkKind:
    LOOK_UP
    STEP
    WRITE
    WAIT_WRITABLE


cdef inline void advance_view(fc_view *view, bint forward) noexcept nogil:
    if forward:
        fc_view_next(view)
    else:
        fc_view_prev(view)


cdef void run_work(fc_pool_job *job) noexcept nogil:
    """Do the part of a job that may block on the disk. This normally runs on an I/O thread."""
    cdef Work *work = <Work *>job
    cdef fc_view *view
    cdef size_t i
    if work.kind == LOOK_UP:
        for i in range(work.n):
            if work.lookups[i].found == FC_EWOULDREAD:
                work.lookups[i].found = fc_read_get(
                    &work.read, work.lookups[i].key, memory_only=False, out=&work.lookups[i].value
                )
    elif work.kind == STEP:
        view = fc_scan_view(work.scan)
        fc_scan_memory_only(work.scan, memory_only=False)
        while True:
            advance_view(view, work.forward)
            if view.error != FC_VIEW_ESKIPPED:  # That code only means that the step paused after skipping many entries.
                break
        fc_scan_memory_only(work.scan, memory_only=True)
    elif work.kind == WRITE:
        work.error = fc_store_write(work.store, work.batch, work.flags, &work.result)
    else:
        work.error = fc_store_wait_writable(work.store, SIGNAL_CHECK_NS)


cdef class Exclusive:
    """Base class for objects that raise ValueError on concurrent use by several threads or greenlets."""

    def __reduce__(self):
        raise pickle_error(self)

    cdef int acquire(self) except -1:
        if self.busy:
            raise ValueError(f"the {type(self).__name__} is being used by another thread or greenlet")
        self.busy = True
        return 0

    cdef void release_if_idle(self) noexcept:
        if not self.held_by_job:
            self.busy = False


@cython.final
@cython.no_gc_clear
cdef class Job:
    """A thread pool job. It keeps its buffers alive even if the waiting greenlet is killed."""

    def __cinit__(self):
        self.work.job.run = run_work
        self.work.object = <void *>self
        self.generation = generation

    def __dealloc__(self):
        cdef size_t i
        if self.generation != generation:
            # In a forked child, leak the job's buffers. An I/O thread may have been modifying them at the moment of the
            # fork, so they are not safe to free.
            return
        if self.work.lookups != NULL:
            for i in range(self.work.n):
                if self.work.lookups[i].found == FC_FOUND:
                    fc_value_release(&self.work.lookups[i].value)
            free(self.work.lookups)
        if self.work.reading:
            fc_read_end(&self.work.read)

    cdef void finish(self) noexcept:
        self.done = True
        if self.resource is not None:
            self.resource.held_by_job = False
            self.resource.busy = False


@cython.final
@cython.no_gc_clear
cdef class HubNotifier:
    """Wakes the greenlets of one gevent event loop (hub) when their I/O thread pool jobs complete.

    Pool threads signal an eventfd, which the hub watches only while jobs are pending.
    """

    def __cinit__(self, Core core not None, object hub):
        self.c.event_fd = -1  # If creating the eventfd fails, `__dealloc__` must find none to close.
        cdef int fd = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC)
        if fd < 0:
            raise OSError(errno.EMFILE, "cannot create an eventfd to wait for the store")
        self.core = core
        self.c.event_fd = fd
        self.hub = weakref.ref(hub)
        self.io = hub.loop.io(fd, 1)  # 1 is gevent's READ event.
        self.jobs = set()

    def __dealloc__(self):
        if self.c.event_fd < 0:
            return
        if self.core.pool != NULL and self.core.generation == generation:
            fc_pool_barrier(self.core.pool)
        close_fd(self.c.event_fd)

    def ready(self):
        """Wake the greenlets whose disk operations have completed in the thread pool.

        The gevent event loop calls this after a pool thread has signalled the eventfd.
        """
        cdef uint64_t count
        cdef fc_pool_job *completed
        cdef Job job
        cdef list done = []
        hub = self.hub()
        if self.core.generation == generation:
            _ = read_fd(self.c.event_fd, &count, sizeof(count))
            completed = fc_pool_take(&self.c)
            while completed != NULL:
                job = <Job>(<Work *>completed).object
                completed = completed.next
                job.finish()
                job.notifier = None
                done.append(job)
                if job is self.stall_job:
                    self.stall_job = None
            self.jobs.difference_update(done)
        else:   # A forked child has no I/O threads to finish the jobs. Wake the waiters, which raise ForkedError.
            done.extend(self.jobs)
            self.jobs.clear()
        if not self.jobs:
            self.io.stop()
        for job in done:
            for waiter in job.waiters:
                hub.loop.run_callback(waiter.switch, None)

    cdef int submit(self, Job job) except -1:
        """Queue `job` in the I/O pool, which is created on first use, and keep it alive until it completes."""
        if self.core.pool == NULL:
            self.core.pool = fc_pool_new(READ_THREADS)
            if self.core.pool == NULL:
                raise MemoryError
        job.notifier = self
        job.waiters = []
        job.work.job.completions = &self.c
        if fc_pool_submit(self.core.pool, &job.work.job) < 0:
            raise OSError(errno.EAGAIN, "cannot start an I/O thread for the store")
        if not self.jobs:  # The hub watches the eventfd only while jobs are running.
            self.io.start(self.ready)
        self.jobs.add(job)
        return 0

    cdef int wait(self, object hub, Job job) except -1:
        from gevent.hub import Waiter
        waiter = Waiter(hub)
        job.waiters.append(waiter)
        waiter.get()
        self.core.use()
        return 0


@cython.final
@cython.no_gc_clear
cdef class Scheduler:

    cdef HubNotifier notifier_for(self, object hub):
        """Return the notifier of the gevent hub `hub`, creating it if necessary.

        `self.notifier` caches the last one.
        """
        cdef HubNotifier notifier = self.notifier
        if notifier is None or notifier.hub() is not hub:
            if self.notifiers is None:
                self.notifiers = weakref.WeakKeyDictionary()
            notifier = self.notifiers.get(hub)
            if notifier is None:
                notifier = HubNotifier(self.core, hub)
                self.notifiers[hub] = notifier
            self.notifier = notifier
        return notifier

    cdef int run(self, Job job) except -1:
        """Run the job to completion, in the thread pool under gevent and otherwise in the calling thread."""
        hub = current_hub() if self.core.threaded else None
        if hub is not None and getcurrent() is not hub:
            notifier = self.notifier_for(hub)
            notifier.submit(job)
            notifier.wait(hub, job)
            return 0
        with nogil:
            run_work(&job.work.job)
        job.finish()
        return 0

    cdef int run_for(self, Job job, Exclusive resource) except -1:
        """Run a job that uses `resource`, an iterator or a write batch.

        If the calling greenlet is killed, `resource` stays marked as busy until the pool thread has finished with it.
        """
        try:
            return self.run(job)
        except BaseException:
            if not job.done:
                resource.held_by_job = True
                job.resource = resource
            raise

    cdef int wait_written(self, fc_wal_pos pos) except -1:
        """Block until the write-ahead log up to position `pos` has been passed to write(2). Does not fsync."""
        cdef fc_wal *log = fc_store_log(self.core.s)
        cdef int error
        with nogil:
            error = fc_wal_write(log, pos, wait=False)
        if error == -EAGAIN:  # Only the log's own thread can write this record.
            error = await_written(self.core, pos)
        if error < 0:
            self.core.use()  # If the store has been closed meanwhile, this raises the more specific error.
            self.core.fail(error)
        return 0

    cdef int wait_durable(self, fc_wal_pos pos, object timeout) except -1:
        """Block until the log is synced up to `pos`. A failure of the log is raised as an error of the store."""
        try:
            self.log.wait_for(pos, timeout)
        except LogError as error:
            self.core.use()  # This raises if the store has been closed, or the process has forked.
            store_error = fc_store_error(self.core.s)
            if store_error != 0:
                raise self.core.exception(store_error) from None
            raise StoreError(error.errno, error.strerror, self.core.display_path) from None
        return 0

    cdef int wait_writable(self) except -1:
        """Wait until a write stall ends or a short timeout expires. The caller must then retry the write."""
        cdef fc_store *store = self.core.use()
        cdef HubNotifier notifier
        cdef Job job
        cdef int error
        hub = current_hub() if self.core.threaded else None
        if hub is not None:
            if getcurrent() is hub:
                raise RuntimeError(
                    "the store has stalled writes, and a gevent hub callback cannot wait for them to resume; spawn a "
                    "greenlet to do the write"
                )
            notifier = self.notifier_for(hub)
            job = notifier.stall_job  # All stalled greenlets share one job, so that they occupy only one I/O thread.
            if job is None:
                job = Job.__new__(Job)
                job.work.kind = WAIT_WRITABLE
                job.work.store = store
                notifier.submit(job)
                notifier.stall_job = job
            notifier.wait(hub, job)
            error = job.work.error
        else:
            with nogil:
                error = fc_store_wait_writable(store, SIGNAL_CHECK_NS)
            PyErr_CheckSignals()
        if error < 0 and error != -ETIMEDOUT:
            self.core.fail(error)
        return 0

    cdef int throttle(self) except -1:
        """Sleep for the delay that the store imposes on writes to let compaction catch up.

        All writers add their delays to one shared resume time, which limits their combined write rate.
        """
        cdef Core core = self.core
        cdef uint64_t now = fc_monotonic_ns()
        cdef uint64_t delay_ns
        # Time that has already passed, such as an overlong sleep, counts towards the delay, but at most CREDIT_NS of
        # it.
        if core.resume_ns + CREDIT_NS < now:
            core.resume_ns = now - CREDIT_NS
        core.resume_ns += core.pending_delay_ns
        core.pending_delay_ns = 0
        if core.resume_ns < now + MIN_SLEEP_NS or not core.threaded:
            return 0
        delay_ns = core.resume_ns - now
        hub = current_hub()
        if hub is None:
            with nogil:
                sleep_ns(delay_ns)
        elif getcurrent() is not hub:  # The hub must not block, so its writes are not delayed.
            from gevent import sleep
            sleep(delay_ns / 1e9)
        return 0


cdef int await_written(Core core, fc_wal_pos pos) except? -1:
    """Block until the write-ahead log's background thread has written the log up to position `pos`.

    This is needed for large records and for records that start a new segment file, which the calling thread does not
    write itself.
    """
    def wait():
        cdef int error
        with nogil:
            error = fc_wal_write(fc_store_log(core.s), pos, wait=True)
        return error

    return run_blocking(core.threaded, wait)
