/* Encodes values in the plain RDB encodings. Redis converts small collections to its compact forms as it loads them. */
#include "kv/keyspace/dict.h"
#include "kv/keyspace/edit.h"
#include "kv/keyspace/entry.h"
#include "kv/keyspace/list.h"
#include "kv/keyspace/zset.h"
#include "value.h"

static void write_list(rdb_writer *w, const list *l)
{
    uint64_t count = ks_collection_count(KV_LIST, l);
    rdb_write_length(w, count);
    for (list_pos at = list_seek(l, 0); count > 0 && !w->failed; count--, at = list_after(l, at))
        rdb_write_string(w, list_get(l, at));
}

/* Writes a set or a hash. If any field expires, the hash starts with the earliest expiry time, and each field is
 * preceded by its own: 1 plus its distance from the earliest, or 0 if it does not expire. */
static void write_dict(rdb_writer *w, const dict *d, bool has_values)
{
    dict_item item;
    uint64_t first_ms = first_deadline(d->deadlines);
    bool has_deadlines = first_ms != UINT64_MAX;
    if (has_deadlines)
        rdb_write_le(w, first_ms, 8);
    rdb_write_length(w, dict_count(d));
    for (dict_iter walk = {0}; !w->failed && dict_next(d, &walk, &item);) {
        uint64_t at_ms = dict_deadline(d, item.name);
        if (has_deadlines)
            rdb_write_length(w, at_ms ? at_ms - first_ms + 1 : 0);
        rdb_write_string(w, item.name);
        if (has_values)
            rdb_write_string(w, item.value);
    }
}

static void write_zset(rdb_writer *w, const zset *z)
{
    zset_item item;
    rdb_write_length(w, zset_count(z));
    for (zset_iter walk = zset_from(z, 0, /*reverse=*/false); !w->failed && zset_next(&walk, &item);) {
        uint64_t bits;
        memcpy(&bits, &item.score, sizeof bits);
        rdb_write_string(w, item.name);
        rdb_write_le(w, bits, 8);
    }
}

rdb_value rdb_value_of(const entry *e)
{
    if (entry_type(e) == KV_STRING)
        return (rdb_value){.type = KV_STRING, .string = string_of(e)};
    return (rdb_value){.type = entry_type(e), .collection = entry_value(e)};
}

void rdb_write_payload(rdb_writer *w, const rdb_value *v)
{
    static const uint8_t TYPES[KV_TYPES] = {[KV_STRING] = RDB_TYPE_STRING, [KV_LIST] = RDB_TYPE_LIST,
                                            [KV_SET] = RDB_TYPE_SET,       [KV_ZSET] = RDB_TYPE_ZSET,
                                            [KV_HASH] = RDB_TYPE_HASH,     [KV_STREAM] = RDB_TYPE_STREAM_2};
    bool has_deadlines = v->type == KV_HASH && dict_deadline_count(v->collection) > 0;
    rdb_write_byte(w, has_deadlines ? RDB_TYPE_HASH_TTL : TYPES[v->type]);
    if (v->type == KV_STRING)
        rdb_write_string(w, v->string);
    else if (v->type == KV_LIST)
        write_list(w, v->collection);
    else if (v->type == KV_ZSET)
        write_zset(w, v->collection);
    else if (v->type == KV_STREAM)
        rdb_write_stream(w, v->collection);
    else
        write_dict(w, v->collection, v->type == KV_HASH);
    rdb_write_footer(w);
}
