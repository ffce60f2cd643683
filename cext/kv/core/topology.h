/* A topology decides where a request runs and how a write becomes durable. There is one for each mode of a node, under
 * kv/topology, and no other code knows the mode. A server chooses its topology when it is created.
 *
 * A member that is marked as optional may be NULL. The functions that take a request return false if it must wait, in
 * which case it is dispatched again later. */
#pragma once

#include "batch.h"
#include "kv/snapshot/format.h"
#include "registry.h"

typedef enum exec_mode {
    EXEC_LOCAL,    /* Execute immediately on local state. */
    EXEC_VIA_LOG,  /* Execute once the log has committed the write, or confirmed leadership for the read. */
    EXEC_WAIT,     /* Pause the client's requests and decide again later. */
    EXEC_REDIRECT, /* Redirect the client to another node. */
} exec_mode;

struct server_command;

typedef struct topology {
    /* --- what the rest of the server must allow for --- */
    const char *redis_mode; /* As INFO and HELLO report it. */
    bool cluster_enabled;   /* As Redis reports it: clients must follow hash slots and redirects. */
    /* Every node replays the CMD_BROADCAST commands, and the messages of scripts, from the log. */
    bool logs_broadcasts;
    /* A node checks permissions against its own replica of the users, which may be behind the leader's. */
    bool users_may_lag;
    /* A write that could stall a node needs a trial (batch.needs_trial), because other nodes would repeat it. */
    bool tries_expensive_writes;
    uint32_t queued_copies; /* Copies of a write that send queues may hold at the same time. */

    /* --- the server's life, in this order --- */
    int (*open)(server *s, fc_kv_diagnostic *diagnostic); /* Loads the data directory. Returns 0 or -errno. */
    int (*start)(server *s);                              /* The server has an event loop. Returns 0 or -errno. */
    /* Optional. Called every HOUSEKEEPING_MS. Without it, housekeeping runs less often while there are no clients. */
    void (*tick)(server *s);
    void (*drain)(server *s);            /* Shutdown has begun, and server.draining_ms is set. Called once. */
    bool (*is_drained)(const server *s); /* Optional. Returns whether other nodes have taken over the clients. */
    /* Closes the logs, and replies to all pending commands. Returns 0 or an error. If the server is stopped again, it
     * is called with server.stopped set. */
    int (*stop)(server *s);
    /* The error for the requests that a shutdown keeps from the log. If it is NULL, their clients are redirected. */
    const char *shutdown_error;

    /* --- statistics --- */
    void (*add_stats)(server *s, fc_kv_stats *stats);           /* Optional. */
    void (*report_log)(const server *s, fc_wal_report *report); /* Leaves *report unchanged if there is no log. */
    bool (*is_own_disk_full)(
        const server *s); /* After ENOSPC from the log, which another node's disk may have caused. */

    /* --- shards --- */
    void (*init_shard)(shard *sh);                                      /* Sets the role of a new shard (shard.h). */
    bool (*choose_seed)(const server *s, fc_keyspace_options *options); /* Optional. The default is a random seed. */
    /* Sets header.position and header.raft for a snapshot of the shard. Returns false if none can start now. */
    bool (*locate_snapshot)(const shard *sh, snapshot_header *header);
    void (*compact_log)(shard *sh); /* Discards the entries that shard.snapshot covers. */
    /* Optional. Returns the shard whose log carries the changes of settings and users, or NULL if it does not exist
     * yet. Without this function, such changes are not logged, and affect only this node. */
    shard *(*settings_shard)(const server *s);

    /* --- routing --- */
    /* Optional. Return the hash slot of a key, or of a request of a batch. Without them, all slots are NO_SLOT. */
    uint32_t (*slot_of_key)(fc_slice key);
    uint32_t (*slot_of_request)(server *s, const batch *b, const item *request);
    /* Returns the shard of a slot, or NULL if this node has none. For NO_SLOT, returns any shard that can serve
     * clients. */
    shard *(*shard_of_slot)(const server *s, uint32_t slot);
    /* Decides how to execute a command in shard `sh`, which is NULL if this node has no replica of it. */
    exec_mode (*exec_mode)(const server *s, const shard *sh, bool writes, fc_kv_read read);
    /* Returns the error for EXEC_REDIRECT, which is valid until the next call. NULL if `exec_mode` never returns that.
     */
    const char *(*redirect_error)(server *s, uint32_t slot);
    /* Optional. Returns the error for SELECT with this argument, or NULL. */
    const char *(*select_error)(fc_slice number);

    /* --- requests --- */
    /* Optional. Returns whether a store other than the shards takes the request, and then sets *done to that result.
     * `command` is NULL if it is unknown. */
    bool (*intercept)(client *c, const fc_command *command, fc_slice *args, uint32_t argc, bool *done);
    /* Optional. Returns whether the request names a key of that store. */
    bool (*has_intercepted_key)(const server *s, const fc_command *command, const fc_slice *args, uint32_t argc);
    /* Finds the shard of an admitted keyspace command, and passes both to kvs_run_in_shard. */
    bool (*run_keyed)(client *c, const fc_command *command, fc_slice *args, uint32_t argc);
    bool (*run_server_command)(client *c, const struct server_command *handler, const fc_slice *args, uint32_t argc);
    /* Optional. Called after each request, with a `command` that may be NULL. */
    void (*after_request)(server *s, const fc_command *command);
    /* Takes the reply to an ITEM_PART, at offset `from` of server.out. While other parts have yet to reply, discards it
     * and returns false. Otherwise leaves the reply to the whole command there. Needed only by a topology that adds
     * such items. */
    bool (*finish_part)(client *c, size_t from);
    /* Returns the error for a request of a rejected batch, or NULL if its connection must be closed instead. See
     * kvs_batch_reject for `reason`. */
    const char *(*rejection)(server *s, const batch *b, const item *it, const char *reason);

    /* --- the log, and scripts --- */
    int (*submit)(shard *sh, batch *b); /* Like kvs_shard_submit, possibly through another node. */
    /* Starts the scripts of the shard's oldest waiting batch, or leaves them for a later call. */
    void (*start_scripts)(shard *sh);
    /* Optional. Returns the error for a keyspace command of the running script, or NULL. The script's declared keys
     * are in `slot`, and `any_slot` lets it use the other slots of its shard. */
    const char *(*script_command_error)(const server *s, uint32_t slot, bool any_slot, const fc_command *command,
                                        const fc_slice *args, uint32_t argc);
    /* Optional. Called when scripts have run. Returns false if their `output` needs no further processing. */
    bool (*finish_scripts)(shard *sh, batch *output);

    /* --- forwarding: needed only by a topology that sets shard.forwards --- */
    /* Tells the follower that has sent `b` (batch.origin) that the log refused it with the negative code `error`. */
    void (*refuse_forwarded)(shard *sh, const batch *b, int error);
    void (*report_trial)(server *s, const batch *b); /* Tells that follower whether `b` is suspect. */
    void (*kill_remote_script)(server *s);           /* REQUIRES: server.remote_script is not SCRIPT_IDLE. */

    /* --- other nodes: all optional --- */
    /* Returns the median of all nodes' wall clocks minus the local monotonic clock, or 0 if no other clock is known.
     * `own_base_ms` is that difference for this node's wall clock. */
    int64_t (*median_clock_base)(const server *s, int64_t own_base_ms);
    /* Forwards a Pub/Sub message that is not in the log to the other nodes. */
    void (*publish)(server *s, bool sharded, fc_slice channel, fc_slice text);
    /* Forwards a keyspace notification about a read, of which the other nodes cannot learn from the log. */
    void (*publish_read_event)(server *s, fc_slice channel, fc_slice text);
    /* Tells the other nodes that the local clients of a registry entry have changed. */
    void (*share_registry_entry)(server *s, registry_kind kind, const registry_entry *entry);
    void (*flush_registry)(server *s); /* Sends those changes now, instead of at the end of the loop iteration. */
    void (*send_to_monitors)(server *s, uint64_t node, fc_slice line); /* Needed with `share_registry_entry`. */
} topology;
