# The lookup and insertion primitives used by all mapping methods.

cdef enum:                    # Bit flags for the `flags` argument of store().
    KEEP = 1                  # If the key already has an unexpired value, keep that value.
    LENIENT = 2               # Skip a value that is larger than `maxsize` instead of raising ValueError.

cdef enum:
    # Maximum number of expired items that one insertion removes. It is above 1 so that expired items are removed faster
    # than new ones are added, and small so that an insertion stays fast when many items expire together. Calls such as
    # len() remove all expired items.
    EXPIRE_STEP = 16


cdef inline int64_t seek(Cache self, object key) except -1:
    """Return the entry index for `key`, or 0 if it is missing or expired."""
    cdef double now = 0
    # Reading the time after the lookup saves reading it on a miss. That is safe only with the built-in clock. A
    # user-supplied timer runs Python code, which could remove the entry that was just found.
    cdef bint reads_clock_last = self.t.timed and self.clock.native
    cdef bint is_expired
    cdef Py_hash_t hash
    cdef int64_t i
    if self.t.timed and not reads_clock_last:
        now = self.clock.read()
    hash = hash_of(<PyObject *>key)
    i = find(&self.t, <PyObject *>key, hash)
    if i != 0 and self.t.timed:
        if reads_clock_last:
            is_expired = self.clock.passed(self.t.entries[i].at)
        else:
            is_expired = not now < self.t.entries[i].at
        if is_expired:  # An entry does not expire for a thread whose iterator is positioned on it.
            return i if is_current(&self.t, <uint32_t>i) else 0
    return i


cdef inline PyObject *lookup(Cache self, object key) except? NULL:
    """Return a borrowed reference to the value and mark it as recently used. Return NULL on a miss."""
    cdef int64_t i = seek(self, key)
    if i == 0:
        self.misses += 1
        return NULL
    self.hits += 1
    touch(&self.t, <uint32_t>i)
    return self.t.entries[i].value


cdef int store(Cache self, object key, object value, object ttl, int flags, PyObject **kept) except -1:
    """Store an item. If `kept` is not NULL, it receives a new reference to the value now cached for `key`."""
    cdef Table *table = &self.t
    cdef Chain expired = Chain(0, 0)
    cdef Chain evicted = Chain(0, 0)
    cdef double size = 1
    cdef double now = 0
    cdef double deadline = 0
    cdef double growth
    cdef Py_hash_t hash
    cdef uint32_t i, victim
    cdef PyObject *old_key = NULL
    cdef PyObject *old_value = NULL
    cdef bint fits = self.measure(value, &size) if table.sized else table.limit >= 1
    if not fits:
        self.purge_expired()   # cachetools calls `expire` before it checks the size.
        if flags & LENIENT:
            return 0
        raise ValueError("value too large")
    if table.timed:
        now = self.clock.read()
        deadline = now + self.ttl_units(ttl)
        if isnan(deadline):   # The expiry time is NaN if the current time and the TTL are infinities of opposite sign.
            raise ValueError("the item's expiry time must not be NaN; check the ttl and the cache's timer function")
        if self.overrides & EXPIRE:
            self.purge_expired()
    hash = hash_of(<PyObject *>key)
    if self.overrides & (POPITEM | DELITEM):
        self.evict_via_overrides(key, hash, size)
    i = <uint32_t>find(table, <PyObject *>key, hash)  # `i` is 0 while the key has no entry.
    reserve(table)
    if self.computing and not admit_write(self, key, hash):
        return 0
    # The code below modifies the table in several steps. It must not run Python code, such as finalizers or callbacks,
    # which could see a half-updated table.
    if table.timed:
        if i != 0 and has_expired(table, i, now):
            self.expirations += 1
            remove(table, i, &expired)
            i = 0
        if not self.overrides & EXPIRE:
            self.expirations += drop_expired(table, now, EXPIRE_STEP, &expired)
    if i != 0 and flags & KEEP:  # `setdefault` keeps the existing value.
        touch(table, i)
    elif i == 0 and not table.sized and table.used >= table.limit and self.on_evict is None:
        # A full cache without sizes or a callback gives its least recently used entry directly to the new item.
        self.evictions += 1
        self.insertions += 1
        i = table.entries[END].newer
        old_key = table.entries[i].key
        old_value = table.entries[i].value
        reuse(table, i, <PyObject *>key, hash, <PyObject *>value)
        if table.timed:
            schedule(table, i, deadline, custom_ttl=ttl is not None and deadline != now + self.default_ttl)
    else:
        while True:  # Remove items until the new one fits: first expired ones, then the least recently used.
            if not table.sized:
                if i != 0 or table.used < table.limit:
                    break
            else:
                growth = size - table.sizes[i] if i != 0 else size
                if table.current + growth <= self.maximum or table.used == 0:
                    break
            victim = first_expired(table, now) if table.timed else 0
            if victim != 0:
                self.expirations += 1
                remove(table, victim, &expired)
            else:
                victim = table.entries[END].newer
                self.evictions += 1
                remove(table, victim, &evicted)
            if victim == i:  # The key's own entry was removed, so the key is inserted as a new one.
                i = 0
        if i == 0:
            self.insertions += 1
            i = add(table, <PyObject *>key, hash, <PyObject *>value, size)
        else:
            old_value = table.entries[i].value
            Py_INCREF(value)
            table.entries[i].value = <PyObject *>value
            touch(table, i)
            if table.sized:
                table.current += size - table.sizes[i]
                table.sizes[i] = size
            if table.timed:
                unschedule(table, i)
        if table.timed:
            schedule(table, i, deadline, custom_ttl=ttl is not None and deadline != now + self.default_ttl)
    if kept != NULL:
        kept[0] = table.entries[i].value
        Py_INCREF(<object>kept[0])
    if old_value != NULL:
        # Releasing the old value may run a finalizer that calls clear(). Incrementing `held_chains` stops clear() from
        # freeing the entry array, which is still needed below to release the expired and evicted items.
        table.held_chains += 1
        Py_XDECREF(old_key)
        Py_DECREF(<object>old_value)
        table.held_chains -= 1
    if expired.head != 0 or evicted.head != 0:
        self.release_removed(&expired, &evicted)
    return 0
