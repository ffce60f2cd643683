#include "table.h"
#include "fc/base/event.h"

#include <stdlib.h>
#include <sys/mman.h>

#include "internal.h"

#define LOAD_MIN 1u
/* Bucket arrays of at least this many bytes are allocated with mmap, which zeroes pages on demand. */
#define MAP_MIN (1u << 18)

/* --- segments ----------------------------------------------------------------------------------------------------- */

/* Allocates segment i of the bucket array, which has 2^i empty buckets. */
static bucket *alloc_segment(uint32_t i)
{
    size_t bytes = sizeof(bucket) << i;
    void *p;
    if (bytes >= MAP_MIN) {
        p = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
        if (p == MAP_FAILED)
            fc_out_of_memory(bytes);
        madvise(p, bytes, MADV_HUGEPAGE); /* Huge pages avoid a TLB miss on each lookup. */
        return p;
    }
    p = aligned_alloc(sizeof(bucket), bytes);
    if (p == NULL)
        fc_out_of_memory(bytes);
    return memset(p, 0, bytes);
}

/* Frees segment `i`, which has 2^i buckets. A large segment was allocated with mmap. */
static void free_segment(bucket *p, uint32_t i)
{
    size_t bytes = sizeof(bucket) << i;
    if (bytes >= MAP_MIN)
        munmap(p, bytes);
    else
        free(p);
}

/* --- buckets ------------------------------------------------------------------------------------------------------ */

static inline uint32_t segment_of(uint64_t i) { return 63u - (uint32_t)__builtin_clzll(i + 1); }

static inline bucket *bucket_at(const table *t, uint64_t i)
{
    uint32_t s = segment_of(i);
    return t->segment[s] + (i + 1 - (UINT64_C(1) << s));
}

/* Returns the highest power of two that does not exceed `n`, which must not be 0. */
static inline uint64_t floor_power_of_two(uint64_t n) { return UINT64_C(1) << (63 - __builtin_clzll(n)); }

/* Returns the mask that maps a hash to its bucket. Buckets that have split use one more bit. */
static inline uint64_t mask_of(const table *t, uint64_t hash)
{
    uint64_t half = floor_power_of_two(t->buckets);
    uint64_t mask = half - 1;
    bool has_split = (hash & mask) < t->buckets - half;
    return has_split ? mask + half : mask;
}

static inline bucket *home_of(const table *t, uint64_t hash) { return bucket_at(t, hash & mask_of(t, hash)); }

static inline uint8_t tag_of(uint64_t hash) { return (uint8_t)(hash >> 56); }

/* Stores the entry in the first bucket of the chain that has a free slot, adding an overflow bucket if necessary. */
static void append(bucket *b, entry *e)
{
    while (b->used == BUCKET_SLOTS) {
        if (b->next == NULL) {
            b->next = ks_malloc(sizeof *b);
            memset(b->next, 0, sizeof *b);
        }
        b = b->next;
    }
    b->slot[b->used] = e;
    b->tag[b->used] = tag_of(e->hash);
    b->used++;
}

/* Empties a bucket and reinserts its entries for the current table size. */
static void rehash_bucket(table *t, bucket *full)
{
    bucket old = *full;
    memset(full, 0, sizeof *full);
    for (bucket *b = &old; b != NULL;) {
        for (uint32_t i = 0; i < b->used; i++)
            __builtin_prefetch(b->slot[i]);
        for (uint32_t i = 0; i < b->used; i++)
            append(home_of(t, b->slot[i]->hash), b->slot[i]);
        bucket *next = b->next;
        /* Only overflow buckets have their own allocation. */
        if (b != &old)
            free(b);
        b = next;
    }
}

/* Prefetches the entries of the bucket that will split next. */
static void prefetch_next_split(const table *t)
{
    uint64_t i = t->buckets;
    uint64_t half = floor_power_of_two(i);
    const bucket *b = bucket_at(t, i - half); /* In linear hashing, the new bucket i splits from this one. */
    for (uint32_t j = 0; j < b->used; j++)
        __builtin_prefetch(b->slot[j]);
}

static uint64_t add_bucket(table *t)
{
    uint32_t s = segment_of(t->buckets);
    if (t->segment[s] == NULL)
        t->segment[s] = alloc_segment(s);
    return t->buckets++;
}

/* Adds a bucket, and splits the one whose keys it shares. */
static void grow(table *t)
{
    uint64_t i = add_bucket(t);
    uint64_t half = floor_power_of_two(i);
    rehash_bucket(t, bucket_at(t, i - half));
    prefetch_next_split(t);
}

void table_reserve(table *t, uint64_t keys)
{
    while (t->buckets * LOAD_MAX < keys)
        add_bucket(t);
}

/* Merges the last bucket back into the one that it was split from, and frees its segment if that is now unused. */
static void shrink(table *t)
{
    t->buckets--;
    uint64_t last = t->buckets;
    rehash_bucket(t, bucket_at(t, last));
    uint32_t segment = segment_of(last);
    uint64_t first_of_segment = (UINT64_C(1) << segment) - 1;
    if (last == first_of_segment) {
        free_segment(t->segment[segment], segment);
        t->segment[segment] = NULL;
    }
}

void table_init(table *t, uint64_t now_ms)
{
    /* Clear only the fields before the timer wheel, which initializes itself. */
    memset(t, 0, offsetof(table, wheel));
    fc_wheel_init(&t->wheel, now_ms);
    t->next = NULL;
    t->buckets = 1;
    t->segment[0] = alloc_segment(0);
}

bucket *table_bucket_at(const table *t, uint64_t position, uint64_t *next)
{
    uint64_t hash = reversed(position);
    uint64_t mask = mask_of(t, hash);
    /* Scan positions are bit-reversed hashes. The next bucket starts after the highest position that maps to this
     * one. */
    *next = reversed(hash | ~mask) + 1;
    return bucket_at(t, hash & mask);
}

/* --- keys --------------------------------------------------------------------------------------------------------- */

static inline bool is_key(const entry *e, uint64_t hash, fc_slice key)
{
    return e->hash == hash && e->key_n == key.n && memcmp(e->bytes, key.p, key.n) == 0;
}

entry *table_find(const table *t, uint64_t hash, fc_slice key)
{
    uint64_t tag_in_every_byte = tag_of(hash) * 0x0101010101010101ull;
    for (const bucket *b = home_of(t, hash); b != NULL; b = b->next) {
        uint64_t tags;
        memcpy(&tags, b->tag, sizeof tags);
        /* Compare all one-byte hash tags of the bucket at once: XOR turns matches into zero bytes, and `hits` marks
         * those. This bit trick can yield false positives, which is_key rejects. */
        uint64_t differences = tags ^ tag_in_every_byte;
        uint64_t hits = (differences - 0x0101010101010101ull) & ~differences & 0x8080808080808080ull;
        hits &= (UINT64_C(1) << (8 * b->used)) - 1;
        for (; hits; hits &= hits - 1) {
            entry *e = b->slot[__builtin_ctzll(hits) / 8];
            if (is_key(e, hash, key))
                return e;
        }
    }
    return NULL;
}

entry *table_find_hash(const table *t, uint64_t hash)
{
    for (const bucket *b = home_of(t, hash); b != NULL; b = b->next)
        for (uint32_t i = 0; i < b->used; i++)
            if (b->tag[i] == tag_of(hash) && b->slot[i]->hash == hash)
                return b->slot[i];
    return NULL;
}

void table_prefetch(const table *t, const uint64_t *hashes, uint32_t n)
{
    /* Request all buckets before reading any, so that their cache misses overlap. Then request the entries whose tags
     * match. */
    for (uint32_t i = 0; i < n; i++)
        __builtin_prefetch(home_of(t, hashes[i]));
    for (uint32_t i = 0; i < n; i++) {
        const bucket *b = home_of(t, hashes[i]);
        for (uint32_t j = 0; j < b->used; j++)
            if (b->tag[j] == tag_of(hashes[i]))
                __builtin_prefetch(b->slot[j]);
    }
}

/* Returns the slot that points to `e`. The entry must be in the table, or the search would not end. */
entry **table_slot(const table *t, const entry *e)
{
    for (bucket *b = home_of(t, e->hash);; b = b->next)
        for (uint32_t i = 0; i < b->used; i++)
            if (b->slot[i] == e)
                return &b->slot[i];
}

void table_remove(table *t, const entry *e)
{
    /* Find the bucket that holds the entry (`owner`), and the last two buckets of its chain (`before` and `b`). */
    bucket *b = home_of(t, e->hash);
    bucket *before = NULL;
    bucket *owner = NULL;
    uint32_t at = 0;
    for (;;) {
        for (uint32_t i = 0; owner == NULL && i < b->used; i++)
            if (b->slot[i] == e) {
                owner = b;
                at = i;
            }
        if (b->next == NULL)
            break;
        before = b;
        b = b->next;
    }
    /* Move the last entry of the bucket chain into the removed entry's slot. */
    b->used--;
    uint32_t last = b->used;
    owner->slot[at] = b->slot[last];
    owner->tag[at] = b->tag[last];
    if (last == 0 && before != NULL) {
        before->next = NULL;
        free(b);
    }
    t->keys--;
    if (t->keys < t->buckets * LOAD_MIN && t->buckets > 1)
        shrink(t);
}

void table_add(table *t, entry *e)
{
    append(home_of(t, e->hash), e);
    t->keys++;
    if (t->keys > t->buckets * LOAD_MAX)
        grow(t);
}

/* --- destruction -------------------------------------------------------------------------------------------------- */

bucket *table_last(const table *t) { return bucket_at(t, t->buckets - 1); }

/* Discards the last bucket and its overflow buckets without rehashing, to free a table in steps. The caller has freed
 * their entries. */
void table_drop_last(table *t)
{
    t->buckets--;
    uint64_t last = t->buckets;
    bucket *overflow = bucket_at(t, last)->next;
    while (overflow != NULL) {
        bucket *next = overflow->next;
        free(overflow);
        overflow = next;
    }
    uint32_t segment = segment_of(last);
    uint64_t first_of_segment = (UINT64_C(1) << segment) - 1;
    if (last == first_of_segment)
        free_segment(t->segment[segment], segment);
}
