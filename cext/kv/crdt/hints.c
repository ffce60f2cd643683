/* Queue of the writes that an unreachable replica has missed (hinted handoff). It is a linked list ordered by age, with
 * a hash table for lookups by key. */
#include "fc/kv/hints.h"

typedef struct node node;
struct node {
    fc_hint hint; /* The public part of the queue entry, which fc_hints_pop returns. */
    uint64_t hash;
    node *older, *newer;
    node *chained;
    fc_grow state;
    char key[];
};

struct fc_hints {
    fc_hints_options options;
    fc_hints_stats stats;
    node *oldest, *newest;
    node **chains;
    uint64_t chains_count; /* Number of buckets; a power of two. */
};

#define FIRST_CHAINS 64u

fc_hints *fc_hints_new(const fc_hints_options *options)
{
    fc_hints *h = calloc(1, sizeof *h);
    if (h == NULL)
        return NULL;
    h->options = *options;
    h->chains_count = FIRST_CHAINS;
    h->chains = calloc(h->chains_count, sizeof *h->chains);
    if (h->chains == NULL) {
        free(h);
        return NULL;
    }
    return h;
}

void fc_hints_free(fc_hints *h)
{
    if (h == NULL)
        return;
    node *n = h->oldest;
    while (n != NULL) {
        node *newer = n->newer;
        fc_hint_free(&n->hint);
        n = newer;
    }
    free(h->chains);
    free(h);
}

void fc_hint_free(fc_hint *hint)
{
    node *n = FC_CONTAINER_OF(hint, node, hint);
    fc_grow_reset(&n->state, 0);
    free(n);
}

/* --- the table and the list --------------------------------------------------------------------------------------- */

/* Return the memory that a hint takes, including its share of the hash table. */
static uint64_t bytes_of(const node *n) { return sizeof *n + sizeof(node *) + n->hint.key.n + n->state.cap; }

static bool has_key(const node *n, fc_slice key, uint64_t hash)
{
    return n->hash == hash && n->hint.key.n == key.n && memcmp(n->key, key.p, key.n) == 0;
}

/* Return the link that points to the key's node, or the end of its chain if the key is absent. */
static node **find_link(fc_hints *h, fc_slice key, uint64_t hash)
{
    node **at = &h->chains[hash & (h->chains_count - 1)];
    while (*at && !has_key(*at, key, hash))
        at = &(*at)->chained;
    return at;
}

/* Double the hash table. If the allocation fails, the old table stays in use. */
static void grow_table(fc_hints *h)
{
    node **chains = calloc(h->chains_count * 2, sizeof *chains);
    if (chains == NULL)
        return;
    free(h->chains);
    h->chains = chains;
    h->chains_count *= 2;
    for (node *n = h->oldest; n; n = n->newer) {
        node **at = &chains[n->hash & (h->chains_count - 1)];
        n->chained = *at;
        *at = n;
    }
}

/* Insert `n` after `older`, or at the front of the queue if `older` is NULL. */
static void link_node(fc_hints *h, node *n, node *older)
{
    n->older = older;
    n->newer = older ? older->newer : h->oldest;
    if (n->older)
        n->older->newer = n;
    else
        h->oldest = n;
    if (n->newer)
        n->newer->older = n;
    else
        h->newest = n;
    n->chained = NULL;
    *find_link(h, n->hint.key, n->hash) = n;
    h->stats.count++;
    h->stats.bytes += bytes_of(n);
    if (h->stats.count > h->chains_count)
        grow_table(h);
}

static void unlink_node(fc_hints *h, node *n)
{
    *find_link(h, n->hint.key, n->hash) = n->chained;
    if (n->older)
        n->older->newer = n->newer;
    else
        h->oldest = n->newer;
    if (n->newer)
        n->newer->older = n->older;
    else
        h->newest = n->older;
    h->stats.count--;
    h->stats.bytes -= bytes_of(n);
}

static void drop_hint(fc_hints *h, node *n)
{
    unlink_node(h, n);
    fc_hint_free(&n->hint);
    h->stats.missed++;
}

/* Drop the oldest hints until the rest are within the limits on age and size. */
static void enforce_limits(fc_hints *h, uint64_t now_ms)
{
    while (h->oldest) {
        uint64_t since_ms = h->oldest->hint.since_ms;
        bool is_too_old = now_ms > since_ms && now_ms - since_ms > h->options.age_ms;
        if (!is_too_old && h->stats.bytes <= h->options.bytes_max)
            return;
        drop_hint(h, h->oldest);
    }
}

/* --- hints -------------------------------------------------------------------------------------------------------- */

/* Merge the CRDT state of a new write into the write that is already queued for the same key. If that fails, the hint
 * is dropped and counts as missed. */
static void merge_into(fc_hints *h, node *n, fc_slice state)
{
    fc_grow merged;
    fc_grow_init(&merged, h->options.bytes_max);
    fc_crdt_side queued = {.state = n->hint.state, .horizon = 0};
    fc_crdt_side incoming = {.state = state, .horizon = 0};
    if (fc_crdt_merge(queued, incoming, &merged) < 0) {
        fc_grow_reset(&merged, 0);
        drop_hint(h, n);
        return;
    }
    h->stats.bytes -= bytes_of(n);
    fc_grow_reset(&n->state, 0);
    n->state = merged;
    n->hint.state = (fc_slice){merged.p, merged.len};
    h->stats.bytes += bytes_of(n);
}

/* Queue a write that the replica has missed, merged into the key's hint if there is one. A write that cannot be stored
 * counts as missed. */
void fc_hints_add(fc_hints *h, uint64_t now_ms, fc_slice key, fc_slice state)
{
    uint64_t hash = fc_hash(&h->options.secret, key.p, key.n);
    node *n = *find_link(h, key, hash);
    if (n) {
        merge_into(h, n, state);
    } else {
        n = malloc(sizeof *n + key.n);
        if (n == NULL) {
            h->stats.missed++;
            enforce_limits(h, now_ms);
            return;
        }
        fc_grow_init(&n->state, h->options.bytes_max);
        if (!fc_grow_add(&n->state, state.p, state.n)) {
            free(n);
            h->stats.missed++;
            return;
        }
        memcpy(n->key, key.p, key.n);
        n->hash = hash;
        n->hint = (fc_hint){{n->key, key.n}, {n->state.p, n->state.len}, now_ms};
        link_node(h, n, h->newest);
    }
    enforce_limits(h, now_ms);
}

fc_hint *fc_hints_pop(fc_hints *h, uint64_t now_ms)
{
    enforce_limits(h, now_ms);
    node *n = h->oldest;
    if (n == NULL)
        return NULL;
    unlink_node(h, n);
    return &n->hint;
}

/* Put back a hint (a write that a replica missed) that could not be delivered. It keeps its age and goes to the front
 * of the queue. Any newer hint for the same key is merged into it. */
void fc_hints_requeue(fc_hints *h, fc_hint *hint)
{
    node *n = FC_CONTAINER_OF(hint, node, hint);
    node *later = *find_link(h, hint->key, n->hash);
    if (later)
        unlink_node(h, later);
    link_node(h, n, NULL);
    if (later) {
        merge_into(h, n, later->hint.state);
        fc_hint_free(&later->hint);
    }
}

fc_hints_stats fc_hints_stats_of(const fc_hints *h) { return h->stats; }
