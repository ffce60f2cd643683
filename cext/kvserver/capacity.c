/* Memory limits for writes.
 *
 * Checking limits.memory when a command arrives is not enough, because a pipeline arrives before any of it runs. The
 * leader therefore records its limits in the log entry, and every replica enforces them as it applies each command. */
#include <stdio.h>
#include <string.h>
#include <sys/resource.h>
#include <unistd.h>

#include "internal.h"

#define TRANSACTION_SLACK (64u << 20)
#define SHARE_SHIFT_MAX 7u

static uint64_t smaller(uint64_t a, uint64_t b) { return a < b ? a : b; }

/* Return the number that a file starts with, or `otherwise`. */
static uint64_t read_number(const char *path, uint64_t otherwise)
{
    unsigned long long number;
    FILE *f = fopen(path, "re");
    bool found = f && fscanf(f, "%llu", &number) == 1;
    if (f)
        fclose(f);
    return found ? number : otherwise;
}

/* Return the smallest limit of the process's cgroup and its ancestors. */
static uint64_t cgroup_limit(void)
{
    char line[512], path[600];
    uint64_t limit = read_number("/sys/fs/cgroup/memory/memory.limit_in_bytes", UINT64_MAX); /* cgroup v1 */
    FILE *f = fopen("/proc/self/cgroup", "re");
    while (f && fgets(line, sizeof line, f)) {
        if (strncmp(line, "0::", 3) != 0)
            continue;
        for (char *end = line + strcspn(line, "\n"); end; end = strrchr(line, '/')) {
            *end = 0;
            snprintf(path, sizeof path, "/sys/fs/cgroup%s/memory.max", line + 3);
            limit = smaller(limit, read_number(path, UINT64_MAX));
        }
    }
    if (f)
        fclose(f);
    return limit;
}

static uint64_t resource_limit(int resource, uint64_t used)
{
    struct rlimit limit;
    if (getrlimit(resource, &limit) < 0 || limit.rlim_cur == RLIM_INFINITY)
        return UINT64_MAX;
    return limit.rlim_cur - smaller(used, limit.rlim_cur / 2);
}

uint64_t memory_capacity(void)
{
    uint64_t page = (uint64_t)sysconf(_SC_PAGESIZE), mapped = read_number("/proc/self/statm", 0) * page;
    uint64_t bytes = smaller((uint64_t)sysconf(_SC_PHYS_PAGES) * page, cgroup_limit());
    bytes = smaller(bytes, smaller(resource_limit(RLIMIT_AS, mapped), resource_limit(RLIMIT_DATA, mapped)));
    return bytes / 4 * 3; /* The rest is for buffers, snapshots and the allocator. */
}

/* An entry may use half of the free capacity. Its share halves again for each other shard with entries in flight,
 * because their growth is not known yet. Limits are at least 1, since 0 means none. */
fc_memory_limits shard_memory_limits(const shard *sh)
{
    const server *s = sh->s;
    uint64_t own = fc_keyspace_stats_of(sh->keyspace).bytes, others = 0, busy = 0;
    if (s->host && sh->number == 0) /* A full node must still be able to change the cluster metadata. */
        return (fc_memory_limits){0, 0};
    FOR_SHARDS(s, other)
        if (other != sh) {
            others += fc_keyspace_stats_of(other->keyspace).bytes;
            busy += shard_is_busy(other);
        }
    uint64_t limit = smaller(s->settings.memory_bytes ? s->settings.memory_bytes : UINT64_MAX, s->memory_capacity);
    uint64_t unused = s->memory_capacity - smaller(s->memory_capacity, own + others);
    return (fc_memory_limits){.soft = limit > others ? limit - others : 1,
                              .hard = 1 + own + (unused >> smaller(1 + busy, SHARE_SHIFT_MAX))};
}

fc_memory_limits transaction_memory_limits(fc_memory_limits limits)
{
    return (fc_memory_limits){limits.soft ? limits.soft + TRANSACTION_SLACK : 0, limits.hard};
}
