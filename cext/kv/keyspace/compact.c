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

/* The flags in the low FORM_BITS bits of the varint that holds the logical size. */
enum { LARGE_DICT = 1, INTSET = 2, FORM_BITS = 2 };

/* The low bits of an item's varint. An even varint is an integer instead, shifted left by one bit. */
enum { TAG_BITS = 2, TAG_MASK = 3, TAG_BYTES = 1, TAG_NEGATIVE = 3, TAG_HUNDREDTHS = 1, TAG_DOUBLE = 3 };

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

/* Writes a string as a tagged varint if it is an integer, and otherwise as a tagged length and its bytes. */
static char *put_text(char *p, fc_slice text)
{
    int64_t v;
    bool may_be_integer = text.n > 0 && text.n <= INTEGER_DIGITS_MAX && text.p[0] <= '9'; /* A quick test. */
    if (may_be_integer && ks_read_integer(text, &v)) {
        if (v >= 0)
            return fc_put_varint(p, (uint64_t)v << 1); /* An even varint is a non-negative integer. */
        return fc_put_varint(p, (uint64_t)-v << TAG_BITS | TAG_NEGATIVE);
    }
    p = fc_put_varint(p, text.n << TAG_BITS | TAG_BYTES);
    return fc_slice_write(p, text);
}

/* Maps 0, -1, 1, -2 and so on to 0, 1, 2, 3, so that small negative numbers have short varints. */
static uint64_t zigzag(int64_t v) { return ((uint64_t)v << 1) ^ (uint64_t)(v >> 63); }
static int64_t unzigzag(uint64_t v) { return (int64_t)(v >> 1) ^ -(int64_t)(v & 1); }

/* Writes a score in the shortest form that represents it exactly. */
static char *put_score(char *p, double score)
{
    bool is_negative_zero = score == 0 && signbit(score); /* As an integer, it would lose its sign. */
    if (fabs(score) < SCORE_MAX && !is_negative_zero) {
        int64_t hundredths = (int64_t)(score * 100 + (score < 0 ? -0.5 : 0.5)); /* Rounded to the nearest. */
        if ((double)(int64_t)score == score)
            return fc_put_varint(p, zigzag((int64_t)score) << 1);
        if ((double)hundredths / 100 == score)
            return fc_put_varint(p, zigzag(hundredths) << TAG_BITS | TAG_HUNDREDTHS);
    }
    *p++ = TAG_DOUBLE;
    return fc_slice_write(p, (fc_slice){(const char *)&score, sizeof score});
}

/* The packs that hold the items of a collection. There are none for a hash table or a set of integers, or during a
 * snapshot. */
typedef struct packs {
    pack *const *at;
    uint32_t n;
    uint64_t items, bytes;
} packs;

/* Returns the packs that hold the collection's items, or none if it is a hash table, an intset or a list that a
 * snapshot is reading. */
static packs packs_of(kv_type type, const void *value)
{
    if (type == KV_LIST) {
        const list *l = value;
        if (l->view != NULL)
            return (packs){0};
        return (packs){.at = l->packs + l->first, .n = l->used, .items = l->count, .bytes = l->bytes};
    }
    /* Only the pointer that matches `type` is used. */
    const zset *z = value;
    const dict *d = value;
    if (type == KV_SET && dict_is_intset(d))
        return (packs){0};
    pack *const *p = type == KV_ZSET ? &z->pack : &d->pack;
    if (*p == NULL)
        return (packs){0};
    return (packs){.at = p, .n = 1, .items = (*p)->count, .bytes = pack_used(*p)};
}

/* Returns whether the first or last string is an integer, which suggests that many are. */
static bool has_integers(packs held)
{
    int64_t v;
    const pack *first = held.at[0];
    const pack *last = held.at[held.n - 1];
    return ks_read_integer(pack_get(first, first->begin, NULL), &v) ||
           ks_read_integer(pack_get(last, pack_before(last, last->end), NULL), &v);
}

/* Returns whether a collection is within the limits of the compact form. The limits keep a conversion fast, so they
 * depend on how the collection is stored. */
static bool is_small(kv_type type, const void *value)
{
    if (type == KV_STRING || type == KV_STREAM)
        return false;
    packs held = packs_of(type, value);
    const dict *d = value;
    if (type == KV_HASH && dict_deadline_count(d) > 0) /* The compact form cannot store expiry times of fields. */
        return false;
    if (type == KV_SET && dict_is_intset(d))
        return dict_count(d) <= INTSET_MEMBERS_MAX;
    /* Of the collections without packs, only a small hash table of a hash or set qualifies. */
    if (held.n == 0) {
        if (type != KV_HASH && type != KV_SET)
            return false;
        if (d->table->count > TABLE_MEMBERS_MAX)
            return false;
        if (d->table->view != NULL) /* A snapshot is still reading the table. */
            return false;
        return dict_bytes(d) <= TEXT_BYTES_MAX;
    }
    if (held.items > ITEMS_MAX || held.bytes > BYTES_MAX)
        return false;
    /* Numbers, including scores, shrink more than text does, so a collection that has them may exceed the lower limit
     * for text. */
    return held.bytes <= TEXT_BYTES_MAX || type == KV_ZSET || has_integers(held);
}

/* Writes the items of a pack in the compact form, and returns the end. */
static char *put_pack(char *p, kv_type type, const pack *items)
{
    for (uint32_t at = items->begin; at < items->end;) {
        fc_slice text = pack_get(items, at, &at);
        /* A sorted set's item is a score followed by a name. */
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

/* Returns the flag that tells `decode` which kind of dict to rebuild, or 0 for a plain pack. */
static unsigned form_of(kv_type type, const void *value)
{
    if (type != KV_HASH && type != KV_SET)
        return 0;
    const dict *d = value;
    if (d->large)
        return LARGE_DICT;
    return dict_is_intset(d) ? INTSET : 0;
}

/* Writes the compact form of a small collection, without its length. Returns the end. */
static char *encode(char *p, kv_type type, const void *value)
{
    packs held = packs_of(type, value);
    p = fc_put_varint(p, ks_ops_of(type)->bytes(value) << FORM_BITS | form_of(type, value));
    for (uint32_t i = 0; i < held.n; i++) {
        if (held.n > 1) { /* A list of several nodes keeps their boundaries. */
            p = fc_put_varint(p, NODE_START);
            p = fc_put_varint(p, pack_used(held.at[i]));
        }
        p = put_pack(p, type, held.at[i]);
    }
    if (held.n > 0)
        return p;
    /* A hash table or a set of integers has no packs, so iterate over its items. */
    dict_item item;
    for (dict_iter iter = {0}; dict_next(value, &iter, &item);) {
        p = put_text(p, item.name);
        if (type == KV_HASH)
            p = put_text(p, item.value);
    }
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

/* Returns a reader of the compact form, after its length. That length is a varint of at most two bytes. */
static reader read_form(const entry *e)
{
    reader r = {e->bytes + e->key_n, e->bytes + e->key_n + 2};
    uint64_t length = get_varint(&r);
    return (reader){r.p, r.p + length};
}

/* Returns the next text item. An integer is formatted into the bytes before `digits_end`. */
static fc_slice get_text(reader *r, char *digits_end)
{
    uint64_t tagged = get_varint(r);
    if ((tagged & TAG_MASK) == TAG_BYTES) {
        fc_slice text = {r->p, tagged >> TAG_BITS};
        r->p += text.n;
        return text;
    }
    bool negative = (tagged & TAG_MASK) == TAG_NEGATIVE;
    uint64_t magnitude = negative ? tagged >> TAG_BITS : tagged >> 1;
    char *p = digits_end;
    do {
        *--p = (char)('0' + magnitude % 10);
        magnitude /= 10;
    } while (magnitude > 0);
    if (negative)
        *--p = '-';
    return (fc_slice){p, (size_t)(digits_end - p)};
}

/* Reads a score that put_score wrote: an integer, a number of hundredths or a raw double. */
static double get_score(reader *r)
{
    uint64_t tagged = get_varint(r);
    if (tagged % 2 == 0)
        return (double)unzigzag(tagged >> 1);
    if ((tagged & TAG_MASK) == TAG_HUNDREDTHS)
        return (double)unzigzag(tagged >> TAG_BITS) / 100;
    double score;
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
    char digits[INTEGER_DIGITS_MAX + 1];
    char scored[sizeof(double) + BYTES_MAX];
    while (r->p < r->end && !(type == KV_LIST && *r->p == NODE_START)) {
        double score = type == KV_ZSET ? get_score(r) : 0;
        fc_slice text = get_text(r, digits + sizeof digits);
        if (type == KV_ZSET) {
            /* In a pack, a sorted set's item is its raw score followed by its name. */
            memcpy(scored, &score, sizeof score);
            fc_slice_write(scored + sizeof score, text);
            text = (fc_slice){scored, sizeof score + text.n};
        }
        pack_append(items, text);
    }
    return items;
}

/* Decodes a list. `capacity` sizes the only node of a short list; in a longer one, each node states its own size. */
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

/* Builds a new collection from the entry's compact form. The caller owns the result. */
static void *decode(const entry *e, const fc_hash_key *key)
{
    reader r = read_form(e);
    uint64_t head = get_varint(&r);
    uint64_t logical_bytes = head >> FORM_BITS;
    if (e->type == KV_LIST)
        return get_list(&r, logical_bytes);
    if (head & INTSET) {
        dict *d = dict_new(/*has_values=*/false, key);
        char digits[INTEGER_DIGITS_MAX + 1];
        while (r.p < r.end)
            dict_put(d, get_text(&r, digits + sizeof digits), (fc_slice){0});
        return d;
    }
    pack *items = get_pack(&r, e->type, logical_bytes);
    if (e->type == KV_ZSET)
        return zset_from_pack(items, key);
    return dict_from_pack(items, e->type == KV_HASH, head & LARGE_DICT, key);
}

static void free_copy(kv_type type, void *value) { ks_ops_of(type)->free(value, UINT32_MAX); }

int ks_write_collection(const entry *e, fc_grow *out)
{
    static const fc_hash_key any_key;
    /* A collection that exists only in compact form is decoded into a temporary copy, whose hash key is irrelevant. */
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
    if (e->type == KV_STRING || e->value == NULL)
        return e;
    /* In a trial, the undo log may refer to the entry's address and value. So nothing is encoded, which would move the
     * entry, and an expanded copy is dropped only if the undo log has not saved the entry. */
    if (k->trial.on && (!e->compact || (e->flags & SAVED)))
        return e;
    if (!e->compact) {
        char form[FORM_BYTES_MAX];
        char length[FC_VARINT32_MAX];
        size_t form_bytes = 0;
        if (is_small(e->type, e->value))
            form_bytes = (size_t)(encode(form, e->type, e->value) - form);
        if (form_bytes == 0 || !is_worthwhile(e, form_bytes))
            return ks_resize_entry(k, e, /*capacity=*/0); /* Release the space of an earlier compact form. */
        size_t length_bytes = (size_t)(fc_put_varint(length, form_bytes) - length);
        ks_uncount_entry(k, e);
        e = ks_resize_entry(k, e, (uint32_t)(length_bytes + form_bytes));
        memcpy(e->bytes + e->key_n, length, length_bytes);
        memcpy(e->bytes + e->key_n + length_bytes, form, form_bytes);
        e->compact = true;
        ks_count_entry(k, e);
    }
    /* The compact form is now current, so the expanded value is only a copy. */
    free_copy(e->type, e->value);
    e->value = NULL;
    return e;
}

/* Compacts the queued collections, if `all` is set or the queue is full. The queue holds hashes instead of pointers,
 * because entries may move, be deleted or change their database. */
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
    const size_t kept_capacity = 4 * QUEUE_LENGTH * sizeof(uint64_t);
    fc_grow_reset(&k->expanded, kept_capacity);
}
