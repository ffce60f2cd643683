/* Chooses the keys to evict, and deletes them when the log says so.
 *
 * As in Redis, the policies are approximated by sampling. A cursor moves through each database's hash table, whose
 * order is unrelated to the keys' use, and the best candidates of each stretch form a pool. Unlike random samples, the
 * cursor examines every key once before it examines any key again. */
#include "access.h"
#include "fc/base/varint.h"

/* Keys examined per evicted key, for each unit of maxmemory-samples. The keys of a bucket are prefetched together, so
 * two cost about as much as one random sample. */
#define SAMPLE_FACTOR 2u
#define SAMPLES_MAX 64u
/* If fewer than one in this many keys has a TTL, such keys are found through their timers instead of the hash table. */
#define SPARSE_RATIO 32u
#define VISITS_MAX 32768u /* Maximum number of keys of one database that are visited to fill the pool. */
#define MARKS 3u          /* Number of non-zero values of entry.victim. */

static bool is_volatile(fc_eviction_policy policy) { return policy < FC_ALLKEYS_LRU; }

static uint64_t eligible_keys(const fc_keyspace *k, uint8_t db)
{
    fc_eviction_policy policy = k->access.options.policy;
    if (db == FC_SYSTEM_DB || policy == FC_NOEVICTION)
        return 0;
    return is_volatile(policy) ? k->tables[db]->wheel.count : k->tables[db]->keys;
}

uint64_t fc_keyspace_evictable_keys(const fc_keyspace *k)
{
    uint64_t keys = 0;
    FOR_DATABASES (k, db)
        keys += eligible_keys(k, db);
    return keys;
}

/* Returns whether the policy allows evicting the key, and its eviction is not already on its way through the log. */
static bool is_candidate(const fc_keyspace *k, const entry *e)
{
    if (e->victim == k->eviction.mark)
        return false;
    if (is_volatile(k->access.options.policy) && !(e->flags & EXPIRES))
        return false;
    fc_slice exempt = k->access.options.exempt_prefix;
    bool is_exempt = exempt.n > 0 && e->key_n >= exempt.n && memcmp(e->bytes, exempt.p, exempt.n) == 0;
    return !is_exempt;
}

/* Returns a number that is higher for keys that should be evicted sooner. */
static uint64_t score_of(fc_keyspace *k, const entry *e)
{
    switch (k->access.options.policy) {
    case FC_ALLKEYS_LRU:
    case FC_VOLATILE_LRU:
        return ks_idle_ticks(k, e);
    case FC_ALLKEYS_LFU:
    case FC_VOLATILE_LFU:
        /* The least frequently used key wins, and the idle time breaks ties. */
        return (uint64_t)(UINT8_MAX - ks_frequency(k, e)) << 32 | ks_idle_ticks(k, e);
    case FC_VOLATILE_TTL:
        return UINT64_MAX - entry_expires(e);
    default:
        return fc_hash_next(&k->access.rng);
    }
}

/* --- sampling ----------------------------------------------------------------------------------------------------- */

typedef struct sampler {
    fc_keyspace *k;
    uint8_t db;
    uint64_t wanted, found, visited;
} sampler;

/* Inserts a candidate in order of descending score. If the pool is full, the worst candidate drops out. */
static inline void add_to_pool(eviction_pool *pool, candidate c)
{
    uint32_t at = pool->count;
    if (pool->count < POOL_SIZE)
        pool->count++;
    /* Insertion sort. In a full pool, `at` starts past the end, and whatever would land there is dropped. */
    for (; at > 0 && pool->candidates[at - 1].score < c.score; at--)
        if (at < POOL_SIZE)
            pool->candidates[at] = pool->candidates[at - 1];
    if (at < POOL_SIZE)
        pool->candidates[at] = c;
}

/* Offers a key to the pool. Returns true once the database's sample is complete. */
static bool examine(sampler *s, const entry *e)
{
    if (is_candidate(s->k, e)) {
        candidate c = {.score = score_of(s->k, e), .hash = e->hash, .accessed = e->accessed, .db = s->db};
        add_to_pool(&s->k->eviction, c);
        s->found++;
    }
    s->visited++;
    return s->visited >= VISITS_MAX || s->found >= s->wanted;
}

static int examine_timer(fc_timer *timer, void *s) { return examine(s, entry_of_timer(timer)); }

/* Examines buckets from where the last sample ended, until the sample is complete or all buckets were visited. */
static void sample_table(sampler *s)
{
    const table *t = s->k->tables[s->db];
    uint64_t *cursor = &s->k->eviction.cursors[s->db];
    bool done = false;
    for (uint64_t buckets = 0; !done && buckets < t->buckets; buckets++)
        for (const bucket *b = table_bucket_at(t, *cursor, cursor); b != NULL; b = b->next) {
            for (uint32_t i = 0; i < b->used; i++)
                __builtin_prefetch(b->slot[i]);
            for (uint32_t i = 0; i < b->used; i++)
                done |= examine(s, b->slot[i]);
        }
}

/* Fills the pool from all databases, in proportion to their numbers of eligible keys. */
static void fill_pool(fc_keyspace *k)
{
    uint64_t samples = k->access.options.samples < SAMPLES_MAX ? k->access.options.samples : SAMPLES_MAX;
    uint64_t per_victim = SAMPLE_FACTOR * (samples ? samples : 1);
    uint64_t total = fc_keyspace_evictable_keys(k);
    uint64_t found = 0;
    FOR_DATABASES (k, db) {
        uint64_t eligible = eligible_keys(k, db);
        if (eligible == 0)
            continue;
        /* Round at random, so that small databases are neither spared nor emptied first. */
        uint64_t rounding = fc_hash_next(&k->access.rng) % total;
        /* The whole pool needs POOL_SIZE * per_victim samples, of which this database gets its share. */
        sampler s = {.k = k, .db = db, .wanted = (POOL_SIZE * per_victim * eligible + rounding) / total};
        /* If few of the keys are eligible (have a TTL), scanning the table would rarely find one, so sample their
         * timers. */
        if (s.wanted > 0 && eligible >= k->tables[db]->keys / SPARSE_RATIO) {
            sample_table(&s);
        } else if (s.wanted > 0) {
            s.wanted *= SPARSE_RATIO; /* Timers are ordered by deadline, so a fair sample needs more of them. */
            fc_wheel_each(&k->tables[db]->wheel, examine_timer, &s);
        }
        found += s.found;
    }
    /* A sample that was cut short by a small keyspace justifies fewer evictions. */
    uint64_t justified = found / per_victim + 1;
    if (k->eviction.count > justified)
        k->eviction.count = (uint32_t)justified;
}

/* Returns the best candidate that has not been used since it was examined, or NULL if there is none. */
static entry *next_victim(fc_keyspace *k, uint8_t *db)
{
    eviction_pool *pool = &k->eviction;
    bool has_refilled = false;
    /* The pool is refilled at most once, so that the search ends if no key is eligible. */
    while (pool->count > 0 || !has_refilled) {
        if (pool->count == 0) {
            fill_pool(k);
            has_refilled = true;
            continue;
        }
        candidate c = pool->candidates[0];
        pool->count--;
        memmove(pool->candidates, pool->candidates + 1, pool->count * sizeof c);
        entry *e = table_find_hash(k->tables[c.db], c.hash);
        *db = c.db;
        if (e != NULL && e->accessed == c.accessed && is_candidate(k, e))
            return e;
    }
    return NULL;
}

void fc_keyspace_forget_victims(fc_keyspace *k) { k->eviction.mark = k->eviction.mark % MARKS + 1; }

bool fc_keyspace_has_victim(fc_keyspace *k) { return !k->trial.on && next_victim(k, &(uint8_t){0}) != NULL; }

bool fc_keyspace_choose_victim(fc_keyspace *k, fc_victim *victim)
{
    /* During a trial, the keyspace holds uncommitted changes, so nothing may be chosen from it. */
    entry *e = k->trial.on ? NULL : next_victim(k, &victim->db);
    if (e == NULL)
        return false;
    /* The mark keeps the key from being chosen again while its eviction is on its way through the log. */
    e->victim = k->eviction.mark & MARKS;
    victim->key = entry_key(e);
    victim->version = e->version;
    victim->bytes = entry_footprint(e);
    return true;
}

/* --- deletion ----------------------------------------------------------------------------------------------------- */

/* Deletes the key args[1] if it still has the version in args[2]. Otherwise, it may be chosen as a victim again. */
static int evict(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    bool valid = argc == 3 && args[2].n == sizeof(uint64_t) && call->db != FC_SYSTEM_DB;
    entry *e = valid ? ks_find_at(k, args[1], call->now_ms) : NULL;
    if (e != NULL && e->version == fc_get64(args[2].p)) {
        ks_notify(k, FC_NOTIFY_EVICTED, "evicted", args[1]);
        ks_remove_entry(k, e);
        k->stats.evicted++;
    } else if (e != NULL) {
        e->victim = 0; /* The key has changed since it was chosen, so it is spared. */
    }
    ks_reply_ok(out);
    return 0;
}

const fc_command fc_evict_command = {.name = "evict", .arity = 3, .flags = FC_COMMAND_WRITES, .run = evict};
