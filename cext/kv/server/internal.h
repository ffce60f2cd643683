/* internal.h - what the files of the server share.
 *
 * client.c    a connection: bytes in, replies out, and what keeps it from going on
 * ahead.c     the keys of requests to come
 * dispatch.c  a request: whose command is it, and may it run now
 * routing.c   which shard is it about, and which node has it; everywhere.c  commands about all of a node's keys
 * levels.c    how sure a client wants to be of what it writes and reads
 * batch.c     commands that wait for a log together; run.c  carrying them out, now or from the log once more
 * shard.c     keys that are decided about together: to the log, and back
 * log.c       the log of a node that stands alone
 * copy.c      making files with all that a shard has; copy_file.c, copy_load.c  reading them; backup.c  giving them
 * out; unpack.c  turning them into commands for another store replica.c   the log of several nodes: who leads, and what
 * that means for clients; replica_copy.c  copies among them checksum.c  checksums of replicas at a common log index
 * data_dir.c  missing files and torn tails at startup; old_log.c  logs of earlier versions
 * replay.c    offline replay for `fastcore kv repair`
 * wait.c      have other nodes what a client has written?
 * nodes.c     what nodes tell each other besides; groups.c  what the cluster's management asks for
 * available.c keys that can always be written
 * transaction.c, once.c, blocking.c, pubsub.c, slow.c, scripts.c, session.c, cluster.c, info.c, config.c, catalogue.c
 *             the commands the keyspace knows nothing of; users.c, pause.c, memory.c  and some more of them
 * script_*.c  Lua scripts; scripts.h lists these files
 * syntax.c    what commands take; counts.c  how often they were asked for
 * roster.c    names and who stands under each: subscribers of channels, clients that wait for keys
 * clock.c     the time that the node goes by; expiry.c  getting that time into the log; capacity.c  limits on memory
 * and work server.c    beginning and end
 */
#ifndef FC_KV_SERVER_INTERNAL_H
#define FC_KV_SERVER_INTERNAL_H

#include <pthread.h>

#include "client.h"
#include "clock.h"
#include "command_stats.h"
#include "fc/base/crc16.h"
#include "fc/base/hash.h"
#include "fc/kv/args.h"
#include "fc/kv/available.h"
#include "registry.h"
#include "shard.h"

#define HOUSEKEEPING_MS 100u   /* Interval of periodic maintenance. */
#define REDIS_VERSION "7.0.15" /* The emulated Redis version. Clients use it to detect features. */

/* --- routing.c ---------------------------------------------------------------------------------------------------- */

/* The routing table entry of a group. */
typedef struct slot_group {
    uint16_t first, last;
    uint8_t replica_count; /* 0 if the group does not exist. */
    uint64_t replicas[FC_KV_HOLDERS_MAX];
    uint64_t leader, term; /* As last announced by the leader; 0 if unknown. */
} slot_group;

typedef struct route {
    uint32_t slot;     /* NO_SLOT if the command has no keys. */
    shard *shard;      /* NULL if this node has no replica of the slot. */
    const char *error; /* The error reply if the command cannot be routed, or NULL. */
} route;

/* Sets *slot to the hash slot of a command's keys, or to NO_SLOT if it has no keys or invalid arguments. Returns false
 * if the keys are in different slots. */
bool kvs_slot_of_keys(const fc_command *command, const fc_slice *args, uint32_t argc, uint32_t *slot);
route kvs_route_command(client *c, const fc_command *command, const fc_slice *args, uint32_t argc);
/* Returns the local shard of a slot, or NULL if this node has no replica of it. */
shard *kvs_shard_of_slot(const server *s, uint32_t slot);
static inline shard *shard_of_key(const server *s, fc_slice key);
/* Returns any shard that this node leads, or NULL. Used for commands without keys. */
shard *kvs_shard_any(const server *s);
/* Returns the slot of a batched command, or of the first key in a transaction. */
uint32_t kvs_slot_of_batch(server *s, const batch *b, const item *it);

typedef enum exec_mode {
    EXEC_LOCAL,    /* Execute immediately on local state. */
    EXEC_VIA_LOG,  /* Execute after a commit or a ReadIndex round. */
    EXEC_WAIT,     /* Hold the client and decide later. */
    EXEC_REDIRECT, /* Redirect the client to another node. */
} exec_mode;

/* Decides how a cluster node handles a command for `sh`, which is NULL if there is no local replica. */
exec_mode kvs_cluster_exec_mode(client *c, const shard *sh, bool writes, fc_kv_read read);
static inline exec_mode exec_mode_of(client *c, const shard *sh, bool writes, fc_kv_read read);
/* Returns the MOVED, TRYAGAIN or CLUSTERDOWN error for a slot. The string is valid until the next call. */
const char *kvs_redirect_error(server *s, uint32_t slot);
/* Returns the last known leader of a group, or 0. */
uint64_t kvs_leader_of(const server *s, uint32_t number);

/* --- levels.c ----------------------------------------------------------------------------------------------------- */

typedef struct levels {
    fc_kv_read read;
    fc_kv_write write;
} levels;

/* Returns the consistency levels that apply to a client and key. If key.p is NULL, prefix rules are ignored. */
levels kvs_levels_of(const client *c, fc_slice key);
/* Returns the strictest of `l` and the levels of all keys of a command. */
levels kvs_strictest_levels(const client *c, levels l, const fc_command *command, const fc_slice *args, uint32_t argc);
/* Decides whether this replica has caught up enough to serve the client's session read. */
exec_mode kvs_session_exec_mode(client *c, const shard *sh);

/* --- everywhere.c ------------------------------------------------------------------------------------------------- */

/* Runs a whole-keyspace command on all shards that this node serves. Returns false if the client must wait. */
bool kvs_run_cross_shard(client *c, const fc_command *command, const fc_slice *args, uint32_t argc);
/* Handles one shard's reply to a cross-shard write, at offset `from` of server.out. Returns true for the last part,
 * whose reply is sent for the whole command. */
bool kvs_cross_shard_part_done(client *c, size_t from);

/* --- nodes.c ------------------------------------------------------------------------------------------------------ */

/* A node as it is reported to clients. */
typedef struct node_view {
    uint64_t id;
    char name[41];
    const char *host; /* NULL means the address that the client connected to. */
    uint16_t port;    /* Client port; 0 if not known yet. */
    bool is_self, up;
    uint32_t leader_count, replica_count; /* Numbers of data groups that the node leads and hosts. */
} node_view;

/* The client address and clock that a peer has announced. */
typedef struct peer_info {
    uint64_t id;
    uint16_t port;
    char host[FC_KV_HOST_MAX];
    peer_clock clock;
} peer_info;

#define PEERS_MAX 128u

/* Sets *all to the known nodes, this one first, and returns their number. The array is valid until the next call. */
uint32_t kvs_list_nodes(server *s, const node_view **all);
const peer_info *kvs_peers_find(const server *s, uint64_t id);
void kvs_peers_remove(server *s, uint64_t id);
void kvs_peers_tick(server *s);
/* Announces the groups that this node leads to its peers at the end of the loop iteration. */
void kvs_peers_schedule_announce(server *s);
void kvs_peers_on_announce(fc_loop *loop, fc_task *task);
void kvs_peers_receive(void *owner, uint64_t from, fc_slice text);

typedef enum peer_message_type { /* The first byte of a peer message. */
                                 PEER_ADDRESS = 1,
                                 PEER_PUBLISH,
                                 PEER_SPUBLISH,
                                 PEER_LEADERSHIP,
                                 PEER_AGENT,
                                 PEER_LEADERLESS,
                                 PEER_CLOCK,
} peer_message_type;
/* Sends a message to node `to`, or to all connected nodes if `to` is 0. */
void kvs_peers_send(server *s, peer_message_type type, uint64_t to, fc_slice text);
/* Forwards a Pub/Sub message to all connected nodes. */
void kvs_peers_publish(server *s, bool shard, fc_slice channel, fc_slice text);
uint32_t kvs_pubsub_publish_shard(server *s, fc_slice channel, fc_slice text);

/* --- available.c -------------------------------------------------------------------------------------------------- */

typedef struct leaderless_state leaderless_state;

int kvs_leaderless_open(server *s, fc_kv_trouble *diagnostic);
bool kvs_leaderless_is_full(const server *s);
int kvs_leaderless_start(server *s);
/* Replies to all pending commands and closes the store. Returns 0 or a disk error. */
int kvs_leaderless_stop(server *s);
void kvs_leaderless_free(server *s);
/* Returns whether no client is waiting for a leaderless command. */
bool kvs_leaderless_is_idle(const server *s);
/* Returns the store of leaderless keys, or NULL if it is not configured or is closed. */
fc_available *kvs_leaderless_store(const server *s);
fc_available_stats kvs_leaderless_stats(const server *s);
/* Returns whether a request names a leaderless key. `command` is NULL if it is unknown. REQUIRES: s->leaderless. */
bool kvs_has_leaderless_key(const server *s, const fc_command *command, const fc_slice *args, uint32_t argc);
/* Runs a command on leaderless keys. Returns false if the client must wait. */
bool kvs_leaderless_run(client *c, const fc_slice *args, uint32_t argc);
void kvs_leaderless_receive(server *s, uint64_t from, fc_slice text);

/* --- prefixes.c --------------------------------------------------------------------------------------------------- */

/* Return the error for a request with a key under a refused prefix, or NULL. `command` is NULL if it is unknown. */
const char *kvs_find_prefix_error(const server *s, const fc_command *command, const fc_slice *args, uint32_t argc);

/* --- data_dir.c --------------------------------------------------------------------------------------------------- */

#define REPAIR_ADVICE "put the original file back if you have it" /* The service adds the repair command. */

bool kvs_data_dir_has(fc_disk *disk, const char *name);
/* Describe a failure of fc_wal_open in `diagnostic`, or log the torn tail that it cut off. */
void kvs_data_dir_report_log(int error, const fc_wal_report *report, fc_kv_trouble *diagnostic);
void kvs_data_dir_report_torn_tail(const char *directory, const fc_wal_report *report);
/* Record that a group has a snapshot. REQUIRES: the snapshot's name is synced. */
void kvs_data_dir_expect_snapshot(fc_disk *disk, uint32_t number);
void kvs_data_dir_remove_snapshots(fc_disk *disk, uint32_t number);
/* Fail if a group had a snapshot and none was found. */
int kvs_data_dir_check_snapshot(fc_disk *disk, uint32_t number, bool found, fc_kv_trouble *diagnostic);
/* Fail if there was a store of leaderless keys and its directory is missing or empty. */
int kvs_data_dir_check_leaderless(fc_disk *disk, fc_kv_trouble *diagnostic);
void kvs_data_dir_expect_leaderless(fc_disk *disk);

/* --- old_log.c ---------------------------------------------------------------------------------------------------- */

/* Fail, without changing the directory, if an earlier version has left a script in the log. */
int kvs_legacy_log_check(fc_disk *disk, fc_kv_trouble *diagnostic);

/* --- wait.c ------------------------------------------------------------------------------------------------------- */

/* Replies with the number of other nodes that have the client's writes, or with an error if that is unknown. */
void kvs_put_wait_reply(client *c);
/* Whether WAIT with these arguments must block. */
bool kvs_wait_must_block(client *c, const fc_slice *args);
void kvs_wait_end(client *c);
static inline uint64_t group_bit(const shard *sh) { return UINT64_C(1) << sh->number % 64; }
/* Makes the next WAIT fail for each client that wrote to this group, because only a leader can count replicas. */
void kvs_wait_leadership_lost(const shard *sh);

/* --- groups.c ----------------------------------------------------------------------------------------------------- */

void kvs_notify_metadata_changed(server *s);

/* --- ahead.c ------------------------------------------------------------------------------------------------------ */

/* Prefetches the keys of the first few RESP requests at `p`. Returns the number of bytes examined. */
size_t kvs_prefetch_requests(const server *s, const char *p, size_t n);
/* Prefetches the keys of the first few log entry commands at `p`. Returns the end of those commands. */
const char *kvs_prefetch_entry(const shard *sh, const char *p, const char *end);

/* --- syntax.c ----------------------------------------------------------------------------------------------------- */

/* Writes an fc_command.syntax string as the `arguments` array of COMMAND DOCS. */
void kvs_put_arguments(fc_resp_out *out, fc_slice syntax);

/* --- dispatch.c --------------------------------------------------------------------------------------------------- */

/* A command that the server implements instead of the keyspace. `run` appends its reply, if any, to server.out. */
typedef struct server_command {
    fc_command c;
    void (*run)(client *c, const fc_slice *args, uint32_t argc);
    /* Optional. Polled until it returns false; then the command runs. */
    bool (*must_wait)(client *c, const fc_slice *args);
    uint8_t flags;
    const char *subcommands; /* The syntax of each subcommand, one per line, for HELP. NULL if there are none. */
} server_command;

enum {                     /* server_command.flags */
       CMD_NO_AUTH = 1,    /* Allowed before AUTH. */
       CMD_NOT_QUEUED = 2, /* Runs immediately inside MULTI. */
       CMD_PUBSUB_OK = 4,  /* Allowed for RESP2 subscribers. */
       CMD_BATCHABLE = 16, /* Joins the batch of the client's earlier writes instead of holding the client. */
};

extern const server_command kvs_connection_commands[], kvs_transaction_commands[], kvs_pubsub_commands[],
    kvs_introspection_commands[], kvs_config_commands[], kvs_admin_commands[], kvs_slowlog_commands[],
    kvs_cluster_commands[], kvs_script_commands[], kvs_consistency_commands[], kvs_acl_commands[],
    kvs_backup_commands[];
/* Handlers for those subcommands of keyspace commands that take no key, such as MEMORY STATS. */
extern const server_command kvs_keyless_commands[];
const server_command *kvs_find_keyless(const fc_command *c); /* Returns NULL if there is no such handler. */

const fc_command *kvs_command_find(fc_slice name);
static inline bool has_arity(const fc_command *c, uint32_t argc)
{
    return c->arity >= 0 ? argc == (uint32_t)c->arity : argc >= (uint32_t)-c->arity;
}
/* Fills `to` with all commands, keyspace commands first, and returns their number. */
uint32_t kvs_list_commands(const fc_command **to, uint32_t capacity);
static inline const server_command *as_server_command(const fc_command *c)
{
    return !c || c->run ? NULL : FC_CONTAINER_OF(c, server_command, c);
}
/* Handles the request that was parsed last. Returns false if it must wait, in which case it is not consumed. */
bool kvs_handle_request(client *c);
/* Adds a command to the shard's open batch, or replies with an OOM error. Returns false if the command must be retried
 * because too much work is pending. */
bool kvs_enqueue_command(client *c, shard *sh, const fc_command *command, item_kind kind, const fc_slice *args,
                         uint32_t argc, fc_kv_write write);
/* A monotonic clock that is cheap to read and advances in steps of a few milliseconds. */
uint64_t kvs_coarse_ns(void);
/* Starts timing the next command. */
void kvs_start_timing(server *s);
/* Charges the elapsed time to `command`, and returns whether it reached the SLOWLOG threshold. */
bool kvs_record_timing(server *s, const fc_command *command, uint64_t *took_us);
/* Returns server.args with capacity for `argc` arguments, or NULL if memory is exhausted. */
fc_slice *kvs_reserve_args(server *s, uint32_t argc);

/* Like fc_keyspace_run, but also handles ONCE. Appends the reply to server.out. */
int kvs_run_command(shard *sh, const fc_command *command, const fc_slice *args, uint32_t argc, const fc_call *call);

/* --- info.c, counts.c, memory.c ----------------------------------------------------------------------------------- */

typedef struct info_buffer { /* The text of an INFO reply, truncated if it does not fit. */
    char p[65536];
    size_t n;
} info_buffer;
void kvs_info_append(info_buffer *t, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Counts the error reply at offset `from` of server.out. `refused` means that the command did not run. `command` is
 * NULL if it is unknown. */
void kvs_count_error(server *s, const fc_command *command, size_t from, bool refused);
void kvs_info_commandstats(server *s, info_buffer *t);
void kvs_info_errorstats(server *s, info_buffer *t);

typedef struct memory_usage { /* Sizes are in bytes. */
    uint64_t used, peak, resident, system;
    double ratio; /* resident / used */
} memory_usage;
memory_usage kvs_memory_usage(server *s);

/* --- capacity.c --------------------------------------------------------------------------------------------------- */

/* Return the bytes that keys may use, given the machine's memory, the cgroup and the resource limits. */
uint64_t kvs_memory_capacity(void);
/* Return the limits for writes that this node admits to the shard now. */
fc_memory_limits kvs_shard_memory_limits(const shard *sh);
/* Return the limits for the commands within a transaction, which should rarely fail halfway. */
fc_memory_limits kvs_transaction_memory_limits(fc_memory_limits limits);

/* Account for the work of a write. False: it must wait until earlier writes have been applied. */
bool kvs_admit_cost(shard *sh, const fc_command *command, const fc_slice *args, uint32_t argc);
/* Return whether a transaction needs so much work that it would stall every replica and restart. */
bool kvs_is_transaction_too_costly(shard *sh, const batch *commands);

/* --- catalogue.c, pause.c ----------------------------------------------------------------------------------------- */

/* Write the replies of ACL CAT: all categories, or the commands in one. kvs_put_category returns false if the category
 * is unknown. */
void kvs_put_categories(fc_resp_out *out);
bool kvs_put_category(fc_resp_out *out, fc_slice name);

/* Returns whether CLIENT PAUSE holds the command. REQUIRES: s->paused_until_ms. */
bool kvs_is_paused(server *s, const fc_command *command);
void kvs_client_pause(client *c, const fc_slice *args, uint32_t argc);
void kvs_client_unpause(client *c);

/* --- scripts.c, script_batch.c ------------------------------------------------------------------------------------ */

typedef struct scripts scripts;

extern const fc_command kvs_eval_command, kvs_evalsha_command, kvs_eval_ro_command, kvs_evalsha_ro_command;
/* Runs a batch with scripts, and fills `output` with their results. kvs_shard_scripts_done follows, from inside this
 * call or later. Returns false if there is no memory. REQUIRES: all of the shard's entries are applied, and
 * !s->scripting. */
bool kvs_scripts_start(shard *sh, const batch *input, batch *output);
/* Discards the shard's running scripts and their output, if there are any. */
void kvs_scripts_cancel(shard *sh);
/* Returns whether the command must wait for the running script. */
bool kvs_script_blocks(const fc_command *command, const fc_slice *args, uint32_t argc);
/* Returns the BUSY error for a command that a script holds up, or NULL while the command should keep waiting. REQUIRES:
 * s->scripting. */
const char *kvs_script_busy_error(const server *s);
void kvs_scripts_free(scripts *x);

/* --- once.c ------------------------------------------------------------------------------------------------------- */

extern const fc_command kvs_once_command;
static inline bool may_be_costly(const fc_command *c)
{
    return (c->flags & FC_COMMAND_COSTLY) || c == &kvs_once_command;
}
/* Like fc_command_keys, but also finds the keys of a command wrapped in ONCE. */
int kvs_command_keys(const fc_command *c, const fc_slice *args, uint32_t argc, uint32_t *at, uint32_t capacity);
/* Returns whether the command has at most one key, always at position first_key. */
static inline bool has_fixed_key(const fc_command *c)
{
    return c->first_key == c->last_key && !c->count_at && !c->key_behind && !c->keys_behind && c != &kvs_once_command;
}
const char *kvs_once_validate(const server *s, const fc_slice *args, uint32_t argc); /* The error, or NULL if valid. */
void kvs_once_run(shard *sh, const fc_slice *args, uint32_t argc, const fc_call *call);

#define ONCE_INNER 3u /* the position of the wrapped command among the arguments */
#define ONCE_PREFIX "fastcore:once:"
#define ONCE_TOKEN_MAX 512u

/* The SET command that stores a reply under its token. */
typedef struct once_record {
    char key[sizeof ONCE_PREFIX + ONCE_TOKEN_MAX];
    fc_slice args[5];
} once_record;

void kvs_once_record_reply(once_record *record, const fc_slice *args, fc_slice reply);
/* Replies with what is stored under the token. Returns false if nothing is. */
bool kvs_once_put_stored_reply(shard *sh, const fc_slice *args, uint64_t now_ms);

static inline bool needs_interpreter(const fc_command *c, const fc_slice *args)
{
    if (FC_UNLIKELY(c == &kvs_once_command))
        c = kvs_command_find(args[ONCE_INNER]);
    return c && (c->flags & FC_COMMAND_SCRIPT);
}

/* --- backup.c ----------------------------------------------------------------------------------------------------- */

void kvs_backup_end(client *c);
/* Whether a snapshot has failed since the client asked for one. It is retried, but the client must not wait for that.
 */
bool kvs_snapshot_failed_for(const client *c);

/* --- transaction.c, blocking.c, pubsub.c, slow.c ------------------------------------------------------------------ */

/* Queues a command in the client's transaction and replies. Always returns true. */
bool kvs_transaction_queue(client *c, const fc_command *command, const fc_slice *args, uint32_t argc);
void kvs_transaction_end(client *c);
void kvs_unwatch_all(client *c);
/* Returns whether the watched keys encoded at *p still have their recorded versions. Advances *p, or sets it to NULL if
 * the data is malformed. */
bool kvs_watches_unchanged(shard *sh, const char **p, const char *end, uint64_t now_ms);

/* Blocks the client on the keys of a command that found no data. */
void kvs_block_client(client *c, shard *sh, const fc_command *command, fc_slice *args, uint32_t argc);
/* Returns whether none of a blocking command's keys exist. Such a command changes nothing and need not be logged. */
bool kvs_keys_missing(shard *sh, const fc_command *command, const fc_slice *args, uint32_t argc);
/* Handles the result of retrying a blocked client's command. */
void kvs_blocked_retry_done(client *c, bool served);
/* Unblocks the client and replies with `error`, or with the timeout reply if `error` is NULL. */
void kvs_unblock_client(client *c, const char *error);
void kvs_unblock_all(const shard *sh, const char *error);
void kvs_clear_blocked(client *c);
/* Queues retries for the clients that are blocked on the keys of a write that was just batched. The retries share the
 * write's log entry, which saves a second commit. */
void kvs_retry_blocked(server *s, const fc_command *command, const fc_slice *args, uint32_t argc);
void kvs_on_key_ready(void *owner, fc_slice key);
void kvs_reply_null_array(fc_resp_out *out);

uint32_t kvs_subscription_count(const client *c);
/* Delivers a message to local subscribers and returns their number. */
uint32_t kvs_pubsub_publish(server *s, fc_slice channel, fc_slice text);
/* The number that kvs_pubsub_publish or kvs_pubsub_publish_shard would return. */
uint32_t kvs_pubsub_count_receivers(server *s, bool sharded, fc_slice channel);
void kvs_unsubscribe_all(client *c);

typedef struct slowlog_entry {
    uint64_t id, at_s, took_us;
    fc_grow args; /* Encoded by kvs_args_pack. */
    uint32_t count;
    fc_addr peer;
    char name[64];
} slowlog_entry;
void kvs_slowlog_add(client *c, const fc_command *command, const fc_slice *args, uint32_t argc, uint64_t took_us);
void kvs_slowlog_clear(server *s);
void kvs_reset_stats(server *s); /* CONFIG RESETSTAT */

/* Starts a thread with all signals blocked, so that the main thread handles them. Returns 0 or -errno. */
int kvs_start_thread(pthread_t *thread, void *(*run)(void *), void *arg);

/* --- the server --------------------------------------------------------------------------------------------------- */

typedef struct listener {
    struct listener *next;
    fc_io io;
    server *s;
    fc_securer *securer; /* NULL for connections without TLS. */
    fc_timer retry;
    fc_task free_task;
} listener;

struct fc_kvserver {
    fc_loop *loop;
    fc_disk *disk;
    fc_kv_settings settings;
    fc_kv_stats stats;
    uint64_t started_ms; /* loop time */
    char node[41];
    /* Standalone only. Regenerated at every start, because the data may have been rolled back. */
    char replication_id[41];

    listener *listeners;
    client *clients, *last_client;
    client *current; /* The client whose command is running. */
    client *held_first;
    uint64_t next_id;

    char *in;        /* Read buffer shared by the clients that have no buffered input. */
    fc_resp_out out; /* Replies to the current client that have not been sent yet. */
    fc_slice *args;
    uint32_t args_max;

    registry registries[REGISTRY_KINDS];
    fc_hash_key hash_key;

    const fc_command *get;
    shard *scripting;   /* The shard in which a script is running or suspended, or NULL. */
    uint64_t coarse_ns; /* Coarse clock reading at the end of the last command. */

    shard *standalone;               /* The only shard of a standalone node; NULL in a cluster. */
    shard *shards[FC_KV_GROUPS_MAX]; /* Indexed by group number. */
    uint32_t shards_end;             /* One more than the highest shard number. */
    batch *spares;                   /* Free list of empty batches. */
    uint32_t spares_count;
    uint64_t waiting_bytes;     /* Total size of all pending batches. */
    uint32_t waiting_bytes_max; /* Above this limit, writers are held until waiting_bytes falls below half of it. */
    fc_wal *wal;                /* NULL in a cluster. */
    fc_raft_host *host;         /* NULL on a standalone node. */
    slot_group *groups;         /* Routing table with FC_KV_GROUPS_MAX entries. */
    uint16_t *group_of;         /* Group number of each slot; 0 if the slot is unassigned. */
    peer_info peers[PEERS_MAX];
    node_view node_views[PEERS_MAX + 1];
    fc_grow peer_message; /* Scratch buffer for outgoing peer messages. */
    fc_task announce;
    uint64_t announced_ms;    /* When this node last announced its address. */
    uint32_t announced_peers; /* Number of peers connected at announced_ms. */
    uint64_t draining_ms;     /* Loop time at which draining began, or 0. */
    bool stopped;
    char redirect[FC_KV_HOST_MAX + 64];

    bool over_memory;           /* All shards together exceed the memory limit. */
    uint32_t snapshot_failures; /* Snapshots that could not be written. */
    bool wrong_cluster;         /* Set by fc_kvserver_set_wrong_cluster. */
    uint32_t refused_count;
    fc_kv_prefix *refused;  /* Prefixes whose commands are rejected (fc_kvserver_set_prefixes). */
    uint64_t full_until_ms; /* Loop time until which the disk is assumed to be full. */
    node_clock clock;
    uint64_t memory_capacity; /* bytes that keys may use before the process risks running out of memory */
    uint64_t rng;

    snapshot_writer *snapshot_writer; /* The snapshot being written, or NULL. */
    uint32_t next_snapshot_shard;     /* Round-robin cursor over the shards. */
    uint64_t last_snapshot_ms;        /* loop time of the start, or of the last snapshot */
    uint64_t snapshot_retry_ms;       /* Monotonic time before which a failed snapshot is not retried. */
    fc_timer housekeeping;
    fc_timer checksum_timer;
    uint64_t commands_before, commands_per_second;
    counts counts;
    uint64_t bytes_peak;      /* Peak memory used by keys and values. */
    uint64_t paused_until_ms; /* End of CLIENT PAUSE, or 0. */
    bool paused_all;          /* Reads are paused as well as writes. */

    scripts *scripts;             /* NULL until the first script is loaded. */
    leaderless_state *leaderless; /* NULL if no leaderless prefix is configured. */

    slowlog_entry *slowlog; /* Ring buffer of SLOWLOG entries. */
    uint32_t slowlog_next, slowlog_count;
    uint64_t slowlog_id;
};

/* Returns a server without shards or a log, or NULL if memory is exhausted. */
server *kvs_server_new(fc_disk *disk, const fc_kv_settings *settings);

/* Counts the reply at offset `from` of server.out if it is an error. */
static inline void count_if_error(server *s, const fc_command *command, size_t from)
{
    if (s->out.n > from && FC_UNLIKELY(s->out.p[from] == FC_RESP_ERROR))
        kvs_count_error(s, command, from, false);
}

static inline shard *shard_of_key(const server *s, fc_slice key)
{
    return FC_LIKELY(s->standalone != NULL) ? s->standalone : kvs_shard_of_slot(s, fc_crc16_slot(key.p, key.n));
}

static inline exec_mode exec_mode_of(client *c, const shard *sh, bool writes, fc_kv_read read)
{
    if (FC_UNLIKELY(c->s->host != NULL))
        return kvs_cluster_exec_mode(c, sh, writes, read);
    return writes && sh->log ? EXEC_VIA_LOG : EXEC_LOCAL;
}

/* Returns the first shard whose number is at least `number`, or NULL. */
static inline shard *shard_next(const server *s, uint32_t number)
{
    while (number < s->shards_end && !s->shards[number])
        number++;
    return number < s->shards_end ? s->shards[number] : NULL;
}
#define FOR_SHARDS(s, sh) for (shard *sh = shard_next(s, 0); sh; sh = shard_next(s, sh->number + 1))

/* Return whether the log has recently refused an entry for lack of space. */
static inline bool is_disk_full(const server *s)
{
    return FC_UNLIKELY(s->full_until_ms) && fc_loop_now_ms(s->loop) < s->full_until_ms;
}

/* --- answers ------------------------------------------------------------------------------------------------------ */

#define PUT_RAW(out, literal) fc_resp_put_raw((out), (literal), sizeof(literal) - 1)
#define PUT_ERROR(out, literal) fc_resp_put_error((out), (literal), sizeof(literal) - 1)
#define PUT_OK(out) PUT_RAW((out), "+OK\r\n")
#define PUT_TEXT(out, literal) fc_resp_put_blob((out), (literal), sizeof(literal) - 1)

/* Returns whether `out` starts with an OOM error. */
static inline bool is_oom_error(const fc_resp_out *out) { return out->n >= 4 && memcmp(out->p, "-OOM", 4) == 0; }
void kvs_reply_error(fc_resp_out *out, const char *format, ...) __attribute__((format(printf, 2, 3)));
/* Replies that the subcommand is unknown or has the wrong number of arguments. */
void kvs_reply_subcommand_error(client *c, const fc_slice *args);
void kvs_reply_text(fc_resp_out *out, const char *text);
static inline bool arg_is(fc_slice text, const char *word) { return fc_arg_is(text, word); }
static inline bool arg_number(fc_slice text, int64_t *v) { return fc_arg_number(text, v); }

#endif
