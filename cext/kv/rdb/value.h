/* Converts between the values of the keyspace and their RDB form, for DUMP, RESTORE and the import of RDB files. */
#pragma once

#include "format.h"
#include "kv/keyspace/internal.h"

/* The byte that precedes a value and names its type and encoding. */
enum {
    RDB_TYPE_STRING = 0,
    RDB_TYPE_LIST = 1,
    RDB_TYPE_SET = 2,
    RDB_TYPE_ZSET_TEXT_SCORES = 3,
    RDB_TYPE_HASH = 4,
    RDB_TYPE_ZSET = 5,
    RDB_TYPE_MODULE_1 = 6,
    RDB_TYPE_MODULE_2 = 7,
    RDB_TYPE_HASH_ZIPMAP = 9,
    RDB_TYPE_LIST_ZIPLIST = 10,
    RDB_TYPE_SET_INTSET = 11,
    RDB_TYPE_ZSET_ZIPLIST = 12,
    RDB_TYPE_HASH_ZIPLIST = 13,
    RDB_TYPE_QUICKLIST_1 = 14,
    RDB_TYPE_STREAM_1 = 15,
    RDB_TYPE_HASH_LISTPACK = 16,
    RDB_TYPE_ZSET_LISTPACK = 17,
    RDB_TYPE_QUICKLIST_2 = 18,
    RDB_TYPE_STREAM_2 = 19,          /* Redis 7.0: adds the counters from which a group's lag is computed. */
    RDB_TYPE_SET_LISTPACK = 20,      /* Redis 7.2. */
    RDB_TYPE_STREAM_3 = 21,          /* Redis 7.2: adds the time of each consumer's last successful read. */
    RDB_TYPE_VALKEY_HASH_TTL = 22,   /* Valkey 9. It is used only while a field has a TTL. */
    RDB_TYPE_HASH_TTL = 24,          /* Redis 7.4. It is used even after the last TTL has been removed. */
    RDB_TYPE_HASH_LISTPACK_TTL = 25, /* Likewise. */
    RDB_TYPE_STREAM_4 = 26,          /* Redis 8.6: adds idempotent producers. */
    RDB_TYPE_STREAM_5 = 27,          /* Redis 8.8: adds pending entries without a consumer (XNACK). */
    RDB_TYPE_ARRAY = 28,             /* Redis 8.8. */
};

/* A value that is not stored under a key. */
typedef struct rdb_value {
    kv_type type;
    fc_slice string;  /* For KV_STRING. It points into the input or into `buffer`. */
    void *collection; /* For the other types. Set it to NULL to take ownership. */
    fc_grow buffer;
} rdb_value;

/* Decodes and validates a value whose type byte is at `type_at`. Errors are in `r`. Either way, the result must be
 * passed to rdb_value_free. A collection may be empty. */
rdb_value rdb_read_value(rdb_reader *r, const char *type_at, const fc_hash_key *key);
/* Returns whether the value is a collection without items, which no key can hold. */
bool rdb_value_is_empty(const rdb_value *v);
void rdb_value_free(rdb_value *v);

/* Returns a view of the entry's value, which must not be freed. */
rdb_value rdb_value_of(const entry *e);
/* Writes a complete DUMP payload, in encodings that Redis 7.0 and later can read. Fields with a TTL need
 * Redis 7.4. */
void rdb_write_payload(rdb_writer *w, const rdb_value *v);

/* stream_read.c and stream_write.c */
void *rdb_read_stream(rdb_reader *r, uint8_t type);
void rdb_write_stream(rdb_writer *w, const void *value);

/* The flags of an entry in a stream node. */
enum { RDB_ENTRY_DELETED = 1, RDB_ENTRY_SAME_FIELDS = 2 };
