# The queue of requests that wait for Redis to grant quota of a distributed rate limit. Included by limits.pyx.

cdef int64_t NS = 1_000_000_000
cdef uint64_t LEASE_UNITS_MAX = 1 << 18  # Maximum number of units that one call to Redis reserves for future requests.
# Maximum time for which an "over the limit" reply from Redis is cached. If another gateway resets the limit's counter,
# this gateway notices within this time.
cdef uint64_t REJECTION_TTL_NS = NS


cdef void _wake_queue(fc_quota_queue *queue) noexcept with gil:
    cdef QuotaQueue owner = <QuotaQueue>(<owned_queue *>queue).owner
    try:
        owner.wake()
    except BaseException:
        owner.reactor.report(owner)


cpdef bytes redis_key(bytes prefix, bytes name, bytes key):
    """Return the Redis key for `key` of rate limit `name`. `key` is hashed because it can be long or secret."""
    return b"".join((prefix, b":limit:", name, b":", hexlify(sha256(key).digest()[:16])))


cpdef uint64_t validity_ns(uint64_t wait, uint64_t lease, uint64_t timeout) noexcept:
    """Return for how long a reply of Redis applies: a refusal for `wait` nanoseconds, or a grant if that is 0.

    The time counts from the start of the call, so that a slow reply cannot extend it.
    """
    return min(wait, REJECTION_TTL_NS) if wait else lease or timeout


cdef inline void put_time(double *pair, uint64_t ns) noexcept:
    pair[0], pair[1] = ns // NS, ns % NS


cdef inline uint64_t get_time(const double *pair) noexcept:
    return <int64_t>pair[0] * NS + <int64_t>pair[1]


@cython.final
@cython.internal
cdef class QuotaRequest:
    """A call of a script in Redis that reserves quota for one key, such as a client IP, of a distributed rate limit.

    The gateway's `quota_script` module defines the arguments and the replies, which are arrays of doubles.
    """

    cdef QuotaQueue queue
    cdef fc_quota_wait *wait  # The first waiter for this key, which owns `raw`.
    cdef const fc_quota_request *raw
    cdef uint64_t waiting, admitted  # The HTTP requests that wait for this key, and those that Redis has charged.
    cdef uint64_t charged_ns

    cdef bytes pack_window_arguments(self, uint64_t now, uint64_t timeout):
        cdef double arguments[12]
        cdef fc_window_usage usage
        fc_windows_get(&self.queue.held.windows, self.raw.fingerprint, now, &usage)
        arguments[0], arguments[1], arguments[2] = self.waiting * self.raw.cost, self.raw.cost, self.raw.window_limit
        # The key outlives this machine's summary of it, so that it is missing only if Redis has lost it.
        arguments[3], arguments[4], arguments[5] = usage.used, usage.charged, timeout // NS + 2
        put_time(arguments + 6, self.raw.window_ns)
        put_time(arguments + 8, usage.newest_ns)
        put_time(arguments + 10, self.raw.charged_ns if self.raw.refund else 0)
        return (<char *>arguments)[:sizeof(arguments)]

    cdef bytes pack_bucket_arguments(self, uint64_t now, uint64_t timeout):
        cdef double arguments[10]
        cdef fc_gcra_result known
        cdef fc_window_usage usage
        fc_limiter_peek(&self.queue.held.rates[0], &self.raw.quota, self.raw.fingerprint, now, 1, &known)
        if not known.reset_ns and not self.raw.reject_when_full:
            fc_windows_get(&self.queue.held.windows, self.raw.fingerprint, now, &usage)
            known.reset_ns = min(usage.newest_ns, usage.used * self.raw.quota.interval)
        arguments[0], arguments[1] = (self.waiting + self.plan_lease(now)) * self.raw.cost, self.raw.cost
        put_time(arguments + 2, self.raw.quota.interval)
        put_time(arguments + 4, self.raw.quota.span)
        put_time(arguments + 6, known.reset_ns)
        put_time(arguments + 8, timeout)
        return (<char *>arguments)[:sizeof(arguments)]

    cdef uint64_t plan_lease(self, uint64_t now) noexcept:
        """Return for how many future requests to reserve quota."""
        cdef lease *last = &self.queue.owned.leases[self.raw.fingerprint % LEASES]
        # Reserve at most a quarter of the burst, so that other gateways still get quota.
        cdef uint64_t most = min(LEASE_UNITS_MAX, self.raw.quota.burst // 4) // self.raw.cost
        if not self.raw.lease_ns:
            return 0
        if last.fingerprint != self.raw.fingerprint:
            last[0] = lease(self.raw.fingerprint, 0, 0)
        last.requests = min(2 * last.requests + self.waiting, most) if now < last.until else last.requests // 2
        last.until = now + self.raw.lease_ns
        return last.requests

    cdef void record(self, const double *reply, uint64_t started, uint64_t timeout, uint64_t now) noexcept:
        cdef fc_limiter *allowances = &self.queue.held.allowances
        cdef uint64_t key = self.raw.fingerprint, units = <uint64_t>reply[0], wait = get_time(reply + 1)
        cdef uint64_t until = started + validity_ns(wait, self.raw.lease_ns, timeout)
        cdef fc_window_usage usage
        self.admitted = min(units // self.raw.cost, self.waiting)
        if self.raw.window_ns:
            usage.used, usage.oldest_units = <uint64_t>reply[3], <uint64_t>reply[4]
            self.charged_ns = get_time(reply + 5)
            usage.oldest_ns, usage.newest_ns = get_time(reply + 7), get_time(reply + 9)
            fc_windows_set(&self.queue.held.windows, key, now, &usage)
        else:
            self.record_debt(now, get_time(reply + 3))
        if wait:
            fc_allowance_refuse(allowances, key, now, until)
        elif self.raw.window_ns:
            fc_limiter_reset(allowances, key, now)
        else:
            fc_allowance_grant(allowances, key, now, units - self.admitted * self.raw.cost, until)

    cdef void record_debt(self, uint64_t now, uint64_t debt) noexcept:
        cdef uint64_t tat = now + debt
        cdef uint64_t key = self.raw.fingerprint, interval = self.raw.quota.interval
        cdef fc_limiter *table = &self.queue.held.rates[1 if self.raw.reject_when_full else 0]
        cdef fc_window_usage usage
        if fc_limiter_update(table, key, now, _later, &tat) or self.raw.reject_when_full or not debt:
            return
        # The table is full, so the key is counted in a sliding window; see fc_limiter_limit.overflow.
        usage.used = (debt - 1) // interval + 1
        usage.oldest_units, usage.oldest_ns, usage.newest_ns = 1, (debt - 1) % interval + 1, debt
        fc_windows_set(&self.queue.held.windows, key, now, &usage)


cdef uint64_t _later(uint64_t word, void *tat) noexcept nogil:
    return word if word > (<uint64_t *>tat)[0] else (<uint64_t *>tat)[0]


@cython.final
# The garbage collector must not clear `queue`, because __dealloc__ needs it to resume the waiting requests.
@cython.no_gc_clear
cdef class Batch:
    """A batch of HTTP requests that wait for quota from a distributed rate limit, returned by `QuotaQueue.take`.

    Send its `commands` to Redis, pass the replies to `record`, and then call `done`.
    """

    cdef fc_quota_wait *waits
    cdef list requests  # One QuotaRequest per key and cost, after any refunds.
    cdef uint64_t started, timeout
    cdef dict by_key  # Maps (fingerprint, cost) to an element of `requests`.
    # The queue that these requests came from. This reference keeps it from being freed before they resume.
    cdef QuotaQueue queue

    def __dealloc__(self):
        self.done()

    def commands(self, bytes prefix, bytes bucket_script, bytes window_script, uint64_t timeout):
        """Return the EVALSHA commands that fetch the quota, given the scripts' hashes and a timeout in nanoseconds."""
        cdef QuotaRequest request
        cdef list commands = []
        self.started, self.timeout = fc_monotonic_ns(), timeout
        for request in self.requests:
            name = request.wait.text.p[request.raw.name_at:request.raw.name_at + request.raw.name_len]
            key = request.wait.text.p[request.raw.text_at:request.raw.text_at + request.raw.text_len]
            if request.raw.window_ns:
                script, arguments = window_script, request.pack_window_arguments(self.started, timeout)
            else:
                script, arguments = bucket_script, request.pack_bucket_arguments(self.started, timeout)
            commands.append((b"EVALSHA", script, 1, redis_key(prefix, name, key), arguments))
        return commands

    def record(self, list replies):
        """Record Redis's replies to `commands`. Raises ValueError if they do not have the expected size."""
        cdef QuotaRequest request
        cdef bytes reply
        cdef double numbers[11]
        cdef uint64_t now = fc_monotonic_ns()
        for request, reply in zip(self.requests, replies, strict=True):
            if len(reply) != 8 * (11 if request.raw.window_ns else 5):
                raise ValueError(f"the rate limit script must not reply with {len(reply)} bytes")
            memcpy(numbers, <char *>reply, len(reply))
            request.record(numbers, self.started, self.timeout, now)

    cpdef done(self):
        """Resume this batch's HTTP requests, which were waiting for quota from Redis. Each checks its limits again."""
        cdef fc_quota_wait *wait = self.waits
        cdef fc_quota_wait *after
        cdef QuotaRequest request
        cdef uint32_t i
        self.waits, self.requests = NULL, []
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
        """Dequeue all HTTP requests that are waiting for rate limit quota from Redis, and return them as a Batch."""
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

    cdef _wrap_request(self, fc_quota_wait *wait, fc_quota_request *raw):
        cdef QuotaRequest request = QuotaRequest.__new__(QuotaRequest)
        request.queue, request.wait, request.raw = self, wait, raw
        if self.held.windows.head is NULL and (raw.window_ns or not raw.reject_when_full):
            self.pinned += open_windows(&self.held, self.region)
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
