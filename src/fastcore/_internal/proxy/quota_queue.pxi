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


cpdef bytes redis_digest(bytes key):
    """Return the 32 digits that stand for a rate limit key in Redis. It is hashed because it can be long or secret."""
    return sha256(key).hexdigest()[:32].encode()


cpdef uint64_t validity_ns(uint64_t wait, uint64_t lease, uint64_t timeout) noexcept:
    """Return for how long a reply of Redis applies: a refusal for `wait` nanoseconds, or a grant if that is 0.

    The time counts from the start of the call, so that a slow reply cannot extend it.
    """
    return min(wait, REJECTION_TTL_NS) if wait else lease or timeout


cdef inline void put_time(double *pair, uint64_t ns) noexcept:
    pair[0] = ns // NS
    pair[1] = ns % NS


cdef inline uint64_t get_time(const double *pair) noexcept:
    return <int64_t>pair[0] * NS + <int64_t>pair[1]


cdef uint64_t _later(uint64_t word, void *tat) noexcept nogil:
    cdef uint64_t other = (<uint64_t *>tat)[0]
    return word if word > other else other


cdef void record_debt(tables *held, const fc_quota_request *request, uint64_t now, uint64_t debt) noexcept:
    """Raise a key's local usage so that it takes at least `debt` nanoseconds from `now` to replenish."""
    cdef uint64_t tat = now + debt  # GCRA's theoretical arrival time.
    cdef uint64_t key = request.fingerprint
    cdef uint64_t interval = request.quota.interval
    # Both handles refer to one table. When it is full, handle 0 admits new keys and handle 1 rejects them.
    cdef fc_limiter *table = &held.rates[1 if request.reject_when_full else 0]
    cdef fc_window_usage usage
    if fc_limiter_update(table, key, now, _later, &tat) or request.reject_when_full or not debt:
        return
    # The table is full, so the key is counted in a sliding window; see fc_limiter_limit.overflow. The debt becomes one
    # unit per `interval`, rounded up, and the oldest unit expires after the remainder.
    usage.used = (debt - 1) // interval + 1
    usage.oldest_units = 1
    usage.oldest_ns = (debt - 1) % interval + 1
    usage.newest_ns = debt
    fc_windows_set(&held.windows, key, now, &usage)


# A call of a script in Redis that reserves quota for one key, or refunds one request.
cdef struct script_call:
    const fc_quota_request *request  # The first one for this key.
    const char *text                 # That of its waiter.
    uint64_t waiting, admitted       # The HTTP requests that wait for this key, and those that Redis has charged.
    uint64_t charged_ns
    script_call *bucket              # The array of calls is also a hash table by fingerprint, with chaining.
    script_call *next


@cython.final
# The garbage collector must not clear `queue`, because __dealloc__ needs it to resume the waiting requests.
@cython.no_gc_clear
cdef class Batch:
    """A batch of HTTP requests that wait for quota from a distributed rate limit, returned by `QuotaQueue.take`.

    Send its `commands` to Redis, pass the replies to `record`, and then call `done`. The gateway's `quota_script`
    module defines the scripts' arguments and replies, which are arrays of doubles.

    Attributes:
        count: The number of commands.
    """

    cdef fc_quota_wait *waits
    cdef script_call *calls
    cdef readonly uint32_t count
    cdef uint64_t started, timeout
    # The queue that these requests came from. This reference keeps it from being freed before they resume.
    cdef QuotaQueue queue

    def __dealloc__(self):
        self.done()

    cdef int group_requests(self) except -1:
        """Create the calls. Refunds come first, so that the other calls can use their units."""
        cdef uint32_t capacity = 1  # At most one call per request, and at least one hash bucket.
        cdef fc_quota_wait *wait = self.waits
        while wait is not NULL:
            capacity = capacity + wait.n
            wait = wait.next
        self.calls = <script_call *>calloc(capacity, sizeof(script_call))
        if self.calls is NULL:
            raise MemoryError
        wait = self.waits
        while wait is not NULL:
            if wait.n and wait.requests[0].refund:
                self.add_call(wait, wait.requests)
            wait = wait.next
        wait = self.waits
        while wait is not NULL:
            if wait.owner is not NULL:  # The HTTP request still exists.
                self.join_calls(wait, capacity)
            wait = wait.next
        return 0

    cdef int join_calls(self, fc_quota_wait *wait, uint32_t buckets) except -1:
        """Add each request of `wait` to the call with its fingerprint, which is created if necessary.

        The array of calls also holds the `buckets` chains of a hash table by fingerprint.
        """
        cdef uint32_t i
        cdef fc_quota_request *request
        cdef script_call **link
        for i in range(wait.n):
            request = &wait.requests[i]
            link = &self.calls[request.fingerprint % buckets].bucket
            while link[0] and link[0].request.fingerprint != request.fingerprint:
                link = &link[0].next
            if link[0] is NULL:
                link[0] = self.add_call(wait, request)
            link[0].waiting += 1
            request.call = link[0]
        return 0

    cdef script_call *add_call(self, const fc_quota_wait *wait, const fc_quota_request *request) except NULL:
        """Append a call for `request`. The sliding window table is opened when the first call may need it."""
        cdef script_call *call = &self.calls[self.count]
        # A token bucket needs that table too, for keys that do not fit in its own, unless it rejects them.
        if self.queue.held.windows.head is NULL and (request.window_ns or not request.reject_when_full):
            self.queue.pinned += open_windows(&self.queue.held, self.queue.region)
        call.request = request
        call.text = wait.text.p
        self.count += 1
        return call

    def commands(self, bytes prefix, bytes bucket_script, bytes window_script, uint64_t timeout):
        """Return EVALSHA commands in RESP, given the scripts' hashes and the timeout of Redis in nanoseconds.

        Each has one key, which consists of `prefix`, the limit's `shared_name()`, a colon and the `redis_digest`.
        """
        cdef fc_resp_out out = fc_resp_out_growing(max=1 << 30, protocol=3)
        cdef double arguments[11]
        cdef script_call *call
        cdef const fc_quota_request *request
        cdef recent_key *recent
        cdef uint64_t leased_requests
        cdef size_t argument_count
        cdef uint32_t i
        self.started = fc_monotonic_ns()
        self.timeout = timeout
        try:
            for i in range(self.count):
                call = &self.calls[i]
                request = self.calls[i].request
                recent = &self.queue.owned.recent[request.fingerprint % RECENT_KEYS]
                # `recent` caches the key's digest and lease. Replace it if it belongs to another key.
                if recent.fingerprint != request.fingerprint:
                    digits = redis_digest(call.text[request.text_at:request.text_at + request.text_len])
                    memcpy(recent.digits, <char *>digits, 32)
                    # Do not cache the digest of a refund. An internal redirect may have changed its key's text since
                    # the fingerprint was computed, so the two may not belong together.
                    recent.fingerprint = 0 if request.refund else request.fingerprint
                    recent.lease_until = 0
                    recent.leased = 0
                fc_resp_put_raw(&out, b"*5\r\n$7\r\nEVALSHA\r\n", 17)
                script = window_script if request.window_ns else bucket_script
                fc_resp_put_blob(&out, script, len(script))
                fc_resp_put_blob(&out, b"1", 1)  # This is the number of keys.
                fc_resp_put_aggregate(&out, c"$", len(prefix) + request.name_len + 33)  # With a colon and 32 digits.
                fc_resp_put_raw(&out, prefix, len(prefix))
                fc_resp_put_raw(&out, call.text + request.name_at, request.name_len)
                fc_resp_put_raw(&out, b":", 1)
                fc_resp_put_raw(&out, recent.digits, 32)
                fc_resp_put_raw(&out, b"\r\n", 2)
                leased_requests = self.plan_lease(call, recent)
                arguments[0] = call.waiting + leased_requests
                argument_count = self.describe_usage(request, arguments)
                fc_resp_put_blob(&out, <char *>arguments, sizeof(double) * argument_count)
            if out.failed:
                raise MemoryError
            return out.p[:out.n] if out.n else b""
        finally:
            fc_resp_out_free(&out)

    cdef uint64_t plan_lease(self, const script_call *call, recent_key *recent) noexcept:
        """Return for how many future requests to reserve quota."""
        # Reserve at most a quarter of the burst, so that other gateways still get quota.
        cdef uint64_t maximum = min(LEASE_UNITS_MAX, call.request.quota.burst // 4)
        # Only a token bucket with a lease time reserves quota in advance.
        if call.request.window_ns or not call.request.lease_ns:
            return 0
        # A new call before the previous lease has expired means that its units ran out. The lease then doubles, and
        # otherwise it halves.
        cdef bint is_used_up = self.started < recent.lease_until
        cdef uint64_t wanted = 2 * recent.leased + call.waiting if is_used_up else recent.leased // 2
        recent.leased = min(wanted, maximum)
        recent.lease_until = self.started + call.request.lease_ns
        return recent.leased

    cdef size_t describe_usage(self, const fc_quota_request *request, double *arguments) noexcept:
        """Write a script's arguments from the second on, and return the total number of arguments.

        They hold the limit and the usage that this machine knows of. A time takes two of them; see `put_time`.
        """
        cdef tables *held = &self.queue.held
        cdef fc_gcra_result known
        cdef fc_window_usage usage
        if request.window_ns:  # The limit is a sliding window, not a token bucket.
            fc_windows_get(&held.windows, request.fingerprint, self.started, &usage)
            arguments[1] = request.window_limit
            arguments[2] = usage.used
            arguments[3] = usage.charged
            # Redis keeps the key for these extra seconds, so that it outlives this machine's record of the usage. If
            # the key is missing nevertheless, Redis must have lost it.
            arguments[4] = self.timeout // NS + 2
            put_time(arguments + 5, request.window_ns)
            put_time(arguments + 7, usage.newest_ns)
            put_time(arguments + 9, request.charged_ns if request.refund else 0)
            return 11
        fc_limiter_peek(&held.rates[0], &request.quota, request.fingerprint, self.started, 1, &known)
        # A key that did not fit in the GCRA table may be counted in a sliding window; see `record_debt`.
        if not known.reset_ns and not request.reject_when_full:
            fc_windows_get(&held.windows, request.fingerprint, self.started, &usage)
            known.reset_ns = min(usage.newest_ns, usage.used * request.quota.interval)
        put_time(arguments + 1, request.quota.interval)
        put_time(arguments + 3, request.quota.span)
        put_time(arguments + 5, known.reset_ns)
        put_time(arguments + 7, self.timeout)
        return 9

    def record(self, list replies):
        """Record Redis's replies to `commands`. Raises ValueError if they do not have the expected size."""
        cdef bytes reply
        cdef double numbers[11]
        cdef Py_ssize_t expected_doubles
        cdef uint64_t now = fc_monotonic_ns()
        cdef uint32_t i
        for i, reply in enumerate(replies[:self.count]):
            # A sliding window's reply has 11 doubles, and a token bucket's has 5; see `record_reply`.
            expected_doubles = 11 if self.calls[i].request.window_ns else 5
            if len(reply) != 8 * expected_doubles:
                raise ValueError(f"the rate limit script must not reply with {len(reply)} bytes")
            memcpy(numbers, <char *>reply, len(reply))
            self.record_reply(&self.calls[i], numbers, now)

    cdef void record_reply(self, script_call *call, const double *reply, uint64_t now) noexcept:
        """Store the reply of the script for `call`: the key's usage, and the units that were granted or the wait."""
        cdef tables *held = &self.queue.held
        cdef const fc_quota_request *request = call.request
        cdef uint64_t key = request.fingerprint
        # The reply is an array of doubles, in which a time takes two: its seconds and its nanoseconds. It has the
        # granted units and the wait, and then either the usage of a sliding window or the debt of a token bucket.
        cdef uint64_t granted_units = <uint64_t>reply[0]
        cdef uint64_t wait_ns = get_time(reply + 1)
        cdef uint64_t valid_until = self.started + validity_ns(wait_ns, request.lease_ns, self.timeout)
        cdef fc_window_usage usage
        call.admitted = min(granted_units, call.waiting)
        if request.window_ns:  # The limit is a sliding window, not a token bucket.
            usage.used = <uint64_t>reply[3]
            usage.oldest_units = <uint64_t>reply[4]
            call.charged_ns = get_time(reply + 5)
            usage.oldest_ns = get_time(reply + 7)
            usage.newest_ns = get_time(reply + 9)
            fc_windows_set(&held.windows, key, now, &usage)
        else:
            record_debt(held, request, now, get_time(reply + 3))
        # Later requests reuse a refusal, or a token bucket's spare units, without asking Redis.
        if wait_ns:
            fc_allowance_refuse(&held.allowances, key, now, valid_until)
        elif request.window_ns:
            fc_limiter_reset(&held.allowances, key, now)
        else:
            fc_allowance_grant(&held.allowances, key, now, granted_units - call.admitted, valid_until)

    cpdef done(self):
        """Resume this batch's HTTP requests, which were waiting for quota from Redis. Each checks its limits again."""
        cdef fc_quota_wait *wait
        cdef script_call *call
        cdef uint32_t i
        while self.waits is not NULL:
            wait = self.waits
            self.waits = self.waits.next
            if wait.owner is NULL:  # The request is gone, so nothing is granted to it.
                fc_quota_complete(wait)
                continue
            for i in range(wait.n):
                call = <script_call *>wait.requests[i].call
                if call is not NULL and call.admitted:  # The earliest requests get what Redis has granted.
                    call.admitted -= 1
                    wait.requests[i].granted = True
                    wait.requests[i].charged_ns = call.charged_ns
            fc_quota_complete(wait)
        free(self.calls)
        self.calls = NULL
        self.count = 0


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
        self.region = region
        self.reactor = reactor
        self.wake = wake
        self.pinned = open_tables(&self.held, region, capacity, has_shared=True, seed=os.urandom(16))
        self.owned = <owned_queue *>calloc(1, sizeof(owned_queue))
        if self.owned is NULL:
            raise MemoryError
        base = region.address("limits.epoch", sizeof(uint64_t), align=0)
        self.pinned += 1
        fc_quota_queue_init(&self.owned.queue, reactor.loop, max_pending, <uint64_t *>base)
        self.owned.queue.retry_ns = <uint64_t>(retry * 1e9)
        self.owned.owner = <PyObject *>self
        self.owned.queue.wake = _wake_queue

    def __dealloc__(self):
        # Free the C struct only if no waiting request or scheduled callback points to it. Otherwise leak it; that
        # happens only at process exit.
        if self.owned is not NULL and not self.owned.queue.waiting:
            free(self.owned)
        while self.pinned:
            self.pinned -= 1
            self.region.unpin()

    def take(self):
        """Dequeue all HTTP requests that are waiting for rate limit quota from Redis, and return them as a Batch."""
        cdef Batch batch = Batch.__new__(Batch)
        batch.queue = self
        batch.waits = fc_quota_dequeue_all(&self.owned.queue)
        batch.group_requests()
        return batch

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
