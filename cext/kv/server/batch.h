/* batch.h - commands of clients that wait for a log together, and run when it has decided them. */
#ifndef FC_KV_SERVER_BATCH_H
#define FC_KV_SERVER_BATCH_H

#include "fc/base/grow.h"
#include "fc/base/hash.h"
#include "fc/base/varint.h"
#include "fc/kv/keyspace.h"
#include "fc/kv/kvserver.h"

typedef struct fc_kvserver server;
typedef struct client client;
typedef struct shard shard;

typedef enum item_kind {
    ITEM_COMMAND,
    ITEM_RETRY,
    ITEM_TRANSACTION,
    ITEM_PART,
    ITEM_RESULT, /* A script that has already run (script_batch.c). `at` locates a script_result beside the entry. */
} item_kind;

typedef struct item {
    client *who;
    const fc_command *command;
    uint32_t at;    /* of its arguments, in the entry or beside it */
    uint32_t count; /* ITEM_TRANSACTION: of items that follow and belong to it */
    uint32_t turn;  /* of its answer among the client's */
    uint8_t kind;
    bool logged;
    bool script;          /* It needs the Lua interpreter. */
    bool watches_checked; /* ITEM_TRANSACTION: it has no header, because its watched keys are known to be unchanged. */
} item;

/* All fields but `slot` are offsets. The reply ends where this structure is stored. */
typedef struct script_result {
    uint32_t slot;
    uint32_t effects, effects_end; /* write commands, in the entry */
    uint32_t messages, reply;      /* beside the entry: (S)PUBLISH commands, followed by the reply */
} script_result;

typedef struct batch {
    struct batch *next;
    uint64_t position; /* in the log; of one that only reads: that of the entry before it */
    uint64_t round;    /* it only reads, and waits for kv_log_ops.confirm; 0: it does not */
    fc_grow entry;     /* what the log is given */
    fc_grow beside;    /* arguments of what need not be there: it only reads, or is about this client */
    item *items;
    uint32_t count, room;
    size_t counted;    /* bytes of it in the server's waiting_bytes */
    fc_kv_write write; /* the surest level that somebody in it wants; what it is when it has no writes does not count */
    bool grows;        /* has a command that may need more memory, and disk */
    fc_memory_limits memory; /* as recorded in the entry; zero if it has no such record */
    bool scripts;            /* It has items that need the interpreter, so it must not go to the log. */
    bool effects; /* It was made from such a batch, and is valid only for the state and time at which it was made. */
    bool on_follower; /* It was started on a follower, where every read has accepted stale data. */
    uint32_t first;   /* The items before this one have moved to another batch. */
} batch;

#define ENTRY_STEP (1u << 20)     /* An entry of this size takes no more commands. */
#define ENTRY_HEAD 16u            /* bytes in front of an entry's commands: its time and its chance */
#define ENTRY_WAITED (1u << 31)   /* in a command's count of arguments: fc_call.waited */
#define ENTRY_LIMITS ENTRY_WAITED /* in place of a count: fc_memory_limits follow */
#define ENTRY_LIMITS_BYTES 16u

/* Does the log need it? */
static inline bool is_logged(const fc_command *c) { return c->run && (c->flags & FC_COMMAND_WRITES); }

static inline bool batch_has_work(const batch *b) { return b && (b->count || b->entry.len); }
/* Give the batch a log entry with the current time, unless it has one. False: out of memory. */
bool batch_begin_entry(server *s, batch *b);
/* Record the shard's memory limits in the entry, unless it has them. They apply to the commands that are added later.
 * False: out of memory. */
bool batch_add_limits(batch *b, const shard *sh);
/* The call for the command at offset `at` of an entry. Each command has its own seed, the same on all replicas. */
static inline fc_call entry_call(const char *entry, size_t at, uint64_t index)
{
    return (fc_call){.now_ms = fc_get64(entry), .chance = fc_hash_mix(fc_get64(entry + 8) + at), .index = index};
}

/* Copies an item of another batch, with its bytes up to `end`. False: out of memory. */
bool batch_add_copy(batch *b, const batch *from, const item *it, const char *end);
/* Adds the result of the request `it`, whose effects and messages were the last bytes added. False: out of memory. */
bool batch_add_result(batch *b, const item *it, script_result *result, fc_slice reply);
script_result batch_result(const batch *b, const item *it);
/* False: no memory, nothing was added. */
bool batch_add(batch *b, client *c, const fc_command *command, item_kind kind, const fc_slice *args, uint32_t argc);
/* A blocking command once more, in the form of args_pack. */
bool batch_add_retry(batch *b, client *c, const fc_command *command, fc_slice encoded);
/* Arguments as they stand in entries; false: no memory. */
bool args_pack(fc_grow *to, const fc_slice *args, uint32_t argc);
/* Those at *p in the server's room for them, *p behind. NULL: damaged, or no memory. */
fc_slice *args_unpack(server *s, const char **p, const char *end, uint32_t argc);
/* A transaction's commands, with the versions it was based on. */
bool batch_add_transaction(batch *b, client *c, const batch *commands, fc_slice watched, uint32_t watched_count);
void batch_clear(batch *b);
batch *batch_new(void);
void batch_free(batch *b);
static inline uint64_t batch_time(const batch *b) { return fc_get64(b->entry.p); }
static inline size_t batch_bytes(const batch *b) { return b->entry.len + b->beside.len; }
/* Arguments of one of its commands, in the server's room for them. */
fc_slice *batch_args(server *s, const batch *b, const item *it, uint32_t *argc);

/* --- run.c -------------------------------------------------------------------------------------------------------- */

/* Carries it out, and answers. */
void batch_run(shard *sh, batch *b);
/* One that is a transaction of the client whose command runs: it answers for that. */
void batch_run_transaction(shard *sh, const batch *b);
/* An entry that nobody here waits for: 0 or -1. */
int batch_replay(shard *sh, fc_slice entry);
/* Answers all with an error, and does nothing but what is not about keys. why: NULL, no entry was made of it, so that
 * another node may be asked. */
void batch_refuse(shard *sh, batch *b, const char *why);

#define KV_DISK_FULL "MISCONF The disk is full: only commands that make room are accepted"
#define KV_READ_ONLY "MISCONF The log cannot be written, so nothing can be changed: see the server's log"
#define KV_TOO_LONG "ERR Too much was asked for at once for an entry of the log: try again"
#define KV_UNKNOWN "UNKNOWN The log failed before this was on the disk: it may have happened, or not"
#define KV_UNKNOWN_LEADER "UNKNOWN Another node leads before this was decided: it may have happened, or not"

#endif
