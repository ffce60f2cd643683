/* internal.h - what the files of a keyspace share. table.c finds entries, entry.c changes them, keyspace.c runs
 * commands; those lie by the type they are about: string.c, hash.c, list.c, set.c, zset.c, stream.c, keys.c (of any
 * type). Each of these files ends with the table of its commands. */
#ifndef FC_KV_KEYSPACE_INTERNAL_H
#define FC_KV_KEYSPACE_INTERNAL_H

#include "fc/base/hash.h"
#include "fc/kv/keyspace.h"

/* Memory for what a keyspace holds. There is no NULL: a copy that could not do what the log has decided would differ
 * from the others from then on, so it ends (abort), as Redis does. memory_max is what keeps it from coming to that. */
void *take_memory(size_t n);
void *resize_memory(void *p, size_t n);

typedef enum kv_type { KV_STRING, KV_LIST, KV_SET, KV_ZSET, KV_HASH, KV_STREAM, KV_TYPES } kv_type;

/* What is known of a key. The key's bytes, and those of a short string, follow. */
typedef struct entry entry;

/* --- entry.c. `call` tells the time, and whose change it is */

fc_slice entry_key(const entry *e);
kv_type entry_type(const entry *e);
void *entry_value(const entry *e); /* of collections: theirs to define */
/* NULL: no such key, or its time is over. Entries stay where they are until their own key is dropped or changed by
 * another file's function: look again after those. To be called before add_collection, too. */
entry *find(fc_keyspace *k, fc_slice key, const fc_call *call);
/* As find, but answers `absent` or WRONGTYPE itself. NULL: answered. */
entry *find_typed(fc_keyspace *k, fc_slice key, kv_type type, const fc_call *call, fc_resp_out *out,
                  void (*absent)(fc_resp_out *out));
/* A new collection under a key that is not there. */
entry *add_collection(fc_keyspace *k, fc_slice key, kv_type type, void *value, const fc_call *call);
void drop(fc_keyspace *k, entry *e, const fc_call *call);
/* Right before its value is changed (a copy may be under way), and after, with what it grew by. */
void will_change(fc_keyspace *k, entry *e);
void changed(fc_keyspace *k, entry *e, int64_t bytes, const fc_call *call);
/* It has something that somebody may wait for: fc_keyspace_ops.ready follows the command. */
void note_ready(fc_keyspace *k, fc_slice key);
/* Secret, and maybe another one in each process: no change may depend on it. Lives as long as k. */
const fc_hash_key *hash_key(const fc_keyspace *k);

/* --- limits.c: bounds on what one command may cost. Both return false after they have replied with an error. */

/* Check that the command may allocate `bytes`, which its arguments do not bound. Unexpired entries stay in place. */
bool reserve_memory(fc_keyspace *k, uint64_t bytes, const fc_call *call, fc_resp_out *out);

/* The sizes of the collections that a command combines. Missing keys count as empty. */
typedef struct source_sizes {
    uint64_t distinct; /* of all sources, counting a repeated key once */
    uint64_t first, smallest;
} source_sizes;
/* Measure the sources, and check that repeated keys do not multiply the work. REQUIRES: no key holds a string. */
bool measure_sources(fc_keyspace *k, const fc_slice *keys, uint32_t n, const fc_call *call, source_sizes *sizes,
                     fc_resp_out *out);
/* Return whether a difference of `n` sources is cheaper to compute by copying the first and removing the others. */
static inline bool subtracts_by_removal(const source_sizes *sizes, uint32_t n)
{
    return sizes->first / 16 > sizes->distinct / n;
}

/* --- what collections give to entry.c, one set for each type */

#define PICTURE_MIN (1u << 16) /* no pack of DICT_PACK_COUNT or ZSET_PACK_COUNT is as large */

typedef struct collection_ops {
    /* Gives back up to `items` of its items, the value itself with the last one. False: call again, now or later. */
    bool (*free)(void *value, uint32_t items);
    uint64_t (*bytes)(const void *value); /* by what is in it alone, so that all copies agree on when memory is full */
    void *(*clone)(const void *value);    /* COPY */
    void (*track)(void *value);           /* Makes changes reversible until the trial is rolled back (undo.h). */
    int (*write)(const void *value, fc_grow *out); /* copies; 0, or negative: no room in out */
    /* A picture: the same bytes, added piece by piece while the value changes. Of those beyond PICTURE_MIN bytes; one
     * at a time, and free is false until it ends. 1: there is more; 0: that was all; negative: no room in out. */
    void (*picture_begin)(void *value);
    int (*picture_write)(void *value, size_t bytes, fc_grow *out);
    void (*picture_end)(void *value);
    void *(*read)(const char *p, size_t n, const fc_hash_key *key); /* NULL: damaged */
    const char *(*encoding)(const void *value);                     /* OBJECT ENCODING */
} collection_ops;

extern const collection_ops list_ops, set_ops, zset_ops, hash_ops, stream_ops;

/* --- arguments and answers, as Redis words them (answers.c) */

bool read_integer(fc_slice text, int64_t *v); /* false: "value is not an integer or out of range" is for the caller */
bool read_double(fc_slice text, double *v);
/* Like read_double, but also accepts an empty string, leading spaces, overflow and underflow, as Redis does in ranges.
 */
bool read_lenient_double(fc_slice text, double *v);
bool is_word(fc_slice text, const char *word); /* in any case */
void say_ok(fc_resp_out *out);
void say_wrong_type(fc_resp_out *out);
void say_not_integer(fc_resp_out *out);
void say_not_float(fc_resp_out *out);
void say_syntax(fc_resp_out *out);
void say_null(fc_resp_out *out);
void say_zero(fc_resp_out *out);
void say_empty_array(fc_resp_out *out);
void say_error(fc_resp_out *out, const char *text); /* "ERR ..." */

/* Of INCRBYFLOAT and HINCRBYFLOAT. */
bool read_long_double(fc_slice text, long double *v);
#define LONG_DOUBLE_MAX 5120u
size_t write_long_double(char out[LONG_DOUBLE_MAX], long double v);

/* --- scan.c: SCAN, and what HSCAN, SSCAN and ZSCAN share with it */

/* False: answered with "invalid cursor". */
bool read_cursor(fc_slice text, uint64_t *cursor, fc_resp_out *out);
typedef struct scan_options {
    bool all; /* there is no pattern, or only "*" */
    fc_slice pattern;
    uint64_t count; /* items to look at; 10 */
    fc_slice type;  /* of SCAN alone; n: 0: any */
} scan_options;
/* [MATCH pattern] [COUNT n], and [TYPE t] where `types`, from args[at] on. False: answered with what is wrong. */
bool read_scan_options(const fc_slice *args, uint32_t argc, uint32_t at, bool types, scan_options *o, fc_resp_out *out);
/* The next cursor and the head of an array of so many items, which follow. */
void say_scanned(fc_resp_out *out, uint64_t cursor, uint64_t items);

/* --- commands of each file, ended by one without a name */

#define ONE_KEY .first_key = 1, .last_key = 1, .key_step = 1
#define ALL_KEYS .first_key = 1, .last_key = -1, .key_step = 1
extern const fc_command string_commands[], string_part_commands[], number_commands[], lcs_commands[], key_commands[],
    expire_commands[], scan_commands[], order_commands[], sort_commands[], hash_commands[], list_commands[],
    set_commands[], zset_commands[], stream_commands[];

#endif
