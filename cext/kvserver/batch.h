/* batch.h - commands of clients that wait for a log together, and run when it has decided them. */
#ifndef FC_KVSERVER_BATCH_H
#define FC_KVSERVER_BATCH_H

#include "fc/grow.h"
#include "fc/keyspace.h"
#include "fc/kvserver.h"
#include "fc/varint.h"

typedef struct fc_kvserver server;
typedef struct client client;
typedef struct shard shard;

typedef enum item_kind { ITEM_COMMAND, ITEM_RETRY, ITEM_TRANSACTION, ITEM_PART } item_kind;

typedef struct item {
    client *who;
    const fc_command *command;
    uint32_t at;    /* of its arguments, in the entry or beside it */
    uint32_t count; /* ITEM_TRANSACTION: of items that follow and belong to it */
    uint32_t turn;  /* of its answer among the client's */
    uint8_t kind;
    bool logged;
} item;

typedef struct batch {
    struct batch *next;
    uint64_t position; /* in the log; of one that only reads: that of the entry before it */
    uint64_t round;    /* it only reads, and waits for kv_log_ops.confirm; 0: it does not */
    fc_grow entry;     /* what the log is given */
    fc_grow beside;    /* arguments of what need not be there: it only reads, or is about this client */
    item *items;
    uint32_t count, room;
    size_t counted; /* bytes of it in the server's waiting_bytes */
    fc_kv_write write; /* the surest level that somebody in it wants; what it is when it has no writes does not count */
    bool grows;     /* has a command that may need more memory, and disk */
    fc_memory_limits memory; /* as recorded in the entry; zero if it has no such record */
} batch;

#define ENTRY_HEAD 16u /* bytes in front of an entry's commands: its time and its chance */
#define ENTRY_WAITED (1u << 31) /* in a command's count of arguments: fc_call.waited */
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
