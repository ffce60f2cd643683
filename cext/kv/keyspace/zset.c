#include "zset.h"

#include <math.h>

#include "internal.h"
#include "undo.h"

zset *zset_from_pack(pack *p, const fc_hash_key *key)
{
    zset *z = ks_malloc(sizeof *z);
    *z = (zset){.pack = p, .key = key};
    return z;
}

zset *zset_new(const fc_hash_key *key) { return zset_from_pack(pack_new(), key); }

bool zset_free(void *value, uint32_t items)
{
    zset *z = value;
    if (z->pack)
        free(z->pack);
    else if (!members_free(z->table, items))
        return false;
    free(z->ranks);
    free(z);
    return true;
}

static uint64_t zset_bytes(const void *value)
{
    const zset *z = value;
    if (z->pack)
        return sizeof *z + sizeof *z->pack + pack_used(z->pack);
    return sizeof *z + sizeof *z->ranks + members_bytes(z->table);
}

static uint64_t zset_footprint(const void *value)
{
    const zset *z = value;
    if (z->pack)
        return ks_chunk_size(sizeof *z) + pack_footprint(z->pack);
    return ks_chunk_size(sizeof *z) + ks_chunk_size(sizeof *z->ranks) + members_footprint(z->table);
}

/* --- pack encoding (sorted entries) ------------------------------------------------------------------------------- */

static zset_item packed_item(const pack *p, uint32_t at, uint32_t *next)
{
    fc_slice text = pack_get(p, at, next);
    zset_item item = {.name = {text.p + sizeof item.score, text.n - sizeof item.score}};
    memcpy(&item.score, text.p, sizeof item.score);
    return item;
}

/* Searches the pack for a member. If it exists, stores its offset, that of the next entry, and its score unless `score`
 * is NULL. */
static bool find_packed(const pack *p, fc_slice name, uint32_t *at, uint32_t *next, double *score)
{
    for (*at = p->begin; *at < p->end; *at = *next) {
        zset_item item = packed_item(p, *at, next);
        if (fc_slice_equal(item.name, name)) {
            if (score)
                *score = item.score;
            return true;
        }
    }
    return false;
}

/* Returns the number of members before the bound, and stores the offset at which they end. */
static uint32_t packed_below(const pack *p, const zset_bound *bound, uint32_t *offset)
{
    uint32_t count = 0;
    uint32_t next;
    for (*offset = p->begin; *offset < p->end; *offset = next, count++) {
        zset_item item = packed_item(p, *offset, &next);
        if (!ranks_is_before(item.score, item.name, bound))
            break;
    }
    return count;
}

/* Inserts a new member at its sorted position in the pack, as its score followed by its name. */
static void put_packed(zset *z, fc_slice name, double score)
{
    char text[sizeof score + ZSET_PACK_TEXT];
    memcpy(text, &score, sizeof score);
    if (name.n)
        memcpy(text + sizeof score, name.p, name.n);
    uint32_t offset;
    packed_below(z->pack, &(zset_bound){.by = BY_BOTH, .score = score, .name = name}, &offset);
    pack_insert(&z->pack, offset, (fc_slice){text, sizeof score + name.n});
}

/* --- table and skip list encoding --------------------------------------------------------------------------------- */

/* Returns the logical size of a member. This ignores the skip list node's height, which is random
 * and differs between replicas. */
static uint64_t cost_of(fc_slice name) { return sizeof(rank_node) + sizeof(rank_link) + name.n + sizeof(member_slot); }

static void set_score(zset *z, rank_node *m, double score)
{
    ranks_remove(z->ranks, m);
    m->score = score;
    ranks_add(z->ranks, m);
}

/* Reverses add_ranked. Later changes have been undone, so the added member is the last in the table. */
static void undo_add_ranked(const undo_record *r)
{
    zset *z = r->target;
    rank_node *last = (rank_node *)members_at(z->table, z->table->count - 1);
    ranks_remove(z->ranks, last);
    members_remove(z->table, &last->member);
    free(last);
}

static void undo_remove_ranked(const undo_record *r)
{
    zset *z = r->target;
    members_restore(z->table, r->old);
    ranks_add(z->ranks, r->old);
}

static void undo_set_score(const undo_record *r)
{
    double score;
    memcpy(&score, &r->number, sizeof score);
    set_score(r->target, r->old, score);
}

static void save_score(zset *z, rank_node *m)
{
    undo_record r = {undo_set_score, z, m, 0};
    memcpy(&r.number, &m->score, sizeof m->score);
    undo_add(r, 0);
}

static void add_ranked(zset *z, fc_slice name, double score)
{
    rank_node *m = ranks_new_node(z->ranks, score, name);
    members_add(z->table, &m->member);
    ranks_add(z->ranks, m);
    z->table->bytes += cost_of(name);
    if (FC_UNLIKELY(z->table->tracked))
        undo_add((undo_record){undo_add_ranked, z, NULL, 0}, 0);
}

static void remove_ranked(zset *z, rank_node *m)
{
    z->table->bytes -= cost_of(member_name(&m->member));
    ranks_remove(z->ranks, m);
    members_remove(z->table, &m->member);
    if (FC_UNLIKELY(z->table->tracked)) /* In a trial, the undo log keeps the node for the rollback. */
        undo_add((undo_record){undo_remove_ranked, z, m, 0}, cost_of(member_name(&m->member)));
    else
        free(m);
}

/* Moves the members from the pack into a new hash table and skip list. The secret hash key seeds the nodes' heights. */
static void convert_to_table(zset *z)
{
    pack *p = z->pack;
    z->pack = NULL;
    z->table = members_new(z->key);
    z->ranks = ks_malloc(sizeof *z->ranks);
    *z->ranks = (ranks){.rng = z->table->key->k0};
    for (uint32_t at = p->begin; at < p->end;) {
        zset_item item = packed_item(p, at, &at);
        add_ranked(z, item.name, item.score);
    }
    free(p);
}

/* --- operations on either encoding -------------------------------------------------------------------------------- */

bool zset_find(const zset *z, fc_slice name, double *score)
{
    if (z->pack) {
        uint32_t at, next;
        return find_packed(z->pack, name, &at, &next, score);
    }
    const rank_node *m = (rank_node *)members_find(z->table, name);
    if (m && score)
        *score = m->score;
    return m != NULL;
}

void zset_put(zset *z, fc_slice name, double score)
{
    if (z->pack) {
        uint32_t at, next;
        /* A new score may change the member's position, so remove it and insert it again. */
        if (find_packed(z->pack, name, &at, &next, NULL))
            pack_remove(&z->pack, at, next, 1);
        if (name.n <= ZSET_PACK_TEXT && z->pack->count < ZSET_PACK_COUNT) {
            put_packed(z, name, score);
            return;
        }
        convert_to_table(z);
    }
    rank_node *m = (rank_node *)members_find(z->table, name);
    if (m == NULL) {
        add_ranked(z, name, score);
    } else if (m->score != score) {
        members_save_for_view(z->table, m->member.at);
        if (FC_UNLIKELY(z->table->tracked))
            save_score(z, m);
        set_score(z, m, score);
    }
}

bool zset_remove(zset *z, fc_slice name)
{
    if (z->pack) {
        uint32_t at, next;
        if (!find_packed(z->pack, name, &at, &next, NULL))
            return false;
        pack_remove(&z->pack, at, next, 1);
        return true;
    }
    rank_node *m = (rank_node *)members_find(z->table, name);
    if (m)
        remove_ranked(z, m);
    return m != NULL;
}

void zset_remove_ranks(zset *z, uint32_t from, uint32_t to)
{
    if (from >= to)
        return;
    if (z->pack) {
        pack_remove(&z->pack, pack_offset(z->pack, from), pack_offset(z->pack, to), to - from);
        return;
    }
    rank_node *m = ranks_at(z->ranks, from);
    for (; from < to; from++) {
        rank_node *next = m->links[0].next;
        remove_ranked(z, m);
        m = next;
    }
}

uint32_t zset_below(const zset *z, const zset_bound *bound)
{
    uint32_t offset;
    return z->pack ? packed_below(z->pack, bound, &offset) : ranks_below(z->ranks, bound);
}

zset_iter zset_from(const zset *z, uint32_t rank, bool reverse)
{
    uint32_t count = zset_count(z);
    zset_iter iter = {.z = z, .reverse = reverse};
    if (rank >= count)
        return iter;
    iter.left = reverse ? rank + 1 : count - rank;
    if (z->pack)
        iter.offset = pack_offset(z->pack, rank);
    else
        iter.at = ranks_at(z->ranks, rank);
    return iter;
}

bool zset_next(zset_iter *iter, zset_item *item)
{
    if (iter->left == 0)
        return false;
    iter->left--;
    if (iter->z->pack) {
        uint32_t next;
        *item = packed_item(iter->z->pack, iter->offset, &next);
        if (iter->left > 0) /* A reverse iterator must not step before the first item. */
            iter->offset = iter->reverse ? pack_before(iter->z->pack, iter->offset) : next;
    } else {
        *item = (zset_item){member_name(&iter->at->member), iter->at->score};
        iter->at = iter->reverse ? iter->at->before : iter->at->links[0].next;
    }
    return true;
}

zset_item zset_member(const zset *z, uint32_t index)
{
    if (z->pack)
        return packed_item(z->pack, pack_offset(z->pack, index), NULL);
    const rank_node *m = (const rank_node *)members_at(z->table, index);
    return (zset_item){member_name(&m->member), m->score};
}

/* --- collection_ops ----------------------------------------------------------------------------------------------- */

static void *zset_clone(const void *value)
{
    const zset *z = value;
    if (z->pack)
        return zset_from_pack(pack_clone(z->pack), z->key);
    zset *copy = zset_new(z->table->key);
    convert_to_table(copy);
    for (uint32_t i = 0; i < z->table->count; i++) {
        zset_item item = zset_member(z, i);
        add_ranked(copy, item.name, item.score);
    }
    return copy;
}

/* Restores a sorted set from the clone that zset_track saved. The contents are swapped, so the set keeps its
 * address. */
static void undo_from_clone(const undo_record *r)
{
    zset *z = r->target;
    zset *clone = r->old;
    zset current = *z;
    *z = *clone;
    *clone = current;
    zset_free(clone, /*items=*/UINT32_MAX);
}

/* Starts recording changes in the undo log. A packed sorted set is small, so it is copied whole instead. */
static void zset_track(void *value)
{
    zset *z = value;
    if (z->pack)
        undo_add((undo_record){undo_from_clone, z, zset_clone(z), 0}, zset_bytes(z));
    else
        members_track(z->table);
}

/* Writes one member of a large sorted set to a snapshot: its 8-byte score and its length-prefixed name. */
static bool write_ranked(const void *z, const member *m, fc_grow *out)
{
    double score = ((const rank_node *)m)->score;
    return fc_grow_add(out, (char *)&score, sizeof score) && write_text(out, member_name(m));
}

/* Serializes the set as a member count of 0 followed by its pack, or as its member count and members. Returns 0, or -1
 * if `out` cannot grow. */
static int zset_write(const void *value, fc_grow *out)
{
    const zset *z = value;
    bool written;
    if (z->pack)
        written = fc_grow_add(out, "\0", 1) && pack_write(z->pack, out);
    else
        written = members_write(z->table, write_ranked, z, out);
    return written ? 0 : -1;
}

static void begin_view(void *value) { members_view_begin(((zset *)value)->table, write_ranked, value); }
static int write_view(void *value, size_t bytes, fc_grow *out)
{
    return members_view_write(((zset *)value)->table, bytes, out);
}
static void end_view(void *value) { members_view_end(((zset *)value)->table); }

/* Loads a small sorted set from a snapshot. Returns false if the data is corrupt or repeats a name, which would break
 * the skip list once the set grows. */
static bool read_packed(zset *z, const char *p, const char *end)
{
    pack *items = pack_read(&p, end);
    if (items == NULL)
        return false;
    free(z->pack);
    z->pack = items;
    for (uint32_t at = items->begin, next; at < items->end; at = next) {
        if (pack_get(items, at, &next).n < sizeof(double))
            return false;
        zset_item item = packed_item(items, at, &next);
        uint32_t first_occurrence, occurrence_end;
        find_packed(items, item.name, &first_occurrence, &occurrence_end, NULL);
        if (first_occurrence != at || isnan(item.score))
            return false;
    }
    return p == end && items->count > 0;
}

/* Loads `count` members in the format of write_ranked. Returns false if the data is corrupt or repeats a name. */
static bool read_table(zset *z, const char *p, const char *end, uint32_t count)
{
    convert_to_table(z);
    for (; count > 0; count--) {
        double score;
        fc_slice name;
        if ((size_t)(end - p) < sizeof score)
            return false;
        memcpy(&score, p, sizeof score);
        p = fc_get_slice(p + sizeof score, end, &name);
        if (p == NULL || isnan(score) || members_find(z->table, name))
            return false;
        add_ranked(z, name, score);
    }
    return p == end;
}

/* Loads the output of zset_write, in which a count of 0 announces a pack. Returns NULL if the data is corrupt. */
static void *zset_read(const char *p, size_t n, const fc_hash_key *key)
{
    const char *end = p + n;
    uint32_t count;
    p = fc_get_varint32(p, end, &count);
    if (p == NULL)
        return NULL;
    zset *z = zset_new(key);
    bool is_valid = count ? read_table(z, p, end, count) : read_packed(z, p, end);
    if (is_valid)
        return z;
    zset_free(z, /*items=*/UINT32_MAX);
    return NULL;
}

static const char *encoding_of_zset(const void *value) { return ((const zset *)value)->pack ? "listpack" : "skiplist"; }

const collection_ops ks_zset_ops = {
    .free = zset_free,
    .bytes = zset_bytes,
    .footprint = zset_footprint,
    .clone = zset_clone,
    .track = zset_track,
    .write = zset_write,
    .view_begin = begin_view,
    .view_write = write_view,
    .view_end = end_view,
    .read = zset_read,
    .encoding = encoding_of_zset,
};
