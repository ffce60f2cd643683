/* Decodes RDB values. Every item is inserted into a new collection, so no structure of the input is trusted later. */
#include <math.h>

#include "items.h"
#include "kv/keyspace/dict.h"
#include "kv/keyspace/edit.h"
#include "kv/keyspace/entry.h"
#include "kv/keyspace/list.h"
#include "kv/keyspace/zset.h"
#include "value.h"

enum { QUICKLIST_PLAIN = 1, QUICKLIST_PACKED = 2 };

static const char FIELD_TTL[] = "hash fields with a TTL are not supported; remove the TTLs with HPERSIST";

/* --- lists -------------------------------------------------------------------------------------------------------- */

static void read_list_items(rdb_reader *r, rdb_container container, list *l)
{
    rdb_items it;
    char digits[RDB_DIGITS_MAX];
    rdb_items_open(&it, r, container);
    for (rdb_item item; rdb_items_next(&it, &item) && rdb_check_size(r, ks_list_ops.bytes(l) + item.text.n);)
        list_push(l, true, rdb_item_text(item, digits));
    rdb_items_close(&it);
}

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
                list_push(l, true, text);
        } else {
            rdb_fail(r, at, "a list node has an unknown encoding");
        }
    }
}

/* --- sets and hashes ---------------------------------------------------------------------------------------------- */

/* Reads the TTL that precedes each field of an RDB_TYPE_HASH_TTL or follows each value of its listpack form. */
static void reject_field_ttl(rdb_items *it, uint8_t type)
{
    const char *at = it->r->p;
    if (type == RDB_TYPE_HASH_TTL && it->count < it->declared && rdb_read_length(it->r) != 0)
        rdb_fail_unsupported(it->r, at, FIELD_TTL);
    if (type == RDB_TYPE_HASH_LISTPACK_TTL && it->count > 0) {
        rdb_item ttl = rdb_items_require(it);
        if (ttl.text.p != NULL || ttl.integer != 0)
            it->r->unsupported = !rdb_items_fail(it, FIELD_TTL);
    }
}

static rdb_value read_dict(rdb_reader *r, uint8_t type, kv_type kind, rdb_container container, const fc_hash_key *key)
{
    dict *d = dict_new(kind == KV_HASH, key);
    rdb_items it;
    rdb_item name;
    char digits[2][RDB_DIGITS_MAX];
    rdb_items_open(&it, r, container);
    while (reject_field_ttl(&it, type), rdb_items_next(&it, &name)) {
        fc_slice value = kind == KV_HASH ? rdb_item_text(rdb_items_require(&it), digits[1]) : (fc_slice){"", 0};
        if (rdb_check_size(r, dict_bytes(d) + name.text.n + value.n) &&
            !dict_put(d, rdb_item_text(name, digits[0]), value))
            rdb_items_fail(&it, kind == KV_HASH ? "a hash has a duplicate field" : "a set has a duplicate member");
    }
    rdb_items_close(&it);
    return (rdb_value){.type = kind, .collection = d};
}

/* --- sorted sets. An invalid score is returned as NaN. ------------------------------------------------------------ */

static double parse_score(fc_slice text)
{
    double score;
    return text.n > 0 && ks_read_lenient_double(text, &score) ? score : NAN;
}

static double read_score(rdb_items *it, uint8_t type)
{
    if (type == RDB_TYPE_ZSET) {
        double score;
        uint64_t bits = rdb_read_le(it->r, 8);
        memcpy(&score, &bits, sizeof score);
        return score;
    }
    if (type == RDB_TYPE_ZSET_TEXT_SCORES) {
        uint8_t n = rdb_read_byte(it->r);
        return n == 255 ? -INFINITY : n == 254 ? INFINITY : n == 253 ? NAN : parse_score(rdb_read_bytes(it->r, n));
    }
    rdb_item item = rdb_items_require(it);
    return item.text.p != NULL ? parse_score(item.text) : (double)item.integer;
}

static rdb_value read_zset(rdb_reader *r, uint8_t type, rdb_container container, const fc_hash_key *key)
{
    zset *z = zset_new(key);
    rdb_items it;
    char digits[RDB_DIGITS_MAX];
    double previous = -INFINITY, existing;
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
    return (rdb_value){.type = KV_ZSET, .collection = z};
}

/* --- the interface ------------------------------------------------------------------------------------------------ */

rdb_value rdb_read_value(rdb_reader *r, const char *type_at, const fc_hash_key *key)
{
    rdb_value v = {.type = KV_STRING, .buffer = {.max = SIZE_MAX}};
    uint8_t type = r->error == NULL ? (uint8_t)*type_at : RDB_TYPE_STRING;
    switch (type) {
    case RDB_TYPE_STRING:
        v.string = rdb_read_string(r, &v.buffer);
        rdb_check_size(r, v.string.n + v.buffer.len);
        return v;
    case RDB_TYPE_LIST:
    case RDB_TYPE_LIST_ZIPLIST:
        v.type = KV_LIST;
        read_list_items(r, type == RDB_TYPE_LIST ? RDB_STRINGS : RDB_ZIPLIST, v.collection = list_new());
        return v;
    case RDB_TYPE_QUICKLIST_1:
    case RDB_TYPE_QUICKLIST_2:
        v.type = KV_LIST;
        read_quicklist(r, type, v.collection = list_new(), &v.buffer);
        return v;
    case RDB_TYPE_SET:
        return read_dict(r, type, KV_SET, RDB_STRINGS, key);
    case RDB_TYPE_SET_INTSET:
        return read_dict(r, type, KV_SET, RDB_INTSET, key);
    case RDB_TYPE_SET_LISTPACK:
        return read_dict(r, type, KV_SET, RDB_LISTPACK, key);
    case RDB_TYPE_HASH:
        return read_dict(r, type, KV_HASH, RDB_PAIRS, key);
    case RDB_TYPE_HASH_ZIPMAP:
        return read_dict(r, type, KV_HASH, RDB_ZIPMAP, key);
    case RDB_TYPE_HASH_ZIPLIST:
        return read_dict(r, type, KV_HASH, RDB_ZIPLIST, key);
    case RDB_TYPE_HASH_LISTPACK:
        return read_dict(r, type, KV_HASH, RDB_LISTPACK, key);
    case RDB_TYPE_HASH_TTL:
    case RDB_TYPE_HASH_LISTPACK_TTL:
        rdb_read_bytes(r, 8); /* The earliest expiry time that a field has had. */
        return read_dict(r, type, KV_HASH, type == RDB_TYPE_HASH_TTL ? RDB_PAIRS : RDB_LISTPACK, key);
    case RDB_TYPE_ZSET:
    case RDB_TYPE_ZSET_TEXT_SCORES:
        return read_zset(r, type, RDB_STRINGS, key);
    case RDB_TYPE_ZSET_ZIPLIST:
        return read_zset(r, type, RDB_ZIPLIST, key);
    case RDB_TYPE_ZSET_LISTPACK:
        return read_zset(r, type, RDB_LISTPACK, key);
    case RDB_TYPE_STREAM_1:
    case RDB_TYPE_STREAM_2:
    case RDB_TYPE_STREAM_3:
    case RDB_TYPE_STREAM_4:
    case RDB_TYPE_STREAM_5:
        return (rdb_value){.type = KV_STREAM, .collection = rdb_read_stream(r, type)};
    case RDB_TYPE_MODULE_1:
    case RDB_TYPE_MODULE_2:
        rdb_fail_unsupported(r, type_at, "the data types of modules are not supported");
        return v;
    case RDB_TYPE_VALKEY_HASH_TTL:
        rdb_fail_unsupported(r, type_at, FIELD_TTL);
        return v;
    case RDB_TYPE_ARRAY:
        rdb_fail_unsupported(r, type_at, "the array type of Redis 8.8 is not supported");
        return v;
    default:
        rdb_fail(r, type_at, "the type of the value is unknown");
        return v;
    }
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
