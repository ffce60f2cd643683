/* What differs between a standalone node (standalone.c), a node in replicated mode
 * (kv/topology/replicated/replicated.c) and a node of a sharded cluster (kv/topology/sharded/sharded.c). A server
 * chooses its topology when it is created. */
#pragma once

#include "batch.h"

typedef enum exec_mode {
    EXEC_LOCAL,    /* Execute immediately on local state. */
    EXEC_VIA_LOG,  /* Execute once Raft has committed the write, or confirmed leadership for the read. */
    EXEC_WAIT,     /* Pause the client's requests and decide again later. */
    EXEC_REDIRECT, /* Redirect the client to another node. */
} exec_mode;

struct server_command;

/* The functions that take a request return false if it must wait, in which case it is dispatched again later. */
typedef struct topology {
    /* Optional. Returns whether a store other than the shards takes the request, and then sets *done to that result.
     * `command` is NULL if it is unknown. */
    bool (*intercept)(client *c, const fc_command *command, fc_slice *args, uint32_t argc, bool *done);
    /* Finds the shard of an admitted keyspace command, and passes both to kvs_run_in_shard. */
    bool (*run_keyed)(client *c, const fc_command *command, fc_slice *args, uint32_t argc);
    bool (*run_server_command)(client *c, const struct server_command *handler, const fc_slice *args, uint32_t argc);
    /* Optional. Called after each request, with a `command` that may be NULL. */
    void (*after_request)(server *s, const fc_command *command);

    /* Decides how to execute a command in shard `sh`, which is NULL if this node has no replica of it. */
    exec_mode (*exec_mode)(const server *s, const shard *sh, bool writes, fc_kv_read read);
    /* Returns the error for EXEC_REDIRECT, which is valid until the next call. */
    const char *(*redirect_error)(server *s, uint32_t slot);
    /* Returns the error for a request of a rejected batch, or NULL if its connection must be closed instead. See
     * kvs_batch_reject for `reason`. */
    const char *(*rejection)(server *s, const batch *b, const item *it, const char *reason);

    /* Like kvs_shard_submit, possibly through another node. */
    int (*submit)(shard *sh, batch *b);
    /* Starts the scripts of the shard's oldest waiting batch, or leaves them for a later call. */
    void (*start_scripts)(shard *sh);
    /* Optional. Called when scripts have run. Returns false if their `output` needs no further processing. */
    bool (*finish_scripts)(shard *sh, batch *output);

    /* Optional. Forwards a Pub/Sub message that is not in the log to the other nodes. */
    void (*publish)(server *s, bool sharded, fc_slice channel, fc_slice text);
    /* Sends a line to the monitors of another node. Only a topology that shares its registries needs it. */
    void (*send_to_monitors)(server *s, uint64_t node, fc_slice line);
    void (*tick)(server *s); /* Optional. Called every HOUSEKEEPING_MS. */
} topology;

extern const topology kvs_standalone, kvs_replicated, kvs_sharded;
