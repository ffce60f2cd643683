/* Batches of client commands that share one log entry and are executed when it is committed.
 *
 * A batch has one owner: a list of its shard (shard.h), the client whose transaction it collects, the batch of effects
 * that has `owns_source`, the running script whose output it is, or the server's pool of spares.
 *
 * A request is one item or, for a transaction, an ITEM_TRANSACTION and the `count` items after it. Each request of a
 * shard's batch counts once in its client's `pending`, which keeps that client allocated, and is completed exactly
 * once: executed, rejected, or dropped because the client has left. The exception is a batch that a follower has sent
 * (`origin`): that follower completes its requests, and its items' clients are `stand_ins`, which the batch owns.
 *
 * Executing a batch must change the keyspace exactly as replaying its `entry` does, because other replicas and a
 * restart have only those bytes. */
#pragma once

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
    ITEM_RETRY,       /* Another attempt at the command on which the client is blocked. */
    ITEM_TRANSACTION, /* Has no command of its own. */
    ITEM_PART,        /* One shard's part of a command on several shards (topology.finish_part). */
    ITEM_BARRIER,     /* Has no reply. Delays a server command until this replica has caught up (CMD_READS_STATE). */
    ITEM_RESULT,      /* A script that has already run, or a refused request. `at` is the offset of its script_result in
                         batch.unlogged. */
} item_kind;

typedef struct item {
    client *client;
    const fc_command *command;
    uint32_t at;        /* Offset of the arguments in batch.entry or batch.unlogged. */
    uint32_t count;     /* ITEM_TRANSACTION: the number of following items that belong to the transaction. */
    uint32_t reply_seq; /* Position of the reply in the client's reply order. */
    uint8_t kind;
    uint8_t db;
    bool logged;  /* Its bytes are in batch.entry instead of batch.unlogged. */
    bool is_part; /* ITEM_RESULT: the request was an ITEM_PART. */
    bool script;  /* The command runs before it is logged; see needs_interpreter. */
    /* For a transaction: WATCH has already been checked, so the versions of the watched keys are not stored or checked
     * again. */
    bool watches_checked;
} item;

/* The byte offsets at which a finished script's writes, Pub/Sub messages and reply are stored in a batch's buffers, and
 * the script's hash slot. This struct itself is stored directly after the script's reply. */
typedef struct script_result {
    uint32_t slot;
    uint32_t effects, effects_end; /* Start and end offsets of the script's write commands in batch.entry. */
    /* Offsets in batch.unlogged of the script's PUBLISH and SPUBLISH commands, and of the reply that follows them. */
    uint32_t messages, reply;
} script_result;

/* A batch waits in the shard's queue in one of these states, until it is proposed to the log (propose.c).
 *
 *     NEW --> HAS_ROOM --> proposed                       without scripts
 *     NEW --> its scripts run --> EFFECTS --> proposed    with scripts
 *     NEW --> FORWARDED --> EFFECTS, already proposed     with scripts, on a follower in replicated mode
 *
 * HAS_ROOM is skipped unless the batch adds data under an eviction policy. After a failover, or a refusal by the log,
 * the requests that have not completed are NEW again. */
typedef enum batch_state {
    BATCH_NEW,       /* Holds requests as the clients sent them. */
    BATCH_HAS_ROOM,  /* Keys have been evicted for it, if it needed that. */
    BATCH_FORWARDED, /* The leader is running its scripts. Later batches wait for the results. */
    /* Holds the writes and replies of the requests of `source`. They are valid only for the keyspace state and the
     * timestamp that the scripts saw. */
    BATCH_EFFECTS,
    BATCH_READS,      /* In the read queue instead (read_queue.h). */
    BATCH_CONFIRMING, /* In the read queue, and its ReadIndex round has begun. */
} batch_state;

typedef struct batch {
    batch_state state;
    struct batch *next;
    /* Valid once the batch is submitted: the log position that must be committed before it runs. A read-only batch has
     * that of the preceding entry. A follower may have yet to learn it. */
    uint64_t position;
    uint64_t read_round; /* The ReadIndex round that a read-only batch waits for, or 0. */
    /* The value of server.settings_version when the permissions of the first command were checked. */
    uint64_t settings_version;
    /* The encoded log entry, which is empty if nothing needs to be logged. Its timestamp is renewed when it is
     * submitted, unless scripts have seen it. */
    fc_grow entry;
    fc_grow unlogged; /* Arguments of commands that are not logged: reads and server commands. */
    item
        *items; /* In the order of arrival. They locate their bytes by offset, because the buffers move as they grow. */
    uint32_t count, capacity;
    uint64_t read_ns;        /* Monotonic time at which its first request was read. */
    size_t accounted_bytes;  /* Bytes of this batch that have been added to server.batches.waiting_bytes. */
    fc_kv_write write;       /* The strictest durability requested by any write in the batch. */
    uint32_t arguments;      /* Number of arguments of the commands that kvs_batch_add has added. */
    uint32_t amplifiers;     /* Number of those commands that have FC_COMMAND_AMPLIFIES. */
    bool grows;              /* Some command may need more memory and disk space. */
    fc_memory_limits memory; /* Memory limits recorded in the log entry; zero if there are none. */
    /* The batch must run tentatively before it is logged (script_role), because the outcome of a request
     * decides what is logged. That is so for scripts, for transactions that could run out of memory halfway, and in a
     * cluster for writes that could take very long. */
    bool needs_trial;
    /* Its trial has begun, and is not known to have ended without stalling the node that ran it. If the leader changes
     * now, the batch may be the cause, so its expensive requests must not run on the next leader as well. */
    bool is_suspect;
    /* Whether this node was a Raft follower when the batch was created. If so, its reads may return stale data. */
    bool on_follower;
    /* Index of the first item that is still to be processed. Earlier items were moved to another batch when their
     * scripts ran. */
    uint32_t first;
    /* If not 0, the batch has no items, and its entry evicts keys of this total size (eviction.c). */
    uint64_t evicted_bytes;
    bool disk_full; /* The log has refused it once, so its requests that add data fail. */

    /* BATCH_EFFECTS: the batch whose scripts ran, and its first item that ran. The scripts run again if their writes
     * are not committed. */
    struct batch *source;
    uint32_t source_first;
    bool owns_source; /* All of the source's items have run, so it has left the queue. */
    int refused;      /* On a follower: the error with which the leader's log refused it, or 0. */

    /* The following fields are used only in a shard that forwards (kv/topology/replicated/forward.h). */
    uint64_t sequence;    /* The number of the forwarded entry or, if there is none, of the ReadIndex round. */
    uint64_t script_seed; /* With forwarded scripts: the random seed by which the follower recognises their entry. */
    uint64_t subscription_ns; /* When the first subscription that has a barrier here was read, or 0. */
    uint64_t origin, session; /* On the leader: the follower that sent the batch; otherwise 0. */
    client *stand_ins;        /* On the leader: a list of clients that represent those of the follower's scripts. */
} batch;

/* Once a log entry reaches this size, further commands go into the next entry. */
#define ENTRY_TARGET_BYTES (1u << 20)
#define ENTRY_HEADER_BYTES 16u /* An entry starts with a timestamp and a random seed. */
#define ENTRY_SEED_AT 8u
/* Bit in a logged command's argument count that marks it as the retry of a blocked command (fc_call.waited). */
#define ENTRY_WAITED (1u << 31)
/* Marker in a log entry: in place of an argument count, it means that an fc_memory_limits record follows. */
#define ENTRY_LIMITS ENTRY_WAITED
#define ENTRY_LIMITS_BYTES 16u
#define ENTRY_TRANSACTION 0u /* Likewise: the watched keys and the commands of a transaction follow. */
/* Likewise: the rest of the entry has the results of scripts for the follower that forwarded them. */
#define ENTRY_RESULTS (ENTRY_WAITED - 1)

/* Encodes a command's argument count or a watched key's length together with its database, in at most FC_VARINT64_MAX
 * bytes. Returns the end. */
static inline char *entry_put_count(char *p, uint32_t count, uint8_t db)
{
    return fc_put_varint(p, (uint64_t)db << 32 | count);
}
/* Decodes the output of entry_put_count. Returns its end, or NULL if it is malformed. */
static inline const char *entry_get_count(const char *p, const char *end, uint32_t *count, uint8_t *db)
{
    uint64_t both = 0;
    p = fc_get_varint(p, end, &both);
    *count = (uint32_t)both;
    *db = (uint8_t)(both >> 32);
    bool is_valid_db = (both >> 32) <= FC_SYSTEM_DB;
    return is_valid_db ? p : NULL;
}

/* Returns whether the command must be written to the log. */
static inline bool is_logged(const fc_command *c) { return c->run && (c->flags & FC_COMMAND_WRITES); }

static inline bool batch_has_work(const batch *b) { return b && (b->count || b->entry.len); }
static inline bool batch_is_suspect(const batch *b)
{
    return b->state == BATCH_EFFECTS ? b->source->is_suspect : b->is_suspect;
}
/* Starts the batch's log entry with the current time and a random seed, unless it is already started. Returns false if
 * memory is exhausted. */
bool kvs_batch_begin_entry(server *s, batch *b);
/* Records the shard's memory limits in the batch's log entry, once per entry. They apply to the commands that are added
 * later. Returns false if memory is exhausted. */
bool kvs_batch_add_limits(batch *b, const shard *sh);
/* Returns the execution context (time, random seed, write index) of the command at byte offset `at` of a log entry.
 * Each command has its own seed, which is the same on all replicas. */
static inline fc_call entry_call(const char *entry, size_t at, uint64_t index)
{
    return (fc_call){
        .now_ms = fc_get64(entry), .seed = fc_hash_mix(fc_get64(entry + ENTRY_SEED_AT) + at), .index = index};
}

/* Appends an item whose arguments are already in the batch's buffers. Returns false if memory is exhausted. */
bool kvs_batch_add_item(batch *b, item it);
/* Appends a copy of item `it` of batch `from`. Of a transaction, it copies neither the commands nor the watched keys,
 * which must have been checked. Returns false if memory is exhausted. */
bool kvs_batch_add_copy(server *s, batch *b, const batch *from, const item *it);
/* Appends a finished script to the batch: `it` is the original request, and `result` locates the script's writes and
 * Pub/Sub messages, which must have been appended just before. Returns false if memory is exhausted. */
bool kvs_batch_add_result(batch *b, const item *it, script_result *result, fc_slice reply);
script_result kvs_batch_result(const batch *b, const item *it);
/* Appends a command, to run in the client's database. Returns false, without adding it, if memory is exhausted. */
bool kvs_batch_add(batch *b, client *c, const fc_command *command, item_kind kind, const fc_slice *args, uint32_t argc);
/* Appends a retry of a blocked command, whose arguments were encoded by kvs_args_pack. */
bool kvs_batch_add_retry(batch *b, client *c, const fc_command *command, fc_slice encoded);
/* Returns server.args with capacity for `argc` arguments, or NULL if memory is exhausted. */
fc_slice *kvs_reserve_args(server *s, uint32_t argc);
/* Appends arguments in the log entry format. Returns false if memory is exhausted. */
bool kvs_args_pack(fc_grow *to, uint8_t db, const fc_slice *args, uint32_t argc);
/* Decodes the arguments at *p into server.args and advances *p. Returns NULL if they are malformed or memory is
 * exhausted. */
fc_slice *kvs_args_unpack(server *s, const char **p, const char *end, uint32_t argc);
/* Appends the commands of a transaction and the versions of its watched keys. */
bool kvs_batch_add_transaction(batch *b, client *c, const batch *commands, fc_slice watched, uint32_t watched_count);
/* Removes the requests of disconnected clients from a batch that is not in the log. After a long delay, a pop would
 * lose its element, and a write could overwrite what the client has written since on a new connection. */
void kvs_batch_drop_abandoned(shard *sh, batch *b);
typedef bool request_filter(shard *sh, const batch *b, const item *request);
/* Replaces the requests that `fails` selects, in a batch that is not in the log, with the error reply `reason`. */
void kvs_batch_fail_requests(shard *sh, batch *b, request_filter *fails, const char *reason);
/* Selects the requests whose cost their arguments do not bound: scripts, and writes such as ZUNIONSTORE. */
bool kvs_is_expensive(shard *sh, const batch *b, const item *request);
/* Returns an empty batch from the server's pool, or NULL if memory is exhausted. */
batch *kvs_batch_take(server *s);
/* Returns a batch, and its source if it owns that, to the pool. REQUIRES: it is on no list. */
void kvs_batch_recycle(server *s, batch *b);
batch *kvs_batch_new(void);
void kvs_batch_free(batch *b);
static inline uint64_t batch_time(const batch *b) { return fc_get64(b->entry.p); }
static inline uint64_t batch_seed(const batch *b) { return fc_get64(b->entry.p + ENTRY_SEED_AT); }
static inline size_t batch_bytes(const batch *b) { return b->entry.len + b->unlogged.len; }
/* Decodes the arguments of an item into server.args. */
fc_slice *kvs_batch_args(server *s, const batch *b, const item *it, uint32_t *argc);

#define KV_DISK_FULL                                                                                              \
    "MISCONF The disk is full: only reads and commands that free space are accepted. The free space must hold a " \
    "snapshot of the keys, so delete keys or enlarge the disk."
#define KV_READ_ONLY \
    "MISCONF Writes are disabled because the write-ahead log cannot be written. See the server log for the cause"
#define KV_NOT_LOGGED "ERR The leader could not log the write, so it was not executed. Retry the command"
#define KV_UNKNOWN \
    "UNKNOWN The write-ahead log failed before the write was synced. The write may or may not have been applied"
#define KV_UNKNOWN_LEADER \
    "UNKNOWN The leader changed before the write was committed. The write may or may not have been applied"
