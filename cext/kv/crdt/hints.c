/* Hints lie in a list by age, and are found by key through a table of chains. */
#include "fc/kv/hints.h"

typedef struct node node;
struct node {
    fc_hint hint; /* first: what callers hold is the node */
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
    uint64_t chains_count; /* a power of two */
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
    if (h->chains)
        return h;
    free(h);
    return NULL;
}

void fc_hints_free(fc_hints *h)
{
    if (h == NULL)
        return;
    for (node *n = h->oldest, *newer; n; n = newer) {
        newer = n->newer;
        fc_hint_free(&n->hint);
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

static uint64_t bytes_of(const node *n) { return sizeof *n + sizeof n + n->hint.key.n + n->state.cap; }

/* Where the node of this key hangs, or would. */
static node **place_of(fc_hints *h, fc_slice key, uint64_t hash)
{
    node **at = &h->chains[hash & (h->chains_count - 1)];
    while (*at && ((*at)->hash != hash || (*at)->hint.key.n != key.n || memcmp((*at)->key, key.p, key.n) != 0))
        at = &(*at)->chained;
    return at;
}

/* Without memory the chains get longer. */
static void widen(fc_hints *h)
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

/* Behind `older`; NULL: it becomes the oldest. */
static void link_node(fc_hints *h, node *n, node *older)
{
    n->older = older;
    n->newer = older ? older->newer : h->oldest;
    *(n->older ? &n->older->newer : &h->oldest) = n;
    *(n->newer ? &n->newer->older : &h->newest) = n;
    n->chained = NULL;
    *place_of(h, n->hint.key, n->hash) = n;
    h->stats.count++;
    h->stats.bytes += bytes_of(n);
    if (h->stats.count > h->chains_count)
        widen(h);
}

static void unlink_node(fc_hints *h, node *n)
{
    *place_of(h, n->hint.key, n->hash) = n->chained;
    *(n->older ? &n->older->newer : &h->oldest) = n->newer;
    *(n->newer ? &n->newer->older : &h->newest) = n->older;
    h->stats.count--;
    h->stats.bytes -= bytes_of(n);
}

static void miss(fc_hints *h, node *n)
{
    unlink_node(h, n);
    fc_hint_free(&n->hint);
    h->stats.missed++;
}

static void keep_bounds(fc_hints *h, uint64_t now_ms)
{
    while (h->oldest && (h->stats.bytes > h->options.bytes_max ||
                         (now_ms > h->oldest->hint.since_ms && now_ms - h->oldest->hint.since_ms > h->options.age_ms)))
        miss(h, h->oldest);
}

/* --- hints -------------------------------------------------------------------------------------------------------- */

/* Another change of a key that has a hint. */
static void merge_into(fc_hints *h, node *n, fc_slice state)
{
    fc_grow both;
    fc_grow_init(&both, h->options.bytes_max);
    if (fc_crdt_merge((fc_crdt_side){n->hint.state, 0}, (fc_crdt_side){state, 0}, &both) < 0) {
        fc_grow_reset(&both, 0);
        miss(h, n);
        return;
    }
    h->stats.bytes -= bytes_of(n);
    fc_grow_reset(&n->state, 0);
    n->state = both;
    n->hint.state = (fc_slice){both.p, both.len};
    h->stats.bytes += bytes_of(n);
}

void fc_hints_add(fc_hints *h, uint64_t now_ms, fc_slice key, fc_slice state)
{
    uint64_t hash = fc_hash(&h->options.secret, key.p, key.n);
    node *n = *place_of(h, key, hash);
    if (n) {
        merge_into(h, n, state);
    } else if ((n = malloc(sizeof *n + key.n)) == NULL) {
        h->stats.missed++;
    } else {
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
    keep_bounds(h, now_ms);
}

fc_hint *fc_hints_take(fc_hints *h, uint64_t now_ms)
{
    keep_bounds(h, now_ms);
    node *n = h->oldest;
    if (n == NULL)
        return NULL;
    unlink_node(h, n);
    return &n->hint;
}

/* It is as old as it was, so it goes before all that came later, and takes in what came for its key. */
void fc_hints_give_back(fc_hints *h, fc_hint *hint)
{
    node *n = FC_CONTAINER_OF(hint, node, hint), *later = *place_of(h, hint->key, n->hash);
    if (later)
        unlink_node(h, later);
    link_node(h, n, NULL);
    if (later) {
        merge_into(h, n, later->hint.state);
        fc_hint_free(&later->hint);
    }
}

fc_hints_stats fc_hints_stats_of(const fc_hints *h) { return h->stats; }
