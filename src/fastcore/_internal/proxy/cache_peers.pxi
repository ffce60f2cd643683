# Sharing the response cache's purges and entries with other machines (fc/proxy/cache_peers.h).

from cpython.memoryview cimport PyMemoryView_GET_BUFFER


cdef int _report_miss(void *owner, uint64_t ticket, fc_slice key) noexcept with gil:
    cdef CachePeers peers = <CachePeers>owner
    try:
        return bool(peers.on_miss(ticket, key.p[:key.n]))
    except BaseException:
        peers.proxy.reactor.report(peers)
        return False


cdef void _report_store(void *owner, const fc_peer_entry *entry, const fc_peer_position *position) noexcept with gil:
    """Pass a newly cached entry to the `on_store` callback. See `CachePeers.share_entries` for its arguments."""
    cdef CachePeers peers = <CachePeers>owner
    cdef uint32_t i
    try:
        key = entry.key.p[:entry.key.n]
        epoch = position.epoch[:sizeof(position.epoch)]
        tags = tuple([(<const char *>&entry.tags[i])[:sizeof(fc_purge_tag)] for i in range(entry.tags_len)])
        meta = entry.meta.p[:entry.meta.n]
        body = entry.body.p[:entry.body.n]
        peers.on_store(
            key, (epoch, position.sequence), tags,
            entry.age_ns / 1e9, entry.ttl_ns / 1e9, entry.keep_ns / 1e9, entry.kind, meta, body,
        )
    except BaseException:
        peers.proxy.reactor.report(peers)


@cython.final
cdef class CachePeers:
    """Connects a proxy's response cache to other machines. The caller does all I/O.

    From now on, the proxy records its purges in an outbox, which all workers share and which holds the latest 65,536.
    Create at most one instance per proxy, after `Proxy.use_cache`. Durations are in seconds.
    """

    cdef Proxy proxy
    cdef fc_cache_peers *c
    cdef readonly SharedCache cache
    cdef object on_miss, on_store

    def __cinit__(self, Proxy proxy not None):
        if proxy.cache is None or proxy.peers is not None:
            raise RuntimeError("CachePeers requires a proxy that has a cache and no other CachePeers")
        # The cache keeps the region mapped.
        outbox = proxy.cache.region.section("proxy.purge_outbox", sizeof(fc_purge_outbox))
        self.proxy = proxy
        self.cache = proxy.cache
        proxy.peers = self
        self.c = &proxy.handle.peers
        self.c.outbox = <fc_purge_outbox *>PyMemoryView_GET_BUFFER(outbox).buf

    @property
    def outbox_end(self):
        """The number of purges that all workers have recorded."""
        return fc_purge_outbox_end(self.c.outbox)

    def read_outbox(self, uint64_t start, uint64_t end):
        """Return the purges from number `start` up to `end` or the first incomplete one, or None if one is lost.

        Each is b"h" (hard), b"s" (soft) or b"*" (everything), followed by a tag for `SharedCache.invalidate_tag`.
        """
        cdef fc_purge_record record
        cdef int result = 0
        records = []
        for number in range(start, end):
            result = fc_purge_outbox_read(self.c.outbox, number, &record)
            if result != 1:  # The record is incomplete (0) or lost (negative).
                break
            records.append(bytes([record.kind]) + (<const char *>&record.tag)[:sizeof(fc_purge_tag)])
        return None if result < 0 else records

    def stamp(self):
        """Return the cache's purge counters. All later purges apply to an entry that `load` stores with them."""
        cdef fc_cache_stamp stamp
        fc_cache_stamp_now(&self.cache.c, &stamp)
        return stamp.epoch, stamp.generation

    def share_entries(self, on_miss, on_store, double wait, uint32_t body_max):
        """Report misses and new entries. The callbacks run on the reactor and must not block.

        Args:
            on_miss: Called with a ticket and a cache key. If it returns True, the request waits for `resume`, at most
                `wait`, and then repeats its lookup.
            on_store: Called for bodies of up to `body_max` bytes. It receives the arguments of `load`, except that
                the second is the pair that `set_position` last received before the upstream request. An entry
                without tags withdraws its key.
        """
        self.on_miss = on_miss
        self.on_store = on_store
        self.c.wait_ms = _ms(wait, "wait")
        self.c.body_max = body_max
        self.c.owner = <void *>self
        self.c.on_miss = _report_miss
        self.c.on_store = _report_store

    def set_hash_key(self, bytes key not None):
        """Compute cache keys with this 16-byte secret, which must be the same on all machines."""
        if len(key) != sizeof(fc_hash_key):
            raise ValueError(f"key must have 16 bytes, not {len(key)}")
        memcpy(&self.proxy.handle.cache_secret, <const char *>key, sizeof(fc_hash_key))

    def set_position(self, bytes epoch not None, uint64_t sequence):
        """Set the position up to which the shared purge log has been applied. `epoch` has 16 bytes."""
        if len(epoch) != sizeof(self.c.position.epoch):
            raise ValueError(f"epoch must have 16 bytes, not {len(epoch)}")
        memcpy(self.c.position.epoch, <const char *>epoch, len(epoch))
        self.c.position.sequence = sequence

    def resume(self, uint64_t ticket):
        """Resume the requests with tickets up to `ticket`."""
        fc_cache_peers_resume(self.c, ticket)

    def load(self, bytes key not None, stamp, tags, double age, double ttl, double keep, uint32_t kind,
             bytes meta not None, bytes body not None):
        """Store another machine's entry, and return whether `key` now has a fresh one.

        Raises:
            ValueError: The entry is malformed.
        """
        cdef fc_cache_stamp counters
        cdef bytes packed = b"".join(tags)
        cdef fc_peer_entry entry
        cdef int result = -1  # An entry that fails the following check is malformed.
        has_valid_tags = set(map(len, tags)) == {sizeof(fc_purge_tag)}  # There must be at least one.
        if has_valid_tags and 0 <= age <= ttl <= keep <= 1e10:
            counters.epoch, counters.generation = stamp
            counters.len = 0
            entry = fc_peer_entry(
                fc_slice(key, len(key)), fc_slice(meta, len(meta)), fc_slice(body, len(body)),
                <const fc_purge_tag *><const void *><const char *>packed, len(tags), kind,
                <uint64_t>(age * 1e9), <uint64_t>(ttl * 1e9), <uint64_t>(keep * 1e9),
            )
            result = fc_cache_peers_load(self.proxy.handle, &entry, &counters)
        if result < 0:
            raise ValueError("the cache entry is malformed")
        return result == 1
