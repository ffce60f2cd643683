# RateLimits, which charges several rate limiters or none of them. Included by _limiter.pyx.


@cython.final
@cython.collection_type("sequence")
cdef class RateLimitResults:
    """RateLimitResults(found)\n--\n
    A sequence with one RateLimitResult per limit. It is truthy if all limits allowed the request.
    """

    cdef readonly tuple results

    def __cinit__(self, found):
        self.results = tuple(found)
        if not self.results or not all([isinstance(result, RateLimitResult) for result in self.results]):
            raise TypeError("the results to combine must be a non-empty iterable of RateLimitResult objects")

    @property
    def allowed(self):
        """Whether all limits allowed the request."""
        cdef RateLimitResult result
        for result in self.results:
            if not result.a.allowed:
                return False
        return True

    @property
    def worst(self):
        """The most restrictive result: the rejection with the longest wait, or else the lowest `remaining`."""
        cdef RateLimitResult result
        cdef RateLimitResult worst = self.results[0]
        for result in self.results:
            if result.a.allowed != worst.a.allowed:
                if not result.a.allowed:
                    worst = result
            elif result.a.retry_ns > worst.a.retry_ns:
                worst = result
            elif result.a.allowed and result.a.remaining < worst.a.remaining:
                worst = result
        return worst

    def __bool__(self):
        return self.allowed

    def __len__(self):
        return len(self.results)

    def __getitem__(self, index):
        return self.results[index]

    def __iter__(self):
        return iter(self.results)

    def __eq__(self, other):
        return self.results == other.results if isinstance(other, RateLimitResults) else NotImplemented

    def __hash__(self):
        return hash(self.results)

    def __reduce__(self):
        return RateLimitResults, (self.results,)

    def __repr__(self):
        return f"RateLimitResults{self.results!r}"


@cython.final
cdef class RateLimits:
    """RateLimits(*limiters)\n--\n
    Several rate limits applied together, for example 10 per second and 1,000 per hour.

    A request is charged to all limits or to none. No limit is ever exceeded, but the limits are charged in sequence.
    Another process may therefore be rejected because of a charge that is about to be rolled back, and a process killed
    during the call leaves the first limits charged.

    Args:
        *limiters: 1 to 16 RateLimiter objects that do not share state with each other.
    """

    cdef readonly tuple limiters

    def __cinit__(self, *limiters):
        cdef RateLimiter one, other
        if not 1 <= len(limiters) <= LIMITS_MAX:
            raise ValueError(f"RateLimits requires 1 to {LIMITS_MAX} limiters, not {len(limiters)}")
        for i, limiter in enumerate(limiters):
            if not isinstance(limiter, RateLimiter):
                raise TypeError(f"each limiter must be a RateLimiter, not {type(limiter).__name__}")
            one = limiter
            for previous in limiters[:i]:
                other = previous
                # Limiters count in the same entries if they have the same table and the same hash key.
                if other.base == one.base and other.keys[0].k0 == one.keys[0].k0:
                    raise ValueError(
                        f"the rate limiters {other!r} and {one!r} share their state; give them different names"
                    )
        self.limiters = limiters

    @classmethod
    def parse(cls, str text not None, **options):
        """Create limits from quotas such as "10/s; 1000/hour". `options` are passed to each RateLimiter."""
        name = options.pop("name", "")
        quotas = dict.fromkeys(Quota.parse_all(text))  # This drops repeated quotas and keeps the order.
        limiters = []
        for index, quota in enumerate(quotas):
            own_name = name and f"{name} {index}"  # Limiters with the same name would share their counts.
            limiters.append(RateLimiter(quota.rate, quota.period, quota.burst or None, name=own_name, **options))
        return cls(*limiters)

    def hit(self, key, cost=1, now=None):
        """Charge `cost` units to `key` in every limit, or charge nothing if any limit rejects the request.

        The returned RateLimitResults is truthy if the request was allowed.
        """
        cdef fc_limiter_limit[LIMITS_MAX] limits
        cdef uint64_t[LIMITS_MAX] full_before
        cdef uint64_t units = cost_of(cost)
        cdef uint32_t i
        cdef uint32_t count = len(self.limiters)
        for i in range(count):
            describe_request(self.limiters[i], &limits[i], key, units, explicit_time=now is not None)
            full_before[i] = (<RateLimiter>self.limiters[i]).windows.full
        fc_limiter_hit_all(limits, count, fc_monotonic_ns() if now is None else time_of(now))
        for i in range(count):
            # A full table of sliding windows may evict a key instead of failing. Only its `full` counter shows that.
            if limits[i].full or (<RateLimiter>self.limiters[i]).windows.full != full_before[i]:
                warn_table_full(self.limiters[i])
        return RateLimitResults([make_result(&limits[i].result, enforced=not limits[i].full) for i in range(count)])

    def peek(self, key, cost=1, now=None):
        """Return whether each limit would allow `cost` units for `key`, as RateLimitResults. No quota is used."""
        return RateLimitResults([limiter.peek(key, cost, now) for limiter in self.limiters])

    def test(self, key, cost=1, now=None):
        """Return whether `hit` would be allowed, without charging the key."""
        return self.peek(key, cost, now).allowed

    def reset(self, key, now=None):
        """Restore the key's full quota in every limit. Return True if the key had used any of it."""
        return any([limiter.reset(key, now) for limiter in self.limiters])

    def wait(self, key, cost=1, timeout=None):
        """Sleep until `hit` allows the request, and return its result.

        Returns the rejection at once if the request cannot be allowed within `timeout` seconds (None means no limit).
        """
        return waiting.wait_for_quota(self.hit, key, cost, timeout)

    def wait_async(self, key, cost=1, timeout=None):
        """Return a coroutine that does the same as `wait` without blocking asyncio. Cancelling it charges nothing."""
        return waiting.await_quota(self.hit, key, cost, timeout)

    def __reduce__(self):
        raise TypeError(
            "cannot pickle or copy RateLimits, because the copy would count requests separately; to share a "
            "limit between processes, pass a Region"
        )
