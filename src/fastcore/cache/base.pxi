# The mapping methods shared by LRUCache and TTLCache.

cdef enum:                    # Flags for the methods that a Python subclass overrides.
    MISSING = 1
    GETITEM = 2
    SETITEM = 4
    DELITEM = 8
    CONTAINS = 16
    POPITEM = 32
    EXPIRE = 64
    ITER = 128

# A context manager that does nothing. `frozen_time()` returns it for an LRUCache, which has no clock to stop.
cdef object NULL_CONTEXT = nullcontext()

cdef dict OVERRIDABLE = {
    "__missing__": MISSING, "__getitem__": GETITEM, "__setitem__": SETITEM, "__delitem__": DELITEM,
    "__contains__": CONTAINS, "popitem": POPITEM, "expire": EXPIRE, "__iter__": ITER,
}


cdef int find_overrides(type cls, type base) except -1:
    cdef int found = 0
    for name, bit in OVERRIDABLE.items():
        if getattr(cls, name, None) is not getattr(base, name, None):
            found |= bit
    return found


@cython.trashcan(True)
@cython.collection_type("mapping")
cdef class Cache:
    """Abstract base class of LRUCache and TTLCache."""

    __reversed__ = None   # Like collections.abc.Mapping, caches do not support reversed().

    def __cinit__(self):
        # The fast paths bypass Python's method lookup, so they must know which methods a subclass overrides.
        if type(self) is not LRUCache and type(self) is not TTLCache:
            if not isinstance(self, (LRUCache, TTLCache)):
                raise TypeError("Cache is abstract; use LRUCache or TTLCache")
            self.overrides = find_overrides(type(self), LRUCache if isinstance(self, LRUCache) else TTLCache)
        self.t.timed = isinstance(self, TTLCache)
        if self.t.timed:   # Set a default timer and TTL, in case a subclass never calls __init__.
            self.clock = Timer(SYSTEM_MONOTONIC)
            self.lifetime = 0
        self.bound = 0
        self.default_ttl = NAN  # It is converted from `lifetime` when it is first needed.

    def __dealloc__(self):
        cursors_detach(&self.t)
        discard_all(&self.t)
        free_arrays(&self.t)

    cdef int initialize(self, object maxsize, object getsizeof, object on_evict) except -1:
        """Implement __init__. As in cachetools, a second call clears the cache."""
        cdef double maximum
        if maxsize < 0:
            raise ValueError("maxsize must be non-negative")
        try:
            maximum = maxsize
        except OverflowError:
            maximum = INFINITY
        if isnan(maximum):
            raise ValueError("maxsize must not be NaN")
        if on_evict is not None and not callable(on_evict):
            raise TypeError(f"on_evict must be callable, not {type(on_evict).__name__}")
        if self.t.held_chains > 0:  # Removed entries are being released.
            raise RuntimeError(
                "a cache cannot be initialised from its own callback; do not call __init__ from on_evict"
            )
        self.empty()
        if getsizeof is not None:
            (<object>self).getsizeof = getsizeof
        cdef bint sized = (<object>self).getsizeof is not Cache.getsizeof  # A subclass may also override the method.
        self.configure(maxsize, maximum, sized)
        self.on_evict = on_evict
        return 0

    cdef void configure(self, object maxsize, double maximum, bint sized) noexcept:
        self.bound = maxsize
        self.maximum = maximum
        self.t.sized = sized
        self.t.limit = <uint64_t>floor(maximum) if maximum < <double>ENTRIES_MAX else ENTRIES_MAX

    # Methods that look up items

    cdef PyObject *lookup(self, object key) except? NULL:
        return lookup(self, key)

    cdef object on_miss(self, object key):
        self.misses += 1
        if self.overrides & MISSING:
            return self.__missing__(key)
        raise KeyError(key)

    def __missing__(self, key):
        raise KeyError(key)

    def __getitem__(self, key):
        cdef int64_t i = seek(self, key)
        if i == 0:
            return self.on_miss(key)
        self.hits += 1
        touch(&self.t, <uint32_t>i)
        return <object>self.t.entries[i].value

    def get(self, key, default=None):
        """Return the value for `key`, or `default` if the key is missing."""
        cdef PyObject *found
        if self.overrides & (GETITEM | CONTAINS):
            return self.get_via_overrides(key, default)
        found = lookup(self, key)
        return default if found == NULL else <object>found

    cdef object get_via_overrides(self, object key, object default):
        with self.frozen_time():
            return self[key] if key in self else default

    def get_many(self, keys):
        """Return a dict of the cached items among `keys`, in the same order, and mark them as recently used."""
        cdef PyObject *found
        cdef dict many = {}
        for key in keys:
            if self.overrides & (GETITEM | CONTAINS):
                found_value = self.get_via_overrides(key, NO_DEFAULT)
                if found_value is not NO_DEFAULT:
                    many[key] = found_value
            else:
                found = lookup(self, key)
                if found != NULL:
                    many[key] = <object>found
        return many

    def __contains__(self, key):
        return seek(self, key) != 0

    # Methods that insert and remove items

    cdef int measure(self, object value, double *size) except -1:
        """Store `getsizeof(value)` in `size`. Return 1 if the value fits in the cache, or 0 if it exceeds maxsize."""
        reported_size = (<object>self).getsizeof(value)
        try:
            size[0] = reported_size
        except OverflowError:
            size[0] = INFINITY if reported_size > 0 else -INFINITY
        if size[0] > self.maximum:
            return 0
        if not size[0] >= 0:
            raise ValueError("value size must be non-negative")
        if type(reported_size) is not int and not hasattr(reported_size, "__index__"):
            self.fractional = True  # `currsize` is a float from now on.
        return 1

    cdef double ttl_units(self, object ttl) except? -1.0:
        if ttl is not None:
            return self.clock.span(ttl)
        if isnan(self.default_ttl):
            self.default_ttl = self.clock.span(self.lifetime)
        return self.default_ttl

    cdef int put(self, object key, object value, object ttl=None, int flags=0, PyObject **kept=NULL) except -1:
        return store(self, key, value, ttl, flags, kept)

    cdef int evict_via_overrides(self, object key, Py_hash_t hash, double size) except -1:
        """Evict items until a value of `size` fits, by calling the subclass's overridden methods."""
        cdef Table *table = &self.t
        cdef uint64_t evictions_left = table.used + RETRIES_MAX
        cdef int64_t i
        cdef double growth
        if table.timed and not self.overrides & EXPIRE:
            self.expire_now(self.clock.read())
        while True:
            # The overridden methods may change anything, so look the key up again. 0 means that it is absent.
            i = find(table, <PyObject *>key, hash)
            if not table.sized:
                if i != 0 or table.used < table.limit:
                    return 0
            else:
                growth = size - table.sizes[i] if i != 0 else size
                if table.used == 0 or table.current + growth <= self.maximum:
                    return 0
            if evictions_left == 0:
                raise RuntimeError("eviction failed: the overridden popitem() must remove an item")
            evictions_left -= 1
            with self.frozen_time():
                dropped_key, dropped_value = self.popitem()
            self.evictions += 1
            if self.on_evict is not None:
                self.on_evict(dropped_key, dropped_value, "evicted")

    def setdefault(self, key, default=None):
        """Return the value for `key`. If the key is missing, store and return `default`."""
        cdef PyObject *found
        cdef PyObject *kept = NULL
        if self.overrides & (GETITEM | SETITEM | CONTAINS):
            with self.frozen_time():
                if key in self:
                    return self[key]
                self[key] = default
                return default
        found = lookup(self, key)
        if found != NULL:
            return <object>found
        try:
            # Another thread may have stored the key meanwhile. KEEP preserves that value, and `kept` gets the winner.
            self.put(key, default, None, KEEP, &kept)
            return <object>kept
        finally:
            Py_XDECREF(kept)

    def update(self, other=(), /, **named):
        """Store items from a mapping, an iterable of pairs or keyword arguments, like `dict.update`."""
        if isinstance(other, (dict, Cache)):
            pairs = other.items()
        elif isinstance(other, Mapping):
            pairs = ((key, other[key]) for key in other)
        elif hasattr(other, "keys"):
            pairs = ((key, other[key]) for key in other.keys())
        else:
            pairs = other
        for key, value in pairs:
            self.assign(key, value)
        for key, value in named.items():
            self.assign(key, value)

    cdef int assign(self, object key, object value) except -1:
        if self.overrides & SETITEM:
            self[key] = value
        else:
            store(self, key, value, None, 0, NULL)
        return 0

    def __setitem__(self, key, value):
        store(self, key, value, None, 0, NULL)

    def __delitem__(self, key):
        cdef Chain removed = Chain(0, 0)
        cdef double now = self.clock.read() if self.t.timed else 0
        cdef Py_hash_t hash = hash_of(<PyObject *>key)
        cdef int64_t i = find(&self.t, <PyObject *>key, hash)
        cdef bint is_expired
        if self.computing:  # A running computation of the key must not store its result afterwards.
            invalidate(self, key, hash)
        if i == 0:
            raise KeyError(key)
        is_expired = self.t.timed and has_expired(&self.t, <uint32_t>i, now)
        remove(&self.t, <uint32_t>i, &removed)
        if not is_expired:
            discard(&self.t, &removed)
            return
        # An expired item counts as absent, although it has only now been removed.
        self.expirations += 1
        self.release(&removed, "expired")
        raise KeyError(key)

    def pop(self, key, default=NO_DEFAULT):
        """Remove `key` and return its value. If it is missing, return `default` if given, or raise KeyError."""
        cdef Chain removed = Chain(0, 0)
        cdef int64_t i
        if self.computing:  # A running computation of the key must not store its result afterwards.
            invalidate(self, key, hash_of(<PyObject *>key))
        if self.overrides & (GETITEM | DELITEM | CONTAINS):
            with self.frozen_time():
                if key in self:
                    value = self[key]
                    del self[key]
                    return value
        else:
            i = seek(self, key)
            if i != 0:
                value = <object>self.t.entries[i].value
                remove(&self.t, <uint32_t>i, &removed)
                discard(&self.t, &removed)
                return value
        if default is NO_DEFAULT:
            raise KeyError(key)
        return default

    def popitem(self):
        """Remove and return the least recently used unexpired (key, value) pair. Raises KeyError if there is none."""
        cdef Chain removed = Chain(0, 0)
        cdef uint32_t i
        with self.frozen_time():
            self.purge_expired()
            if self.t.used == 0:
                raise KeyError(f"{type(self).__name__} is empty") from None
            i = self.t.entries[END].newer  # The list is circular, so the oldest entry follows the sentinel.
            key = <object>self.t.entries[i].key
            value = <object>self.t.entries[i].value
            if self.overrides & DELITEM:
                del self[key]
            else:
                remove(&self.t, i, &removed)
                discard(&self.t, &removed)
        return key, value

    def clear(self):
        """Remove all items without calling `on_evict`."""
        self.empty()

    cdef int empty(self) except -1:
        """Remove all items.

        Releasing them can run code that adds new ones, so the table may not be empty afterwards.
        """
        if self.computing:
            invalidate_all(self)
        discard_all(&self.t)
        # The `currsize` of an empty cache is an int again.
        self.fractional = self.fractional and self.t.used > 0
        # A caller that is still releasing removed entries needs the arrays.
        if self.t.used == 0 and self.t.held_chains == 0:
            free_arrays(&self.t)
        return 0

    cdef int expire_now(self, double now, list into=None) except -1:
        """Remove all expired items and append their (key, value) pairs to `into`, if given."""
        cdef Chain expired = Chain(0, 0)
        if self.t.used > 0:
            self.expirations += drop_expired(&self.t, now, self.t.used, &expired)
            self.release(&expired, "expired", into)
        return 0

    cdef int purge_expired(self) except -1:
        """Remove all expired items, so that they are not counted or returned."""
        if self.t.timed:
            if self.overrides & EXPIRE:
                with self.clock as frozen_now:
                    self.expire(frozen_now)
            else:
                self.expire_now(self.clock.read())
        return 0

    cdef int release_removed(self, Chain *expired, Chain *evicted) except -1:
        """Release the entries that a write has removed, and report them to `on_evict`, even if it raises for some."""
        if self.on_evict is None:
            discard(&self.t, expired)
            discard(&self.t, evicted)
            return 0
        try:
            self.release(expired, "expired")
        finally:
            self.release(evicted, "evicted")
        return 0

    cdef int release(self, Chain *chain, str reason, list into=None) except -1:
        """Release the keys and values in `chain`, a list of removed entries, and call `on_evict` with `reason` for
        each.

        If `into` is given, the (key, value) pairs are appended to it. The first exception from `on_evict` is raised
        after all calls have run. Later ones go to `sys.unraisablehook`.
        """
        cdef Table *table = &self.t
        cdef uint32_t i
        cdef PyObject *held_key
        cdef PyObject *held_value
        failure = None
        if self.on_evict is None and into is None:
            discard(table, chain)
            return 0
        table.held_chains += 1  # This keeps a callback that calls clear() from freeing the entry array.
        while chain.head != 0:
            i = chain.head
            held_key = table.entries[i].key
            held_value = table.entries[i].value
            chain.head = table.entries[i].newer  # The chain is linked through `newer`.
            free_entry(table, i)
            key = <object>held_key
            value = <object>held_value
            Py_DECREF(key)  # The locals replace the table's references.
            Py_DECREF(value)
            try:
                if into is not None:
                    into.append((key, value))
                if self.on_evict is not None:
                    self.on_evict(key, value, reason)
            except BaseException as error:
                if failure is None:
                    failure = error
                else:
                    PyErr_SetObject(type(error), error)
                    PyErr_WriteUnraisable(self.on_evict)
        table.held_chains -= 1
        if failure is not None:
            raise failure
        return 0

    # Size, iteration, comparison and statistics

    cdef object frozen_time(self):
        """Return a context manager that freezes the timer, so that overridden methods all see the same time."""
        return NULL_CONTEXT if self.clock is None else self.clock

    def __len__(self):
        self.purge_expired()
        return self.t.used

    def __iter__(self):
        return _Iterator(self, KEYS)

    def keys(self):
        """Return a view of the keys."""
        return _KeysView(self)

    def values(self):
        """Return a view of the values. Iterating over it marks each item as recently used."""
        return _ValuesView(self)

    def items(self):
        """Return a view of the (key, value) pairs. Iterating over it marks each item as recently used."""
        return _ItemsView(self)

    def __eq__(self, other):
        if not isinstance(other, Mapping):
            return NotImplemented
        return dict(self.items()) == dict(other.items())

    def __repr__(self):
        cdef list flat
        cdef int is_recursive = Py_ReprEnter(self)
        if is_recursive != 0:
            return f"{type(self).__name__}({{...}})"
        try:
            with self.frozen_time():
                size = self.currsize
                flat = self.flat()
                pairs = ", ".join([f"{key!r}: {value!r}" for key, value in zip(flat[::2], flat[1::2])])
                return f"{type(self).__name__}({{{pairs}}}, maxsize={self.bound!r}, currsize={size!r})"
        finally:
            Py_ReprLeave(self)

    @classmethod
    def __class_getitem__(cls, item):
        return GenericAlias(cls, item)

    @property
    def maxsize(self):
        """The maximum total size of all items."""
        return self.bound

    @property
    def currsize(self):
        """The current total size of all items."""
        self.purge_expired()
        if not self.t.sized or self.t.used == 0:
            return self.t.used
        return self.t.current if self.fractional else int(self.t.current)

    @staticmethod
    def getsizeof(value):
        """Return the size of `value`. This default implementation always returns 1."""
        return 1

    def stats(self):
        """Return the hit, miss, insertion, eviction and expiration counts as a CacheStats."""
        return CacheStats(self.hits, self.misses, self.insertions, self.evictions, self.expirations)

    # Copying and pickling

    cdef list flat(self):
        """Return `[key1, value1, key2, value2, ...]` in iteration order."""
        cdef Table *table = &self.t
        cdef uint64_t version
        cdef uint32_t i
        cdef Py_ssize_t n = 0
        cdef list flat
        # Retry if the cache changed while the list was allocated. An allocation can trigger garbage collection, and a
        # finalizer may modify the cache.
        while True:
            version = table.version
            flat = PyList_New(2 * <Py_ssize_t>table.used)
            if version == table.version:
                break
        i = table.entries[END].after if table.used > 0 else END
        while i != END:
            put_item(flat, n, <object>table.entries[i].key)
            put_item(flat, n + 1, <object>table.entries[i].value)
            n += 2
            i = table.entries[i].after
        return flat

    def __copy__(self):
        cls = type(self)
        cdef Cache copy = cls.__new__(cls)
        vars(copy).update(vars(self))
        copy.configure(self.bound, self.maximum, self.t.sized)
        copy.fractional = self.fractional
        copy.on_evict = self.on_evict
        copy.clock = None if self.clock is None else self.clock.__copy__()
        copy.lifetime = self.lifetime
        copy.default_ttl = self.default_ttl
        copy_table(&copy.t, &self.t)
        return copy

    def __deepcopy__(self, memo):
        copy = new_object(type(self))
        memo[id(self)] = copy
        _restore(copy, deepcopy(save(self), memo))
        return copy

    def __reduce__(self):
        # `_restore` loads the items, so a subclass's __getstate__ and __setstate__ handle only instance attributes.
        return new_object, (type(self),), save(self), None, None, _restore

    def __setstate__(self, state):
        attributes, slots = state if isinstance(state, tuple) else (state, {})
        vars(self).update(attributes or {})
        for name, value in slots.items():
            setattr(self, name, value)
