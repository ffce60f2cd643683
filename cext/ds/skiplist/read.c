#include "layout.h"

/* Compare the search key with the key of the entry at `ref`, skipping the first `from` 8-byte words. The writer may be
 * reusing the entry, so its length is bounds-checked, and the caller must check the block's version afterwards. */
static int compare_entry(const fc_skiplist *l, const skip_probe *k, uint32_t ref, uint64_t from)
{
    if (!skip_in_bounds(l, ref, 1))
        return 0;
    const uint64_t *e = skip_at(l, ref);
    uint32_t n = (uint32_t)LOAD(e);
    uint64_t words = SKIP_WORDS(n < k->n ? n : k->n);
    if (!skip_in_bounds(l, ref, 1 + words))
        return 0;
    for (uint64_t i = from; i < words; i++) {
        uint64_t probe_word = skip_key_word(k->p, k->n, i), entry_word = fc_be64(LOAD(&e[1 + i]));
        if (probe_word != entry_word)
            return probe_word < entry_word ? -1 : 1;
    }
    return k->n < n ? -1 : k->n > n;
}

/* Return the offset of the entry with the smallest key under block `ref`. Returns 0 on meeting an empty or invalid
 * block, which a concurrent write can cause. */
static uint32_t first_entry(const fc_skiplist *l, uint32_t ref)
{
    for (unsigned level = 0; level < SKIP_LEVELS; level++) {
        if (!skip_in_bounds(l, ref, SKIP_LEAF_UNITS))
            return 0;
        const skip_block *b = skip_block_at(l, ref);
        uint64_t order = LOAD(&b->order);
        if (skip_count(order) == 0)
            return 0;
        ref = LOAD(&b->refs[skip_slot(order, 0)]);
        if (LOAD(&b->level) == 0)
            return ref;
    }
    return 0;
}

/* Compare the search key with a slot whose first 8 key bytes are known to be equal. */
static int compare_rest(const fc_skiplist *l, const skip_block *b, unsigned slot, const skip_probe *k)
{
    uint64_t second = LOAD(&b->second[slot]);
    if (k->second != second)
        return k->second < second ? -1 : 1;
    uint32_t length = LOAD(&b->length[slot]);
    if (length != SKIP_LONG || k->length != SKIP_LONG)
        return k->length < length ? -1 : k->length > length;
    uint32_t ref = LOAD(&b->refs[slot]);
    if (LOAD(&b->level) == 0)
        return compare_entry(l, k, ref, 2);
    ref = first_entry(l, ref);
    /* Compare the whole key. The prefix cached in this inner block may belong to a key that has since been removed. */
    return ref ? compare_entry(l, k, ref, 0) : -1;
}

unsigned skip_search(const fc_skiplist *l, const skip_block *b, uint64_t order, const skip_probe *k, bool *exact)
{
    unsigned n = skip_count(order), below = 0;
    uint64_t slots = order;
    *exact = false;
    /* Count the keys whose first 8 bytes are less than the search key's. In benchmarks, this loop was faster than a
     * binary search, and than a loop that also visits unused slots. */
    for (unsigned i = 0; i < n; i++, slots >>= 4)
        below += LOAD(&b->first[slots & 15]) < k->first;
    unsigned not_above = below;
    while (not_above < n && LOAD(&b->first[skip_slot(order, not_above)]) == k->first)
        not_above++;
    while (below < not_above) {
        unsigned middle = (below + not_above) / 2;
        int c = compare_rest(l, b, skip_slot(order, middle), k);
        if (c == 0)
            *exact = true;
        if (c > 0)
            below = middle + 1;
        else
            not_above = middle;
    }
    return below;
}

/* The state of a search: the current block, its version when the reader entered it, and the key's position in it. */
typedef struct position {
    const skip_block *b;
    uint64_t order;
    uint32_t ref, version, generation;
    unsigned rank; /* Number of smaller keys in the block. */
    bool exact;
} position;

enum { NONE = 0, FOUND = 1, RETRY = -1 };

/* Return whether the block's version and the list's generation are unchanged, so that data read from it is valid. */
static bool is_valid(const fc_skiplist *l, const position *p)
{
    return LOAD(&p->b->version) == p->version && LOAD(&skip_head_of(l)->generation) == p->generation;
}

/* Move `p` to block `ref`, which its current block links to. Returns false if a concurrent write forces the search to
 * restart. The current block is validated after the target's version is read, which proves that the target had not been
 * freed by then. */
static bool move_to(const fc_skiplist *l, position *p, uint32_t ref)
{
    if (!skip_in_bounds(l, ref, SKIP_LEAF_UNITS))
        return false;
    const skip_block *b = skip_block_at(l, ref);
    uint32_t version = LOAD(&b->version);
    if (!is_valid(l, p))
        return false;
    p->b = b;
    p->ref = ref;
    p->version = version;
    p->order = LOAD(&b->order);
    return true;
}

/* Set p->rank to the number of keys in the current block that are less than `k`. If `k` is NULL, all keys count. */
static void find_rank(const fc_skiplist *l, position *p, const skip_probe *k)
{
    p->exact = false;
    p->rank = k ? skip_search(l, p->b, p->order, k, &p->exact) : skip_count(p->order);
}

static void find_child(const fc_skiplist *l, position *p, const skip_probe *k)
{
    p->rank = k ? skip_child(l, p->b, p->order, k) : skip_count(p->order) - 1;
}

/* Return whether the block starts at or before the key. Also returns true for an empty block, so that the search
 * continues to the next block. */
static bool begins_below(const fc_skiplist *l, uint32_t ref, const skip_probe *k)
{
    bool exact;
    if (!k || !skip_in_bounds(l, ref, SKIP_LEAF_UNITS))
        return true;
    const skip_block *b = skip_block_at(l, ref);
    uint64_t order = LOAD(&b->order);
    if (skip_count(order) == 0)
        return true;
    return skip_search(l, b, (order & 15) | 1ull << 56, k, &exact) == 1 || exact;
}

/* Move `p` to the preceding block on the same level. During a concurrent split, the `prev` link may point too far left,
 * so follow `next` links from there until the direct neighbor is reached. */
static int move_left(const fc_skiplist *l, position *p)
{
    uint32_t current = p->ref, prev = LOAD(&p->b->prev);
    if (!prev)
        return is_valid(l, p) ? NONE : RETRY;
    const skip_block *b = p->b;
    if (!move_to(l, p, prev) || LOAD(&b->prev) != prev)
        return RETRY;
    for (uint32_t next; (next = LOAD(&p->b->next)) != current;)
        if (next == 0 || !move_to(l, p, next))
            return RETRY;
    return is_valid(l, p) ? FOUND : RETRY;
}

/* Descend to the leaf that covers the key. Returns false if a concurrent change requires a retry. */
static bool descend(const fc_skiplist *l, const skip_probe *k, position *p)
{
    const skip_head *h = skip_head_of(l);
    p->generation = LOAD(&h->generation);
    p->ref = LOAD(&h->root);
    if (!skip_in_bounds(l, p->ref, SKIP_LEAF_UNITS))
        return false;
    p->b = skip_block_at(l, p->ref);
    p->version = LOAD(&p->b->version);
    p->order = LOAD(&p->b->order);
    if (LOAD(&h->root) != p->ref)
        return false;
    for (;;) {
        skip_prefetch(p->b);
        bool leaf = LOAD(&p->b->level) == 0;
        if (leaf)
            find_rank(l, p, k);
        else if (skip_count(p->order) == 0)
            return false;
        else
            find_child(l, p, k);
        uint32_t next = p->rank + !leaf == skip_count(p->order) ? LOAD(&p->b->next) : 0;
        bool right = next && begins_below(l, next, k);
        if (leaf && !right)
            return true;
        if (!move_to(l, p, right ? next : LOAD(&p->b->refs[skip_slot(p->order, p->rank)])))
            return false;
    }
}

static bool locate_once(const fc_skiplist *l, const skip_probe *k, position *p)
{
    if (!descend(l, k, p))
        return false;
    /* If the key is smaller than every key in this leaf, it may belong in an earlier leaf. The descent can end too far
     * right because inner blocks store only 16 bytes of each key, and compare longer keys with a subtree's first entry,
     * which can change. */
    while (p->rank == 0 && !p->exact) {
        position left = *p;
        int moved = move_left(l, &left);
        if (moved == NONE)
            return true;
        if (moved == RETRY)
            return false;
        find_rank(l, &left, k);
        if (left.rank == skip_count(left.order) && skip_count(left.order) != 0)
            return true;
        *p = left;
    }
    return true;
}

/* Move to the first key >= k, or > k if `exclusive` is set. */
static int forward(const fc_skiplist *l, const skip_probe *k, bool exclusive, position *p)
{
    while ((p->rank += exclusive && p->exact) >= skip_count(p->order)) {
        uint32_t next = LOAD(&p->b->next);
        if (next == 0)
            return is_valid(l, p) ? NONE : RETRY;
        if (!move_to(l, p, next))
            return RETRY;
        find_rank(l, p, k);
    }
    return FOUND;
}

/* Move to the last key < k, or <= k if `inclusive` is set. */
static int backward(const fc_skiplist *l, const skip_probe *k, bool inclusive, position *p)
{
    while ((p->rank += inclusive && p->exact) == 0) {
        int moved = move_left(l, p);
        if (moved != FOUND)
            return moved;
        find_rank(l, p, k);
    }
    p->rank--;
    return FOUND;
}

static int fill_cursor(const fc_skiplist *l, const position *p, fc_skiplist_cursor *c)
{
    unsigned slot = skip_slot(p->order, p->rank);
    uint32_t entry = LOAD(&p->b->refs[slot]);
    if (!skip_in_bounds(l, entry, 1) || !is_valid(l, p))
        return RETRY;
    const uint64_t *e = skip_at(l, entry);
    uint64_t lengths = LOAD(e);
    const char *key = (const char *)(e + 1);
    size_t key_length = (uint32_t)lengths;
    c->item.key = (fc_slice){key, key_length};
    c->item.value = (fc_slice){key + 8 * SKIP_WORDS(key_length), lengths >> 32};
    c->block = p->ref;
    c->version = p->version;
    c->generation = p->generation;
    c->entry = entry;
    c->slot = (uint8_t)slot;
    return FOUND;
}

static int seek_once(const fc_skiplist *l, const skip_probe *k, fc_skiplist_op op, fc_skiplist_cursor *c)
{
    position p;
    if (!locate_once(l, op == FC_SKIPLIST_LAST ? NULL : k, &p))
        return RETRY;
    int found = FOUND;
    switch (op) {
    case FC_SKIPLIST_EQ:
        found = p.exact ? FOUND : is_valid(l, &p) ? NONE : RETRY;
        break;
    case FC_SKIPLIST_GE:
    case FC_SKIPLIST_GT:
    case FC_SKIPLIST_FIRST:
        found = forward(l, k, op == FC_SKIPLIST_GT, &p);
        break;
    case FC_SKIPLIST_LE:
    case FC_SKIPLIST_LT:
        found = backward(l, k, op == FC_SKIPLIST_LE, &p);
        break;
    case FC_SKIPLIST_LAST:
        found = backward(l, NULL, false, &p);
        break;
    }
    return found == FOUND ? fill_cursor(l, &p, c) : found;
}

static skip_probe probe_for(fc_slice key, fc_skiplist_op op)
{
    return skip_probe_of(op == FC_SKIPLIST_FIRST || op == FC_SKIPLIST_LAST ? (fc_slice){NULL, 0} : key);
}

bool fc_skiplist_seek(const fc_skiplist *l, fc_slice key, fc_skiplist_op op, fc_skiplist_cursor *c)
{
    skip_probe k = probe_for(key, op);
    int found;
    while ((found = seek_once(l, &k, op, c)) == RETRY)
        ;
    return found;
}

/* Prefetch a leaf's entries and the next leaf for a scan, so that the cache misses overlap. */
static void prefetch_entries(const fc_skiplist *l, const position *p)
{
    for (unsigned i = 0; i < SKIP_SLOTS; i++)
        __builtin_prefetch(skip_at(l, LOAD(&p->b->refs[i])));
    const skip_block *next = skip_block_at(l, LOAD(&p->b->next));
    __builtin_prefetch(next);
    skip_prefetch(next);
}

/* Move the cursor by one key. Returns RETRY if its block has changed. */
static int step_once(const fc_skiplist *l, fc_skiplist_cursor *c, bool backwards)
{
    position p = {.b = skip_block_at(l, c->block), .ref = c->block, .version = c->version, .generation = c->generation};
    p.order = LOAD(&p.b->order);
    unsigned n = skip_count(p.order);
    while (p.rank < n && skip_slot(p.order, p.rank) != c->slot)
        p.rank++;
    if (p.rank == n || !is_valid(l, &p))
        return RETRY;
    int found = FOUND;
    if (backwards ? p.rank > 0 : p.rank + 1 < n) {
        p.rank += backwards ? -1u : 1u;
    } else {
        skip_probe k = skip_probe_of(c->item.key);
        p.exact = true;
        found = backwards ? backward(l, &k, false, &p) : forward(l, &k, true, &p);
        if (found == FOUND)
            prefetch_entries(l, &p);
    }
    return found == FOUND ? fill_cursor(l, &p, c) : found;
}

bool fc_skiplist_next(const fc_skiplist *l, fc_skiplist_cursor *c)
{
    int found = step_once(l, c, false);
    return found == RETRY ? fc_skiplist_seek(l, c->item.key, FC_SKIPLIST_GT, c) : found;
}

bool fc_skiplist_prev(const fc_skiplist *l, fc_skiplist_cursor *c)
{
    int found = step_once(l, c, true);
    return found == RETRY ? fc_skiplist_seek(l, c->item.key, FC_SKIPLIST_LT, c) : found;
}

static void copy_words(char *to, const uint64_t *from, size_t n)
{
    for (size_t i = 0; 8 * i < n; i++) {
        uint64_t word = LOAD(&from[i]);
        memcpy(to + 8 * i, &word, n - 8 * i < 8 ? n - 8 * i : 8);
    }
}

/* Copy the cursor's item into `buf` after the first `keep` bytes. Returns RETRY if the item may have been removed
 * meanwhile. */
static int copy_item(const fc_skiplist *l, fc_skiplist_cursor *c, char *buf, size_t keep, size_t cap)
{
    position p = {.b = skip_block_at(l, c->block), .version = c->version, .generation = c->generation};
    const uint64_t *e = skip_at(l, c->entry);
    uint64_t lengths = LOAD(e);
    size_t key = (uint32_t)lengths, value = lengths >> 32, need = keep + key + value;
    if (!skip_in_bounds(l, c->entry, SKIP_ENTRY_UNITS(key, value)))
        return RETRY;
    if (need > cap) {
        c->need = need;
        return is_valid(l, &p) ? FC_SKIPLIST_ESPACE : RETRY;
    }
    copy_words(buf + keep, e + 1, key);
    copy_words(buf + keep + key, e + 1 + SKIP_WORDS(key), value);
    if (!is_valid(l, &p))
        return RETRY;
    c->item = (fc_skiplist_item){{buf, key}, {buf + key, value}};
    return FOUND;
}

int fc_skiplist_read(const fc_skiplist *l, fc_slice key, fc_skiplist_op op, fc_skiplist_cursor *c, char *buf,
                     size_t cap)
{
    skip_probe k = probe_for(key, op);
    int found;
    do {
        found = seek_once(l, &k, op, c);
        if (found == FOUND)
            found = copy_item(l, c, buf, 0, cap);
    } while (found == RETRY);
    return found;
}

int fc_skiplist_read_next(const fc_skiplist *l, fc_skiplist_cursor *c, bool backwards, char *buf, size_t cap)
{
    size_t keep = c->item.key.n;
    fc_skiplist_cursor to = *c;
    to.item.key.p = buf;
    skip_probe k = skip_probe_of(to.item.key);
    int found = step_once(l, &to, backwards);
    if (found == FOUND)
        found = copy_item(l, &to, buf, keep, cap);
    while (found == RETRY) {
        found = seek_once(l, &k, backwards ? FC_SKIPLIST_LT : FC_SKIPLIST_GT, &to);
        if (found == FOUND)
            found = copy_item(l, &to, buf, keep, cap);
    }
    if (found == FC_SKIPLIST_ESPACE) {
        c->need = to.need;
    } else if (found == FOUND) {
        memmove(buf, buf + keep, to.item.key.n + to.item.value.n);
        *c = to;
    }
    return found;
}
