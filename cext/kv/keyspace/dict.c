#include "dict.h"

#include "internal.h"
#include "undo.h"

/* A name and its value in a large dict's hash table. `bytes` holds the name, followed by the value. */
typedef struct pair {
    member member;
    uint32_t value_n;
    char bytes[];
} pair;

#define PAIR_COST (offsetof(pair, bytes) + sizeof(member_slot))

static fc_slice value_of(const pair *p) { return (fc_slice){p->bytes + p->member.n, p->value_n}; }

static dict *new_pack(pack *p, bool has_values, const fc_hash_key *key)
{
    dict *d = ks_malloc(sizeof *d);
    *d = (dict){.pack = p, .key = key, .has_values = has_values};
    return d;
}

static dict *new_table(bool has_values, const fc_hash_key *key)
{
    dict *d = ks_malloc(sizeof *d);
    *d = (dict){.table = members_new(key), .has_values = has_values, .large = true};
    return d;
}

dict *dict_new(bool has_values, const fc_hash_key *key) { return new_pack(pack_new(), has_values, key); }

bool dict_free(void *value, uint32_t items)
{
    dict *d = value;
    if (d->pack)
        free(d->pack);
    else if (!members_free(d->table, items))
        return false;
    free(d);
    return true;
}

static uint64_t packed_bytes(const dict *d) { return sizeof *d + sizeof *d->pack + pack_used(d->pack); }

uint64_t dict_bytes(const void *value)
{
    const dict *d = value;
    if (d->pack == NULL)
        return sizeof *d + members_bytes(d->table);
    if (!d->large)
        return packed_bytes(d);
    /* The size that the same fields have in a hash table. */
    return sizeof *d + MEMBERS_LOGICAL_OVERHEAD + pack_used(d->pack) +
           dict_count(d) * (PAIR_COST - 2 * PACK_SHORT_COST);
}

static uint64_t dict_footprint(const void *value)
{
    const dict *d = value;
    return ks_chunk_size(sizeof *d) + (d->pack ? pack_footprint(d->pack) : members_footprint(d->table));
}

static pair *pair_new(fc_slice name, fc_slice value)
{
    pair *p = ks_malloc(offsetof(pair, bytes) + name.n + value.n);
    p->member = (member){.n = (uint32_t)name.n, .name = offsetof(pair, bytes)};
    p->value_n = (uint32_t)value.n;
    if (name.n)
        memcpy(p->bytes, name.p, name.n);
    if (value.n)
        memcpy(p->bytes + name.n, value.p, value.n);
    return p;
}

static void undo_add_pair(const undo_record *r)
{
    members *t = r->target;
    member *last = members_at(t, t->count - 1);
    members_remove(t, last);
    free(last);
}

static void undo_replace_pair(const undo_record *r)
{
    member *old = r->old, *current = members_at(r->target, old->at);
    old->next = current->next;
    members_replace(r->target, current, old);
    free(current);
}

static void undo_remove_pair(const undo_record *r) { members_restore(r->target, r->old); }

/* Frees a name-value pair that was removed from the table, unless the undo log keeps it for a rollback. */
static void retire_pair(members *t, pair *p, void (*undo)(const undo_record *r))
{
    if (FC_UNLIKELY(t->tracked))
        undo_add((undo_record){undo, t, p, 0}, PAIR_COST + p->member.n + p->value_n);
    else
        free(p);
}

static void add_pair(dict *d, fc_slice name, fc_slice value)
{
    members_add(d->table, &pair_new(name, value)->member);
    d->table->bytes += PAIR_COST + name.n + value.n;
    if (FC_UNLIKELY(d->table->tracked))
        undo_add((undo_record){undo_add_pair, d->table, NULL, 0}, 0);
}

static void convert_to_table(dict *d)
{
    pack *p = d->pack;
    d->pack = NULL;
    d->large = true;
    d->table = members_new(d->key);
    for (uint32_t at = p->begin; at < p->end;) {
        fc_slice name = pack_get(p, at, &at), value = {0};
        if (d->has_values)
            value = pack_get(p, at, &at);
        add_pair(d, name, value);
    }
    free(p);
}

/* Converts a large dict that has too many fields for a pack, or too many bytes for a snapshot to write at once. */
static void limit_pack(dict *d)
{
    if (d->large && (!d->has_values || dict_count(d) > DICT_PACK_FIELDS || dict_bytes(d) > VIEW_MIN))
        convert_to_table(d);
}

static void make_large(dict *d)
{
    d->large = true;
    for (uint32_t at = d->pack->begin; at < d->pack->end;)
        if (pack_get(d->pack, at, &at).n > DICT_PACK_TEXT) {
            convert_to_table(d);
            return;
        }
    limit_pack(d);
}

dict *dict_from_pack(pack *p, bool has_values, bool large, const fc_hash_key *key)
{
    dict *d = new_pack(p, has_values, key);
    if (large)
        make_large(d);
    return d;
}

/* Searches the compact encoding for `name`. Returns its offset, or d->pack->end if it is absent. If found,
 * *value receives the offset of the entry after the name. */
static uint32_t find_packed(const dict *d, fc_slice name, uint32_t *value)
{
    const pack *p = d->pack;
    for (uint32_t at = p->begin, next; at < p->end; at = next) {
        fc_slice text = pack_get(p, at, &next);
        /* Names often share a prefix, so the last byte rules out most of them without a call of memcmp. */
        if (text.n == name.n && (name.n == 0 || text.p[name.n - 1] == name.p[name.n - 1]) &&
            fc_slice_equal(text, name)) {
            *value = next;
            return at;
        }
        if (d->has_values)
            pack_get(p, next, &next);
    }
    return p->end;
}

bool dict_find(const dict *d, fc_slice name, fc_slice *value)
{
    if (d->pack) {
        uint32_t at;
        if (find_packed(d, name, &at) == d->pack->end)
            return false;
        if (value)
            *value = d->has_values ? pack_get(d->pack, at, NULL) : (fc_slice){0};
        return true;
    }
    const pair *p = (pair *)members_find(d->table, name);
    if (p && value)
        *value = value_of(p);
    return p != NULL;
}

static bool put_in_table(dict *d, fc_slice name, fc_slice value)
{
    pair *p = (pair *)members_find(d->table, name);
    if (p == NULL) {
        add_pair(d, name, value);
        return true;
    }
    members_save_for_view(d->table, p->member.at);
    d->table->bytes += value.n - p->value_n;
    if (p->value_n != value.n || FC_UNLIKELY(d->table->tracked)) {
        pair *old = p;
        p = pair_new(name, value);
        p->member = old->member;
        members_replace(d->table, &old->member, &p->member);
        retire_pair(d->table, old, undo_replace_pair);
    } else if (value.n) {
        memcpy(p->bytes + name.n, value.p, value.n);
    }
    return false;
}

/* Adds an item whose name is not in the dict. */
static void append(dict *d, fc_slice name, fc_slice value)
{
    if (d->pack && (name.n > DICT_PACK_TEXT || value.n > DICT_PACK_TEXT))
        convert_to_table(d);
    if (!d->pack) {
        add_pair(d, name, value);
        return;
    }
    pack_insert(&d->pack, d->pack->end, name);
    if (d->has_values)
        pack_insert(&d->pack, d->pack->end, value);
    if (d->large)
        limit_pack(d);
    else if (dict_count(d) > DICT_SMALL_COUNT)
        make_large(d);
}

bool dict_put(dict *d, fc_slice name, fc_slice value)
{
    if (d->pack && (name.n > DICT_PACK_TEXT || value.n > DICT_PACK_TEXT))
        convert_to_table(d);
    if (!d->pack)
        return put_in_table(d, name, value);
    uint32_t at;
    if (find_packed(d, name, &at) < d->pack->end) {
        if (d->has_values)
            pack_replace(&d->pack, at, value);
        limit_pack(d);
        return false;
    }
    append(d, name, value);
    return true;
}

/* Moves the last field of a large hash to offset `at`, and returns the offset to which the field at `at` has moved. */
static uint32_t move_last_field(pack *p, uint32_t at)
{
    char field[2 * (DICT_PACK_TEXT + PACK_SHORT_COST)];
    uint32_t last = pack_before(p, pack_before(p, p->end)), n = p->end - last;
    memcpy(field, p->bytes + last, n);
    memmove(p->bytes + at + n, p->bytes + at, last - at);
    memcpy(p->bytes + at, field, n);
    return at + n;
}

bool dict_remove(dict *d, fc_slice name)
{
    if (d->pack) {
        uint32_t next, at = find_packed(d, name, &next);
        if (at == d->pack->end)
            return false;
        if (d->has_values)
            pack_get(d->pack, next, &next);
        uint32_t n = next - at;
        if (d->large && next < d->pack->end)
            at = move_last_field(d->pack, at);
        pack_remove(&d->pack, at, at + n, 1u + d->has_values);
        return true;
    }
    pair *p = (pair *)members_find(d->table, name);
    if (p == NULL)
        return false;
    d->table->bytes -= PAIR_COST + p->member.n + p->value_n;
    members_remove(d->table, &p->member);
    retire_pair(d->table, p, undo_remove_pair);
    return true;
}

bool dict_next(const dict *d, dict_iter *w, dict_item *item)
{
    if (w->index >= dict_count(d))
        return false;
    if (d->pack) {
        uint32_t at = w->index ? w->offset : d->pack->begin;
        item->name = pack_get(d->pack, at, &at);
        item->value = d->has_values ? pack_get(d->pack, at, &at) : (fc_slice){0};
        w->offset = at;
    } else {
        const pair *p = (const pair *)members_at(d->table, w->index);
        *item = (dict_item){member_name(&p->member), value_of(p)};
    }
    w->index++;
    return true;
}

dict_iter dict_from(const dict *d, uint32_t index)
{
    return (dict_iter){.index = index, .offset = d->pack ? pack_offset(d->pack, index << d->has_values) : 0};
}

dict_item dict_at(const dict *d, uint32_t index)
{
    dict_item item;
    dict_iter w = dict_from(d, index);
    dict_next(d, &w, &item);
    return item;
}

dict *dict_clone(const dict *d)
{
    if (d->pack)
        return dict_from_pack(pack_clone(d->pack), d->has_values, d->large, d->key);
    dict *copy = new_table(d->has_values, d->table->key);
    dict_item item;
    for (dict_iter w = {0}; dict_next(d, &w, &item);)
        add_pair(copy, item.name, item.value);
    return copy;
}

static void undo_from_clone(const undo_record *r)
{
    dict *d = r->target, *clone = r->old, current = *d;
    *d = *clone;
    *clone = current;
    dict_free(clone, UINT32_MAX);
}

/* Prepares the dict for a rollback. A pack is copied to the undo log whole. A hash table
 * records each later change there. */
static void dict_track(void *value)
{
    dict *d = value;
    if (d->pack)
        undo_add((undo_record){undo_from_clone, d, dict_clone(d), 0}, packed_bytes(d));
    else
        members_track(d->table);
}

/* In a snapshot, a small dict is a 0 byte followed by its compact encoding (pack.h). A large one is the member count
 * followed by the length-prefixed names and values. A loaded dict is large if it was when it was saved,
 * because HSCAN and SSCAN cursors work differently for the two. */

static bool write_name(const member *m, fc_grow *out) { return write_text(out, member_name(m)); }
static bool write_pair(const member *m, fc_grow *out)
{
    return write_text(out, member_name(m)) && write_text(out, value_of((const pair *)m));
}

static bool write_large_pack(const dict *d, fc_grow *out)
{
    char count[FC_VARINT32_MAX];
    bool written = fc_grow_add(out, count, (size_t)(fc_put_varint(count, dict_count(d)) - count));
    for (uint32_t at = d->pack->begin; at < d->pack->end && written;)
        written = write_text(out, pack_get(d->pack, at, &at));
    return written;
}

int dict_write(const void *value, fc_grow *out)
{
    const dict *d = value;
    bool written = !d->large ? fc_grow_add(out, "\0", 1) && pack_write(d->pack, out)
                   : d->pack ? write_large_pack(d, out)
                             : members_write(d->table, d->has_values ? write_pair : write_name, out);
    return written ? 0 : -1;
}

static void dict_view_begin(void *value)
{
    dict *d = value;
    members_view_begin(d->table, d->has_values ? write_pair : write_name);
}

static int dict_view_write(void *value, size_t bytes, fc_grow *out)
{
    return members_view_write(((dict *)value)->table, bytes, out);
}

static void dict_view_end(void *value) { members_view_end(((dict *)value)->table); }

static bool read_large(dict *d, const char *p, const char *end, uint32_t count)
{
    for (; count > 0; count--) {
        fc_slice name, value = {0};
        p = fc_get_slice(p, end, &name);
        if (p && d->has_values)
            p = fc_get_slice(p, end, &value);
        if (p == NULL)
            return false;
        append(d, name, value);
    }
    return p == end;
}

dict *dict_read(const char *p, size_t n, bool has_values, const fc_hash_key *key)
{
    const char *end = p + n;
    uint32_t count;
    p = fc_get_varint32(p, end, &count);
    if (p == NULL)
        return NULL;
    pack *items = count == 0 ? pack_read(&p, end) : NULL;
    if (count == 0 && items == NULL)
        return NULL;
    dict *d = dict_from_pack(items ? items : pack_new(), has_values, items == NULL, key);
    if (items ? p == end && items->count > 0 && (!has_values || items->count % 2 == 0) : read_large(d, p, end, count))
        return d;
    dict_free(d, UINT32_MAX);
    return NULL;
}

static void *read_hash(const char *p, size_t n, const fc_hash_key *key) { return dict_read(p, n, true, key); }
static void *read_set(const char *p, size_t n, const fc_hash_key *key) { return dict_read(p, n, false, key); }
static void *clone_dict(const void *d) { return dict_clone(d); }
static const char *encoding_of_hash(const void *d) { return ((const dict *)d)->large ? "hashtable" : "listpack"; }

/* Returns a set's OBJECT ENCODING, using the names of Redis 7.2. A small set of integers is reported as "intset",
 * because client test suites expect that. */
static const char *encoding_of_set(const void *value)
{
    const dict *d = value;
    if (d->pack == NULL)
        return "hashtable";
    dict_item item;
    int64_t number;
    for (dict_iter w = {0}; dict_next(d, &w, &item);)
        if (!ks_read_integer(item.name, &number))
            return "listpack";
    return "intset";
}

#define DICT_OPS                                                                                                   \
    .free = dict_free, .bytes = dict_bytes, .footprint = dict_footprint, .clone = clone_dict, .track = dict_track, \
    .write = dict_write, .view_begin = dict_view_begin, .view_write = dict_view_write, .view_end = dict_view_end

const collection_ops ks_hash_ops = {DICT_OPS, .read = read_hash, .encoding = encoding_of_hash};
const collection_ops ks_set_ops = {DICT_OPS, .read = read_set, .encoding = encoding_of_set};
