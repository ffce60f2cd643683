# The queue of requests that wait for Redis to grant quota of a distributed rate limit. Included by limits.pyx.


cdef void _wake_queue(fc_quota_queue *queue) noexcept with gil:
    cdef QuotaQueue owner = <QuotaQueue>(<owned_queue *>queue).owner
    try:
        owner.wake()
    except BaseException:
        owner.reactor.report(owner)


@cython.final
cdef class QuotaRequest:
    """A request to reserve quota from Redis for one key, such as a client IP, of a distributed rate limit.

    Quota is counted in units. Pass Redis's decision to `grant` or `refuse`, or for a sliding window to `settle`.

    Attributes:
        name: The limit's `shared_name()`, which is the same on all machines.
        key: The encoded key values.
        cost: Units per HTTP request.
        waiting: Number of HTTP requests that wait for this key.
        interval: Nanoseconds to replenish one unit.
        span: Nanoseconds to replenish the whole burst.
        lease: Nanoseconds for which reserved units may be used.
        debt: The key's last known usage, as nanoseconds until it is fully replenished.
        burst: The maximum number of units at once.
        window: The period of a sliding window in nanoseconds, or 0 for GCRA.
        used: The last known number of units in the sliding window.
        charged_locally: Whether `used` includes requests that were admitted while Redis was unreachable.
        refund: If not 0, Redis must refund the units that it charged to the sliding window at this time.
    """

    def settle(self, uint64_t units, uint64_t charged_ns, uint64_t refuse_until, usage):
        """Record Redis's reply for a sliding window.

        Args:
            units: The units that Redis charged for the waiting requests.
            charged_ns: The time of that charge by the clock of Redis, which identifies it in a refund.
            refuse_until: The `time.monotonic_ns` value until which this machine rejects further requests, or 0.
            usage: The units in the window, the units of its oldest entry, and the nanoseconds until its oldest and its
                newest entry expire.
        """
        cdef uint64_t now = fc_monotonic_ns()
        cdef fc_window_usage summary
        summary.used, summary.oldest_units, summary.oldest_ns, summary.newest_ns = usage
        fc_windows_set(&self.queue.held.windows, self.fingerprint, now, &summary)
        self.admitted, self.charged_ns = min(units // self.cost, self.waiting), charged_ns
        if refuse_until:
            fc_allowance_refuse(&self.queue.held.allowances, self.fingerprint, now, refuse_until)
        else:
            fc_limiter_reset(&self.queue.held.allowances, self.fingerprint, now)

    def grant(self, uint64_t units, uint64_t until, uint64_t debt):
        """Record that Redis granted this machine `units` of quota for the rate limit key `self.key`.

        The waiting requests get their units first. Later requests can use the remainder.

        Args:
            until: The `time.monotonic_ns` value at which unused units expire.
            debt: The key's usage according to Redis, as nanoseconds until its quota is fully replenished.

        Returns:
            Whether the grant was recorded. False means that the shared memory table of grants is full.
        """
        cdef uint64_t now = fc_monotonic_ns()
        self.record_debt(now, debt)
        self.admitted = min(units // self.cost, self.waiting)
        units -= self.admitted * self.cost
        return fc_allowance_grant(&self.queue.held.allowances, self.fingerprint, now, units, until)

    def refuse(self, uint64_t until, uint64_t debt):
        """Make this machine reject HTTP requests with the rate limit key `self.key`, whose quota is exhausted.

        Args:
            until: The `time.monotonic_ns` value at which the rejection ends.
            debt: The key's usage according to Redis, as nanoseconds until its quota is fully replenished.
        """
        cdef uint64_t now = fc_monotonic_ns()
        self.record_debt(now, debt)
        fc_allowance_refuse(&self.queue.held.allowances, self.fingerprint, now, until)

    cdef void record_debt(self, uint64_t now, uint64_t debt) noexcept:
        cdef uint64_t tat = now + debt
        cdef fc_limiter *table = &self.queue.held.rates[1 if self.reject_when_full else 0]
        cdef fc_window_usage usage
        if fc_limiter_update(table, self.fingerprint, now, _later, &tat) or self.reject_when_full or not debt:
            return
        # The table is full, so the key is counted in a sliding window; see fc_limiter_limit.overflow.
        usage.used = (debt - 1) // self.interval + 1
        usage.oldest_units, usage.oldest_ns, usage.newest_ns = 1, (debt - 1) % self.interval + 1, debt
        fc_windows_set(&self.queue.held.windows, self.fingerprint, now, &usage)


cdef uint64_t _later(uint64_t word, void *tat) noexcept nogil:
    return word if word > (<uint64_t *>tat)[0] else (<uint64_t *>tat)[0]


@cython.final
# The garbage collector must not clear `queue`, because __dealloc__ needs it to resume the waiting requests.
@cython.no_gc_clear
cdef class Batch:
    """A batch of HTTP requests that wait for quota from a distributed rate limit, returned by `QuotaQueue.take`.

    `requests` has one QuotaRequest per key and cost, after any refunds. Pass Redis's reply to each, then call `done`.
    """

    cdef fc_quota_wait *waits
    cdef readonly list requests
    cdef dict by_key  # Maps (fingerprint, cost) to an element of `requests`.
    # The queue that these requests came from. This reference keeps it from being freed before they resume.
    cdef QuotaQueue queue

    def __dealloc__(self):
        self.done()

    cpdef done(self):
        """Resume this batch's HTTP requests, which were waiting for quota from Redis. Each checks its limits again."""
        cdef fc_quota_wait *wait = self.waits
        cdef fc_quota_wait *after
        cdef QuotaRequest request
        cdef uint32_t i
        self.waits = NULL
        while wait is not NULL:
            for i in range(wait.n if wait.owner is not NULL else 0):
                request = self.by_key.get((wait.requests[i].fingerprint, wait.requests[i].cost))
                if request is not None and request.admitted:
                    request.admitted -= 1
                    wait.requests[i].granted = True
                    wait.requests[i].charged_ns = request.charged_ns
            after = wait.next
            fc_quota_complete(wait)
            wait = after


@cython.final
# The garbage collector must not clear the attributes, because C code may still call back into this object.
@cython.no_gc_clear
cdef class QuotaQueue:
    """The queue of a proxy's requests that wait for units of distributed rate limits.

    Args:
        region: The region that the proxy's Limits use.
        wake: Called on the reactor, without arguments, when the queue becomes non-empty.
        max_pending: Maximum number of waiting requests. Further requests get a 503.
        retry: Retry-After, in seconds, for requests that are rejected while Redis is unreachable.
        capacity: Maximum number of live keys, as for Limits.
    """

    def __init__(self, Reactor reactor not None, Region region not None, wake, *, max_pending=4096, double retry=1.0,
                 uint64_t capacity=CAPACITY):
        cdef char *base
        if self.owned is not NULL:
            raise RuntimeError("QuotaQueue is already initialized")
        if not 0 < max_pending < 1 << 31:
            raise ValueError(f"max_pending must be between 1 and {(1 << 31) - 1}, not {max_pending}")
        self.region, self.reactor, self.wake = region, reactor, wake
        self.pinned = open_tables(&self.held, region, capacity, True, os.urandom(16))
        self.owned = <owned_queue *>calloc(1, sizeof(owned_queue))
        if self.owned is NULL:
            raise MemoryError
        base = region.address("limits.epoch", sizeof(uint64_t), 0)
        self.pinned += 1
        fc_quota_queue_init(&self.owned.queue, reactor.loop, max_pending, <uint64_t *>base)
        self.owned.queue.retry_ns = <uint64_t>(retry * 1e9)
        self.owned.owner = <PyObject *>self
        self.owned.queue.wake = _wake_queue

    def __dealloc__(self):
        # Free the C struct only if no waiting request or scheduled callback points to it. Otherwise leak it; that
        # happens only at process exit.
        if self.owned is not NULL and not self.owned.queue.waiting and not self.owned.queue.posted:
            free(self.owned)
        while self.pinned:
            self.pinned -= 1
            self.region.unpin()

    def take(self):
        """Dequeue all HTTP requests that are waiting for rate limit quota from Redis.

        Returns a Batch whose `requests` list the quota to fetch, if any. Call its `done` method afterwards to resume
        the HTTP requests.
        """
        cdef Batch batch = Batch.__new__(Batch)
        cdef fc_quota_wait *wait = fc_quota_dequeue_all(&self.owned.queue)
        cdef QuotaRequest request
        cdef dict found = {}
        cdef list refunds = []
        cdef uint32_t i
        batch.queue, batch.waits, batch.by_key = self, wait, found
        while wait is not NULL:
            if wait.n and wait.requests[0].refund:
                refunds.append(self._wrap_request(wait, &wait.requests[0]))
            for i in range(wait.n if wait.owner is not NULL else 0):
                at = (wait.requests[i].fingerprint, wait.requests[i].cost)
                request = found.get(at)
                if request is None:
                    found[at] = request = self._wrap_request(wait, &wait.requests[i])
                request.waiting += 1
            wait = wait.next
        batch.requests = refunds + list(found.values())
        return batch

    cdef QuotaRequest _wrap_request(self, fc_quota_wait *wait, fc_quota_request *raw):
        cdef QuotaRequest request = QuotaRequest.__new__(QuotaRequest)
        cdef fc_gcra_result known
        cdef fc_window_usage usage
        request.queue, request.fingerprint, request.reject_when_full = self, raw.fingerprint, raw.reject_when_full
        request.name = wait.text.p[raw.name_at:raw.name_at + raw.name_len]
        request.key = wait.text.p[raw.text_at:raw.text_at + raw.text_len] if raw.text_len else b""
        request.cost, request.lease, request.window = raw.cost, raw.lease_ns, raw.window_ns
        if self.held.windows.head is NULL and (raw.window_ns or not raw.reject_when_full):
            self.pinned += open_windows(&self.held, self.region)
        if raw.window_ns:
            fc_windows_get(&self.held.windows, raw.fingerprint, fc_monotonic_ns(), &usage)
            request.used, request.debt, request.charged_locally = usage.used, usage.newest_ns, usage.charged
            request.burst, request.refund = raw.window_limit, raw.charged_ns if raw.refund else 0
            return request
        fc_limiter_peek(&self.held.rates[0], &raw.quota, raw.fingerprint, fc_monotonic_ns(), 1, &known)
        request.debt = known.reset_ns
        if not request.debt and not raw.reject_when_full:
            fc_windows_get(&self.held.windows, raw.fingerprint, fc_monotonic_ns(), &usage)
            request.debt = min(usage.newest_ns, usage.used * raw.quota.interval)
        request.interval, request.span, request.burst = raw.quota.interval, raw.quota.span, raw.quota.burst
        return request

    @property
    def unreachable(self):
        """Whether any process has marked Redis as unreachable. Each limit's `on_redis_error` then applies."""
        return bool(fc_quota_unreachable(&self.owned.queue))

    @property
    def epoch(self):
        """A counter that increases whenever Redis is marked as reachable or unreachable.

        Read it before and after a Redis call. If it has changed, discard the reply, which may be out of date.
        """
        return fc_quota_epoch(&self.owned.queue)

    def mark_unreachable(self, uint64_t epoch):
        """Mark Redis as unreachable for all processes, and return whether this changed the state.

        Pass the value that `self.epoch`, the count of reachability changes, had before the failed Redis call. If
        another change has been recorded since then, this report is outdated and is ignored.
        """
        return not epoch & 1 and fc_quota_advance_epoch(&self.owned.queue, epoch)

    def mark_reachable(self, uint64_t epoch):
        """Mark Redis as reachable for all processes, and return whether this changed the state.

        Pass the value that `self.epoch`, the count of reachability changes, had before the successful Redis call. If
        another change has been recorded since then, this report is outdated and is ignored.
        """
        return epoch & 1 and fc_quota_advance_epoch(&self.owned.queue, epoch)

    @property
    def waiting(self):
        """The number of HTTP requests that are paused until their rate limit quota arrives from Redis.

        This includes requests that have been dequeued with `take` but not resumed yet.
        """
        return self.owned.queue.waiting
