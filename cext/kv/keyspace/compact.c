/* The compact form of small collections, which is stored in the entry itself.
 *
 * The structures that commands work on need two or three allocations per key, keep numbers as text, and leave space for
 * growth. For a small collection, that overhead exceeds the data. Such a collection is therefore expanded when a
 * command looks it up, and compacted again after QUEUE_LENGTH other keys have been. A hot key thus pays for a
 * conversion only now and then. The form is not visible to commands, logs or snapshots, so replicas need not agree on
 * it.
 *
 * It consists of varints: the length of the rest, the logical size (collection_ops.bytes) times four plus LARGE_DICT or
 * INTSET, and then the items. The low bits of an item's varint give its kind:
 *
 *     text    0: a non-negative integer    01: a length, followed by the bytes    11: a negative integer
 *     score   0: an integer                01: a number of hundredths             11: followed by a double
 *
 * In a list of several nodes, each starts with NODE_START and its size, because the logical size depends on them.
 *
 * An entry with a compact form has no `value`, or an unchanged copy that is dropped without encoding it again. */
#include <math.h>
#include <stdlib.h>

#include "dict.h"
#include "entry.h"
#include "fc/base/event.h"
#include "fc/base/slice.h"
#include "list.h"
#include "zset.h"

enum { LARGE_DICT = 1, INTSET = 2 };

#define QUEUE_LENGTH 128u
/* These limits keep a conversion within a few microseconds. Hash tables are slower to rebuild than packs. With 1,000
 * items, HSET on a random key took ten times as long as in Redis. */
#define ITEMS_MAX 256u
#define TABLE_MEMBERS_MAX 16u
#define INTSET_MEMBERS_MAX 32u
#define TEXT_BYTES_MAX 4096u
#define BYTES_MAX 12288u /* For collections with numbers, which save more than text does. */
/* An item is at most one byte longer than in a pack, and the start of its node takes at most three. */
#define FORM_BYTES_MAX (BYTES_MAX + 4 * ITEMS_MAX + FC_VARINT64_MAX)
#define NODE_START 3 /* As a text item, this would be the integer -0, which does not occur. */
/* Including the sign. Longer integers would not fit in a varint together with their kind. */
#define INTEGER_DIGITS_MAX 19u
#define SCORE_MAX 1e15 /* Doubles represent all integers up to this size exactly. */

/* --- encoding ----------------------------------------------------------------------------------------------------- */

static char *put_text(char *p, fc_slice text)
{
    int64_t v;
    if (text.n > 0 && text.n <= INTEGER_DIGITS_MAX && text.p[0] <= '9' && ks_read_integer(text, &v))
        return fc_put_varint(p, v >= 0 ? (uint64_t)v << 1 : (uint64_t)-v << 2 | 3);
    return fc_slice_write(fc_put_varint(p, text.n << 2 | 1), text);
}

static uint64_t zigzag(int64_t v) { return (uint64_t)v << 1 ^ (uint64_t)(v >> 63); }
static int64_t unzigzag(uint64_t v) { return (int64_t)(v >> 1) ^ -(int64_t)(v & 1); }

static char *put_score(char *p, double score)
{
    if (fabs(score) < SCORE_MAX && !(score == 0 && signbit(score))) {
        int64_t hundredths = (int64_t)(score * 100 + (score < 0 ? -0.5 : 0.5));
        if ((double)(int64_t)score == score)
            return fc_put_varint(p, zigzag((int64_t)score) << 1);
        if ((double)hundredths / 100 == score)
            return fc_put_varint(p, zigzag(hundredths) << 2 | 1);
    }
    *p++ = 3;
    return fc_slice_write(p, (fc_slice){(const char *)&score, sizeof score});
}

/* The packs that hold the items of a collection. There are none for a hash table or a set of integers, or during a
 * snapshot. */
typedef struct packs {
    pack *const *at;
    uint32_t n;
    uint64_t items, bytes;
} packs;

static packs packs_of(kv_type type, const void *value)
{
    const list *l = value;
    if (type == KV_LIST)
        return l->view == NULL ? (packs){l->packs + l->first, l->used, l->count, l->bytes} : (packs){0};
    if (type == KV_SET && ((const dict *)value)->width)
        return (packs){0};
    pack *const *p = type == KV_ZSET ? &((const zset *)value)->pack : &((const dict *)value)->pack;
    return *p != NULL ? (packs){p, 1, (*p)->count, pack_used(*p)} : (packs){0};
}

/* Returns whether the first or last string is an integer, which suggests that many are. */
static bool has_integers(packs all)
{
    int64_t v;
    const pack *first = all.at[0], *last = all.at[all.n - 1];
    return ks_read_integer(pack_get(first, first->begin, NULL), &v) ||
           ks_read_integer(pack_get(last, pack_before(last, last->end), NULL), &v);
}

static bool is_small(kv_type type, const void *value)
{
    if (type == KV_STRING || type == KV_STREAM)
        return false;
    packs all = packs_of(type, value);
    const dict *d = value;
    if (type == KV_HASH && dict_deadline_count(d) > 0)
        return false;
    if (type == KV_SET && d->width)
        return dict_count(d) <= INTSET_MEMBERS_MAX;
    if (all.n == 0)
        return (type == KV_HASH || type == KV_SET) && d->table->count <= TABLE_MEMBERS_MAX && d->table->view == NULL &&
               dict_bytes(d) <= TEXT_BYTES_MAX;
    return all.items <= ITEMS_MAX &&
           (all.bytes <= TEXT_BYTES_MAX || (all.bytes <= BYTES_MAX && (type == KV_ZSET || has_integers(all))));
}

static char *put_pack(char *p, kv_type type, const pack *items)
{
    for (uint32_t at = items->begin; at < items->end;) {
        fc_slice text = pack_get(items, at, &at);
        if (type == KV_ZSET) {
            double score;
            memcpy(&score, text.p, sizeof score);
            p = put_score(p, score);
            text = (fc_slice){text.p + sizeof score, text.n - sizeof score};
        }
        p = put_text(p, text);
    }
    return p;
}

/* Writes the compact form of a small collection, without its length. Returns the end. */
static char *encode(char *p, kv_type type, const void *value)
{
    packs all = packs_of(type, value);
    const dict *d = value;
    unsigned form = type != KV_HASH && type != KV_SET ? 0 : d->large ? LARGE_DICT : d->width ? INTSET : 0;
    p = fc_put_varint(p, ks_ops_of(type)->bytes(value) << 2 | form);
    for (uint32_t i = 0; i < all.n; i++) {
        if (all.n > 1)
            p = fc_put_varint(fc_put_varint(p, NODE_START), pack_used(all.at[i]));
        p = put_pack(p, type, all.at[i]);
    }
    dict_item item;
    for (dict_iter w = {0}; all.n == 0 && dict_next(value, &w, &item);)
        p = type == KV_HASH ? put_text(put_text(p, item.name), item.value) : put_text(p, item.name);
    return p;
}

/* --- decoding ----------------------------------------------------------------------------------------------------- */

typedef struct reader {
    const char *p, *end;
} reader;

static uint64_t get_varint(reader *r)
{
    uint64_t v = 0;
    r->p = fc_get_varint(r->p, r->end, &v);
    return v;
}

static reader read_form(const entry *e)
{
    reader r = {e->bytes + e->key_n, e->bytes + e->key_n + 2};
    uint64_t n = get_varint(&r);
    return (reader){r.p, r.p + n};
}

/* Returns the next text item. An integer is formatted into the bytes before `digits_end`. */
static fc_slice get_text(reader *r, char *digits_end)
{
    uint64_t v = get_varint(r);
    if ((v & 3) == 1) {
        r->p += v >> 2;
        return (fc_slice){r->p - (v >> 2), v >> 2};
    }
    char *p = digits_end;
    uint64_t rest = v & 1 ? v >> 2 : v >> 1;
    do
        *--p = (char)('0' + rest % 10);
    while (rest /= 10);
    if (v & 1)
        *--p = '-';
    return (fc_slice){p, (size_t)(digits_end - p)};
}

static double get_score(reader *r)
{
    uint64_t v = get_varint(r);
    double score;
    if ((v & 3) != 3)
        return v & 1 ? (double)unzigzag(v >> 2) / 100 : (double)unzigzag(v >> 1);
    memcpy(&score, r->p, sizeof score);
    r->p += sizeof score;
    return score;
}

size_t ks_compact_size(const entry *e) { return (size_t)(read_form(e).end - (e->bytes + e->key_n)); }

uint64_t ks_compact_logical_bytes(const entry *e)
{
    reader r = read_form(e);
    return get_varint(&r) >> 2;
}

/* Decodes the items up to the end of the form or of a list node. They must fit in `capacity` bytes. */
static pack *get_pack(reader *r, kv_type type, uint64_t capacity)
{
    pack *items = pack_with_capacity((uint32_t)capacity);
    char digits[INTEGER_DIGITS_MAX + 1], scored[sizeof(double) + BYTES_MAX];
    while (r->p < r->end && !(type == KV_LIST && *r->p == NODE_START)) {
        double score = type == KV_ZSET ? get_score(r) : 0;
        fc_slice text = get_text(r, digits + sizeof digits);
        if (type == KV_ZSET) {
            memcpy(scored, &score, sizeof score);
            text = (fc_slice){scored, (size_t)(fc_slice_write(scored + sizeof score, text) - scored)};
        }
        pack_append(items, text);
    }
    return items;
}

static list *get_list(reader *r, uint64_t capacity)
{
    list *l = list_new();
    while (r->p < r->end) {
        if (*r->p == NODE_START) {
            r->p++;
            capacity = get_varint(r);
        }
        list_append_pack(l, get_pack(r, KV_LIST, capacity));
    }
    return l;
}

static void *decode(const entry *e, const fc_hash_key *key)
{
    reader r = read_form(e);
    uint64_t head = get_varint(&r);
    if (e->type == KV_LIST)
        return get_list(&r, head >> 2);
    if (head & INTSET) {
        dict *d = dict_new(false, key);
        for (char digits[INTEGER_DIGITS_MAX + 1]; r.p < r.end;)
            dict_put(d, get_text(&r, digits + sizeof digits), (fc_slice){0});
        return d;
    }
    pack *items = get_pack(&r, e->type, head >> 2);
    return e->type == KV_ZSET ? (void *)zset_from_pack(items, key)
                              : dict_from_pack(items, e->type == KV_HASH, head & LARGE_DICT, key);
}

static void free_copy(kv_type type, void *value) { ks_ops_of(type)->free(value, UINT32_MAX); }

int ks_write_collection(const entry *e, fc_grow *out)
{
    static const fc_hash_key any_key;
    void *value = e->value ? e->value : decode(e, &any_key);
    int result = ks_ops_of(e->type)->write(value, out);
    if (value != e->value)
        free_copy(e->type, value);
    return result;
}

/* --- conversions -------------------------------------------------------------------------------------------------- */

static void enqueue(fc_keyspace *k, entry *e)
{
    e->queued = true;
    if (!fc_grow_add(&k->expanded, (const char *)&e->hash, sizeof e->hash))
        fc_out_of_memory(0);
}

void ks_expand_compact(fc_keyspace *k, entry *e)
{
    e->value = decode(e, &k->key);
    enqueue(k, e);
}

void ks_compact_later(fc_keyspace *k, entry *e)
{
    if (!e->queued && e->value != NULL && (e->compact || is_small(e->type, e->value)))
        enqueue(k, e);
}

/* Returns whether a compact form of n bytes saves enough to be worth the conversions. The byte that each item saves by
 * having no trailer does not count, so that longer collections of plain text stay as they are. */
static bool is_worthwhile(const entry *e, size_t n)
{
    uint64_t footprint = ks_ops_of(e->type)->footprint(e->value);
    return n + packs_of(e->type, e->value).items < footprint - footprint / 12;
}

entry *ks_compact(fc_keyspace *k, entry *e)
{
    e->queued = false;
    /* The undo log may refer to the entry's address and value, so a trial only drops copies that it has not seen. */
    if (e->type == KV_STRING || e->value == NULL || (k->trial.on && (!e->compact || e->flags & SAVED)))
        return e;
    if (!e->compact) {
        char form[FORM_BYTES_MAX], length[FC_VARINT32_MAX];
        size_t n = is_small(e->type, e->value) ? (size_t)(encode(form, e->type, e->value) - form) : 0;
        if (n == 0 || !is_worthwhile(e, n))
            return ks_resize_entry(k, e, 0); /* Release the space of an earlier compact form. */
        size_t head = (size_t)(fc_put_varint(length, n) - length);
        ks_uncount_entry(k, e);
        e = ks_resize_entry(k, e, (uint32_t)(head + n));
        memcpy(e->bytes + e->key_n, length, head);
        memcpy(e->bytes + e->key_n + head, form, n);
        e->compact = true;
        ks_count_entry(k, e);
    }
    free_copy(e->type, e->value);
    e->value = NULL;
    return e;
}

/* The queue holds hashes instead of pointers, because entries may move, be deleted or change their database. */
void ks_compact_queued(fc_keyspace *k, bool all)
{
    if (!all && k->expanded.len < QUEUE_LENGTH * sizeof(uint64_t))
        return;
    uint8_t selected = k->db;
    for (size_t at = 0; at < k->expanded.len; at += sizeof(uint64_t))
        FOR_DATABASES (k, db) {
            entry *e = table_find_hash(k->tables[db], fc_get64(k->expanded.p + at));
            if (e != NULL && e->queued) {
                use_database(k, db);
                ks_compact(k, e);
            }
        }
    use_database(k, selected);
    fc_grow_reset(&k->expanded, 4 * QUEUE_LENGTH * sizeof(uint64_t));
}
