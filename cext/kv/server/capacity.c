/* Limits on how much memory write commands may allocate and how much data they may process.
 *
 * Checking limits.memory when a command arrives is not enough, because a whole pipeline can pass the check before any
 * of its commands has allocated memory. The leader therefore records its limits in the log entry, and every replica
 * enforces them as it applies each command.
 *
 * Applying an entry blocks the event loop, so a pipeline of expensive commands is spread over many entries. A
 * transaction cannot be split, and is rejected if its estimated cost exceeds TRANSACTION_COST_MAX.
 *
 * Those estimates see only the applied keys, which earlier writes may yet delete, rename or enlarge. If a batch could
 * cost more than UNTIMED_COST_MAX at worst, it therefore runs tentatively before it is logged, like a script. That
 * measures its real time, splits it between requests, and discards a transaction that is too slow (effects.c).
 *
 * Estimates exist for only some commands, and cannot see the pending writes of other nodes. So a batch is also timed,
 * whatever the keyspace holds, if it has many writes that are not known to be cheap. */
#include <stdio.h>
#include <sys/resource.h>
#include <unistd.h>

#include "capacity.h"
#include "dispatch.h"
#include "fc/base/cgroup.h"
#include "kv/commands/limits.h"
#include "kv/server/commands/once.h"
#include "server.h"

#define RATIO_PRIOR 65536.0 /* Keeps the ratio of logical size to memory use near 1 while there are few keys. */
#define SHARE_SHIFT_MAX 7u
#define ENTRY_COST_MAX (128ull << 20) /* Work budget of one log entry, in bytes scanned or allocated. */
#define TRANSACTION_COST_MAX (32ull << 30)
#define UNTIMED_COST_MAX (1ull << 30)
#define UNTIMED_WEIGHT_MAX 64u
#define UNTIMED_COMMANDS_MAX 65536u /* In transactions. Even cheap writes may take some microseconds each. */
#define BLIND_COPY_WEIGHT 8u        /* For a write that may copy a whole value whose size this node cannot know. */
#define WINDOW_INITIAL 16u
#define WINDOW_MAX 8192u
#define WINDOW_GROWTH 8u
#define WINDOW_US 20000u /* The time that the reads of one window should take. */

static uint64_t smaller(uint64_t a, uint64_t b) { return a < b ? a : b; }

static uint64_t mapped_pages(void)
{
    unsigned long long pages;
    FILE *f = fopen("/proc/self/statm", "re");
    bool found = f && fscanf(f, "%llu", &pages) == 1;
    if (f)
        fclose(f);
    return found ? pages : 0;
}

static uint64_t resource_limit(int resource, uint64_t used)
{
    struct rlimit limit;
    if (getrlimit(resource, &limit) < 0 || limit.rlim_cur == RLIM_INFINITY)
        return UINT64_MAX;
    return limit.rlim_cur - smaller(used, limit.rlim_cur / 2);
}

uint64_t kvs_memory_capacity(void)
{
    uint64_t page = (uint64_t)sysconf(_SC_PAGESIZE), mapped = mapped_pages() * page;
    uint64_t bytes = smaller((uint64_t)sysconf(_SC_PHYS_PAGES) * page, fc_cgroup_memory_limit(""));
    bytes = smaller(bytes, smaller(resource_limit(RLIMIT_AS, mapped), resource_limit(RLIMIT_DATA, mapped)));
    return bytes / 4 * 3; /* Leave a quarter of the memory for buffers, snapshots and allocator overhead. */
}

/* Returns the memory use at which commands fail. With an eviction policy, that is the limit only once it is exceeded
 * and nothing can be evicted, because pending writes may yet add keys that can. */
static uint64_t rejection_limit(const server *s, uint64_t used)
{
    uint64_t limit = s->settings.memory_bytes;
    bool evicts = s->settings.eviction.policy != FC_NOEVICTION && (used <= limit || kvs_can_evict(s));
    return limit && !evicts ? smaller(limit, s->memory_capacity) : s->memory_capacity;
}

/* Returns the memory limits for the shard's next log entry. The soft limit lets the shard grow by the memory that is
 * left below the node's limit. The hard limit lets it grow by half of the node's free memory, halved again for each
 * other shard with pending writes, which may need memory too. Both are at least 1 for a data shard, because 0 means
 * unlimited.
 *
 * Memory use is local to a node, so both limits are expressed as logical sizes, on which all replicas and releases
 * agree. */
fc_memory_limits kvs_shard_memory_limits(const shard *sh)
{
    const server *s = sh->s;
    fc_keyspace_stats own = fc_keyspace_stats_of(sh->keyspace);
    uint64_t used = own.bytes, busy = 0;
    /* Shard 0 stores the cluster metadata, which must stay writable when memory is full. */
    if (s->host && sh->number == 0)
        return (fc_memory_limits){0, 0};
    FOR_SHARDS (s, other)
        if (other != sh && other->number != 0) {
            used += fc_keyspace_bytes(other->keyspace);
            busy += shard_is_busy(other);
        }
    double ratio = ((double)own.logical_bytes + RATIO_PRIOR) / ((double)own.bytes + RATIO_PRIOR);
    int64_t room = (int64_t)(rejection_limit(s, used) - used);
    int64_t soft = (int64_t)own.logical_bytes + (int64_t)((double)room * ratio) - (room < 0);
    uint64_t unused = s->memory_capacity - smaller(s->memory_capacity, used);
    return (fc_memory_limits){.soft = soft > 0 ? (uint64_t)soft : 1,
                              .hard = 1 + own.logical_bytes + (unused >> smaller(1 + busy, SHARE_SHIFT_MAX))};
}

fc_memory_limits kvs_transaction_memory_limits(fc_memory_limits limits)
{
    return (fc_memory_limits){limits.soft ? limits.soft + TRANSACTION_SLACK : 0, limits.hard};
}

/* --- work --------------------------------------------------------------------------------------------------------- */

/* Estimates the bytes that a command will scan or allocate; 0 unless it is FC_COMMAND_COSTLY. `pending` is the size in
 * bytes of earlier, unapplied writes, which may enlarge the command's values before it runs. */
static uint64_t cost_of(shard *sh, uint8_t db, const fc_command *command, const fc_slice *args, uint32_t argc,
                        uint64_t pending)
{
    if (command == &kvs_once_command) {
        command = kvs_command_find(args[ONCE_INNER]);
        args += ONCE_INNER;
        argc -= ONCE_INNER;
    }
    return command->flags & FC_COMMAND_COSTLY ? pending + fc_keyspace_cost(sh->keyspace, db, command, args, argc) : 0;
}

bool kvs_admit_cost(shard *sh, uint8_t db, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    uint64_t cost = cost_of(sh, db, command, args, argc, sh->s->waiting_bytes);
    if (!shard_is_busy(sh))
        sh->admitted_cost = 0;
    if (cost && sh->admitted_cost > ENTRY_COST_MAX)
        return false;
    sh->admitted_cost += cost;
    return true;
}

/* The most expensive command of a batch is never counted, because it must be able to run by itself. */
static bool has_several_costly_commands(const batch *b)
{
    uint32_t count = 0;
    for (uint32_t i = b->first; i < b->count && count < 2; i++)
        count += b->items[i].kind != ITEM_TRANSACTION && may_be_costly(b->items[i].command);
    return count == 2;
}

bool kvs_is_transaction_too_costly(shard *sh, const batch *commands)
{
    if (FC_LIKELY(!has_several_costly_commands(commands)))
        return false;
    uint64_t total = 0, largest = 0;
    /* Bytes written by the transaction's earlier commands, indexed by a hash of each command's first key. */
    uint32_t written[1024] = {0};
    for (uint32_t i = 0, argc; i < commands->count; i++) {
        const item *it = &commands->items[i];
        const fc_slice *args = it->logged ? kvs_batch_args(sh->s, commands, it, &argc) : NULL;
        if (!args || argc < 2)
            continue;
        uint32_t *bytes = &written[fc_hash(&sh->s->hash_key, args[1].p, args[1].n) % FC_ARRAY_LEN(written)];
        uint64_t cost = cost_of(sh, it->db, it->command, args, argc, *bytes);
        if (!may_be_costly(it->command))
            *bytes += (uint32_t)(args[argc - 1].p + args[argc - 1].n - (args[1].p + args[1].n));
        largest = cost > largest ? cost : largest;
        total += cost;
    }
    return total - largest > TRANSACTION_COST_MAX;
}

/* Adds the batch's writes to `f`. Returns their cost at worst, without that of the most expensive one. */
static uint64_t forecast_batch(shard *sh, const batch *b, cost_forecast *f)
{
    uint64_t total = 0, largest = 0;
    f->unseen_bytes += b->entry.len;
    for (uint32_t i = b->first, argc; i < b->count; i++) {
        const item *it = &b->items[i];
        if (it->logged && it->kind == ITEM_RESULT) /* A script may have done anything. */
            *f = (cost_forecast){f->unseen_bytes + UNTIMED_COST_MAX, true};
        if (!it->logged || it->kind == ITEM_RESULT || it->kind == ITEM_TRANSACTION || !it->command->run)
            continue;
        const fc_slice *args = kvs_batch_args(sh->s, b, it, &argc);
        if (!args)
            return UINT64_MAX;
        uint32_t skip = it->command == &kvs_once_command ? ONCE_INNER : 0;
        const fc_command *command = skip ? kvs_command_find(args[skip]) : it->command;
        uint64_t cost = ks_worst_cost(sh->keyspace, it->db, command, args + skip, argc - skip, f);
        largest = cost > largest ? cost : largest;
        total += cost;
    }
    return total - largest;
}

uint8_t kvs_write_weight(const server *s, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    if (!is_logged(command) || ks_is_cheap(command, args, argc))
        return 0;
    if (command == &kvs_once_command) { /* It is never cheap, because it may repeat a large stored reply. */
        command = kvs_command_find(args[ONCE_INNER]);
        args += ONCE_INNER;
        argc -= ONCE_INNER;
    }
    bool copies = (command->flags & FC_COMMAND_COSTLY) && !command->cheap && fc_command_grows(command, args, argc);
    return copies && s->settings.replicated ? BLIND_COPY_WEIGHT : 1;
}

static bool has_too_many_writes(const batch *b)
{
    uint64_t weight = 0, in_transactions = 0;
    for (const item *it = b->items + b->first; it < b->items + b->count; it++) {
        weight += it->weight;
        in_transactions += it->logged ? it->count : 0;
    }
    return weight > UNTIMED_WEIGHT_MAX || in_transactions > UNTIMED_COMMANDS_MAX;
}

bool kvs_must_time_batch(shard *sh, const batch *b)
{
    if (!sh->log || !b->entry.len || b->count < 2)
        return false;
    if (has_too_many_writes(b))
        return true;
    if (FC_LIKELY(!has_several_costly_commands(b)))
        return false;
    cost_forecast f = {.may_shrink = is_replicated(sh)};
    for (const batch *earlier = sh->proposed; earlier; earlier = earlier->next)
        forecast_batch(sh, earlier, &f);
    /* Keys are evicted only between batches, and the tentative run also splits a batch that adds too much. */
    bool evicts = sh->s->settings.eviction.policy != FC_NOEVICTION;
    return forecast_batch(sh, b, &f) > smaller(UNTIMED_COST_MAX, evicts ? kvs_eviction_margin(sh->s) : UINT64_MAX);
}

/* --- reads -------------------------------------------------------------------------------------------------------- */

/* A batch cannot yield to other clients, and the cost of a read is not known in advance. A client's reads are therefore
 * admitted in windows, each sized by the time that the previous one took, like TCP's slow start. */
bool kvs_admit_read(client *c)
{
    read_window *w = &c->reads;
    if (FC_UNLIKELY(!w->size))
        w->size = WINDOW_INITIAL;
    if (w->queued >= w->size && c->pending)
        return false;
    w->queued++;
    return true;
}

void kvs_end_read_window(read_window *w)
{
    uint64_t size = w->queued < w->size ? w->size : smaller(w->size * WINDOW_GROWTH, WINDOW_MAX);
    if (w->took_us * size > (uint64_t)w->queued * WINDOW_US && (w->queued >= w->size || w->took_us > WINDOW_US))
        size = 1 + (uint64_t)w->queued * WINDOW_US / w->took_us;
    *w = (read_window){.size = w->oversized ? 1 : (uint32_t)size};
}

/* A window that cheap reads have enlarged may hold thousands of such replies. Redis disconnects at the first one. */
void kvs_on_oversized_read(client *c)
{
    if (++c->reads.oversized > WINDOW_INITIAL && !c->conn.dead) {
        c->s->stats.too_slow++;
        kvs_client_close(c);
    }
}
