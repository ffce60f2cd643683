/* Limits on how much memory write commands may allocate.
 *
 * Checking limits.memory when a command arrives is not enough, because a whole pipeline can pass the check before any
 * of its commands has allocated memory. The leader therefore records its limits in the log entry, and every replica
 * enforces them as it applies each command. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <sys/resource.h>
#include <unistd.h>

#include "capacity.h"
#include "eviction.h"

#define RATIO_PRIOR 65536.0 /* Keeps the ratio of logical size to memory use near 1 while there are few keys. */
#define SHARE_SHIFT_MAX 7u
#define UNIT_COPIES 3u        /* A write is held in its batch, in the log and in the keyspace at the same time. */
#define ARGUMENT_OVERHEAD 64u /* Bytes that an argument may need beyond its length, as a key or a member. */
#define SMALL_UNIT_BYTES (4u << 20)

static uint64_t smaller(uint64_t a, uint64_t b) { return a < b ? a : b; }

/* Returns the size of the process's address space in pages, which is the first field of statm, or 0 if unknown. */
static uint64_t mapped_pages(void)
{
    unsigned long long pages;
    FILE *f = fopen("/proc/self/statm", "re");
    bool found = f && fscanf(f, "%llu", &pages) == 1;
    if (f)
        fclose(f);
    return found ? pages : 0;
}

/* Returns what a resource limit leaves beyond the `used` bytes, but at least half of the limit. */
static uint64_t resource_limit(int resource, uint64_t used)
{
    struct rlimit limit;
    if (getrlimit(resource, &limit) < 0 || limit.rlim_cur == RLIM_INFINITY)
        return UINT64_MAX;
    return limit.rlim_cur - smaller(used, limit.rlim_cur / 2);
}

static fc_kv_limit tighter(fc_kv_limit a, fc_kv_limit b) { return b.value < a.value ? b : a; }

/* Returns three quarters of the tightest limit among the machine's memory, the cgroup's limit (0 if there is none) and
 * the process's resource limits. */
static fc_kv_limit find_capacity(uint64_t cgroup_bytes)
{
    uint64_t page_bytes = (uint64_t)sysconf(_SC_PAGESIZE);
    uint64_t mapped_bytes = mapped_pages() * page_bytes;
    fc_kv_limit limit = {(uint64_t)sysconf(_SC_PHYS_PAGES) * page_bytes, "the machine's memory"};
    if (cgroup_bytes)
        limit = tighter(limit, (fc_kv_limit){cgroup_bytes, "the memory limit of the container or cgroup"});
    limit = tighter(limit, (fc_kv_limit){resource_limit(RLIMIT_AS, mapped_bytes), "RLIMIT_AS (ulimit -v)"});
    limit = tighter(limit, (fc_kv_limit){resource_limit(RLIMIT_DATA, mapped_bytes), "RLIMIT_DATA (ulimit -d)"});
    limit.value = limit.value / 4 * 3; /* Leave a quarter of the memory for buffers, snapshots and the allocator. */
    return limit;
}

/* Writes an error that consists of `failure`, the limit of `bytes` with its origin, and the remedy. */
static void write_error(server *s, memory_error kind, const char *failure, uint64_t bytes)
{
    snprintf(s->memory.errors[kind], sizeof s->memory.errors[kind],
             "OOM %s %" PRIu64 "MB, the limit derived from %s. Raise that, or delete keys.", failure, bytes >> 20,
             s->memory.capacity.origin);
}

void kvs_memory_init(server *s)
{
    s->memory.capacity = find_capacity(s->settings.cgroup_bytes);
    uint64_t bytes = s->memory.capacity.value;
    write_error(s, OOM_COMMAND, "command not allowed because it would not fit in the server's memory of", bytes);
    write_error(s, OOM_SCRIPT_WRITES,
                "The script's writes do not fit in the server's memory, so it had no effect. Keys may use", bytes);
    write_error(s, OOM_SCRIPT_VALUES,
                "The script's Lua values do not fit in the server's memory, so it had no effect. They and the keys "
                "may use",
                bytes);
    kvs_memory_update_limit(s);

    fc_kv_limit configured_output = {s->settings.output_bytes, "limits.output"};
    fc_kv_limit output_capacity = {bytes / 2, s->memory.capacity.origin}; /* A reply is held twice while queued. */
    fc_kv_limit output = tighter(configured_output, output_capacity);
    s->settings.output_bytes = output.value;
    s->memory.output_origin = output.origin;
}

void kvs_memory_update_limit(server *s)
{
    fc_kv_limit derived = s->memory.capacity;
    /* Eviction starts before the machine's memory runs out, at which point writes would fail. */
    if (s->settings.eviction.policy != FC_NOEVICTION)
        derived.value = derived.value / 8 * 7;
    uint64_t configured = s->settings.memory_bytes;
    if (configured && configured <= derived.value) {
        s->memory.limit = (fc_kv_limit){configured, "limits.memory (maxmemory)"};
        strcpy(s->memory.errors[OOM_FULL], FC_KEYSPACE_FULL);
    } else {
        s->memory.limit = derived;
        write_error(s, OOM_FULL, "command not allowed when used memory >", derived.value);
    }
}

/* With an eviction policy, commands fail at the limit only once it is exceeded and nothing can be evicted, because
 * pending writes may yet add keys that can. */
memory_ceilings kvs_own_ceilings(const server *s, uint64_t used)
{
    uint64_t limit = s->memory.limit.value;
    bool evicts = s->settings.eviction.policy != FC_NOEVICTION && (used <= limit || kvs_can_evict(s));
    return (memory_ceilings){.soft = evicts ? s->memory.capacity.value : limit, .hard = s->memory.capacity.value};
}

/* Returns the memory limits for the shard's next log entry. The soft limit lets the shard grow by the memory that is
 * left on this node and on its followers. The hard limit lets it grow by half of the node's free memory, halved again
 * for each other shard with pending writes, which may need memory too. Both are at least 1 for a data shard, because 0
 * means unlimited.
 *
 * Memory use is local to a node, so both limits are expressed as logical sizes, on which all replicas and releases
 * agree. */
fc_memory_limits kvs_shard_memory_limits(const shard *sh)
{
    if (sh->is_metadata) /* It must stay writable when memory is full. */
        return (fc_memory_limits){0, 0};
    const server *s = sh->s;
    fc_keyspace_stats own = fc_keyspace_stats_of(sh->keyspace);
    uint64_t used = own.bytes;
    uint64_t busy_shards = 0;
    FOR_SHARDS (s, other)
        if (other != sh && !other->is_metadata) {
            used += fc_keyspace_bytes(other->keyspace);
            busy_shards += shard_is_busy(other);
        }

    double logical_per_byte = ((double)own.logical_bytes + RATIO_PRIOR) / ((double)own.bytes + RATIO_PRIOR);
    memory_ceilings ceilings = lower_ceilings(kvs_own_ceilings(s, used), sh->follower_ceilings);
    int64_t soft_room = (int64_t)(ceilings.soft - used);
    int64_t soft = (int64_t)own.logical_bytes + (int64_t)((double)soft_room * logical_per_byte);
    if (soft_room < 0) /* A small excess must not be rounded away. */
        soft--;

    uint64_t unused = ceilings.hard - smaller(ceilings.hard, used);
    uint64_t halvings = smaller(1 + busy_shards, SHARE_SHIFT_MAX);
    uint64_t hard_room = unused >> halvings;
    return (fc_memory_limits){.soft = soft > 0 ? (uint64_t)soft : 1, .hard = 1 + own.logical_bytes + hard_room};
}

bool kvs_has_memory_for(server *s, uint64_t bytes, uint64_t arguments)
{
    uint64_t needed = (UNIT_COPIES + s->topology->queued_copies) * bytes + ARGUMENT_OVERHEAD * arguments;
    return needed < SMALL_UNIT_BYTES ||
           kvs_measure_memory(s) + s->batches.waiting_bytes + needed <= s->memory.capacity.value;
}

uint64_t kvs_memory_for_snapshot(server *s)
{
    uint64_t capacity = s->memory.capacity.value;
    uint64_t unused = capacity - smaller(capacity, kvs_measure_memory(s));
    uint64_t reserve = capacity / 3; /* The quarter that find_capacity leaves. Half of it is for other buffers. */
    return unused + reserve / 2;
}

bool kvs_may_exhaust_memory(server *s, uint64_t commands)
{
    uint64_t used = kvs_measure_memory(s);
    uint64_t growth_per_command = used > FC_STRING_MAX ? used : FC_STRING_MAX;
    return used + 2 * commands * growth_per_command > s->memory.capacity.value;
}
