/* An in-memory keyspace with the Redis data types: strings, hashes, lists, sets, sorted sets and streams.
 *
 * A keyspace is a deterministic state machine. It performs no I/O, and commands take time and randomness from fc_call.
 * It can therefore be driven by a replicated log (fc/raft/raft.h) and tested against a real Redis. The owner parses
 * requests, orders and logs writes, and sends replies.
 *
 *     const fc_command *c = fc_command_find(args[0]);
 *     const char *error = fc_command_check(c, argc);      the error reply, or NULL
 *     fc_keyspace_run(k, c, args, argc, &call, &out);     appends exactly one reply to out
 *
 * Invariants:
 *  1. Each command produces one reply, which may be an error. A failed command changes nothing.
 *  2. An expired key or field is invisible to reads and writes, whether or not its memory has been freed.
 *  3. A key's version is the call->index of the last command that changed it, or 0 if the key is missing. An unchanged
 *  version implies an unchanged value, so transactions can validate their reads by version. The high bits count the
 *  fields of a hash that have an expiry time.
 *  4. Tables resize incrementally, so no command pays for a full rehash.
 *  5. The effect of a command depends only on earlier commands and on fc_call. Hash table order is visible only to
 *  read-only commands (the SCAN family, KEYS, RANDOMKEY). SPOP picks an index in an order that all replicas share.
 *  INCRBYFLOAT and HINCRBYFLOAT use long double, as in Redis, so all replicas must have the same CPU architecture.
 *  6. Replicas free expired keys at different times, and use different amounts of memory. A command is therefore
 *  rejected for lack of memory only if the logical size of the unexpired keys exceeds a limit in fc_call. That size
 *  depends on the commands alone, and a change to its definition is a change to the log format.
 *  7. Memory use and the times and frequencies of accesses are local to a replica. They affect the keys only through
 *  the limits and the fc_evict_command entries that the owner logs.
 *
 * Time: the keyspace's time is that of the last write, or of fc_keyspace_set_time. Keys that have expired by then stay
 * expired, even if the time later moves back. A read may be ahead of that time. It treats the keys that expire in
 * between as missing but does not remove them, because a write with an earlier timestamp may still follow.
 *
 * Databases: a keyspace has FC_DATABASES numbered databases, which share its time, log index and memory limits. One
 * more, FC_SYSTEM_DB, holds the owner's replicated state. It is part of snapshots, checksums and exports, but no
 * command reaches it from another database: FLUSHALL, SWAPDB, key counts and events leave it out.
 *
 * A keyspace is not thread-safe. */
#pragma once

#include "fc/base/grow.h"
#include "fc/proto/resp.h"

typedef struct fc_keyspace fc_keyspace;

#define FC_DATABASES 16u          /* Clients use the databases 0 to 15. */
#define FC_SYSTEM_DB FC_DATABASES /* The highest valid value of a `db` argument. */

typedef struct fc_keyspace_options {
    uint64_t seed[2]; /* Secret hash seed. SCAN cursors are portable between replicas that share it. */
    /* The replies to commands that violate fc_memory_limits, or NULL for the defaults. The keyspace borrows them. */
    const char *soft_limit_error, *hard_limit_error;
} fc_keyspace_options;

/* Limits on the logical size of the unexpired keys, in bytes; 0 means none. A command that violates one gets an OOM
 * error. */
typedef struct fc_memory_limits {
    uint64_t soft; /* Commands that add data (FC_COMMAND_GROWS) are rejected once this size is exceeded. */
    /* Hard limit: commands that can create large values (SETRANGE, COPY, ...STORE) fail if the data would exceed it. */
    uint64_t hard;
} fc_memory_limits;

/* The context of a command: all its inputs other than the arguments. */
typedef struct fc_call {
    uint64_t now_ms; /* Unix time. For a write, the timestamp that the leader assigned. */
    uint64_t seed;   /* Seed for SPOP, RANDOMKEY etc. Chosen by the leader; equal on all replicas. */
    /* Log index, starting at 1. Increases with each write; the writes of one transaction may share it. */
    uint64_t index;
    /* The command blocked earlier and is now retried. It then skips keys of the wrong type instead of failing. */
    bool waited;
    bool no_touch; /* The command does not count as a use of its keys, unless it is TOUCH. */
    uint8_t db;    /* The database in which the command runs. */
    /* For reads, the current Unix time, which now_ms may trail. TTL replies and key listings use the later of the
     * two. */
    uint64_t clock_ms;
    fc_memory_limits memory;
} fc_call;

#define FC_STRING_MAX (512u << 20) /* Maximum string length in bytes (Redis: proto-max-bulk-len). */

/* Bits of fc_command.flags. COMMAND reports those up to FC_COMMAND_ALLOW_BUSY, under Redis's names. */
enum {
    FC_COMMAND_WRITES = 1 << 0,
    FC_COMMAND_READS = 1 << 1,
    FC_COMMAND_GROWS = 1 << 2, /* Rejected when the memory limit is exceeded. */
    FC_COMMAND_ADMIN = 1 << 3,
    FC_COMMAND_PUBSUB = 1 << 4,
    FC_COMMAND_NOSCRIPT = 1 << 5,
    FC_COMMAND_BLOCKS = 1 << 6, /* May block the client; see fc_keyspace_ops. */
    FC_COMMAND_LOADING = 1 << 7,
    FC_COMMAND_STALE = 1 << 8,
    FC_COMMAND_SKIP_MONITOR = 1 << 9,
    FC_COMMAND_SKIP_SLOWLOG = 1 << 10,
    FC_COMMAND_ASKING = 1 << 11,
    FC_COMMAND_FAST = 1 << 12,
    FC_COMMAND_NO_AUTH = 1 << 13, /* Allowed before AUTH. */
    FC_COMMAND_NO_MANDATORY_KEYS = 1 << 14,
    FC_COMMAND_NO_ASYNC_LOADING = 1 << 15,
    FC_COMMAND_NO_MULTI = 1 << 16,    /* Rejected inside MULTI. */
    FC_COMMAND_MOVABLEKEYS = 1 << 17, /* Derived from the keys; no row sets it. */
    FC_COMMAND_ALLOW_BUSY = 1 << 18,
    /* The command reveals keys that it does not name, so it requires read access to all keys. */
    FC_COMMAND_READS_ANY_KEY = 1 << 19,
    FC_COMMAND_ALL = 1 << 20,       /* Operates on the whole keyspace (DBSIZE, SCAN, FLUSHALL). */
    FC_COMMAND_AMPLIFIES = 1 << 21, /* May add far more data than its arguments have, like SETRANGE or COPY. */
    FC_COMMAND_CROSS_DB = 1 << 22,  /* May use a database other than fc_call.db (MOVE, COPY, SWAPDB). */
    /* The command runs Lua code. Only commands that the server layer defines have this flag. */
    FC_COMMAND_SCRIPT = 1 << 23,
};

typedef enum fc_key_search { FC_SEARCH_RANGE, FC_SEARCH_COUNTED, FC_SEARCH_KEYWORD, FC_SEARCH_UNKNOWN } fc_key_search;

#define FC_KEY_SPECS_MAX 3u

/* The position of some keys among a command's arguments, as in Redis's key specifications. */
typedef struct fc_key_spec {
    uint16_t flags; /* How the keys are used (cext/kv/commands/permissions.h); 0 if the element is unused. */
    uint8_t search; /* An fc_key_search. */
    /* Index of the first key, of the numkeys argument, or of the argument at which the search for `keyword` starts. */
    int8_t index;
    int8_t last; /* Offset of the last key from the first; negative values count from the last argument. */
    int8_t step;
    int8_t limit; /* 2 if only the first half of the remaining arguments are keys. */
    const char *keyword;
} fc_key_spec;

/* Receives each key of a command with its fc_key_spec.flags. */
typedef struct fc_key_visitor {
    void (*visit)(struct fc_key_visitor *v, const fc_slice *key, uint16_t flags);
    /* Set to the option's name if the command reads keys whose names derive from a pattern (SORT's BY and GET). */
    const char *pattern_option;
} fc_key_visitor;

/* The declaration of a command or subcommand. Execution, routing, access control and COMMAND all rely on it. */
typedef struct fc_command {
    const char *name; /* In lower case. A subcommand is named like "config|get". */
    int16_t arity;    /* Argument count including the name; -N means at least N. */
    uint32_t flags;
    int (*run)(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out);
    fc_key_spec keys[FC_KEY_SPECS_MAX];
    /* Finds the keys instead of `keys`, if their positions or flags depend on options. */
    void (*find_keys)(const fc_slice *args, uint32_t argc, fc_key_visitor *v);
    uint32_t unreported; /* Flags that Redis does not give the command. COMMAND and the ACL categories omit them. */
    uint32_t categories; /* ACL categories, without those that follow from the flags. */
    const char *summary; /* Description for COMMAND DOCS. */
    /* Argument syntax, parsed by cext/kv/features/introspection/syntax.c. NULL for a command without arguments, and for
     * a subcommand that is not implemented. */
    const char *syntax;
    const char *group; /* As in COMMAND DOCS, such as string, sorted-set or generic. */
    const char *since; /* Redis version that added the command, or "fastcore". */
    const char *tips;  /* Redis's command tips, each followed by a space. */
    /* A table that ends with a row without a name, or NULL. If the rows have no arity, they are only documentation, and
     * the command's own flags and permissions apply to them. */
    const struct fc_command *subcommands;
} fc_command;

/* Returns the index of the command's first key if that is fixed, otherwise 0. */
static inline uint32_t fc_command_first_key(const fc_command *c)
{
    return c->keys[0].search == FC_SEARCH_RANGE ? (uint32_t)c->keys[0].index : 0;
}

/* Looks up a command by case-insensitive name. Returns NULL if it is unknown. */
const fc_command *fc_command_find(fc_slice name);
/* Returns a static array of all commands, sorted by name, and stores its length in *count. */
const fc_command *const *fc_commands(uint32_t *count);
/* Returns NULL if `argc` matches the command's arity, otherwise a static error message. */
const char *fc_command_check(const fc_command *c, uint32_t argc);
/* Visits the keys of a request. Returns false if its numkeys argument is invalid. REQUIRES: `argc` matches the arity.
 */
bool fc_command_visit_keys(const fc_command *c, const fc_slice *args, uint32_t argc, fc_key_visitor *v);
/* Stores the indexes of the key arguments in `at`, up to `capacity` of them. Returns their number, or -1 if the numkeys
 * argument is invalid. */
int fc_command_keys(const fc_command *c, const fc_slice *args, uint32_t argc, uint32_t *at, uint32_t capacity);

/* Returns whether this call of a command may add data. Unlike FC_COMMAND_GROWS, that excludes forms that only read or
 * delete, such as SORT without STORE and XGROUP DESTROY. */
bool fc_command_grows(const fc_command *c, const fc_slice *args, uint32_t argc);

/* Creates an empty keyspace, to be freed with fc_keyspace_free. Aborts if memory is exhausted. */
fc_keyspace *fc_keyspace_new(const fc_keyspace_options *options);
/* Frees the keyspace, including any open undo log or running snapshot. Accepts NULL. */
void fc_keyspace_free(fc_keyspace *k);

/* Executes a command, appends its reply to `out` and returns 0. Returns 1, without a reply or any change, if the
 * command must block. */
int fc_keyspace_run(fc_keyspace *k, const fc_command *c, const fc_slice *args, uint32_t argc, const fc_call *call,
                    fc_resp_out *out);
/* Redis's error for a command that adds data while the memory limit is exceeded. */
#define FC_KEYSPACE_FULL "OOM command not allowed when used memory > 'maxmemory'."
/* Prefetches the entries of `keys` into the CPU cache. Pass about 16 keys of a pipeline so that their cache misses
 * overlap. */
void fc_keyspace_prefetch(const fc_keyspace *k, uint8_t db, const fc_slice *keys, uint32_t count);
/* Performs GET without command dispatch. *value is valid until the next write; value->p is NULL if the key is missing.
 * Returns 0, or -1 if the key does not hold a string. */
int fc_keyspace_get(fc_keyspace *k, uint8_t db, fc_slice key, uint64_t now_ms, fc_slice *value);

/* Returns the log index of the key's last change, or 0 if the key is missing. */
uint64_t fc_keyspace_version(fc_keyspace *k, uint8_t db, fc_slice key, uint64_t now_ms);
/* Returns whether `key` holds the type that the blocking command `c` waits for. Does not check whether a stream has new
 * entries. */
bool fc_keyspace_type_matches(fc_keyspace *k, uint8_t db, const fc_command *c, fc_slice key, uint64_t now_ms);
#define FC_STREAM_ID_TEXT_MAX 42u
/* Writes a stream's last ID ("$" in XREAD) to `out`, or "0-0" if the key is not a stream. Returns the length. */
size_t fc_keyspace_last_id(fc_keyspace *k, uint8_t db, fc_slice key, uint64_t now_ms, char out[FC_STREAM_ID_TEXT_MAX]);

/* The options of XREAD or XREADGROUP. */
typedef struct fc_stream_read {
    uint32_t first, keys; /* Index of the first key, and the number of keys. The keys are followed by one ID each. */
    uint32_t group;       /* Index of the group's name, which the consumer's name follows; 0 for XREAD. */
    uint64_t count, timeout_ms;
    bool blocks, no_ack;
} fc_stream_read;
/* Parses the arguments of XREAD or XREADGROUP, except for the IDs. Returns NULL, or a static error message. */
const char *fc_stream_read_parse(const fc_slice *args, uint32_t argc, fc_stream_read *r);
typedef enum fc_group_state { FC_GROUP_MISSING, FC_GROUP_IDLE, FC_GROUP_READY } fc_group_state;
/* Returns whether a consumer group exists, and whether it has undelivered entries (FC_GROUP_READY). */
fc_group_state fc_keyspace_group_state(fc_keyspace *k, uint8_t db, fc_slice key, fc_slice group, uint64_t now_ms);

/* Calls `each` for every key that exists at `now_ms`, until it returns false. The callback must not modify the
 * keyspace. */
void fc_keyspace_each_key(fc_keyspace *k, uint8_t db, uint64_t now_ms, bool (*each)(void *ctx, fc_slice key),
                          void *ctx);
/* Returns the log index of the last write. After fc_keyspace_load, log replay must resume after this index. */
uint64_t fc_keyspace_index(const fc_keyspace *k);

enum { /* Classes of events, as in Redis's notify-keyspace-events. */
       FC_NOTIFY_GENERIC = 1 << 0,
       FC_NOTIFY_STRING = 1 << 1,
       FC_NOTIFY_LIST = 1 << 2,
       FC_NOTIFY_SET = 1 << 3,
       FC_NOTIFY_HASH = 1 << 4,
       FC_NOTIFY_ZSET = 1 << 5,
       FC_NOTIFY_EXPIRED = 1 << 6,
       FC_NOTIFY_EVICTED = 1 << 7,
       FC_NOTIFY_STREAM = 1 << 8,
       FC_NOTIFY_MISS = 1 << 9,
       FC_NOTIFY_NEW = 1 << 10,
       FC_NOTIFY_CHANGES = 1 << 11, /* Not a class: enables fc_keyspace_ops.changed. */
};

/* None of these callbacks, except `missed`, is called during a trial. */
typedef struct fc_keyspace_ops {
    /* Called after a command creates a list or sorted set or changes what readers of a stream would get, so that
     * clients blocked on `key` can retry. After SWAPDB or a flush, key.p is NULL, which stands for every key of the
     * database. */
    void (*ready)(void *owner, uint8_t db, fc_slice key);
    /* The remaining callbacks must be enabled with fc_keyspace_observe. They are called in the middle of a command or
     * lookup, so they must not use the keyspace or append to the command's reply. */
    /* Reports an event of an enabled class, such as "lpush" or "expired". */
    void (*event)(void *owner, uint8_t db, const char *event, fc_slice key);
    /* Reports the event "keymiss" of a read-only command, which no other replica executes. */
    void (*missed)(void *owner, uint8_t db, fc_slice key);
    /* Reports that a key was written, deleted, evicted or has expired, possibly more than once per command. After
     * FLUSHDB, FLUSHALL or SWAPDB, it is called once, and key.p is NULL. `by_command` is false for expiry and eviction.
     */
    void (*changed)(void *owner, uint8_t db, fc_slice key, bool by_command);
} fc_keyspace_ops;
/* Registers callbacks. `ops` is borrowed, and `owner` is passed to each callback. */
void fc_keyspace_listen(fc_keyspace *k, const fc_keyspace_ops *ops, void *owner);
/* Chooses the events that are reported, as a mask of FC_NOTIFY_* bits. Initially none are. */
void fc_keyspace_observe(fc_keyspace *k, uint32_t classes);
/* Omits the `expired` events of the keys that have expired so far but have not been removed yet. */
void fc_keyspace_skip_expired_events(fc_keyspace *k);

typedef struct fc_keyspace_stats {
    uint64_t keys, expires;
    uint64_t bytes;         /* Heap memory that the keys occupy. */
    uint64_t logical_bytes; /* The size to which fc_memory_limits apply. */
    uint64_t hits, misses, expired, evicted;
} fc_keyspace_stats;
/* Returns key counts, memory use and lookup counters. Expired keys count until they are freed. */
fc_keyspace_stats fc_keyspace_stats_of(const fc_keyspace *k);
/* Returns only fc_keyspace_stats.logical_bytes, in constant time. */
uint64_t fc_keyspace_logical_bytes(const fc_keyspace *k);
uint64_t fc_keyspace_bytes(const fc_keyspace *k); /* Returns only fc_keyspace_stats.bytes. */
/* Returns the keys, expires and bytes of one database. The other fields are 0. */
fc_keyspace_stats fc_keyspace_database_stats(const fc_keyspace *k, uint8_t db);

/* Sets the time against which TTLs are checked, as each write does. Before the time moves backwards, all expired keys
 * are removed, so that they cannot reappear. */
void fc_keyspace_set_time(fc_keyspace *k, uint64_t now_ms);
/* Returns a time before which no stored key expires, or UINT64_MAX if no key has a TTL. */
uint64_t fc_keyspace_next_expiry(const fc_keyspace *k);
/* Returns the Unix time in milliseconds until which PAUSEEXPIRY has stopped expiry, or 0. */
uint64_t fc_keyspace_paused_until(const fc_keyspace *k);
/* Returns whether the key has expired by the wall clock time `clock_ms`, but not yet by the keyspace's own time, which
 * is that of the last write. */
bool fc_keyspace_is_overdue(fc_keyspace *k, uint8_t db, fc_slice key, uint64_t clock_ms);

/* Spends about `budget_ns` on freeing expired keys and lazily deleted values. Returns the number of expired keys
 * removed. Later writes must not have a timestamp before `now_ms`, when those keys may still have existed. */
uint32_t fc_keyspace_sweep(fc_keyspace *k, uint64_t now_ms, uint64_t budget_ns);

/* Returns whether fc_keyspace_sweep has memory to free. */
bool fc_keyspace_needs_sweep(const fc_keyspace *k);

/* --- eviction ----------------------------------------------------------------------------------------------------- */

/* Redis's values of maxmemory-policy. */
typedef enum fc_eviction_policy {
    FC_NOEVICTION,
    FC_VOLATILE_LRU,
    FC_VOLATILE_LFU,
    FC_VOLATILE_RANDOM,
    FC_VOLATILE_TTL,
    FC_ALLKEYS_LRU,
    FC_ALLKEYS_LFU,
    FC_ALLKEYS_RANDOM,
} fc_eviction_policy;

typedef struct fc_eviction_options {
    fc_eviction_policy policy;
    uint32_t samples, lfu_log_factor, lfu_decay_minutes; /* As in Redis. */
    bool reports_reads;     /* Collect the keys that are read, for fc_keyspace_take_reads. */
    fc_slice exempt_prefix; /* Unless it is empty, keys that start with it are never evicted. Borrowed. */
} fc_eviction_options;
void fc_keyspace_set_eviction(fc_keyspace *k, const fc_eviction_options *options);
/* Sets the Unix time with which accesses are stamped. Writes set it too, so this is needed only between them. */
void fc_keyspace_set_access_time(fc_keyspace *k, uint64_t now_ms);
/* Returns the number of keys to which the eviction policy applies. */
uint64_t fc_keyspace_evictable_keys(const fc_keyspace *k);

typedef struct fc_victim {
    uint8_t db;
    fc_slice key; /* Valid until the next command. */
    uint64_t version, bytes;
} fc_victim;
/* Chooses the next key to evict, without deleting it. Returns false if none was found. A key is chosen only once, until
 * fc_keyspace_forget_victims is called. */
bool fc_keyspace_choose_victim(fc_keyspace *k, fc_victim *victim);
void fc_keyspace_forget_victims(fc_keyspace *k);
/* Searches like fc_keyspace_choose_victim, but chooses no key. */
bool fc_keyspace_has_victim(fc_keyspace *k);
/* `evict key version` deletes a key unless it has changed since it was chosen. The version has 8 bytes. This command is
 * for the log only, so fc_command_find does not return it. */
extern const fc_command fc_evict_command;

/* Returns a report of the keys that were read since the last call, which is valid until the next command. A replica
 * that passes it to fc_keyspace_merge_reads treats those keys as used. Malformed reports are ignored. */
fc_slice fc_keyspace_take_reads(fc_keyspace *k);
void fc_keyspace_merge_reads(fc_keyspace *k, fc_slice report);

/* --- trials: tentative execution with rollback -------------------------------------------------------------------- */

/* Starts a trial: commands run as usual until fc_keyspace_trial_rollback reverses all their changes. Meanwhile
 * fc_keyspace_ops.ready is not called, fc_keyspace_sweep does nothing, fc_keyspace_stats_of reports the state before
 * the trial, and no snapshot can begin. REQUIRES: a running snapshot does not advance during the trial. */
void fc_keyspace_trial_begin(fc_keyspace *k);
/* Undoes all changes since fc_keyspace_trial_begin. Does nothing without a matching call to that function. */
void fc_keyspace_trial_rollback(fc_keyspace *k);

typedef struct fc_trial_stats {
    uint64_t changes; /* Modification counter. A command that does not increase it has changed nothing. */
    /* Growth in memory use since fc_keyspace_trial_begin, including the undo log that is kept for the rollback. */
    int64_t bytes;
} fc_trial_stats;
fc_trial_stats fc_keyspace_trial_stats(const fc_keyspace *k);

/* --- snapshots ---------------------------------------------------------------------------------------------------- */

/* Starts an incremental point-in-time snapshot. Call it between transactions. Commands may continue: keys are
 * serialized to a buffer before they change. Returns 0, or -1 if a snapshot, checksum or trial execution
 * (fc_keyspace_trial_begin) is running. */
int fc_keyspace_snapshot_begin(fc_keyspace *k);
/* Limits the running snapshot's buffer of old values to `bytes`, or to its current capacity. Initially it has no limit.
 * A command that exceeds the limit succeeds, and makes the snapshot fail. */
void fc_keyspace_snapshot_limit(fc_keyspace *k, size_t bytes);
/* Appends about `bytes` of the snapshot to `out`. Returns 1 if more remains, 0 when done, or -1 if `out` or the buffer
 * of old values could not grow. */
int fc_keyspace_snapshot_next(fc_keyspace *k, size_t bytes, fc_grow *out);
void fc_keyspace_snapshot_end(fc_keyspace *k); /* Finishes or cancels the snapshot. */
/* Starts a checksum of the keys that exist at now_ms. The result does not depend on hash seeds, encodings or lazy
 * expiry. Returns 0, or -1 during a snapshot, another checksum or tentative execution (fc_keyspace_trial_begin). End it
 * with fc_keyspace_snapshot_end. */
int fc_keyspace_checksum_begin(fc_keyspace *k, uint64_t now_ms);
/* Continues the checksum that fc_keyspace_checksum_begin started, by hashing about `bytes` of keys and values. Returns
 * true if more remain; otherwise sets *checksum. */
bool fc_keyspace_checksum_next(fc_keyspace *k, size_t bytes, uint64_t *checksum);
/* Announces that the snapshot about to be loaded has `keys` keys, so that fc_keyspace_load can presize the tables. */
void fc_keyspace_reserve(fc_keyspace *k, uint64_t keys);
/* Loads one or more whole chunks from fc_keyspace_snapshot_next, restoring keys, versions and time. Chunks must be
 * loaded in order, starting with an empty keyspace. Returns 0, or -1 if the data is corrupt. *used receives the length
 * of the valid prefix. */
int fc_keyspace_load(fc_keyspace *k, const char *p, size_t n, size_t *used);
/* Call this between calls of fc_keyspace_load where damaged snapshot chunks were skipped. A large value that spans
 * several chunks is then left out if the gap may have removed part of it. */
void fc_keyspace_load_gap(fc_keyspace *k);
