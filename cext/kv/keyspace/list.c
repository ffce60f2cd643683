#include "list.h"

#include "internal.h"
#include "undo.h"

#define LOGICAL_OVERHEAD 48u /* Logical size of an empty list. */

/* --- the array of packs ------------------------------------------------------------------------------------------- */

static pack **pack_at(const list *l, uint32_t i) { return &l->packs[l->first + i]; }

/* Makes room at both ends of the node array by moving the nodes to its middle. The array grows if it is half full. */
static void recenter(list *l)
{
    uint32_t capacity = l->used < l->capacity / 2 ? l->capacity : 2 * l->capacity + 1;
    uint32_t first = (capacity - l->used) / 2;
    pack **old_packs = l->packs;
    if (capacity > l->capacity)
        l->packs = ks_malloc(capacity * sizeof *old_packs);
    if (l->used)
        memmove(l->packs + first, old_packs + l->first, l->used * sizeof *old_packs);
    if (capacity > l->capacity)
        free(old_packs);
    l->first = first;
    l->capacity = capacity;
}

/* Inserts the list node `p` at index i of the node array, shifting whichever side of the array is shorter. */
static void link_pack(list *l, uint32_t i, pack *p)
{
    if (l->first == 0 || l->first + l->used == l->capacity) /* One end of the array has no free slot. */
        recenter(l);
    pack **at = pack_at(l, i);
    if (i < l->used / 2) {
        memmove(l->packs + l->first - 1, l->packs + l->first, i * sizeof *at);
        l->first--;
        at--;
    } else {
        memmove(at + 1, at, (l->used - i) * sizeof *at);
    }
    *at = p;
    l->used++;
}

/* Removes node i from the node array without freeing it, shifting whichever side of the array is shorter. */
static void unlink_pack(list *l, uint32_t i)
{
    pack **at = pack_at(l, i);
    if (i < l->used / 2) {
        memmove(l->packs + l->first + 1, l->packs + l->first, i * sizeof *at);
        l->first++;
    } else {
        memmove(at, at + 1, (l->used - i - 1) * sizeof *at);
    }
    l->used--;
}

static void undo_add_pack(const undo_record *r)
{
    free(*pack_at(r->target, (uint32_t)r->number));
    unlink_pack(r->target, (uint32_t)r->number);
}

static void undo_own_pack(const undo_record *r)
{
    pack **at = pack_at(r->target, (uint32_t)r->number);
    free(*at);
    *at = r->old;
}

static void undo_drop_pack(const undo_record *r) { link_pack(r->target, (uint32_t)r->number, r->old); }

/* Inserts `p` as node i. In a trial, the rollback frees the node whole, so its later changes need no undo records. */
static void add_pack(list *l, uint32_t i, pack *p)
{
    link_pack(l, i, p);
    l->allocated += pack_footprint(p);
    if (FC_UNLIKELY(l->tracked)) {
        p->scratch = true;
        undo_add((undo_record){undo_add_pack, l, NULL, i}, 0);
    }
}

/* Releases a list node. If both the list and a snapshot own the node, only clears p->shared, so that the remaining
 * owner frees the node later. */
static void release_pack(pack *p)
{
    if (p->shared)
        p->shared = false;
    else
        free(p);
}

/* Returns the list's pack `i` for writing (copy-on-write). The pack is cloned first if a snapshot or the undo log needs
 * the original. */
static pack **own_pack(list *l, uint32_t i)
{
    pack **at = pack_at(l, i);
    if (FC_UNLIKELY(l->tracked) && !(*at)->scratch) { /* A scratch node is already this trial's own copy. */
        undo_add((undo_record){undo_own_pack, l, *at, i}, (*at)->capacity);
        *at = pack_clone(*at);
        (*at)->scratch = true;
    } else if ((*at)->shared) {
        pack *clone = pack_clone(*at);
        release_pack(*at);
        *at = clone;
    }
    return at;
}

/* Returns the list's pack `i` for a change that may resize it. Pass the result to end_resize afterwards. */
static pack **begin_resize(list *l, uint32_t i)
{
    l->allocated -= pack_footprint(*pack_at(l, i));
    return own_pack(l, i);
}

static void end_resize(list *l, pack *const *p) { l->allocated += pack_footprint(*p); }

/* Removes node i with all its items. In a trial, the undo log takes the node. */
static void drop_pack(list *l, uint32_t i)
{
    pack *p = *pack_at(l, i);
    l->bytes -= pack_used(p);
    l->count -= p->count;
    l->allocated -= pack_footprint(p);
    /* A scratch node was created in this trial, so the rollback does not need its items. It only needs some node to
     * put back and then free, and an empty one takes less memory. */
    if (FC_UNLIKELY(l->tracked) && p->scratch) {
        free(p);
        p = pack_new();
    }
    if (FC_UNLIKELY(l->tracked))
        undo_add((undo_record){undo_drop_pack, l, p, i}, p->capacity);
    else
        release_pack(p);
    unlink_pack(l, i);
}

/* --- items -------------------------------------------------------------------------------------------------------- */

list *list_new(void)
{
    list *l = ks_malloc(sizeof *l);
    *l = (list){0};
    return l;
}

void list_append_pack(list *l, pack *p)
{
    add_pack(l, l->used, p);
    l->count += p->count;
    l->bytes += pack_used(p);
}

static void insert_in(list *l, uint32_t i, uint32_t at, fc_slice text)
{
    pack **p = begin_resize(l, i);
    pack_insert(p, at, text);
    end_resize(l, p);
    l->bytes += pack_cost(text.n);
    l->count++;
}

static void remove_from(list *l, uint32_t i, uint32_t from, uint32_t to, uint32_t count)
{
    l->bytes -= to - from;
    l->count -= count;
    pack **p = begin_resize(l, i);
    pack_remove(p, from, to, count);
    end_resize(l, p);
}

static bool fits_in_pack(const list *l, uint32_t i, fc_slice text)
{
    return pack_used(*pack_at(l, i)) + pack_cost(text.n) <= LIST_PACK;
}

/* Inserts an item between the list nodes i - 1 and i: into either one if it fits, otherwise into a new node. */
static void insert_between(list *l, uint32_t i, fc_slice text)
{
    if (i > 0 && fits_in_pack(l, i - 1, text)) {
        insert_in(l, i - 1, (*pack_at(l, i - 1))->end, text);
        return;
    }
    if (i == l->used || !fits_in_pack(l, i, text))
        add_pack(l, i, pack_new());
    insert_in(l, i, (*pack_at(l, i))->begin, text);
}

void list_push(list *l, bool back, fc_slice text) { insert_between(l, back ? l->used : 0, text); }

fc_slice list_end(const list *l, bool back)
{
    const pack *p = *pack_at(l, back ? l->used - 1 : 0);
    return pack_get(p, back ? pack_before(p, p->end) : p->begin, NULL);
}

void list_drop_end(list *l, bool back)
{
    uint32_t i = back ? l->used - 1 : 0;
    const pack *p = *pack_at(l, i);
    uint32_t at = back ? pack_before(p, p->end) : p->begin;
    list_remove(l, (list_pos){i, at});
}

/* Keeps only the items with indexes in [from, to). It drops whole nodes where it can, first at the back. */
void list_trim(list *l, uint64_t from, uint64_t to)
{
    uint64_t tail_excess = l->count - to;
    while (tail_excess > 0) {
        pack *p = *pack_at(l, l->used - 1);
        if (p->count <= tail_excess) {
            tail_excess -= p->count;
            drop_pack(l, l->used - 1);
        } else {
            uint32_t cut_at = pack_offset(p, p->count - (uint32_t)tail_excess);
            remove_from(l, l->used - 1, cut_at, p->end, (uint32_t)tail_excess);
            tail_excess = 0;
        }
    }
    while (from > 0) {
        pack *p = *pack_at(l, 0);
        if (p->count <= from) {
            from -= p->count;
            drop_pack(l, 0);
        } else {
            remove_from(l, 0, p->begin, pack_offset(p, (uint32_t)from), (uint32_t)from);
            from = 0;
        }
    }
}

/* Returns the position of the item at `index`, skipping whole nodes from the nearer end of the list. */
list_pos list_seek(const list *l, uint64_t index)
{
    uint32_t i;
    if (index <= l->count / 2) {
        for (i = 0; index >= (*pack_at(l, i))->count && i + 1 < l->used; i++)
            index -= (*pack_at(l, i))->count;
    } else {
        uint64_t from_end = l->count - index; /* Items from `index` to the end. */
        for (i = l->used - 1; from_end > (*pack_at(l, i))->count; i--)
            from_end -= (*pack_at(l, i))->count;
        index = (*pack_at(l, i))->count - from_end;
    }
    return (list_pos){i, pack_offset(*pack_at(l, i), (uint32_t)index)};
}

fc_slice list_get(const list *l, list_pos where) { return pack_get(*pack_at(l, where.pack), where.at, NULL); }

/* Converts a position at the end of a list node to the start of the next node, if there is one. */
static list_pos normalize_pos(const list *l, list_pos where)
{
    if (where.pack + 1 < l->used && where.at == (*pack_at(l, where.pack))->end)
        return (list_pos){where.pack + 1, (*pack_at(l, where.pack + 1))->begin};
    return where;
}

list_pos list_after(const list *l, list_pos where)
{
    pack_get(*pack_at(l, where.pack), where.at, &where.at);
    return normalize_pos(l, where);
}

/* Returns the position of the previous item. The first item's position is returned unchanged. */
list_pos list_before(const list *l, list_pos where)
{
    if (where.at == (*pack_at(l, where.pack))->begin) {
        if (where.pack == 0)
            return where;
        where.pack--;
        where.at = (*pack_at(l, where.pack))->end;
    }
    where.at = pack_before(*pack_at(l, where.pack), where.at);
    return where;
}

void list_insert(list *l, list_pos where, fc_slice text)
{
    if (fits_in_pack(l, where.pack, text)) {
        insert_in(l, where.pack, where.at, text);
        return;
    }
    pack **p = own_pack(l, where.pack);
    bool has_items_before = where.at > (*p)->begin;
    if (has_items_before && where.at < (*p)->end) { /* The position is inside a full node, so split the node there. */
        uint32_t index = 0;
        for (uint32_t at = (*p)->begin; at < where.at; index++)
            pack_get(*p, at, &at);
        pack *rest = pack_split(begin_resize(l, where.pack), where.at, index);
        end_resize(l, p);
        add_pack(l, where.pack + 1, rest);
    }
    insert_between(l, has_items_before ? where.pack + 1 : where.pack, text);
}

void list_set(list *l, list_pos where, fc_slice text)
{
    fc_slice old = list_get(l, where);
    const pack *p = *pack_at(l, where.pack);
    /* Replace in place if the text fits in the node. An item that has a node to itself may have any size. */
    if (p->count == 1 || pack_used(p) - pack_cost(old.n) + pack_cost(text.n) <= LIST_PACK) {
        l->bytes = l->bytes - pack_cost(old.n) + pack_cost(text.n);
        pack **owned = begin_resize(l, where.pack);
        pack_replace(owned, where.at, text);
        end_resize(l, owned);
        return;
    }
    /* The new text would overfill the node, so insert it like a new item. */
    where = list_remove(l, where);
    list_insert(l, where, text);
}

/* Removes an item, and its node if that becomes empty. Returns the position of the next item, or the end of the
 * list. */
list_pos list_remove(list *l, list_pos where)
{
    uint32_t next;
    uint32_t offset = where.at - (*pack_at(l, where.pack))->begin;
    pack_get(*pack_at(l, where.pack), where.at, &next);
    remove_from(l, where.pack, where.at, next, 1);
    const pack *p = *pack_at(l, where.pack);
    /* The removal may have moved the node's items, but the successor has taken the same offset among them. */
    where.at = p->begin + offset;
    if (p->count > 0)
        return normalize_pos(l, where);
    drop_pack(l, where.pack);
    /* The next node has taken the index of the dropped one. If there is none, the position is the end of the list. */
    if (where.pack < l->used)
        where.at = (*pack_at(l, where.pack))->begin;
    else if (l->used > 0)
        where = (list_pos){l->used - 1, (*pack_at(l, l->used - 1))->end};
    return where;
}

/* --- collection_ops ----------------------------------------------------------------------------------------------- */

/* Frees up to `nodes_left` nodes, and finally the list. Returns false if nodes may remain or a snapshot still reads
 * it. */
static bool free_list(void *value, uint32_t nodes_left)
{
    list *l = value;
    if (l->view)
        return false;
    while (l->used > 0) {
        drop_pack(l, l->used - 1);
        nodes_left--;
        if (nodes_left == 0)
            return false;
    }
    free(l->packs);
    free(l);
    return true;
}

static uint64_t bytes_of_list(const void *value)
{
    const list *l = value;
    return LOGICAL_OVERHEAD + l->used * (sizeof(pack) + sizeof(pack *)) + l->bytes;
}

static uint64_t footprint_of_list(const void *value)
{
    const list *l = value;
    return ks_chunk_size(sizeof *l) + ks_chunk_size(2 * (uint64_t)l->used * sizeof(pack *)) + l->allocated;
}

static void *clone_list(const void *value)
{
    const list *l = value;
    list *copy = list_new();
    for (uint32_t i = 0; i < l->used; i++)
        add_pack(copy, i, pack_clone(*pack_at(l, i)));
    copy->count = l->count;
    copy->bytes = l->bytes;
    return copy;
}

/* Ends a trial for the list, and restores the totals that track_list saved. Other undo records restore the nodes. */
static void undo_track(const undo_record *r)
{
    list *l = r->target;
    list *before = r->old;
    l->tracked = false;
    l->count = before->count;
    l->bytes = before->bytes;
    l->allocated = before->allocated;
    free(before);
}

/* Starts recording the list's changes in the undo log, and saves its totals for the rollback. */
static void track_list(void *value)
{
    list *l = value;
    list *before = ks_malloc(sizeof *before);
    *before = *l;
    undo_add((undo_record){undo_track, l, before, 0}, sizeof *l);
    l->tracked = true;
}

static int write_list(const void *value, fc_grow *out)
{
    const list *l = value;
    for (uint32_t i = 0; i < l->used; i++)
        if (!pack_write(*pack_at(l, i), out))
            return -1;
    return 0;
}

/* The list's nodes (packs) as they were when a snapshot began to serialize it. They are shared with the list, which
 * copies them on write. */
struct list_view {
    uint32_t used, at;
    pack *packs[];
};

/* Freezes the list for a snapshot by sharing its nodes. own_pack copies a shared node before it changes. */
static void begin_view(void *value)
{
    list *l = value;
    l->view = ks_malloc(sizeof *l->view + l->used * sizeof(pack *));
    l->view->used = l->used;
    l->view->at = 0;
    for (uint32_t i = 0; i < l->used; i++) {
        l->view->packs[i] = *pack_at(l, i);
        l->view->packs[i]->shared = true;
    }
}

/* Serializes about `bytes` more bytes of the frozen nodes. Returns 1 if more remain, 0 when done, or -1 if `out` cannot
 * grow. */
static int write_view(void *value, size_t bytes, fc_grow *out)
{
    list_view *view = ((list *)value)->view;
    size_t begin = out->len;
    for (; view->at < view->used && out->len - begin < bytes; view->at++) {
        if (!pack_write(view->packs[view->at], out))
            return -1;
        release_pack(view->packs[view->at]);
    }
    return view->at < view->used;
}

/* Ends a snapshot of the list, and releases the nodes that it has not written. */
static void end_view(void *value)
{
    list *l = value;
    for (; l->view->at < l->view->used; l->view->at++)
        release_pack(l->view->packs[l->view->at]);
    free(l->view);
    l->view = NULL;
}

/* Loads a list from its serialized nodes. Returns NULL if the data is corrupt, or the list or a node is empty. */
static void *read_list(const char *p, size_t n, const fc_hash_key *key)
{
    const char *end = p + n;
    list *l = list_new();
    while (p < end) {
        pack *node = pack_read(&p, end);
        if (node == NULL)
            break;
        list_append_pack(l, node);
        if (node->count == 0)
            break;
    }
    /* The loop stops at an empty node, so only the last one can be empty. */
    if (n > 0 && p == end && (*pack_at(l, l->used - 1))->count > 0)
        return l;
    free_list(l, UINT32_MAX);
    return NULL;
}

static const char *encoding_of_list(const void *value) { return "quicklist"; }

const collection_ops ks_list_ops = {
    .free = free_list,
    .bytes = bytes_of_list,
    .footprint = footprint_of_list,
    .clone = clone_list,
    .track = track_list,
    .write = write_list,
    .view_begin = begin_view,
    .view_write = write_view,
    .view_end = end_view,
    .read = read_list,
    .encoding = encoding_of_list,
};
