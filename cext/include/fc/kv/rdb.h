/* An incremental parser for Redis's RDB files, which validates every value and converts it to a RESTORE payload.
 *
 * It performs no I/O, and keeps one value in memory at a time. The caller passes the part of the file that has not been
 * consumed yet, or as much of it as it has read. */
#pragma once

#include "fc/base/slice.h"

typedef struct fc_rdb_parser fc_rdb_parser;

typedef enum fc_rdb_status {
    FC_RDB_KEY,
    FC_RDB_LIBRARY,     /* A function library. `data` is its source code. */
    FC_RDB_MODULE_DATA, /* A module's data that belongs to no key, such as a search index. `data` is its name. */
    FC_RDB_END,         /* The end of the file, whose checksum is right. */
    /* The input ends inside a record. If the file ends there too, the record describes the error. */
    FC_RDB_MORE,
    FC_RDB_CORRUPT,
    FC_RDB_UNSUPPORTED, /* The file may be intact, but has something that a keyspace cannot hold. */
} fc_rdb_status;

/* The slices are valid until the next call, and while the input is. */
typedef struct fc_rdb_record {
    size_t used;     /* Bytes consumed. The next call must start after them, whatever the status. */
    uint64_t offset; /* Position in the file of the record or the error. */
    const char *error;
    uint64_t db;
    fc_slice key;        /* key.p is NULL if an error did not occur in the value of a key. */
    uint64_t expires_ms; /* Unix time, or 0 if the key has no TTL. */
    fc_slice data;       /* For a key, its RESTORE payload. */
} fc_rdb_record;

/* Creates a parser that rejects values of more than `memory_max` bytes. `seed` is the secret key of its hash tables. */
fc_rdb_parser *fc_rdb_parser_new(uint64_t memory_max, const uint64_t seed[2]);
void fc_rdb_parser_free(fc_rdb_parser *p);
/* Parses the next record. Must not be called again after the end or an error. */
fc_rdb_status fc_rdb_parse(fc_rdb_parser *p, fc_slice input, fc_rdb_record *record);
