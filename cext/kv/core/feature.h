/* The hooks through which features take part in the server's work. kv/features.c lists the features, and each hook is
 * called in that order. The core knows no feature by name.
 *
 * A feature fills in only the members that it needs. It owns the zeroed memory that it requests in the server, in each
 * client and in each shard, and frees whatever that memory points to. All hooks run on the event loop's thread, except
 * that `init`, `open` and the hooks of a replayed log run on the thread that opens the server, before it has a loop. */
#pragma once

#include "command_table.h"
#include "registry.h"

#define FEATURES_MAX 64u

typedef enum admission {
    ADMIT,         /* The request continues. */
    ADMIT_REFUSED, /* The hook has replied to the request. */
    ADMIT_LATER,   /* The hook has held the client, and the request will be dispatched again. */
} admission;

/* What features add to a client's line of CLIENT LIST. */
typedef struct client_description {
    char flags[32];
    size_t flag_count;
    int64_t redirect_id;
} client_description;

typedef struct feature {
    /* --- commands: each table ends with a row without a name --- */
    const server_command *commands;
    const fc_command *const *keyed_commands; /* Commands on keys that the keyspace lacks. The list ends with NULL. */
    /* The subcommands of keyspace commands that take no key, such as MEMORY STATS. These rows declare all subcommands,
     * and COMMAND INFO reports them in place of the keyspace's rows. */
    const server_command *keyless_commands;
    const fc_command
        *intercepted_commands; /* Only topology.intercept runs them. They are listed for ACLs and COMMAND. */

    /* --- state: see server_state, client_state and shard_state --- */
    size_t server_bytes;
    size_t client_bytes;
    size_t shard_bytes;

    /* --- the server's life, in this order --- */
    void (*init)(server *s);
    int (*open)(server *s, fc_kv_diagnostic *diagnostic); /* The shards have been loaded. Returns 0 or -errno. */
    int (*start)(server *s);                              /* The server has an event loop. Returns 0 or -errno. */
    void (*tick)(server *s);                              /* Every HOUSEKEEPING_MS, and less often without clients. */
    void (*add_stats)(server *s, fc_kv_stats *stats);
    void (*free)(server *s); /* It follows `init` even if `open` or `start` has failed or never ran. */

    /* --- a client's life --- */
    void (*client_open)(client *c);  /* Not called for internal clients, which have no connection. */
    void (*client_reset)(client *c); /* The client has sent RESET, or its connection is closing. */
    void (*client_close)(client *c); /* Follows the last `client_reset`. Batches may still refer to the client. */
    void (*client_free)(client *c);
    void (*describe_client)(const client *c, client_description *description);

    /* --- the request path: RUN_REQUEST_HOOK --- */
    /* Optional. While it returns false, the hooks of this section cost nothing, because they are not called. After a
     * change to true, the feature must call kvs_update_active_features. */
    bool (*is_in_use)(const server *s);
    /* Sees a request before the core checks it, again after each wait. `command` is NULL if it is unknown, and the
     * number of arguments may be wrong. */
    admission (*admit)(client *c, const fc_command *command, fc_slice *args, uint32_t argc);
    /* A request that all `admit` hooks have passed has been executed, queued or rejected. It is called once per
     * request, and `command` is NULL if it is unknown. */
    void (*after_command)(client *c, const fc_command *command, const fc_slice *args, uint32_t argc);
    /* A write has been added to a batch that is not in the log yet. */
    void (*after_enqueue)(server *s, uint8_t db, const fc_command *command, const fc_slice *args, uint32_t argc);
    /* A keyspace command is about to run in one shard for a client of this node. It may be called more than once for a
     * request. The commands of scripts, replayed entries, and a pop that blocks at once do not call it. */
    void (*before_apply)(client *c, const fc_command *command, const fc_slice *args, uint32_t argc);
    /* A script or a transaction runs a command. */
    void (*nested_command)(client *c, uint8_t db, bool from_script, const fc_slice *args, uint32_t argc);
    void (*script_read)(client *c, fc_slice key); /* A committed script has read a key; see client.caches_reads. */

    /* --- slow commands --- */
    /* Returns the duration from which the feature wants commands reported. After a change, call kvs_update_timing. */
    uint64_t (*slow_threshold_us)(const server *s);
    /* Reports a command that has reached the lowest threshold of all features. */
    void (*slow_command)(client *c, const fc_command *command, const fc_slice *args, uint32_t argc, uint64_t took_us);

    /* --- keys: fc_keyspace_ops describes these events, and what their hooks must not do --- */
    /* Returns the FC_NOTIFY_* classes that the feature needs. After a change, call kvs_update_observed_events. */
    uint32_t (*observed_events)(const server *s);
    void (*key_ready)(server *s, uint8_t db, fc_slice key);
    void (*key_event)(shard *sh, uint8_t db, const char *event, fc_slice key);
    bool (*key_missed)(shard *sh, uint8_t db, fc_slice key); /* Returns true to hide the event from later features. */
    void (*key_changed)(shard *sh, uint8_t db, fc_slice key, bool by_command);

    /* --- shards and other nodes --- */
    void (*shard_created)(shard *sh);
    void (*keyspace_replaced)(shard *sh); /* By a snapshot of another node, so any key may have changed unreported. */
    void (*shard_removed)(shard *sh);
    void (*leadership_lost)(
        shard *sh);               /* The shard's clients must turn to another node. Their batches are still there. */
    void (*caught_up)(server *s); /* The node has applied all that earlier leaders committed. */
    /* Another node's clients have joined or left a registry entry. If name.p is NULL, that node has disconnected. */
    void (*remote_clients_changed)(server *s, registry_kind kind, fc_slice name);

    /* --- set by kvs_register_feature --- */
    size_t server_offset;
    size_t client_offset;
    size_t shard_offset;
} feature;

/* The registered features, followed by NULL. */
extern const feature *kvs_features[FEATURES_MAX + 1];

/* Appends a feature. REQUIRES: no server has been created yet. */
void kvs_register_feature(feature *f);
/* Return the size of a server, a client or a shard, including the state of all features. */
size_t kvs_server_bytes(void);
size_t kvs_client_bytes(void);
size_t kvs_shard_bytes(void);
/* Rebuilds server.active_features. REQUIRES: no hook of the request path is running. */
void kvs_update_active_features(server *s);

static inline void *server_state(const server *s, const feature *f) { return (char *)(uintptr_t)s + f->server_offset; }
static inline void *client_state(const client *c, const feature *f) { return (char *)(uintptr_t)c + f->client_offset; }
static inline void *shard_state(const shard *sh, const feature *f) { return (char *)(uintptr_t)sh + f->shard_offset; }

/* Visits the features of a list that have `hook`. `f` points to the list's element. */
#define FOR_HOOKS(f, list, hook)                    \
    for (const feature *const *f = (list); *f; f++) \
        if ((*f)->hook)

#define RUN_HOOK(hook, ...)                  \
    do {                                     \
        FOR_HOOKS (each, kvs_features, hook) \
            (*each)->hook(__VA_ARGS__);      \
    } while (0)

#define RUN_REQUEST_HOOK(s, hook, ...)               \
    do {                                             \
        FOR_HOOKS (each, (s)->active_features, hook) \
            (*each)->hook(__VA_ARGS__);              \
    } while (0)
