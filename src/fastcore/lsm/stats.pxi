# Store statistics.

LevelStats = namedtuple("LevelStats", ["tables", "bytes", "entries", "deletes"], module=__name__)
LevelStats.__doc__ = (
    "Totals for the tables of one level. `entries` counts key versions, of which `deletes` are tombstones."
)

KeyspaceStats = namedtuple("KeyspaceStats", [
    "levels", "memtables", "memtable_bytes", "memtable_entries", "table_memory", "debt_bytes", "flushes",
    "flushed_bytes", "compactions", "compacted_read_bytes", "compacted_written_bytes", "moved_tables"], module=__name__)
KeyspaceStats.__doc__ = """Statistics for one keyspace. Counters start at 0 when the store is opened.

Attributes:
    levels: A LevelStats for each level.
    memtables, memtable_bytes, memtable_entries: Data that has not been flushed to tables.
    table_memory: Bytes used by the indexes and filters of open tables.
    debt_bytes: Bytes of pending compaction work.
    moved_tables: Tables moved to the next level without being rewritten.
"""

CacheStats = namedtuple("CacheStats", ["bytes", "blocks", "hits", "misses", "inserted", "evicted", "returned"],
    module=__name__)
CacheStats.__doc__ = "Block cache statistics. `returned` counts blocks that were requested again soon after eviction."

StoreStats = namedtuple("StoreStats", [
    "sequence", "snapshots", "oldest_snapshot", "writes", "operations", "written_bytes", "gets", "delayed_seconds",
    "busy", "manifest_bytes", "log", "cache", "keyspaces"], module=__name__)
StoreStats.__doc__ = """Statistics for a store. Counters start at 0 when the store is opened.

Attributes:
    sequence: The sequence number of the last operation.
    snapshots, oldest_snapshot: The number of open snapshots and the sequence number of the oldest.
    writes, operations, written_bytes: Write calls, the operations in them, and their key and value bytes.
    delayed_seconds: Total time by which writers were throttled to let compaction catch up.
    busy: The number of write stalls.
    log: A `fastcore.wal.LogReport`. `log.syncs / writes` is the average number of syncs per write.
    cache: A CacheStats for the block cache.
    keyspaces: A dict from keyspace name to KeyspaceStats.
"""


cdef object keyspace_stats(Core core, uint32_t id):
    """Return the KeyspaceStats of the keyspace `id`."""
    cdef fc_store_keyspace_stats k
    cdef int i
    core.check(fc_store_get_keyspace_stats(core.use(), id, &k))
    levels = tuple([LevelStats(k.levels[i].tables, k.levels[i].bytes, k.levels[i].entries, k.levels[i].deletes)
                    for i in range(FC_STORE_LEVELS)])
    return KeyspaceStats(levels, k.memtables, k.memtable_bytes, k.memtable_entries, k.table_memory, k.debt_bytes,
                         k.flushes, k.flushed_bytes, k.compactions, k.compacted_read_bytes, k.compacted_written_bytes,
                         k.moved_tables)


cdef void collect_keyspace(void *ctx, uint32_t id, fc_slice name) noexcept:
    try:
        (<list>ctx).append((PyBytes_FromStringAndSize(name.p, name.n).decode(errors="backslashreplace"), id))
    except MemoryError:
        pass


cdef list keyspaces_of(Core core):
    """Return (name, id) for each keyspace, sorted by name."""
    cdef list found = []
    fc_store_keyspaces(core.use(), collect_keyspace, <void *>found)
    found.sort()
    return found


cdef object store_stats(Core core):
    """Return the StoreStats of the store, including those of its log, its block cache and each keyspace."""
    cdef fc_store_stats s
    fc_store_get_stats(core.use(), &s)
    log = report_of(fc_store_log(core.s))
    cache = CacheStats(s.cache.bytes, s.cache.blocks, s.cache.hits, s.cache.misses, s.cache.inserted, s.cache.evicted,
                       s.cache.returned)
    keyspaces = {name: keyspace_stats(core, id) for name, id in keyspaces_of(core)}
    return StoreStats(s.last_seq, s.snapshots, s.oldest_snapshot, s.writes, s.operations, s.written_bytes, s.gets,
                      s.delayed_ns / 1e9, s.busy, s.manifest_bytes, log, cache, keyspaces)
