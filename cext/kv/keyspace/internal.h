/* Declarations shared by the keyspace and the commands in kv/commands. table.c finds entries, entry.c modifies them,
 * and keyspace.c executes commands. */
#pragma once

#include "fc/base/hash.h"
#include "fc/kv/args.h"
#include "fc/kv/keyspace.h"

/* These allocators abort on failure, as in Redis: a replica that could not apply a committed write would diverge. The
 * keyspace's memory limit is meant to reject writes before allocation fails. */
void *ks_malloc(size_t n);
void *ks_realloc(void *p, size_t n);
/* Returns the heap memory that an allocation of n bytes occupies with glibc's malloc. */
static inline uint64_t ks_chunk_size(uint64_t n) { return n < 24 ? 32 : (n + 8 + 15) & ~UINT64_C(15); }

typedef enum kv_type { KV_STRING, KV_LIST, KV_SET, KV_ZSET, KV_HASH, KV_STREAM, KV_TYPES } kv_type;

/* A key's metadata, followed in memory by the key and, for a short string, the value. */
typedef struct entry entry;

/* --- entry.c. `call` supplies the time and the log index. --------------------------------------------------------- */

fc_slice entry_key(const entry *e);
kv_type entry_type(const entry *e);
void *entry_value(const entry *e); /* Returns the entry's collection. Must not be called for a string. */
/* Returns the key's entry, or NULL if it is missing or expired. Deleting the key or changing its string or TTL
 * invalidates the pointer, as does the end of the command. Must be called before ks_add_collection, to remove an
 * expired entry. */
entry *ks_find(fc_keyspace *k, fc_slice key, const fc_call *call);
/* Looks up a key that a write command reads, such as the source of COPY. Like a lookup by a read command, it counts as
 * a hit or a miss. */
entry *ks_find_source(fc_keyspace *k, fc_slice key, const fc_call *call);
/* Looks up a key like ks_find, but does not count as a use of it. entry_value must not be called for the result. */
entry *ks_find_at(fc_keyspace *k, fc_slice key, uint64_t now_ms);
/* Returns the key's entry if it has the given type, and NULL otherwise. For a missing key, calls `absent` to write the
 * reply; for another type, replies with WRONGTYPE. */
entry *ks_find_typed(fc_keyspace *k, fc_slice key, kv_type type, const fc_call *call, fc_resp_out *out,
                     void (*absent)(fc_resp_out *out));
/* Returns true if `e` has the given type or is NULL (a missing key). Otherwise replies with WRONGTYPE. */
bool ks_check_type(const entry *e, kv_type type, fc_resp_out *out);
/* Stores a collection under `key`, which must not exist. */
entry *ks_add_collection(fc_keyspace *k, fc_slice key, kv_type type, void *value, const fc_call *call);
/* Deletes a key: removes its entry from the table and frees it. */
void ks_remove_entry(fc_keyspace *k, entry *e);
/* Deletes a key and reports the event "del". */
void ks_delete_key(fc_keyspace *k, entry *e);
/* Call these before and after each change to a value, so that a running snapshot or the undo log can save the old
 * state. A change in size must go through edit.h. */
void ks_before_change(fc_keyspace *k, entry *e);
void ks_after_change(entry *e, const fc_call *call);
/* Records that `key` may now have data for blocked clients. The `ready` callback reports it after the current
 * command. */
void ks_signal_ready(fc_keyspace *k, fc_slice key);
/* Returns the secret hash key, which `k` owns. It may differ between replicas, so no write may depend on it. */
const fc_hash_key *ks_hash_key(const fc_keyspace *k);

/* --- database.c --------------------------------------------------------------------------------------------------- */

/* Selects the database on which all other ks_* functions operate, and returns the previous one. A command starts in
 * call->db. An entry may be used only while its database is selected. */
uint8_t ks_select(fc_keyspace *k, uint8_t db);

/* --- events.c ----------------------------------------------------------------------------------------------------- */

/* Reports a keyspace event on `key` of the selected database. `class` is one FC_NOTIFY_* bit. Every write must report
 * each key that it changes, with the events that Redis uses and in the same order. The events "new", "expired" and
 * "keymiss" are reported by the keyspace itself. */
void ks_notify(fc_keyspace *k, uint32_t class, const char *event, fc_slice key);
/* Reports a change of `key` for which Redis has no event, such as XACK, to fc_keyspace_ops.changed alone. */
void ks_notify_changed(fc_keyspace *k, fc_slice key);

/* --- limits.c: bounds on the memory of one command ---------------------------------------------------------------- */

/* Checks that a result of `bytes` bytes fits within the hard memory limit; otherwise replies with OOM and returns
 * false. It may free expired keys, but pointers to other entries stay valid. */
bool ks_reserve_memory(fc_keyspace *k, uint64_t bytes, const fc_call *call, fc_resp_out *out);

/* The sizes of the collections that a command combines. Missing keys count as empty. */
typedef struct source_sizes {
    uint64_t distinct; /* Total size in bytes, counting a repeated key once. */
    uint64_t first, smallest;
} source_sizes;
/* REQUIRES: no key holds a string. */
source_sizes ks_measure_sources(fc_keyspace *k, const fc_slice *keys, uint32_t n, const fc_call *call);
/* --- operations that each collection type implements -------------------------------------------------------------- */

/* Snapshots serialize collections above this many bytes incrementally. The threshold must exceed the size of any hash,
 * set or sorted set in the compact encoding, which can only be serialized whole. */
#define VIEW_MIN (1u << 16)

typedef struct collection_ops {
    /* Frees a collection incrementally: up to `items` items per call, and then the collection itself. Returns false if
     * another call is needed. */
    bool (*free)(void *value, uint32_t items);
    /* Returns the logical size, which is part of the log format (see invariant 6 in fc/kv/keyspace.h). */
    uint64_t (*bytes)(const void *value);
    /* Returns the heap memory in use. The result may change only between edit_begin and edit_end, and a rollback must
     * restore it. */
    uint64_t (*footprint)(const void *value);
    void *(*clone)(const void *value);             /* Returns a copy of the collection, for the COPY command. */
    void (*track)(void *value);                    /* Starts recording changes to the value in the undo log (undo.h). */
    int (*write)(const void *value, fc_grow *out); /* Serializes the value. Returns 0, or -1 if `out` cannot grow. */
    /* The view_* functions serialize a value larger than VIEW_MIN bytes in steps, between which commands may modify it.
     * The output is what `write` would have produced at the time of view_begin. Only one such serialization may run per
     * value, and the value cannot be freed before view_end. view_write returns 1 if more remains, 0 when done, or -1 if
     * `out` cannot grow. */
    void (*view_begin)(void *value);
    int (*view_write)(void *value, size_t bytes, fc_grow *out);
    void (*view_end)(void *value);
    /* Deserializes the output of `write`. Returns NULL if the data is corrupt. */
    void *(*read)(const char *p, size_t n, const fc_hash_key *key);
    const char *(*encoding)(const void *value); /* Returns the name that OBJECT ENCODING reports. */
} collection_ops;

extern const collection_ops ks_list_ops, ks_set_ops, ks_zset_ops, ks_hash_ops, ks_stream_ops;

/* --- Redis-compatible argument parsing and replies (reply.c) ------------------------------------------------------ */

/* Parses a decimal integer as strictly as Redis does. Returns false if it is invalid. */
bool ks_read_integer(fc_slice text, int64_t *v);
bool ks_read_double(fc_slice text, double *v);
/* Parses a double as leniently as Redis parses the bounds of a score range: unlike ks_read_double, it accepts an empty
 * string, leading spaces, overflow and underflow. */
bool ks_read_lenient_double(fc_slice text, double *v);
/* These two return 0, so that a command can end with one of them. */
static inline int ks_reply_integer(fc_resp_out *out, int64_t value)
{
    fc_resp_put_integer(out, value);
    return 0;
}
int ks_reply_ok(fc_resp_out *out);
void ks_reply_zero(fc_resp_out *out);
void ks_reply_empty_array(fc_resp_out *out);
/* These functions write an error reply and always return false, so that an argument parser can fail, or a command
 * handler can return 0, in the same statement. */
bool ks_reply_error(fc_resp_out *out, const char *text); /* `text` includes the error code, such as "ERR". */
bool ks_reply_wrong_type(fc_resp_out *out);
bool ks_reply_not_integer(fc_resp_out *out);
bool ks_reply_not_float(fc_resp_out *out);
bool ks_reply_syntax(fc_resp_out *out);
/* Appends `buffer` to `out` and frees `buffer`. A RESP array starts with its length, so a command that does not know
 * the length in advance first collects the elements in such a buffer. */
void ks_reply_buffered(fc_resp_out *out, fc_resp_out *buffer);

/* Parsing and formatting for INCRBYFLOAT and HINCRBYFLOAT. */
bool ks_read_long_double(fc_slice text, long double *v);
#define LONG_DOUBLE_MAX 5120u
size_t ks_write_long_double(char out[LONG_DOUBLE_MAX], long double v);

/* --- scan.c: helpers shared by SCAN, HSCAN, SSCAN and ZSCAN ------------------------------------------------------- */

/* Parses a scan cursor. On failure, replies with "invalid cursor" and returns false. */
bool ks_read_cursor(fc_slice text, uint64_t *cursor, fc_resp_out *out);
typedef struct scan_options {
    bool all; /* The pattern is absent or "*". */
    fc_slice pattern;
    uint64_t count; /* Number of items to examine; 10 by default. */
    fc_slice type;  /* SCAN's TYPE filter; empty matches all types. */
    bool no_values; /* HSCAN's NOVALUES. */
} scan_options;
/* Parses MATCH, COUNT, NOVALUES and, if `types` is set, TYPE, starting at args[at]. Returns false after an error reply.
 */
bool ks_read_scan_options(const fc_slice *args, uint32_t argc, uint32_t at, bool types, scan_options *o,
                          fc_resp_out *out);
/* Writes the next cursor and the header of an array of `items` elements. */
void ks_reply_scanned(fc_resp_out *out, uint64_t cursor, uint64_t items);

/* --- command tables, each terminated by an entry with a NULL name ------------------------------------------------- */

extern const fc_command ks_string_commands[], ks_string_range_commands[], ks_number_commands[], ks_lcs_commands[],
    ks_key_commands[], ks_expire_commands[], ks_scan_commands[], ks_sort_commands[], ks_dump_commands[],
    ks_hash_commands[], ks_hash_expire_commands[], ks_list_commands[], ks_set_commands[], ks_zset_commands[],
    ks_stream_commands[], ks_bitmap_commands[], ks_hyperloglog_commands[], ks_geo_commands[], ks_database_commands[];
