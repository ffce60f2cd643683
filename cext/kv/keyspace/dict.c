#include "dict.h"

#include "internal.h"
#include "intset.h"
#include "undo.h"

/* A name and its value in a large dict's hash table. `bytes` holds the name, followed by the value. */
typedef struct pair {
    member member;
    uint32_t value_n;
    char bytes[];
} pair;

#define PAIR_COST (offsetof(pair, bytes) + sizeof(member_slot))
/* The logical sizes of a dict without its items, of an expiry time, and of a member of a set of integers. */
#define DICT_COST 24u
#define DEADLINE_COST 64u
#define INTEGER_COST 8u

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

dict *dict_new(bool has_values, const fc_hash_key *key)
{
    dict *d = new_pack(pack_new(), has_values, key);
    /* A set starts as an intset of the narrowest width. A hash is never an intset. */
    d->width = has_values ? 0 : intset_width(0);
    return d;
}

bool dict_free(void *value, uint32_t items)
{
    dict *d = value;
    /* A snapshot that still reads the table also reads the deadlines. */
    if (d->deadlines && !d->pack && d->table->view)
        return false;
    if (d->deadlines && !zset_free(d->deadlines, items))
        return false;
    d->deadlines = NULL;
    if (d->pack)
        free(d->pack);
    else if (!members_free(d->table, items))
        return false;
    free(d);
    return true;
}

/* Returns the logical size, which must be equal on all replicas and so does not depend on how a large dict is
 * stored. */
uint64_t dict_bytes(const void *value)
{
    const dict *d = value;
    uint64_t bytes = DICT_COST + (uint64_t)dict_deadline_count(d) * DEADLINE_COST;
    if (d->pack == NULL)
        return bytes + members_bytes(d->table);
    if (!d->large) {
        uint32_t items = dict_is_intset(d) ? d->pack->count * INTEGER_COST : pack_used(d->pack);
        return bytes + sizeof *d->pack + items;
    }
    /* A large hash that is still packed must report the size that it would have as a hash table. So for each field,
     * the overhead of a table's pair replaces that of its two pack entries. */
    return bytes + MEMBERS_LOGICAL_OVERHEAD + pack_used(d->pack) + dict_count(d) * (PAIR_COST - 2 * PACK_SHORT_COST);
}

static uint64_t dict_footprint(const void *value)
{
    const dict *d = value;
    uint64_t bytes = ks_chunk_size(sizeof *d);
    bytes += d->pack ? pack_footprint(d->pack) : members_footprint(d->table);
    if (d->deadlines)
        bytes += ks_zset_ops.footprint(d->deadlines) + DEADLINE_COST; /* The latter is for table.expiring. */
    return bytes;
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

/* Puts the old pair back in the place of the one that replaced it. */
static void undo_replace_pair(const undo_record *r)
{
    member *old = r->old;
    member *current = members_at(r->target, old->at);
    /* The bucket's chain may have changed since the replacement. */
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

/* Moves the items from the dict's pack into a new hash table, in the same order. */
static void convert_to_table(dict *d)
{
    pack *p = d->pack;
    d->pack = NULL;
    d->large = true;
    d->table = members_new(d->key);
    for (uint32_t at = p->begin; at < p->end;) {
        fc_slice name = pack_get(p, at, &at);
        fc_slice value = {0};
        if (d->has_values)
            value = pack_get(p, at, &at);
        add_pair(d, name, value);
    }
    free(p);
}

/* Converts a large dict from a pack to a hash table, unless it may stay packed: only a hash without expiry times may,
 * and only while it has few enough fields and a snapshot can write it in one step (VIEW_MIN). */
static void limit_pack(dict *d)
{
    if (!d->large)
        return;
    bool needs_table = !d->has_values || d->deadlines;
    if (needs_table || dict_count(d) > DICT_PACK_FIELDS || dict_bytes(d) > VIEW_MIN)
        convert_to_table(d);
}

/* Marks the dict as large. It stays in its pack if the fields are few and short enough. */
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
 * *value_at receives the offset of the entry after the name. */
static uint32_t find_packed(const dict *d, fc_slice name, uint32_t *value_at)
{
    const pack *p = d->pack;
    for (uint32_t at = p->begin, next; at < p->end; at = next) {
        fc_slice text = pack_get(p, at, &next);
        /* Names often share a prefix, so the last byte rules out most of them without a call of memcmp. */
        bool may_match = text.n == name.n && (name.n == 0 || text.p[name.n - 1] == name.p[name.n - 1]);
        if (may_match && fc_slice_equal(text, name)) {
            *value_at = next;
            return at;
        }
        if (d->has_values) /* Skip the value. */
            pack_get(p, next, &next);
    }
    return p->end;
}

bool dict_find(const dict *d, fc_slice name, fc_slice *value)
{
    int64_t integer;
    uint32_t at;
    if (dict_is_intset(d))
        return ks_read_integer(name, &integer) && intset_find(d->pack, d->width, integer, &at);
    if (d->pack) {
        if (find_packed(d, name, &at) == d->pack->end) /* Otherwise `at` is now the offset of the value. */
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

/* Inserts or updates a pair, and returns whether it is new. During a trial, an update must keep the old pair intact. */
static bool put_in_table(dict *d, fc_slice name, fc_slice value)
{
    pair *p = (pair *)members_find(d->table, name);
    if (p == NULL) {
        add_pair(d, name, value);
        return true;
    }
    members_save_for_view(d->table, p->member.at);
    d->table->bytes += value.n - p->value_n;
    /* A value of the same length is overwritten in place, unless the undo log needs the old pair. */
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

/* Encodes a set of integers again, with `width` bytes per member, or as text if `width` is 0. */
static void convert_integers(dict *d, uint8_t width)
{
    dict old = *d;
    dict_item item;
    d->width = width;
    if (old.pack->count == 0) /* An empty pack is the same in every encoding. */
        return;
    d->pack = pack_new();
    dict_iter iter = {0};
    for (uint32_t i = 0; dict_next(&old, &iter, &item); i++) {
        if (width)
            intset_insert(&d->pack, width, i, intset_at(old.pack, old.width, i));
        else
            append(d, item.name, item.value);
    }
    free(old.pack);
}

bool dict_put(dict *d, fc_slice name, fc_slice value)
{
    int64_t integer;
    uint32_t at;
    if (dict_is_intset(d) && ks_read_integer(name, &integer)) {
        if (intset_find(d->pack, d->width, integer, &at))
            return false;
        if (d->pack->count < DICT_INTSET_COUNT) {
            if (intset_width(integer) > d->width)
                convert_integers(d, intset_width(integer));
            intset_insert(&d->pack, d->width, at, integer);
            return true;
        }
    }
    if (dict_is_intset(d))
        /* The name is not an integer, or the set of integers is full, so convert its members to text. */
        convert_integers(d, /*width=*/0);
    if (d->pack && (name.n > DICT_PACK_TEXT || value.n > DICT_PACK_TEXT))
        convert_to_table(d);
    if (!d->pack)
        return put_in_table(d, name, value);
    if (find_packed(d, name, &at) < d->pack->end) {
        if (d->has_values)
            pack_replace(&d->pack, at, value);
        limit_pack(d); /* A longer value may have made the pack too large. */
        return false;
    }
    append(d, name, value);
    return true;
}

/* Moves the last field of a large hash to offset `at`, and returns the offset to which the field at `at` has moved. */
static uint32_t move_last_field(pack *p, uint32_t at)
{
    char field[2 * (DICT_PACK_TEXT + PACK_SHORT_COST)];
    uint32_t last = pack_before(p, pack_before(p, p->end)); /* A field is two entries: its name and its value. */
    uint32_t size = p->end - last;
    memcpy(field, p->bytes + last, size);
    memmove(p->bytes + at + size, p->bytes + at, last - at);
    memcpy(p->bytes + at, field, size);
    return at + size;
}

static bool remove_integer(dict *d, fc_slice name)
{
    int64_t integer;
    uint32_t index;
    if (!ks_read_integer(name, &integer) || !intset_find(d->pack, d->width, integer, &index))
        return false;
    uint32_t at = d->pack->begin + index * d->width;
    pack_remove(&d->pack, at, at + d->width, 1);
    return true;
}

/* Removes `name` from a pack or hash table, and returns whether it was there. */
static bool remove_text(dict *d, fc_slice name)
{
    if (d->pack) {
        uint32_t next;
        uint32_t at = find_packed(d, name, &next);
        if (at == d->pack->end)
            return false;
        if (d->has_values)
            pack_get(d->pack, next, &next);
        uint32_t size = next - at;
        /* A large dict must keep the order of a hash table, where the last member fills the gap. */
        if (d->large && next < d->pack->end)
            at = move_last_field(d->pack, at);
        pack_remove(&d->pack, at, at + size, d->has_values ? 2 : 1);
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

bool dict_remove(dict *d, fc_slice name)
{
    bool removed = dict_is_intset(d) ? remove_integer(d, name) : remove_text(d, name);
    if (FC_UNLIKELY(d->deadlines != NULL) && removed)
        zset_remove(d->deadlines, name);
    return removed;
}

uint64_t dict_deadline(const dict *d, fc_slice name)
{
    double at_ms;
    if (d->deadlines == NULL || !zset_find(d->deadlines, name, &at_ms))
        return 0;
    return (uint64_t)at_ms;
}

static void undo_add_deadlines(const undo_record *r)
{
    dict *d = r->target;
    zset_free(d->deadlines, /*items=*/UINT32_MAX);
    d->deadlines = NULL;
}

void dict_set_deadline(dict *d, fc_slice name, uint64_t at_ms)
{
    if (FC_LIKELY(d->deadlines == NULL)) {
        if (at_ms == 0)
            return;
        d->deadlines = zset_new(d->pack ? d->key : d->table->key);
        /* A large hash with expiry times needs a hash table, so limit_pack may convert it. */
        if (d->pack)
            limit_pack(d);
        else if (d->table->tracked)
            undo_add((undo_record){undo_add_deadlines, d, NULL, 0}, 0);
    }
    /* A running snapshot must still write the field with its old expiry time. */
    if (!d->pack && d->table->view)
        members_save_for_view(d->table, members_find(d->table, name)->at);
    if (at_ms != 0)
        zset_put(d->deadlines, name, (double)at_ms);
    else
        zset_remove(d->deadlines, name);
}

bool dict_next(const dict *d, dict_iter *iter, dict_item *item)
{
    if (iter->index >= dict_count(d))
        return false;
    if (dict_is_intset(d)) {
        size_t n = fc_resp_format_integer(iter->digits, intset_at(d->pack, d->width, iter->index));
        *item = (dict_item){.name = {iter->digits, n}};
    } else if (d->pack) {
        uint32_t at = iter->index ? iter->offset : d->pack->begin; /* A new iterator has no offset yet. */
        item->name = pack_get(d->pack, at, &at);
        item->value = d->has_values ? pack_get(d->pack, at, &at) : (fc_slice){0};
        iter->offset = at;
    } else {
        const pair *p = (const pair *)members_at(d->table, iter->index);
        *item = (dict_item){member_name(&p->member), value_of(p)};
    }
    iter->index++;
    return true;
}

dict_iter dict_from(const dict *d, uint32_t index)
{
    dict_iter iter = {.index = index};
    if (d->pack && !dict_is_intset(d))
        iter.offset = pack_offset(d->pack, d->has_values ? 2 * index : index);
    return iter;
}

dict_item dict_item_at(const dict *d, uint32_t index, dict_iter *iter)
{
    dict_item item;
    *iter = dict_from(d, index);
    dict_next(d, iter, &item);
    return item;
}

dict *dict_clone(const dict *d)
{
    dict *copy;
    if (d->pack) {
        copy = new_pack(pack_clone(d->pack), d->has_values, d->key);
    } else {
        copy = new_table(d->has_values, d->table->key);
        dict_item item;
        for (dict_iter iter = {0}; dict_next(d, &iter, &item);)
            add_pair(copy, item.name, item.value);
    }
    copy->large = d->large;
    copy->width = d->width;
    copy->deadlines = d->deadlines ? ks_zset_ops.clone(d->deadlines) : NULL;
    return copy;
}

/* Restores a dict from the clone that dict_track saved. The contents are swapped, so the dict keeps its address. */
static void undo_from_clone(const undo_record *r)
{
    dict *d = r->target;
    dict *clone = r->old;
    dict current = *d;
    *d = *clone;
    *clone = current;
    dict_free(clone, /*items=*/UINT32_MAX);
}

/* Prepares the dict for a rollback. A pack is copied to the undo log whole. A hash table
 * records each later change there. */
static void dict_track(void *value)
{
    dict *d = value;
    if (d->pack)
        undo_add((undo_record){undo_from_clone, d, dict_clone(d), 0}, dict_bytes(d));
    else
        members_track(d->table);
    if (!d->pack && d->deadlines) /* The copy of a pack already includes the deadlines. */
        ks_zset_ops.track(d->deadlines);
}

#define DEADLINE_BYTES 8u

static bool write_varint(fc_grow *out, uint64_t v)
{
    char bytes[FC_VARINT64_MAX];
    char *end = fc_put_varint(bytes, v);
    return fc_grow_add(out, bytes, (size_t)(end - bytes));
}

/* In a snapshot, a small dict is a 0 byte followed by its compact encoding (pack.h). A large one is the member count
 * followed by the length-prefixed names and values. A loaded dict is large if it was when it was saved,
 * because HSCAN and SSCAN cursors work differently for the two.
 *
 * After DICT_MARK, the items have the format of a large dict, and each value of a hash ends with an 8-byte expiry time.
 */

/* Serializes a member or field. With `timed`, the field's expiry time is appended to its value, as part of that
 * string. */
static bool write_item(const dict *d, dict_item item, bool timed, fc_grow *out)
{
    if (!write_text(out, item.name))
        return false;
    if (!timed)
        return !d->has_values || write_text(out, item.value);

    char at_ms[DEADLINE_BYTES];
    fc_put64(at_ms, dict_deadline(d, item.name));
    if (!write_varint(out, item.value.n + sizeof at_ms))
        return false;
    return fc_grow_add(out, item.value.p, item.value.n) && fc_grow_add(out, at_ms, sizeof at_ms);
}

static bool write_plain(const void *d, const member *m, fc_grow *out)
{
    return write_item(d, (dict_item){member_name(m), value_of((const pair *)m)}, /*timed=*/false, out);
}

static bool write_timed(const void *d, const member *m, fc_grow *out)
{
    return write_item(d, (dict_item){member_name(m), value_of((const pair *)m)}, /*timed=*/true, out);
}

static bool write_mark(bool large, fc_grow *out)
{
    return fc_grow_add(out, large ? DICT_MARK "\1" : DICT_MARK, DICT_MARK_BYTES);
}

int dict_write(const void *value, fc_grow *out)
{
    const dict *d = value;
    bool timed = dict_deadline_count(d) > 0;
    bool marked = timed || dict_is_intset(d);
    /* A count of 0 announces a pack. See write_item for the formats. */
    if (!d->large && !marked) {
        bool written = fc_grow_add(out, "\0", 1) && pack_write(d->pack, out);
        return written ? 0 : -1;
    }
    if (marked && !write_mark(d->large, out))
        return -1;
    if (!write_varint(out, dict_count(d)))
        return -1;
    dict_item item;
    for (dict_iter iter = {0}; dict_next(d, &iter, &item);)
        if (!write_item(d, item, timed, out))
            return -1;
    return 0;
}

static void dict_view_begin(void *value)
{
    dict *d = value;
    d->view_needs_mark = dict_deadline_count(d) > 0;
    members_view_begin(d->table, d->view_needs_mark ? write_timed : write_plain, d);
}

/* Writes the next part of the dict for an incremental snapshot. If the dict needs DICT_MARK, that precedes the first
 * part. */
static int dict_view_write(void *value, size_t bytes, fc_grow *out)
{
    dict *d = value;
    if (d->view_needs_mark && !write_mark(/*large=*/true, out))
        return -1;
    d->view_needs_mark = false;
    return members_view_write(d->table, bytes, out);
}

static void dict_view_end(void *value) { members_view_end(((dict *)value)->table); }

/* Loads `count` items in the format of write_item; `marked` tells whether DICT_MARK preceded them. Returns false if the
 * data is corrupt. */
static bool read_items(dict *d, const char *p, const char *end, uint32_t count, bool marked)
{
    bool timed = marked && d->has_values; /* A marked hash has an expiry time at the end of each value. */
    for (; count > 0; count--) {
        fc_slice name;
        fc_slice value = {0};
        p = fc_get_slice(p, end, &name);
        if (p && d->has_values)
            p = fc_get_slice(p, end, &value);
        if (p == NULL)
            return false;
        uint64_t deadline = 0;
        if (timed) {
            if (value.n < DEADLINE_BYTES)
                return false;
            value.n -= DEADLINE_BYTES;
            deadline = fc_get64(value.p + value.n);
            if (deadline > DICT_DEADLINE_MAX)
                return false;
        }
        /* A marked dict may be a set of integers, which only dict_put can build. */
        if (!marked)
            append(d, name, value);
        else if (!dict_put(d, name, value))
            return false;
        if (timed)
            dict_set_deadline(d, name, deadline);
    }
    return p == end;
}

/* Loads a small dict from its compact encoding. Returns NULL if the data is corrupt. */
static dict *read_packed(const char *p, const char *end, bool has_values, const fc_hash_key *key)
{
    pack *items = pack_read(&p, end);
    if (items == NULL)
        return NULL;
    bool lacks_last_value = has_values && items->count % 2 != 0;
    if (p != end || items->count == 0 || lacks_last_value) {
        free(items);
        return NULL;
    }
    return dict_from_pack(items, has_values, /*large=*/false, key);
}

dict *dict_read(const char *p, size_t n, bool has_values, const fc_hash_key *key)
{
    const char *end = p + n;
    bool marked = dict_has_mark(p, n);
    /* The last byte of the mark tells whether the dict is large. */
    bool small = marked && !p[DICT_MARK_BYTES - 1];
    uint32_t count;
    p = fc_get_varint32(p + (marked ? DICT_MARK_BYTES : 0), end, &count);
    if (p == NULL)
        return NULL;
    /* A count of 0 announces a pack. */
    if (count == 0)
        return read_packed(p, end, has_values, key);
    /* Without a mark, only a large dict is stored item by item. */
    dict *d = small ? dict_new(has_values, key) : dict_from_pack(pack_new(), has_values, /*large=*/true, key);
    if (read_items(d, p, end, count, marked))
        return d;
    dict_free(d, /*items=*/UINT32_MAX);
    return NULL;
}

static void *read_hash(const char *p, size_t n, const fc_hash_key *key)
{
    return dict_read(p, n, /*has_values=*/true, key);
}
static void *read_set(const char *p, size_t n, const fc_hash_key *key)
{
    return dict_read(p, n, /*has_values=*/false, key);
}
static void *clone_dict(const void *d) { return dict_clone(d); }

static const char *encoding_of(const void *value)
{
    const dict *d = value;
    if (d->large)
        return "hashtable";
    if (dict_is_intset(d))
        return "intset";
    return dict_deadline_count(d) ? "listpackex" : "listpack";
}

#define DICT_OPS                                                                                                   \
    .free = dict_free, .bytes = dict_bytes, .footprint = dict_footprint, .clone = clone_dict, .track = dict_track, \
    .write = dict_write, .view_begin = dict_view_begin, .view_write = dict_view_write, .view_end = dict_view_end

const collection_ops ks_hash_ops = {DICT_OPS, .read = read_hash, .encoding = encoding_of};
const collection_ops ks_set_ops = {DICT_OPS, .read = read_set, .encoding = encoding_of};
