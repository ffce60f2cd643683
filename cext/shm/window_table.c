#include "window_table.h"

#include <errno.h>
#include <pthread.h>
#include <string.h>
#include <time.h>

#include "fc/shm/limiter.h"
#include "fc/shm/pidlock.h"

#define MAGIC 0x31776f646e697766ull
#define HEAD_BYTES 1024u
#define UNDO_MAX 4u /* The most objects that one step changes. */
/* Expired keys are not searched for until this many records have been used. */
#define SWEEP_FROM 1024u
/* The number of keys that are sampled before a new key is rejected, and before a request is merged for lack of space.
 */
#define KEY_SAMPLES 256u
#define ENTRY_SAMPLES 8u
/* The number of keys that are sampled before one is evicted. With more samples, a flood would find a given key sooner.
 */
#define EVICTION_SAMPLES 16u

/* Records are handed out in order, so that only the pages in use are committed. */
typedef struct pools {
    uint32_t keys_used, free_key, entries_used, free_entry;
    uint32_t spare_used; /* The number of entries that are not the first in their list. */
} pools;

typedef struct undo_record {
    uint64_t offset, size;
    char bytes[sizeof(window_key)];
} undo_record;

typedef struct fc_window_head {
    uint64_t magic;
    uint32_t version;
    fc_pidlock open_lock;
    uint32_t capacity, spare;
    fc_hash_key key;
    pthread_mutex_t mutex;
    bool stalled;    /* A process has timed out waiting for the mutex's current owner. */
    uint32_t sample; /* The position of the last sampled key, as a fraction of 2^32. */
    uint64_t latest_ns;
    pools pools;
    uint32_t undo_len;
    undo_record undo[UNDO_MAX];
} head;

_Static_assert(sizeof(head) <= HEAD_BYTES && sizeof(window_key) == 64 && sizeof(window_entry) == 24,
               "the table must match the documented layout");

static uint64_t index_bytes(uint64_t keys) { return (keys * sizeof(uint32_t) + 63) & ~63ull; }

uint64_t fc_windows_size(uint64_t keys, uint64_t spare)
{
    if (keys == 0 || keys > FC_LIMITER_KEYS_MAX || spare > FC_LIMITER_KEYS_MAX)
        return 0;
    return HEAD_BYTES + index_bytes(keys) + (keys + 1) * sizeof(window_key) + (keys + spare + 1) * sizeof(window_entry);
}

static void initialize(head *h, uint64_t keys, uint64_t spare, const fc_hash_key *key)
{
    pthread_mutexattr_t attributes;
    pthread_mutexattr_init(&attributes);
    pthread_mutexattr_setpshared(&attributes, PTHREAD_PROCESS_SHARED);
    pthread_mutexattr_setrobust(&attributes, PTHREAD_MUTEX_ROBUST);
    int error = pthread_mutex_init(&h->mutex, &attributes);
    pthread_mutexattr_destroy(&attributes);
    h->version = FC_WINDOW_VERSION;
    h->capacity = (uint32_t)keys;
    h->spare = (uint32_t)spare;
    h->key = *key;
    if (error == 0)
        __atomic_store_n(&h->magic, MAGIC, __ATOMIC_RELEASE);
}

int fc_windows_open(fc_windows *t, void *base, uint64_t keys, uint64_t spare, const fc_hash_key *key)
{
    head *h = base;
    if (fc_windows_size(keys, spare) == 0)
        return FC_LIMITER_ESIZE;
    if (__atomic_load_n(&h->magic, __ATOMIC_ACQUIRE) == 0) {
        if (fc_pidlock_acquire(&h->open_lock, FC_PIDLOCK_WAIT_NS) != 0)
            return FC_LIMITER_EBUSY;
        if (__atomic_load_n(&h->magic, __ATOMIC_RELAXED) == 0)
            initialize(h, keys, spare, key);
        fc_pidlock_release(&h->open_lock);
    }
    if (h->magic != MAGIC || h->version != FC_WINDOW_VERSION)
        return FC_LIMITER_EVERSION;
    if (h->capacity != keys || h->spare != spare)
        return FC_LIMITER_ESIZE;
    char *index = (char *)base + HEAD_BYTES;
    window_key *records = (window_key *)(void *)(index + index_bytes(keys));
    *t = (fc_windows){.head = h,
                      .index = (uint32_t *)(void *)index,
                      .keys = records,
                      .entries = (window_entry *)(void *)(records + keys + 1),
                      .capacity = h->capacity,
                      .spare = h->spare,
                      .key = h->key};
    return 0;
}

/* --- the mutex and the undo log ----------------------------------------------------------------------------------- */

/* A killed process has executed a prefix of its instructions, so it is enough to keep the compiler from reordering. */
static inline void set_undo_len(head *h, uint32_t len)
{
    __atomic_signal_fence(__ATOMIC_SEQ_CST);
    __atomic_store_n(&h->undo_len, len, __ATOMIC_RELAXED);
    __atomic_signal_fence(__ATOMIC_SEQ_CST);
}

/* Record the contents of an object that is about to change. */
static inline void save(head *h, const void *object, size_t size)
{
    undo_record *record = &h->undo[h->undo_len];
    record->offset = (uint64_t)((const char *)object - (const char *)h);
    record->size = size;
    memcpy(record->bytes, object, size);
    set_undo_len(h, h->undo_len + 1);
}

static inline void commit(head *h) { set_undo_len(h, 0); }

static void roll_back(head *h)
{
    for (uint32_t i = h->undo_len; i-- > 0;)
        memcpy((char *)h + h->undo[i].offset, h->undo[i].bytes, h->undo[i].size);
    commit(h);
}

bool window_lock(fc_windows *t, bool monotonic, uint64_t *now_ns)
{
    head *h = t->head;
    int error = pthread_mutex_trylock(&h->mutex);
    if (error == EBUSY && !__atomic_load_n(&h->stalled, __ATOMIC_RELAXED)) {
        struct timespec deadline;
        clock_gettime(CLOCK_REALTIME, &deadline);
        deadline.tv_sec++;
        error = pthread_mutex_timedlock(&h->mutex, &deadline);
        if (error == ETIMEDOUT)
            __atomic_store_n(&h->stalled, true, __ATOMIC_RELAXED);
    }
    if (error == EOWNERDEAD) {
        roll_back(h);
        error = pthread_mutex_consistent(&h->mutex);
    }
    if (error)
        return false;
    __atomic_store_n(&h->stalled, false, __ATOMIC_RELAXED);
    if (monotonic)
        *now_ns = h->latest_ns = *now_ns > h->latest_ns ? *now_ns : h->latest_ns;
    return true;
}

void window_unlock(fc_windows *t) { pthread_mutex_unlock(&t->head->mutex); }

/* --- removal ------------------------------------------------------------------------------------------------------ */

static uint32_t *chain_of(const fc_windows *t, uint64_t fingerprint)
{
    return &t->index[(fingerprint >> 32) * t->capacity >> 32];
}

/* Free the key's oldest entry. If `keep_units` is set, its units move to the newest entry. */
static void free_oldest(fc_windows *t, window_key *k, bool keep_units)
{
    head *h = t->head;
    uint32_t number = k->first;
    window_entry *e = &t->entries[number];
    save(h, &h->pools, sizeof h->pools);
    save(h, k, sizeof *k);
    save(h, &e->next, sizeof e->next);
    if (keep_units)
        k->units += e->units;
    else
        k->used -= e->units;
    k->first = e->next;
    h->pools.spare_used -= --k->count > 0;
    e->next = h->pools.free_entry;
    h->pools.free_entry = number;
    commit(h);
}

void window_trim(fc_windows *t, window_key *k, uint64_t now_ns)
{
    while (k->first && t->entries[k->first].expiry < now_ns)
        free_oldest(t, k, false);
    if (k->expiry < now_ns && k->units)
        window_subtract(t, k, &k->units, k->units);
}

void window_collapse(fc_windows *t, window_key *k, uint64_t expiry)
{
    while (k->first)
        free_oldest(t, k, true);
    save(t->head, k, sizeof *k);
    k->expiry = k->opened = expiry;
    commit(t->head);
}

void window_subtract(fc_windows *t, window_key *k, uint64_t *units, uint64_t cost)
{
    cost = cost < *units ? cost : *units;
    save(t->head, units, sizeof *units);
    save(t->head, &k->used, sizeof k->used);
    *units -= cost;
    k->used -= cost;
    commit(t->head);
}

static void free_key(fc_windows *t, uint32_t number)
{
    head *h = t->head;
    window_key *k = &t->keys[number];
    while (k->first) /* Refunds can leave entries without units. */
        free_oldest(t, k, false);
    uint32_t *link = chain_of(t, k->fingerprint);
    while (*link != number)
        link = &t->keys[*link].next;
    save(h, &h->pools, sizeof h->pools);
    save(h, k, sizeof *k);
    save(h, link, sizeof *link);
    *link = k->next;
    *k = (window_key){.next = h->pools.free_key};
    h->pools.free_key = number;
    commit(h);
}

/* Trim one key other than `except`, and free it if it has no units. Steps of the golden ratio spread the samples
 * evenly, so that a run of long-lived keys cannot hide the expired ones. Returns the sampled record. */
static window_key *sweep(fc_windows *t, const window_key *except, uint64_t now_ns)
{
    head *h = t->head;
    h->sample += 0x9E3779B9u;
    uint32_t number = 1 + (uint32_t)((uint64_t)h->sample * h->pools.keys_used >> 32);
    window_key *k = &t->keys[number];
    if (k == except || k->fingerprint == 0)
        return k;
    window_trim(t, k, now_ns);
    if (k->used == 0) {
        free_key(t, number);
        t->reclaimed++;
    }
    return k;
}

/* Return whether to evict `a` rather than `b`. Keys with fewer requests go first, so a flood can reset a key's count
 * only if it sends as many requests for nearly every key in the table. Among equals, the key that expires first goes.
 */
static bool evicts_before(const window_key *a, const window_key *b)
{
    uint64_t requests_a = a->used / a->eviction_cost, requests_b = b->used / b->eviction_cost;
    return requests_a != requests_b ? requests_a < requests_b : a->expiry < b->expiry;
}

/* Free a record of a full table, by removing an expired key or else by evicting one. Returns whether that succeeded. */
static bool free_any_key(fc_windows *t, uint64_t now_ns)
{
    window_key *victim = NULL;
    for (uint32_t i = 0; i < (victim ? EVICTION_SAMPLES : KEY_SAMPLES); i++) {
        window_key *k = sweep(t, NULL, now_ns);
        if (t->head->pools.free_key)
            return true;
        if (k->eviction_cost && (!victim || evicts_before(k, victim)))
            victim = k;
    }
    if (!victim)
        return false;
    free_key(t, (uint32_t)(victim - t->keys));
    __atomic_fetch_add(&t->full, 1, __ATOMIC_RELAXED);
    return true;
}

/* A single store needs no undo record. */
void window_allow_eviction(window_key *k, uint64_t cost)
{
    k->eviction_cost = cost < UINT32_MAX ? (uint32_t)cost : UINT32_MAX;
}

/* --- insertion ---------------------------------------------------------------------------------------------------- */

window_key *window_find(const fc_windows *t, uint64_t fingerprint)
{
    for (uint32_t number = *chain_of(t, fingerprint); number; number = t->keys[number].next)
        if (t->keys[number].fingerprint == fingerprint)
            return &t->keys[number];
    return NULL;
}

window_key *window_insert(fc_windows *t, uint64_t fingerprint, uint64_t now_ns)
{
    head *h = t->head;
    pools *p = &h->pools;
    /* With two samples per insertion, about half of the records in use belong to live keys. */
    for (uint32_t i = 0; i < 2 && p->keys_used >= SWEEP_FROM; i++)
        sweep(t, NULL, now_ns);
    if (!p->free_key && p->keys_used == t->capacity && !free_any_key(t, now_ns))
        return NULL;
    uint32_t *chain = chain_of(t, fingerprint);
    save(h, p, sizeof *p);
    uint32_t number = p->free_key ? p->free_key : ++p->keys_used;
    window_key *k = &t->keys[number];
    save(h, k, sizeof *k);
    save(h, chain, sizeof *chain);
    p->free_key = k->next;
    *k = (window_key){.fingerprint = fingerprint, .next = *chain};
    *chain = number;
    commit(h);
    return k;
}

static bool can_extend(fc_windows *t, const window_key *k, uint64_t now_ns)
{
    for (uint32_t i = 0; k->first && t->head->pools.spare_used == t->spare; i++) {
        if (i == ENTRY_SAMPLES)
            return false;
        sweep(t, k, now_ns);
    }
    return true;
}

/* Copy the key's newest entry to the end of its list. The caller has saved the key, and commits. */
static void extend(fc_windows *t, window_key *k)
{
    head *h = t->head;
    pools *p = &h->pools;
    save(h, p, sizeof *p);
    uint32_t number = p->free_entry ? p->free_entry : ++p->entries_used;
    window_entry *e = &t->entries[number];
    uint32_t *link = k->first ? &t->entries[k->last].next : &k->first;
    save(h, &e->next, sizeof e->next);
    save(h, link, sizeof *link);
    p->free_entry = e->next;
    p->spare_used += k->count++ > 0;
    *e = (window_entry){.expiry = k->expiry, .units = k->units};
    *link = k->last = number;
}

void window_append(fc_windows *t, window_key *k, uint64_t now_ns, window_entry added, bool merge, bool charged)
{
    if ((k->used || k->first) && added.expiry < k->expiry)
        added.expiry = k->expiry;
    merge = k->units && (merge || added.expiry == k->expiry || !can_extend(t, k, now_ns));
    save(t->head, k, sizeof *k);
    if (!merge) {
        if (k->units)
            extend(t, k);
        k->units = 0;
        k->opened = added.expiry;
    }
    k->expiry = added.expiry;
    k->units += added.units;
    k->used += added.units;
    k->charged = charged;
    commit(t->head);
}

uint64_t fc_windows_count(const fc_windows *t, uint64_t now_ns)
{
    uint64_t live = 0;
    for (uint32_t number = t->head->pools.keys_used; number > 0; number--)
        live += t->keys[number].used && t->keys[number].expiry >= now_ns;
    return live;
}
