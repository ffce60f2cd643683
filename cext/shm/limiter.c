#include "fc/shm/limiter.h"

#include "cas128.h"
#include "fc/shm/pidlock.h"
#include "fc/shm/region.h"

/* Stored in the header as the last step of initialization, to mark the shared memory as ready. */
#define MAGIC 0x3172696d696c6366ull
#define WAYS 8u
/* Marks an entry as a claim, that is, an unfinished insertion. The state's other bits hold the claim's serial
 * number. */
#define CLAIM (1ull << 63)
/* A new key's second hash bucket is considered only if its first has at most this many free entries. Preferring the
 * first bucket lets most lookups stop there, and switching before it is full makes it rare for both to fill up. */
#define SPARE 2u

struct fc_limiter_entry {
    fc_pair pair; /* The key's fingerprint (0 if the entry is empty) and its rate limit state. */
};

typedef struct head {
    uint64_t magic;
    uint32_t version;
    fc_pidlock lock;
    uint64_t keys;
    fc_hash_key key;
    char pad0[FC_CACHE_LINE - 40];
    uint64_t serial;
    char pad1[FC_CACHE_LINE - 8];
} head;

_Static_assert(sizeof(head) == 2 * FC_CACHE_LINE && sizeof(fc_limiter_entry) == 16,
               "the table must match the documented layout");

/* The two hash buckets that may hold a key's entry. If several processes insert the same key at once, the insertion at
 * the lowest index takes precedence. */
typedef struct bucket_pair {
    fc_limiter_entry *bucket[2];
} bucket_pair;

typedef enum outcome { DONE, RETRY, FULL } outcome;

static uint64_t buckets_for(uint64_t keys)
{
    uint64_t buckets = 2;
    while (buckets * WAYS < 2 * keys)
        buckets *= 2;
    return buckets;
}

uint64_t fc_limiter_size(uint64_t keys)
{
    if (keys == 0 || keys > FC_LIMITER_KEYS_MAX)
        return 0;
    return sizeof(head) + buckets_for(keys) * WAYS * sizeof(fc_limiter_entry);
}

int fc_limiter_open(fc_limiter *l, void *base, uint64_t size, uint64_t keys, const fc_hash_key *key,
                    fc_limiter_full full)
{
    head *h = base;
    uint64_t needed = fc_limiter_size(keys);
    if (needed == 0 || needed > size)
        return FC_LIMITER_ESIZE;
    if (__atomic_load_n(&h->magic, __ATOMIC_ACQUIRE) == 0) {
        if (fc_pidlock_acquire(&h->lock, FC_PIDLOCK_WAIT_NS) != 0)
            return FC_LIMITER_EBUSY;
        if (__atomic_load_n(&h->magic, __ATOMIC_RELAXED) == 0) {
            h->version = FC_LIMITER_VERSION;
            h->keys = keys;
            h->key = *key;
            __atomic_store_n(&h->magic, MAGIC, __ATOMIC_RELEASE);
        }
        fc_pidlock_release(&h->lock);
    }
    if (h->magic != MAGIC || h->version != FC_LIMITER_VERSION)
        return FC_LIMITER_EVERSION;
    if (buckets_for(h->keys) != buckets_for(keys))
        return FC_LIMITER_ESIZE;
    *l = (fc_limiter){.entries = (fc_limiter_entry *)(void *)(h + 1),
                      .serial = &h->serial,
                      .mask = buckets_for(keys) - 1,
                      .keys = keys,
                      .key = h->key,
                      .on_table_full = full};
    return 0;
}

static inline bucket_pair buckets_of(const fc_limiter *l, uint64_t fingerprint)
{
    uint64_t first = fingerprint & l->mask, second = fingerprint >> 32 & l->mask;
    if (second == first)
        second ^= 1;
    return (bucket_pair){{l->entries + first * WAYS, l->entries + second * WAYS}};
}

static inline fc_limiter_entry *entry_at(const bucket_pair *w, uint32_t i) { return &w->bucket[i / WAYS][i % WAYS]; }

static inline uint64_t fingerprint_of(const fc_limiter_entry *e)
{
    return __atomic_load_n(&e->pair.first, __ATOMIC_SEQ_CST);
}

static inline uint64_t state_of(const fc_limiter_entry *e)
{
    return __atomic_load_n(&e->pair.second, __ATOMIC_SEQ_CST);
}

static inline bool swap_state(fc_limiter_entry *e, uint64_t old, uint64_t new)
{
    return __atomic_compare_exchange_n(&e->pair.second, &old, new, false, __ATOMIC_ACQ_REL, __ATOMIC_RELAXED);
}

static inline bool clear_entry(fc_limiter_entry *e, uint64_t fingerprint, uint64_t state)
{
    return fc_pair_cas(&e->pair, (fc_pair){fingerprint, state}, (fc_pair){0, 0});
}

static inline fc_limiter_entry *find_in(fc_limiter_entry *bucket, uint64_t fingerprint, uint64_t *state, bool claims)
{
    for (uint32_t i = 0; i < WAYS; i++) {
        if (__atomic_load_n(&bucket[i].pair.first, __ATOMIC_RELAXED) != fingerprint)
            continue;
        /* Read the state first, then confirm that the entry still belongs to this key (invariant 3 in limiter.h). */
        *state = __atomic_load_n(&bucket[i].pair.second, __ATOMIC_ACQUIRE);
        if (__atomic_load_n(&bucket[i].pair.first, __ATOMIC_ACQUIRE) == fingerprint && (claims || !(*state & CLAIM)))
            return &bucket[i];
    }
    return NULL;
}

/* Return the key's entry or NULL. If `claims` is set, an entry that is still being inserted also matches. */
static inline fc_limiter_entry *find(const bucket_pair *w, uint64_t fingerprint, uint64_t *state, bool claims)
{
    fc_limiter_entry *e = find_in(w->bucket[0], fingerprint, state, claims);
    return FC_LIKELY(e != NULL) ? e : find_in(w->bucket[1], fingerprint, state, claims);
}

/* Finish inserting a key: turn the reserved entry `claimed` into a live one with `state`, unless a live entry or an
 * earlier reservation has the same key. Returns false if the caller must retry. */
static bool resolve_claim(const bucket_pair *w, uint64_t fingerprint, fc_limiter_entry *claimed, uint64_t claim,
                          uint64_t state)
{
    bool before = true; /* True while the scan has not reached `claimed`. */
    for (uint32_t i = 0; i < 2 * WAYS; i++) {
        fc_limiter_entry *e = entry_at(w, i);
        if (e == claimed) {
            before = false;
            continue;
        }
        if (fingerprint_of(e) != fingerprint)
            continue;
        uint64_t other = state_of(e);
        if (fingerprint_of(e) != fingerprint)
            continue;
        if (!(other & CLAIM) || before) {
            clear_entry(claimed, fingerprint, claim);
            return false;
        }
        if (!clear_entry(e, fingerprint, other))
            return false;
    }
    return swap_state(claimed, claim, state);
}

/* Return whether an entry with this fingerprint and state is empty, expired or left by an abandoned insertion. */
static inline bool is_free(const fc_limiter *l, uint64_t fingerprint, uint64_t state, uint64_t now_ns)
{
    if (fingerprint == 0)
        return true;
    if (state & CLAIM)
        return __atomic_load_n(l->serial, __ATOMIC_RELAXED) - (state & ~CLAIM) > FC_LIMITER_CLAIM_AGE;
    return state < now_ns;
}

/* Count a bucket's free entries. Stores the first one in `*first` and its observed contents in `*held`. */
static uint32_t count_free(const fc_limiter *l, fc_limiter_entry *bucket, uint64_t now_ns, fc_limiter_entry **first,
                           fc_pair *held)
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < WAYS; i++) {
        fc_pair pair = {.second = state_of(&bucket[i])};
        pair.first = fingerprint_of(&bucket[i]);
        if (is_free(l, pair.first, pair.second, now_ns) && n++ == 0) {
            *first = &bucket[i];
            *held = pair;
        }
    }
    return n;
}

static outcome insert(fc_limiter *l, const bucket_pair *w, uint64_t fingerprint, uint64_t now_ns, uint64_t state)
{
    fc_limiter_entry *e[2];
    fc_pair held[2];
    uint32_t chosen = 0, first = count_free(l, w->bucket[0], now_ns, &e[0], &held[0]);
    if (first <= SPARE) {
        uint32_t second = count_free(l, w->bucket[1], now_ns, &e[1], &held[1]);
        if (first == 0 && second == 0)
            return FULL;
        chosen = second > first;
    }
    uint64_t claim = CLAIM | (__atomic_fetch_add(l->serial, 1, __ATOMIC_RELAXED) & ~CLAIM);
    if (!fc_pair_cas(&e[chosen]->pair, held[chosen], (fc_pair){fingerprint, claim}))
        return RETRY;
    if (held[chosen].first != 0)
        __atomic_fetch_add(&l->reclaimed, 1, __ATOMIC_RELAXED);
    return resolve_claim(w, fingerprint, e[chosen], claim, state) ? DONE : RETRY;
}

/* Finish inserting a key on behalf of a process that died or is slow.
 *
 * The entry's state, normally a timestamp, is set to the insertion's serial number. This small number means a time long
 * ago, so the key starts with its full quota. Unlike a constant, it is unique, so a delayed compare-and-swap that was
 * meant for an earlier entry cannot succeed (the ABA problem). */
static void help_resolve(const bucket_pair *w, uint64_t fingerprint, fc_limiter_entry *e, uint64_t claim)
{
    resolve_claim(w, fingerprint, e, claim, claim & ~CLAIM);
}

/* Return the nanoseconds until the first entry in the key's buckets expires. */
static uint64_t time_until_free(const bucket_pair *w, uint64_t now_ns)
{
    uint64_t first = UINT64_MAX;
    for (uint32_t i = 0; i < 2 * WAYS; i++) {
        uint64_t state = state_of(entry_at(w, i));
        if (!(state & CLAIM) && state < first)
            first = state;
    }
    return first != UINT64_MAX && first >= now_ns ? first - now_ns + 1 : 1;
}

static void apply_full_policy(fc_limiter *l, const bucket_pair *w, uint64_t now_ns, fc_gcra_result *result)
{
    __atomic_fetch_add(&l->full, 1, __ATOMIC_RELAXED);
    if (l->on_table_full == FC_LIMITER_FULL_CLOSED) {
        result->allowed = false;
        result->remaining = 0;
        result->retry_ns = result->reset_ns = time_until_free(w, now_ns);
    }
}

/* Evaluate and charge a request. Returns false, without charging it, if the key is new and its buckets are full. */
static inline bool try_hit(fc_limiter *l, const fc_gcra *quota, uint64_t fingerprint, uint64_t now_ns, uint64_t cost,
                           fc_gcra_result *result)
{
    bucket_pair w = buckets_of(l, fingerprint);
    for (;;) {
        uint64_t state;
        fc_limiter_entry *e = find(&w, fingerprint, &state, true);
        if (FC_UNLIKELY(e && state & CLAIM)) {
            help_resolve(&w, fingerprint, e, state);
            continue;
        }
        if (!e)
            state = 0;
        uint64_t new = fc_gcra_decide(quota, state, now_ns, cost, result);
        if (new == state)
            return true;
        if (FC_LIKELY(e != NULL)) {
            if (FC_LIKELY(swap_state(e, state, new)))
                return true;
            continue;
        }
        outcome status = insert(l, &w, fingerprint, now_ns, new);
        if (status != RETRY)
            return status == DONE;
    }
}

bool fc_limiter_hit(fc_limiter *l, const fc_gcra *quota, uint64_t fingerprint, uint64_t now_ns, uint64_t cost,
                    fc_gcra_result *result)
{
    if (FC_LIKELY(try_hit(l, quota, fingerprint, now_ns, cost, result)))
        return true;
    bucket_pair w = buckets_of(l, fingerprint);
    apply_full_policy(l, &w, now_ns, result);
    return false;
}

void fc_limiter_peek(const fc_limiter *l, const fc_gcra *quota, uint64_t fingerprint, uint64_t now_ns, uint64_t cost,
                     fc_gcra_result *result)
{
    bucket_pair w = buckets_of(l, fingerprint);
    uint64_t state;
    const fc_limiter_entry *e = find(&w, fingerprint, &state, false);
    fc_gcra_peek(quota, e ? state : 0, now_ns, cost, result);
}

void fc_limiter_refund(const fc_limiter *l, const fc_gcra *quota, uint64_t fingerprint, uint64_t cost)
{
    bucket_pair w = buckets_of(l, fingerprint);
    uint64_t state, charge = fc_gcra_charge(quota, cost);
    fc_limiter_entry *e;
    do {
        e = find(&w, fingerprint, &state, false);
    } while (e && state > charge && !swap_state(e, state, state - charge));
}

/* Return the sliding window that counts a key of a GCRA limit in the overflow table. It admits `burst` units in the
 * time that the bucket needs to refill them, which never exceeds the bound of GCRA. */
static fc_window overflow_window(const fc_gcra *quota)
{
    return (fc_window){.limit = quota->burst, .period_ns = quota->span, .monotonic = true, .admit_when_full = true};
}

void fc_limiter_limit_hit(fc_limiter_limit *limit, uint64_t now_ns)
{
    uint64_t key = limit->fingerprint;
    if (limit->windows) {
        limit->full = !fc_windows_hit(limit->windows, limit->window, key, now_ns, limit->cost, &limit->result);
    } else if (!limit->overflow) {
        limit->full = !fc_limiter_hit(limit->limiter, limit->quota, key, now_ns, limit->cost, &limit->result);
    } else {
        fc_window window = overflow_window(limit->quota);
        limit->overflowed = !try_hit(limit->limiter, limit->quota, key, now_ns, limit->cost, &limit->result);
        limit->full =
            limit->overflowed && !fc_windows_hit(limit->overflow, &window, key, now_ns, limit->cost, &limit->result);
    }
}

void fc_limiter_limit_peek(fc_limiter_limit *limit, uint64_t now_ns)
{
    if (limit->windows) {
        fc_windows_peek(limit->windows, limit->window, limit->fingerprint, now_ns, limit->cost, &limit->result);
        return;
    }
    fc_limiter_peek(limit->limiter, limit->quota, limit->fingerprint, now_ns, limit->cost, &limit->result);
    if (limit->overflow && limit->result.reset_ns == 0) { /* The key has no token bucket. */
        fc_window window = overflow_window(limit->quota);
        fc_windows_peek(limit->overflow, &window, limit->fingerprint, now_ns, limit->cost, &limit->result);
    }
}

void fc_limiter_limit_refund(const fc_limiter_limit *limit, uint64_t charged_ns)
{
    if (limit->windows) {
        fc_windows_refund(limit->windows, limit->window, limit->fingerprint, charged_ns, limit->cost);
    } else if (limit->overflowed) {
        fc_window window = overflow_window(limit->quota);
        fc_windows_refund(limit->overflow, &window, limit->fingerprint, charged_ns, limit->cost);
    } else {
        fc_limiter_refund(limit->limiter, limit->quota, limit->fingerprint, limit->cost);
    }
}

bool fc_limiter_hit_all(fc_limiter_limit *limits, uint32_t n, uint64_t now_ns)
{
    bool allowed = true;
    for (uint32_t i = 0; n > 1 && i < n; i++) {
        fc_limiter_limit_peek(&limits[i], now_ns);
        limits[i].full = false;
        allowed = allowed && limits[i].result.allowed;
    }
    for (uint32_t i = 0; allowed && i < n; i++) {
        fc_limiter_limit_hit(&limits[i], now_ns);
        allowed = limits[i].result.allowed;
        for (uint32_t k = 0; !allowed && k < i; k++) {
            if (!limits[k].full)
                fc_limiter_limit_refund(&limits[k], now_ns);
            fc_limiter_limit_peek(&limits[k], now_ns);
        }
    }
    return allowed;
}

bool fc_limiter_reset(const fc_limiter *l, uint64_t fingerprint, uint64_t now_ns)
{
    bucket_pair w = buckets_of(l, fingerprint);
    for (;;) {
        uint64_t state;
        fc_limiter_entry *e = find(&w, fingerprint, &state, false);
        if (!e)
            return false;
        if (clear_entry(e, fingerprint, state))
            return state > now_ns;
    }
}

bool fc_limiter_update(fc_limiter *l, uint64_t fingerprint, uint64_t now_ns, uint64_t (*next)(uint64_t word, void *ctx),
                       void *ctx)
{
    bucket_pair w = buckets_of(l, fingerprint);
    for (;;) {
        uint64_t word;
        fc_limiter_entry *e = find(&w, fingerprint, &word, true);
        if (e && word & CLAIM) {
            help_resolve(&w, fingerprint, e, word);
            continue;
        }
        uint64_t new = next(e ? word : 0, ctx);
        if (new == (e ? word : 0) || (e && swap_state(e, word, new)))
            return true;
        if (e)
            continue;
        outcome status = insert(l, &w, fingerprint, now_ns, new);
        if (status == DONE)
            return true;
        if (status == FULL) {
            __atomic_fetch_add(&l->full, 1, __ATOMIC_RELAXED);
            return false;
        }
    }
}

void fc_limiter_count(const fc_limiter *l, uint64_t now_ns, fc_limiter_counts *counts)
{
    *counts = (fc_limiter_counts){.entries = (l->mask + 1) * WAYS};
    for (uint64_t i = 0; i < counts->entries; i++) {
        uint64_t state = state_of(&l->entries[i]), fingerprint = fingerprint_of(&l->entries[i]);
        if (fingerprint != 0 && state & CLAIM)
            counts->claims++;
        else if (fingerprint != 0 && state > now_ns)
            counts->live++;
    }
}
