/* Eviction (eviction.h).
 *
 * Access times differ between replicas, so only a shard's leader chooses keys. It logs their deletion in an entry of
 * its own, just before the writes that need the room. Followers tell the leader which keys their clients read.
 *
 * Writes never fail for lack of memory while something can be evicted. Instead, they wait whenever they would take
 * memory use more than a sixteenth above the limit. After the limit is lowered, that margin applies to the current use,
 * so that clients continue while the excess is evicted in the background. */
#include "eviction.h"
#include "capacity.h"
#include "expiry.h"
#include "reclaim.h"
#include "server.h"

#define MARGIN_MIN (32u << 10)
#define ONCE_SLACK (64u << 20)
#define CREDIT_MAX (8u << 10)
#define COMMAND_OVERHEAD 56u /* Typical bytes by which a new key is larger than its command. */
/* A round evicts up to this much more than it must, so that most writes need no round. */
#define EXTRA_MAX (64u << 10)
/* Keys that one round may evict, unless the next writes need more. Each costs about a microsecond. */
#define FOREGROUND_KEYS 256u
#define BACKGROUND_KEYS 2048u

static uint64_t smaller(uint64_t a, uint64_t b) { return a < b ? a : b; }
static uint64_t larger(uint64_t a, uint64_t b) { return a > b ? a : b; }

static uint64_t limit_of(const server *s) { return s->memory.limit.value; }

uint64_t kvs_eviction_margin(const server *s) { return larger(limit_of(s) / 16, MARGIN_MIN); }

uint64_t kvs_measure_memory(server *s)
{
    node_eviction *node = &s->eviction;
    node->used = 0;
    FOR_SHARDS (s, sh)
        if (!sh->is_metadata)
            node->used += fc_keyspace_bytes(sh->keyspace);
    node->floor = smaller(node->floor, node->used);
    s->bytes_peak = larger(s->bytes_peak, node->used);
    s->reclaimer.peak = larger(s->reclaimer.peak, node->used);
    return node->used;
}

/* Passes the eviction settings to the keyspaces. Under LRU and LFU, followers report their reads, because the leader
 * chooses the keys. The metadata shard never evicts. */
void kvs_eviction_configure(server *s)
{
    fc_eviction_options options = s->settings.eviction;
    bool ranks_by_use = options.policy == FC_ALLKEYS_LRU || options.policy == FC_VOLATILE_LRU ||
                        options.policy == FC_ALLKEYS_LFU || options.policy == FC_VOLATILE_LFU;
    /* Without its stored reply, a retry of ONCE would run the command again. */
    options.exempt_prefix = s->idempotency->key_prefix;
    FOR_SHARDS (s, sh) {
        options.reports_reads = ranks_by_use && !sh->is_leader;
        fc_keyspace_set_eviction(sh->keyspace, sh->is_metadata ? &(fc_eviction_options){0} : &options);
    }
}

void kvs_eviction_reset(server *s)
{
    kvs_memory_update_limit(s);
    s->eviction = (node_eviction){.floor = UINT64_MAX}; /* The measurement below lowers the floor to the current use. */
    FOR_SHARDS (s, sh)
        sh->eviction.exhausted = false;
    kvs_measure_memory(s);
    kvs_eviction_configure(s);
    kvs_reclaim_soon(s);
}

/* --- admission ---------------------------------------------------------------------------------------------------- */

/* Estimates the memory that a batch, which may be NULL, will add. */
static uint64_t growth_of(const batch *b)
{
    if (!b || !(b->grows || b->needs_trial))
        return 0;
    return batch_bytes(b) + (uint64_t)COMMAND_OVERHEAD * b->count;
}

/* Estimates the memory that this node's pending writes will add. */
static uint64_t pending_growth(const server *s)
{
    uint64_t total = 0;
    FOR_SHARDS (s, sh) {
        total += growth_of(sh->open_batch);
        for (const batch *b = sh->queued; b; b = b->next)
            total += growth_of(b);
        for (const batch *b = sh->proposed; b; b = b->next)
            total += growth_of(b);
    }
    return total;
}

static bool can_evict(const shard *sh)
{
    return !sh->eviction.exhausted && fc_keyspace_evictable_keys(sh->keyspace) > 0;
}

bool kvs_can_evict(const server *s)
{
    FOR_SHARDS (s, sh)
        if (can_evict(sh))
            return true;
    return false;
}

/* Returns the memory use up to which writes are admitted while keys can be evicted. Far below the limit, they may fill
 * the free memory. Near the limit, they may add only `margin` to the current use: victims are chosen before pending
 * writes are applied, so many such writes would hide better candidates from the eviction policy. */
static uint64_t ceiling_of(const server *s, uint64_t used)
{
    uint64_t limit = limit_of(s);
    uint64_t margin = kvs_eviction_margin(s);
    uint64_t safely_below_limit = limit - smaller(limit, margin);
    /* After the limit has been lowered, writes continue while eviction gradually brings memory use down to it. */
    uint64_t tolerated = larger(limit, s->eviction.floor);
    return larger(safely_below_limit, smaller(used, tolerated) + margin);
}

/* Measures memory use and decides about a write. If it fits, the credit lets the following writes skip this check. If
 * not, it waits for as long as pending writes or this node's evictions may change the outcome. */
static memory_verdict admit_with_eviction(server *s)
{
    uint64_t used = kvs_measure_memory(s);
    uint64_t pending = pending_growth(s);
    bool can_evict_some = kvs_can_evict(s);
    uint64_t ceiling = can_evict_some ? ceiling_of(s, used) : limit_of(s);
    if (used + pending <= ceiling) {
        s->eviction.credit = smaller(ceiling - used - pending, CREDIT_MAX);
        return MEMORY_AVAILABLE;
    }
    s->eviction.credit = 0;
    kvs_reclaim_soon(s);
    if (pending > 0)
        return MEMORY_WAIT;
    FOR_SHARDS (s, sh)
        if (shard_can_propose(sh) && can_evict(sh))
            return MEMORY_WAIT;
    /* Do not wait for other leaders to evict, because their limits may be higher than this node's. */
    return can_evict_some ? MEMORY_AVAILABLE : MEMORY_FULL;
}

/* Decides whether a write fits in memory when no keys may be evicted. Adding up several shards is too slow for every
 * write, so they are measured only if memory was full last time. A write that this lets through by mistake still fails
 * when it is applied, because of the memory limits in its log entry. */
static memory_verdict admit_without_eviction(server *s)
{
    uint64_t limit = limit_of(s);
    bool is_exact = s->settings.memory_bytes && s->shards_end == 1; /* As in Redis, maxmemory is checked each time. */
    bool measures = is_exact || s->eviction.used > limit;
    return measures && kvs_measure_memory(s) > limit ? MEMORY_FULL : MEMORY_AVAILABLE;
}

/* Decides whether a write fits in memory. With an eviction policy, memory is measured only once earlier writes have
 * used up the credit. */
static memory_verdict find_room(server *s, const fc_slice *args, uint32_t argc)
{
    if (FC_LIKELY(s->settings.eviction.policy == FC_NOEVICTION))
        return admit_without_eviction(s);
    uint64_t bytes = COMMAND_OVERHEAD;
    for (uint32_t i = 0; i < argc; i++)
        bytes += args[i].n;
    memory_verdict verdict = s->eviction.credit > 0 ? MEMORY_AVAILABLE : admit_with_eviction(s);
    s->eviction.credit -= smaller(bytes, s->eviction.credit);
    return verdict;
}

/* Decides about a request whose command may add data. While memory is full, it still admits those that need not add
 * any. */
memory_verdict kvs_admit_growth(server *s, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    memory_verdict verdict = find_room(s, args, argc);
    if (FC_LIKELY(verdict != MEMORY_FULL))
        return verdict;
    if (is_wrapper(command)) {
        /* ONCE stores a reply whatever it wraps, so it cannot be allowed without bound. */
        if (s->eviction.used > limit_of(s) + ONCE_SLACK)
            return MEMORY_FULL;
        args += WRAPPED_AT;
        argc -= WRAPPED_AT;
        command = kvs_command_find(args[0]);
    }
    /* A script may only read or delete, for example to release a lock. Each of its commands is checked when it runs. */
    if (command->flags & FC_COMMAND_SCRIPT)
        return MEMORY_AVAILABLE;
    return fc_command_grows(command, args, argc) ? MEMORY_FULL : MEMORY_AVAILABLE;
}

/* --- rounds of eviction ------------------------------------------------------------------------------------------- */

/* Returns the total effect of the shard's entries that are not applied yet, and forgets the others. */
static memory_change unapplied_change(shard *sh)
{
    shard_eviction *e = &sh->eviction;
    memory_change total = {0};
    uint32_t kept = 0;
    /* Only a leader evicts, so a node that can no longer propose forgets all records. */
    for (uint32_t i = 0; shard_can_propose(sh) && i < e->count; i++)
        if (e->changes[i].position > shard_visible_index(sh)) {
            total.added += e->changes[i].added;
            total.freed += e->changes[i].freed;
            e->changes[kept++] = e->changes[i];
        }
    e->count = kept;
    return total;
}

/* Makes room for another record by merging the two neighbours with the fewest bytes. A merged record counts as
 * unapplied until its last entry is applied, so the writes of its earlier entries count twice for a while. Merging the
 * smallest keeps that error, and the needless evictions that it causes, small. */
static void merge_smallest_changes(shard_eviction *e)
{
    memory_change *smallest = e->changes;
    uint64_t fewest = UINT64_MAX;
    for (memory_change *c = e->changes; c + 1 < e->changes + e->count; c++) {
        uint64_t bytes = c[0].added + c[0].freed + c[1].added + c[1].freed;
        if (bytes < fewest) {
            smallest = c;
            fewest = bytes;
        }
    }
    /* The later of the two records survives, because its position covers the entries of both. */
    smallest[1].added += smallest->added;
    smallest[1].freed += smallest->freed;
    e->count--;
    memmove(smallest, smallest + 1, (size_t)(e->changes + e->count - smallest) * sizeof *smallest);
}

/* Records the memory that a proposed batch is expected to add or free, so that it counts before it is applied. */
void kvs_eviction_on_proposed(shard *sh, const batch *b)
{
    shard_eviction *e = &sh->eviction;
    if (!b->entry.len || !(b->grows || b->evicted_bytes))
        return;
    unapplied_change(sh); /* It is called only to drop the records of the entries that have been applied. */
    if (e->count == FC_ARRAY_LEN(e->changes))
        merge_smallest_changes(e);
    e->changes[e->count++] = (memory_change){.position = b->position, .added = growth_of(b), .freed = b->evicted_bytes};
    kvs_reclaim_soon(sh->s); /* The estimate may prove too low. */
}

bool kvs_eviction_is_active(shard *sh)
{
    unapplied_change(sh); /* It is called only to drop the records of the entries that have been applied. */
    if (sh->eviction.count > 0)
        return true;
    return shard_can_propose(sh) && can_evict(sh) && sh->s->eviction.used > limit_of(sh->s);
}

bool kvs_eviction_is_behind(shard *sh)
{
    server *s = sh->s;
    return shard_can_propose(sh) && can_evict(sh) &&
           kvs_measure_memory(s) > larger(limit_of(s), s->eviction.floor) + kvs_eviction_margin(s);
}

/* Returns the bytes that the shard must free to make room for its unapplied writes and for `growth` more. It frees only
 * a share of the node's excess, in proportion to its size, because the leaders of the other shards see a similar excess
 * and free the rest. */
static uint64_t bytes_to_free(shard *sh, uint64_t growth)
{
    server *s = sh->s;
    memory_change unapplied = unapplied_change(sh);
    uint64_t used = kvs_measure_memory(s);
    uint64_t expected = used + unapplied.added + growth;
    uint64_t limit = limit_of(s);
    if (expected <= limit)
        return 0;
    double share = (double)fc_keyspace_bytes(sh->keyspace) / (double)larger(used, 1);
    uint64_t needed = (uint64_t)((double)(expected - limit) * share) + 1; /* The 1 rounds up. */
    if (needed <= unapplied.freed) /* The evictions that are already in the log are enough. */
        return 0;
    /* Free a little more than is needed, so that the next writes need no round of their own. */
    uint64_t extra = smaller(limit / 512, EXTRA_MAX);
    return needed - unapplied.freed + (uint64_t)((double)extra * share);
}

static bool add_victim(shard *sh, batch *b, const fc_victim *victim)
{
    char version[8];
    const fc_slice args[] = {{fc_evict_command.name, strlen(fc_evict_command.name)}, victim->key, {version, 8}};
    fc_put64(version, victim->version);
    return kvs_batch_begin_entry(sh->s, b) && kvs_args_pack(&b->entry, victim->db, args, FC_ARRAY_LEN(args));
}

/* Adds evictions of up to `wanted` bytes to `b`. It stops at `keys_max` keys, unless those free less than twice the
 * `growth` of the next batch: eviction must keep ahead of the writes. */
static void add_victims(shard *sh, batch *b, uint64_t wanted, uint64_t growth, uint32_t keys_max)
{
    for (uint32_t keys = 0; b->evicted_bytes < wanted && b->entry.len < ENTRY_TARGET_BYTES; keys++) {
        if (keys >= keys_max && b->evicted_bytes >= 2 * growth)
            return;
        fc_victim victim;
        if (!fc_keyspace_choose_victim(sh->keyspace, &victim) || !add_victim(sh, b, &victim))
            return;
        b->evicted_bytes += victim.bytes;
    }
}

/* Notes on a follower whether memory is over the limit while all eligible keys are exempt. Followers admit writes too,
 * so they must notice that as well. */
static void update_exhausted_on_follower(shard *sh)
{
    fc_keyspace_forget_victims(sh->keyspace);
    sh->eviction.exhausted = kvs_measure_memory(sh->s) > limit_of(sh->s) &&
                             fc_keyspace_evictable_keys(sh->keyspace) > 0 && !fc_keyspace_has_victim(sh->keyspace);
}

bool kvs_eviction_fill(shard *sh, batch *b, const batch *next, bool background)
{
    if (!shard_can_propose(sh) && background)
        update_exhausted_on_follower(sh);
    if (!shard_can_propose(sh) || sh->is_metadata)
        return false;
    if (!sh->log) /* No log entry advances the time of this keyspace, but reading the time does. */
        kvs_shard_read_time(sh);
    uint64_t growth = growth_of(next);
    uint64_t wanted_bytes = bytes_to_free(sh, growth);
    if (wanted_bytes > 0 && fc_keyspace_needs_sweep(sh->keyspace)) { /* Freeing expired keys may be enough. */
        fc_keyspace_sweep(sh->keyspace, sh->written_ms, FC_NS_PER_MS / 4);
        wanted_bytes = bytes_to_free(sh, growth);
    }
    bool is_first_round = unapplied_change(sh).freed == 0; /* No earlier evictions are still in the log. */
    if (wanted_bytes == 0 || (background && !is_first_round))
        return false;
    /* A key is not chosen twice while its eviction is in the log. Once none is, all keys are candidates again. */
    if (is_first_round)
        fc_keyspace_forget_victims(sh->keyspace);
    add_victims(sh, b, wanted_bytes, growth, background ? BACKGROUND_KEYS : FOREGROUND_KEYS);
    sh->eviction.exhausted = is_first_round && b->evicted_bytes == 0 && fc_keyspace_evictable_keys(sh->keyspace) > 0;
    b->write = next ? next->write : sh->s->settings.write;
    return b->evicted_bytes > 0;
}
