/* fc/kv/keyspace.h - keys and values as Redis knows them, in memory: strings, hashes, lists, sets, sorted
 * sets, streams without groups.
 *
 * A keyspace is a state machine: it opens no socket and no file, and looks at no clock and no chance. The same commands
 * in the same order with the same fc_call make the same keyspace everywhere, so it can be what a replicated log decides
 * (fc/raft/raft.h), and a test can compare it with a real Redis. Whoever owns it parses requests, orders writes, keeps
 * the log, and sends replies.
 *
 *     const fc_command *c = fc_command_find(args[0]);
 *     const char *wrong = fc_command_check(c, argc);      the error to answer, or NULL
 *     fc_keyspace_run(k, c, args, argc, &call, &out);     adds exactly one reply to out
 *
 * Invariants
 *  1. One reply a command, an error included. A command that fails has changed nothing.
 *  2. A key whose time is over is not there, for reads and writes alike, whenever its memory is given back.
 *  3. A key's version is call->index of the last command that changed it, a missing key's is 0. So the same version
 *     means the same value, and a transaction that finds all its versions again could have read them just now.
 *  4. Nothing takes longer than what it was asked for: tables grow and shrink step by step.
 *  5. What a command does to keys depends on the commands before it and on fc_call alone. Order in a hash table does
 *     not count: only SCAN and its kin, KEYS and RANDOMKEY show it, and they only read. What is chosen by call->chance
 *     for good (SPOP) is chosen by a place in an order that all copies share. One thing is the processor's: INCRBYFLOAT
 *     and HINCRBYFLOAT count in its long doubles, as in Redis, so all copies run on one kind (x86-64, or another).
 *  6. Replicas free expired keys at different times. A command is therefore rejected for lack of memory only if the
 *     unexpired keys exceed a limit in fc_call. Their size must depend on the commands alone: a change to the
 * accounting is a change to the log format.
 *
 * Time: the keyspace's time is that of the last write, or of fc_keyspace_set_time. Keys that have expired by then are
 * gone for good, even if the time later moves back. A read may be ahead of that time. It treats the keys that expire in
 * between as missing but does not remove them, because a write with an earlier timestamp may still follow.
 *
 * Thread safety: one owner.
 */
#ifndef FC_KV_KEYSPACE_H
#define FC_KV_KEYSPACE_H

#include "fc/base/grow.h"
#include "fc/proto/resp.h"

typedef struct fc_keyspace fc_keyspace;

typedef struct fc_keyspace_options {
    uint64_t memory_max; /* bytes, for fc_keyspace_full; 0: any */
    uint64_t seed[2];    /* of the hash tables: a secret. With the same one on all copies a SCAN may go on at another */
} fc_keyspace_options;

/* Limits on the size of the unexpired keys, in bytes; 0 means none. A command that violates one gets an OOM error. */
typedef struct fc_memory_limits {
    uint64_t soft; /* A command that GROWS must start at or below this size. */
    uint64_t
        hard; /* A command that can add far more than its arguments (SETRANGE, COPY, ...STORE) must stay within it. */
} fc_memory_limits;

/* What a command may know besides its arguments. */
typedef struct fc_call {
    uint64_t now_ms;   /* since 1970; of a write as the leader stamped it */
    uint64_t chance;   /* for SPOP, RANDOMKEY, SRANDMEMBER ...: the leader's, the same for each copy */
    uint64_t index;    /* of the log, from 1; grows with each write (those of one transaction may share it) */
    bool waited;       /* a command that BLOCKS is asked once more: keys of another type than it wants do not count */
    uint64_t clock_ms; /* Of a read: the current time for TTL replies and key listings, if it is later than now_ms. */
    fc_memory_limits memory;
} fc_call;

#define FC_STRING_MAX (512u << 20) /* bytes of a string value (Redis: proto-max-bulk-len) */

enum { /* fc_command.flags */
       FC_COMMAND_READS = 1,
       FC_COMMAND_WRITES = 2,
       FC_COMMAND_GROWS = 4,    /* to be refused when memory is full */
       FC_COMMAND_BLOCKS = 8,   /* may have to wait: see fc_keyspace_ops */
       FC_COMMAND_ALL = 16,     /* of the whole keyspace: has no keys (DBSIZE, SCAN, FLUSHALL) */
       FC_COMMAND_COSTLY = 32,  /* a write whose work is bounded neither by its arguments nor by what it removes */
       FC_COMMAND_SCRIPT = 128, /* Uses the server's Lua interpreter. No command of the keyspace does. */
};

typedef struct fc_command {
    const char *name; /* lower case */
    int16_t arity;    /* with the name; negative: at least so many */
    uint16_t flags;
    int16_t first_key, last_key, key_step; /* as in COMMAND; 0: none */
    int (*run)(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out);
    const char *summary; /* COMMAND DOCS */
    const char *syntax;  /* behind the name, as cext/kv/server/commands/syntax.c reads it; NULL: nothing */
    const char *group;   /* string, hash, list, set, sorted-set, stream, generic */
    const char *since;   /* of Redis; fastcore's own: "fastcore" */
    int16_t count_at;    /* the argument that says how many keys follow it (ZUNION: 1, ZUNIONSTORE: 2); 0: none does */
    const char *key_behind;  /* a word behind which another key stands (SORT: "store"); NULL: there is none */
    const char *keys_behind; /* a word behind which keys are the first half (XREAD: "streams"); NULL: there are none */
} fc_command;

/* By name, in any case. NULL: there is none. */
const fc_command *fc_command_find(fc_slice name);
/* All of them, in order of their names. */
const fc_command *const *fc_commands(uint32_t *count);
/* The error to answer for so many arguments, or NULL: right. Static text for the command's life. */
const char *fc_command_check(const fc_command *c, uint32_t argc);
/* Positions of keys among args, also where their number is an argument (ZUNION). How many, at most `room`;
 * -1: wrong. */
int fc_command_keys(const fc_command *c, const fc_slice *args, uint32_t argc, uint32_t *at, uint32_t room);

fc_keyspace *fc_keyspace_new(const fc_keyspace_options *options);
void fc_keyspace_free(fc_keyspace *k);

/* 0; or 1: a command that BLOCKS has nothing to give yet, has answered nothing and changed nothing. */
int fc_keyspace_run(fc_keyspace *k, const fc_command *c, const fc_slice *args, uint32_t argc, const fc_call *call,
                    fc_resp_out *out);
/* Is there more than memory_max? Then commands that GROW are answered with FC_KEYSPACE_FULL, before they are logged. */
bool fc_keyspace_full(const fc_keyspace *k);
#define FC_KEYSPACE_FULL "OOM command not allowed when used memory > 'maxmemory'."
/* Estimate the bytes that a COSTLY command would scan or allocate if it ran now. */
uint64_t fc_keyspace_cost(const fc_keyspace *k, const fc_command *c, const fc_slice *args, uint32_t argc);
/* Has the processor fetch what commands on these keys are going to need. Of a pipeline, some 16 keys together: they
 * wait for memory once instead of one after the other. */
void fc_keyspace_warm(const fc_keyspace *k, const fc_slice *keys, uint32_t count);
/* GET alone, without all that: the value, or NULL. For the hot path. Valid until the next write. -1: not a string. */
int fc_keyspace_get(fc_keyspace *k, fc_slice key, uint64_t now_ms, fc_slice *value);

uint64_t fc_keyspace_version(fc_keyspace *k, fc_slice key, uint64_t now_ms);
/* Is there what a command that BLOCKS wants, under one of its keys? Of a stream, any: what is new is the command's to
 * say. */
bool fc_keyspace_suits(fc_keyspace *k, const fc_command *c, fc_slice key, uint64_t now_ms);
/* A stream's last ID, which XREAD calls "$"; "0-0" if there is none. How many bytes. */
#define FC_STREAM_ID_TEXT_MAX 42u
size_t fc_keyspace_last_id(fc_keyspace *k, fc_slice key, uint64_t now_ms, char out[FC_STREAM_ID_TEXT_MAX]);
/* All keys there are at that time, until `each` returns false. It must not change any. */
void fc_keyspace_each_key(fc_keyspace *k, uint64_t now_ms, bool (*each)(void *ctx, fc_slice key), void *ctx);
/* Of the last write, also after fc_keyspace_load: what the log has behind it is to be run again. */
uint64_t fc_keyspace_index(const fc_keyspace *k);

typedef struct fc_keyspace_ops {
    /* A list or sorted set that was empty has something, or a stream has more: who waits for it may try again. Called
     * after the command. */
    void (*ready)(void *owner, fc_slice key);
} fc_keyspace_ops;
void fc_keyspace_listen(fc_keyspace *k, const fc_keyspace_ops *ops, void *owner);

typedef struct fc_keyspace_stats {
    uint64_t keys, expires, bytes;
    uint64_t hits, misses, expired;
} fc_keyspace_stats;
fc_keyspace_stats fc_keyspace_stats_of(const fc_keyspace *k);

/* Set the keyspace's time, as each write does. Moving it back first removes all keys that have expired. */
void fc_keyspace_set_time(fc_keyspace *k, uint64_t now_ms);
/* Return a lower bound of the earliest expiry time of any stored key; UINT64_MAX if no key has one. */
uint64_t fc_keyspace_next_expiry(const fc_keyspace *k);
/* Return whether the key exists at the keyspace's time, but has expired by `clock_ms`. */
bool fc_keyspace_is_overdue(const fc_keyspace *k, fc_slice key, uint64_t clock_ms);

/* Give back the memory of keys whose time is over, and of what was dropped at once, for at most budget_ns. How many
 * keys. now_ms: a time before which no write will be stamped any more: that of the last one, or the clock when it
 * stamps. */
uint32_t fc_keyspace_sweep(fc_keyspace *k, uint64_t now_ms, uint64_t budget_ns);

/* --- trials ------------------------------------------------------------------------------------------------------- */

/* Starts a trial: commands run as usual until fc_keyspace_trial_rollback reverses all their changes. Meanwhile
 * fc_keyspace_ops.ready is not called, fc_keyspace_sweep does nothing, fc_keyspace_stats_of reports the state before
 * the trial, and no snapshot can begin. REQUIRES: a running snapshot does not advance during the trial. */
void fc_keyspace_trial_begin(fc_keyspace *k);
/* Restores the exact state before the trial. Does nothing if there is none. */
void fc_keyspace_trial_rollback(fc_keyspace *k);

typedef struct fc_trial_stats {
    uint64_t changes; /* A command that does not increase this has changed nothing. */
    int64_t bytes;    /* Memory added by the trial, including its undo log. */
} fc_trial_stats;
fc_trial_stats fc_keyspace_trial_stats(const fc_keyspace *k);

/* --- copies ------------------------------------------------------------------------------------------------------- */

/* A copy of all as it is now, made piece by piece while commands go on: what they change is written first, and waits in
 * memory until it is asked for. One at a time, begun between two transactions. 0, or -1: there is one already. */
int fc_keyspace_copy_begin(fc_keyspace *k);
/* Adds about `bytes` of it to `out`. 1: there is more; 0: that was all; negative: no memory. */
int fc_keyspace_copy_next(fc_keyspace *k, size_t bytes, fc_grow *out);
void fc_keyspace_copy_end(fc_keyspace *k); /* also to give it up */
/* Starts a checksum of the keys that exist at now_ms. It does not depend on hash seeds, encodings or lazy expiry. It
 * takes the place of a snapshot: -1 if either is running, and fc_keyspace_copy_end must end it. */
int fc_keyspace_checksum_begin(fc_keyspace *k, uint64_t now_ms);
/* Hashes about `bytes` of data. Returns true if there is more; otherwise sets *checksum. */
bool fc_keyspace_checksum_next(fc_keyspace *k, size_t bytes, uint64_t *checksum);
/* So many keys are about to come into an empty one: its table need not grow step by step. */
void fc_keyspace_expect(fc_keyspace *k, uint64_t keys);
/* Pieces in their order make the same keyspace again, in an empty one, with versions and time. 0, or -1: they are
 * damaged. *used: how far they were sound. Pieces are whole as copy_next gave them, or several of them together. */
int fc_keyspace_load(fc_keyspace *k, const char *p, size_t n, size_t *used);
/* Tells the loader that pieces are missing here. A large value that may be incomplete is then left out. */
void fc_keyspace_load_gap(fc_keyspace *k);

/* One of the commands that make a key: how many arguments, and these as requests have them behind their number. */
typedef void (*fc_keyspace_command_fn)(void *owner, fc_slice key, uint32_t argc, fc_slice args);
/* All keys leave, each as commands in their order. So pieces of a copy can be turned into requests one by one, each
 * loaded and taken out again. */
void fc_keyspace_unload(fc_keyspace *k, fc_keyspace_command_fn command, void *owner);

#endif
