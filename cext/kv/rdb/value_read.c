/* Decodes RDB values. Every item is inserted into a new collection, so no structure of the input is trusted later. */
#include <math.h>

#include "items.h"
#include "kv/keyspace/dict.h"
#include "kv/keyspace/edit.h"
#include "kv/keyspace/entry.h"
#include "kv/keyspace/list.h"
#include "kv/keyspace/zset.h"
#include "value.h"

/* In RDB_TYPE_ZSET_TEXT_SCORES, these values take the place of a score's length. */
enum { SCORE_NAN = 253, SCORE_INFINITY = 254, SCORE_MINUS_INFINITY = 255 };
enum { QUICKLIST_PLAIN = 1, QUICKLIST_PACKED = 2 };

/* --- lists -------------------------------------------------------------------------------------------------------- */

static void read_list_items(rdb_reader *r, rdb_container container, list *l)
{
    rdb_items it;
    char digits[RDB_DIGITS_MAX];
    rdb_items_open(&it, r, container);
    for (rdb_item item; rdb_items_next(&it, &item);) {
        if (!rdb_check_size(r, ks_list_ops.bytes(l) + item.text.n))
            break;
        list_push(l, /*back=*/true, rdb_item_text(item, digits));
    }
    rdb_items_close(&it);
}

/* Appends the nodes of a quicklist to `l`. A node is a ziplist in version 1, and a listpack or one plain item in
 * version 2. */
static void read_quicklist(rdb_reader *r, uint8_t type, list *l, fc_grow *buffer)
{
    for (uint64_t nodes = rdb_read_length(r); nodes > 0 && r->error == NULL; nodes--) {
        const char *at = r->p;
        uint64_t kind = type == RDB_TYPE_QUICKLIST_2 ? rdb_read_length(r) : QUICKLIST_PACKED;
        if (kind == QUICKLIST_PACKED) {
            read_list_items(r, type == RDB_TYPE_QUICKLIST_2 ? RDB_LISTPACK : RDB_ZIPLIST, l);
        } else if (kind == QUICKLIST_PLAIN) {
            fc_slice text = rdb_read_string(r, buffer);
            if (rdb_check_size(r, ks_list_ops.bytes(l) + text.n))
                list_push(l, /*back=*/true, text);
        } else {
            rdb_fail(r, at, "a list node has an unknown encoding");
        }
    }
}

/* --- sets and hashes ---------------------------------------------------------------------------------------------- */

/* Reads the expiry time that follows a field's value in some types. 0 means none. */
static uint64_t read_trailing_deadline(rdb_items *it, uint8_t type)
{
    if (type == RDB_TYPE_VALKEY_HASH_TTL) {
        int64_t at_ms = rdb_read_signed(it->r, 8);
        /* Valkey stores -1 for none. Any other time below 1 has expired. It is returned as 1, which has also expired,
         * because 0 would mean none. */
        if (at_ms == -1)
            return 0;
        return at_ms > 0 ? (uint64_t)at_ms : 1;
    }
    if (type != RDB_TYPE_HASH_LISTPACK_TTL)
        return 0;
    rdb_item at = rdb_items_require(it);
    bool is_integer = at.text.p == NULL;
    if (!is_integer || at.integer < 0)
        rdb_items_fail(it, "the expiry time of a hash field is invalid");
    return (uint64_t)at.integer;
}

/* Reads a set or a hash, with the expiry times of its fields. Errors are in `r`, and the caller owns the result either
 * way. */
static dict *read_dict(rdb_reader *r, uint8_t type, kv_type kind, rdb_container container, const fc_hash_key *key)
{
    dict *d = dict_new(kind == KV_HASH, key);
    rdb_items it;
    rdb_item item;
    char digits[2][RDB_DIGITS_MAX];
    bool has_deadlines = type == RDB_TYPE_HASH_TTL || type == RDB_TYPE_HASH_LISTPACK_TTL;
    uint64_t first_ms = has_deadlines ? rdb_read_le(r, 8) : 0;
    rdb_items_open(&it, r, container);
    for (;;) {
        /* In RDB_TYPE_HASH_TTL, each field is preceded by its expiry time: 1 plus its distance from first_ms, or 0 if
         * it has none. */
        uint64_t deadline_offset = 0;
        if (type == RDB_TYPE_HASH_TTL && it.count < it.declared)
            deadline_offset = rdb_read_length(r);
        if (!rdb_items_next(&it, &item))
            break;
        fc_slice name = rdb_item_text(item, digits[0]);
        fc_slice value = {"", 0};
        if (kind == KV_HASH)
            value = rdb_item_text(rdb_items_require(&it), digits[1]);
        uint64_t at_ms = deadline_offset ? first_ms + deadline_offset - 1 : read_trailing_deadline(&it, type);
        if (!rdb_check_size(r, dict_bytes(d) + name.n + value.n))
            break;
        if (!dict_put(d, name, value))
            rdb_items_fail(&it, kind == KV_HASH ? "a hash has a duplicate field" : "a set has a duplicate member");
        dict_set_deadline(d, name, at_ms < DICT_DEADLINE_MAX ? at_ms : DICT_DEADLINE_MAX);
    }
    rdb_items_close(&it);
    return d;
}

/* --- sorted sets. An invalid score is returned as NaN. ------------------------------------------------------------ */

static double parse_score(fc_slice text)
{
    double score;
    return text.n > 0 && ks_read_lenient_double(text, &score) ? score : NAN;
}

/* Reads a member's score as a binary double, as text or as a container's item, depending on `type`. Returns NaN if it
 * is invalid. */
static double read_score(rdb_items *it, uint8_t type)
{
    if (type == RDB_TYPE_ZSET) {
        double score;
        uint64_t bits = rdb_read_le(it->r, 8);
        memcpy(&score, &bits, sizeof score);
        return score;
    }
    if (type == RDB_TYPE_ZSET_TEXT_SCORES) {
        uint8_t length = rdb_read_byte(it->r);
        if (length == SCORE_MINUS_INFINITY)
            return -INFINITY;
        if (length == SCORE_INFINITY)
            return INFINITY;
        if (length == SCORE_NAN)
            return NAN;
        return parse_score(rdb_read_bytes(it->r, length));
    }
    rdb_item item = rdb_items_require(it);
    return item.text.p != NULL ? parse_score(item.text) : (double)item.integer;
}

/* Reads a sorted set, whose packed forms must be in order of score. Errors are in `r`, and the caller owns the result
 * either way. */
static zset *read_zset(rdb_reader *r, uint8_t type, rdb_container container, const fc_hash_key *key)
{
    zset *z = zset_new(key);
    rdb_items it;
    char digits[RDB_DIGITS_MAX];
    double previous = -INFINITY;
    double existing;
    rdb_items_open(&it, r, container);
    for (rdb_item item; rdb_items_next(&it, &item);) {
        fc_slice name = rdb_item_text(item, digits);
        double score = read_score(&it, type);
        if (isnan(score))
            rdb_items_fail(&it, "the score of a sorted set member is not a number");
        else if (container != RDB_STRINGS && score < previous)
            rdb_items_fail(&it, "the scores of a sorted set are not in ascending order");
        else if (zset_find(z, name, &existing))
            rdb_items_fail(&it, "a sorted set has a duplicate member");
        else if (rdb_check_size(r, ks_zset_ops.bytes(z) + name.n))
            zset_put(z, name, score);
        previous = score;
    }
    rdb_items_close(&it);
    return z;
}

/* --- the interface ------------------------------------------------------------------------------------------------ */

/* The collection that each RDB type holds. The kind of all other types is KV_STRING. */
static const struct {
    kv_type kind;
    rdb_container container;
} LAYOUTS[UINT8_MAX + 1] = {
    [RDB_TYPE_LIST] = {KV_LIST, RDB_STRINGS},
    [RDB_TYPE_LIST_ZIPLIST] = {KV_LIST, RDB_ZIPLIST},
    [RDB_TYPE_QUICKLIST_1] = {KV_LIST, RDB_ZIPLIST},
    [RDB_TYPE_QUICKLIST_2] = {KV_LIST, RDB_LISTPACK},
    [RDB_TYPE_SET] = {KV_SET, RDB_STRINGS},
    [RDB_TYPE_SET_INTSET] = {KV_SET, RDB_INTSET},
    [RDB_TYPE_SET_LISTPACK] = {KV_SET, RDB_LISTPACK},
    [RDB_TYPE_HASH] = {KV_HASH, RDB_PAIRS},
    [RDB_TYPE_HASH_ZIPMAP] = {KV_HASH, RDB_ZIPMAP},
    [RDB_TYPE_HASH_ZIPLIST] = {KV_HASH, RDB_ZIPLIST},
    [RDB_TYPE_HASH_LISTPACK] = {KV_HASH, RDB_LISTPACK},
    [RDB_TYPE_HASH_TTL] = {KV_HASH, RDB_PAIRS},
    [RDB_TYPE_HASH_LISTPACK_TTL] = {KV_HASH, RDB_LISTPACK},
    [RDB_TYPE_VALKEY_HASH_TTL] = {KV_HASH, RDB_PAIRS},
    [RDB_TYPE_ZSET] = {KV_ZSET, RDB_STRINGS},
    [RDB_TYPE_ZSET_TEXT_SCORES] = {KV_ZSET, RDB_STRINGS},
    [RDB_TYPE_ZSET_ZIPLIST] = {KV_ZSET, RDB_ZIPLIST},
    [RDB_TYPE_ZSET_LISTPACK] = {KV_ZSET, RDB_LISTPACK},
    [RDB_TYPE_STREAM_1] = {KV_STREAM, RDB_LISTPACK},
    [RDB_TYPE_STREAM_2] = {KV_STREAM, RDB_LISTPACK},
    [RDB_TYPE_STREAM_3] = {KV_STREAM, RDB_LISTPACK},
    [RDB_TYPE_STREAM_4] = {KV_STREAM, RDB_LISTPACK},
    [RDB_TYPE_STREAM_5] = {KV_STREAM, RDB_LISTPACK},
};

rdb_value rdb_read_value(rdb_reader *r, const char *type_at, const fc_hash_key *key)
{
    /* After an error, `type_at` may lie beyond the input. Reading a string then yields an empty value. */
    uint8_t type = r->error == NULL ? (uint8_t)*type_at : RDB_TYPE_STRING;
    rdb_value v = {.type = LAYOUTS[type].kind, .buffer = {.max = SIZE_MAX}};
    if (type == RDB_TYPE_STRING) {
        v.string = rdb_read_string(r, &v.buffer);
        rdb_check_size(r, v.string.n + v.buffer.len);
    } else if (type == RDB_TYPE_QUICKLIST_1 || type == RDB_TYPE_QUICKLIST_2) {
        v.collection = list_new();
        read_quicklist(r, type, v.collection, &v.buffer);
    } else if (v.type == KV_LIST) {
        v.collection = list_new();
        read_list_items(r, LAYOUTS[type].container, v.collection);
    } else if (v.type == KV_SET || v.type == KV_HASH) {
        v.collection = read_dict(r, type, v.type, LAYOUTS[type].container, key);
    } else if (v.type == KV_ZSET) {
        v.collection = read_zset(r, type, LAYOUTS[type].container, key);
    } else if (v.type == KV_STREAM) {
        v.collection = rdb_read_stream(r, type);
    } else if (type == RDB_TYPE_MODULE_1 || type == RDB_TYPE_MODULE_2) {
        rdb_fail_unsupported(r, type_at, "the data types of modules are not supported");
    } else if (type == RDB_TYPE_ARRAY) {
        rdb_fail_unsupported(r, type_at, "the array type of Redis 8.8 is not supported");
    } else {
        rdb_fail(r, type_at, "the type of the value is unknown");
    }
    return v;
}

bool rdb_value_is_empty(const rdb_value *v)
{
    return v->type != KV_STRING && ks_collection_count(v->type, v->collection) == 0;
}

void rdb_value_free(rdb_value *v)
{
    while (v->collection != NULL && !ks_ops_of(v->type)->free(v->collection, UINT32_MAX))
        ;
    v->collection = NULL;
    fc_grow_reset(&v->buffer, 0);
}
