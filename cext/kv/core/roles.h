/* The roles: work that the core, the topologies or other features need, and that exactly one feature does. That feature
 * stores its functions in the server when it is initialized. A hook (feature.h), in contrast, is an event that any
 * number of features may observe. */
#pragma once

#include "client.h"

#define TOKEN_BYTES_MAX 512u

/* Executes wrapper commands (is_wrapper), which store the reply of the wrapped command for retries. */
typedef struct idempotency_role {
    /* Returns the error for a request, or NULL. May replace the token in `args`. */
    const char *(*prepare)(client *c, fc_slice *args, uint32_t argc);
    /* Runs a wrapped command that is not a script, and appends the reply to server.out. */
    void (*run)(shard *sh, const fc_slice *args, uint32_t argc, const fc_call *call);
    /* Replies with the stored result of an earlier request with the same token. Returns false if there is none. */
    bool (*put_stored_reply)(shard *sh, uint8_t db, const fc_slice *args, uint64_t now_ms);
    /* Returns the write that stores `reply`, and sets *argc. It is valid until the next call. */
    const fc_slice *(*storing_write)(server *s, const fc_slice *args, fc_slice reply, uint32_t *argc);
    fc_slice key_prefix; /* The stored replies have this prefix, and are never evicted. */
} idempotency_role;

typedef enum acl_context { IN_TOP_LEVEL, IN_TRANSACTION, IN_SCRIPT, IN_EXEC } acl_context;

#define PERMISSION_REVOKED "NOPERM the user was changed and no longer has the permissions that this command requires"

/* Decides what a client may do, wherever an `admit` hook cannot: in scripts, in transactions and in queued batches. */
typedef struct access_role {
    /* Returns NULL if the client may send the request. Otherwise records the denial, and returns the error reply, which
     * is valid until the next call. */
    const char *(*authorize)(client *c, const fc_slice *args, uint32_t argc, acl_context context);
    /* Like `authorize`, without a record. */
    bool (*permits)(const client *c, const fc_slice *args, uint32_t argc);
    /* Returns whether some rule of the client's user lets it read the key, with whatever command. */
    bool (*may_read_key)(const client *c, fc_slice key);
    /* Returns whether a queued command is no longer permitted. Overwrites server.args. */
    bool (*is_outdated)(server *s, const batch *b, const item *it);
    /* Ends whatever the client's user may no longer do. This may close the client. */
    void (*enforce)(client *c);
    /* Gives the client all permissions, regardless of the users. */
    void (*trust)(client *c);
    /* Gives the client a user that another node has authenticated. Its login is revoked if this node lacks that user.
     */
    void (*assume_user)(client *c, fc_slice name);
    /* Returns the token under which the client's reply is stored, so that users cannot obtain each other's replies. The
     * result is valid until the next call. */
    fc_slice (*scope_token)(const client *c, fc_slice token);
} access_role;

/* Executes kvs_change_command. */
typedef struct configuration_role {
    /* Applies the steps to the keyspace, like fc_command.run. */
    int (*apply_change)(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out);
    /* Makes a committed change take effect. `succeeded_here` is true only on the node whose client requested it. */
    void (*change_applied)(server *s, const fc_slice *args, bool succeeded_here);
} configuration_role;

/* Makes clients wait for keys (client.blocked). */
typedef struct blocking_role {
    /* Returns whether a blocking write would find no data now. Such a command changes nothing and need not be logged.
     */
    bool (*finds_nothing)(client *c, shard *sh, const fc_command *command, const fc_slice *args, uint32_t argc);
    /* Blocks the client on the keys of a command that has found no data. */
    void (*block)(client *c, shard *sh, const fc_command *command, fc_slice *args, uint32_t argc);
    /* Ends a retry of the client's command, if it is blocked; `served` is true if the retry has replied. The client is
     * unblocked if it was served, or if its wait ended during the retry. */
    void (*retry_done)(client *c, bool served);
    /* Unblocks the client and replies with `error`, or with the timeout reply if `error` is NULL. */
    void (*unblock)(client *c, const char *error);
    /* Closes the connections that wait in a blocking pop. One whose pop is already in the log first gets its element.
     *
     * Clients that follow the leader through Sentinel discovery may abandon such a connection without closing it, and
     * would lose what it pops later. So this precedes the moment at which they can learn of a new leader. */
    void (*dismiss_consumers)(shard *sh);
    /* Retries the blocked clients of all keys that have data. */
    void (*retry_all)(server *s);
} blocking_role;

/* Collects the commands after MULTI (client.multi). */
typedef struct transaction_role {
    /* Adds a command to the client's transaction, and replies with QUEUED or an error. */
    void (*queue)(client *c, const fc_command *command, const fc_slice *args, uint32_t argc);
    /* Discards the commands that the client has queued since MULTI, and its watched keys. */
    void (*discard)(client *c);
} transaction_role;

/* Runs the batches that need a trial (batch.needs_trial). server.scripting is set for as long as one is running. */
typedef struct script_role {
    /* Starts the trial of `input`, and records the results in `output`. Calls kvs_shard_scripts_done on completion,
     * possibly before returning. Returns false if memory is exhausted. REQUIRES: all of the shard's log entries are
     * applied, no script is running, and the entry of `output` has been started. */
    bool (*start)(shard *sh, batch *input, batch *output);
    /* Discards the shard's running scripts and their output, if there are any. */
    void (*cancel)(shard *sh);
    /* Aborts the script that this node is running, if any, as SCRIPT KILL does. */
    void (*stop)(server *s);
    /* Returns the BUSY error for a command that waits for the running script, or NULL if it should keep waiting. */
    const char *(*busy_error)(const server *s);
    /* Frees the values that finished scripts have left behind. Does nothing while a script is running. */
    void (*collect_garbage)(server *s);
} script_role;

/* Delivers Pub/Sub messages to this node's subscribers. `sharded` selects the shard channels. */
typedef struct pubsub_role {
    /* Sends a message, and returns the number of its subscribers on all nodes that share their registries. */
    uint32_t (*deliver)(server *s, bool sharded, fc_slice channel, fc_slice text);
    /* Returns that number without sending a message. */
    uint32_t (*count_receivers)(server *s, bool sharded, fc_slice channel);
    void (*unsubscribe_all)(client *c);
    /* Ends the subscriptions to the shard channels in the shard's slots, and tells each subscriber with `sunsubscribe`.
     */
    void (*unsubscribe_shard)(const shard *sh);
} pubsub_role;
