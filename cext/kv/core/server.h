/* The state of a key-value server. The core takes each request along this path:
 *
 *     connection.c      reads and parses it
 *     dispatch.c        has the features (feature.h) admit it, and the topology (topology.h) find its shard
 *     batch.c           adds a write to the shard's open batch, which encodes a log entry
 *     propose.c         passes that entry to the log (log.h) at the end of the loop iteration
 *     commit.c          learns that the entry is committed
 *     apply.c           executes it
 *     client_output.c   sends the replies in the order of their requests
 *
 * A read that needs no log is executed by dispatch.c. docs/architecture.md has a diagram.
 *
 * One thread owns the server and everything that it points to. Other threads get only snapshot blocks, keyspaces that
 * are being loaded or freed, and the write-ahead log. Between two loop iterations:
 *
 *   - `current` is NULL and `out` is empty, because replies have been sent or moved to their clients' queues.
 *   - A keyspace holds exactly the effects of its shard's applied entries, unless `scripting` names that shard.
 *   - batches.waiting_bytes is the sum of batch.accounted_bytes over the batches of all shards. */
#pragma once

#include <pthread.h>
#include <time.h>

#include "client.h"
#include "command_stats.h"
#include "fc/base/budget.h"
#include "fc/base/crc16.h"
#include "fc/base/hash.h"
#include "feature.h"
#include "registry.h"
#include "roles.h"
#include "shard.h"
#include "topology.h"

#define UNLIMITED_BYTES (SIZE_MAX / 2) /* The fc_grow.max of a buffer that only the available memory limits. */
#define HOUSEKEEPING_MS 100u           /* Interval of periodic maintenance. */
#define REDIS_VERSION "7.4.6"          /* The emulated Redis version. Clients use it to detect features. */

/* The limits of client-output-buffer-limit for one class of clients. They apply in addition to settings.output_bytes.
 * A limit of 0 is disabled. */
typedef struct output_limit {
    uint64_t hard, soft, soft_s;
} output_limit;
enum { CLASS_NORMAL, CLASS_REPLICA, CLASS_PUBSUB, CLIENT_CLASSES };

/* The listeners and their clients (listener.c, connection.c). */
typedef struct connection_list {
    struct fc_listener *listeners;
    client *first, *last; /* The clients whose connections are open, oldest first. */
    client *held_first;   /* Those of them that have HELD_RETRY, linked by client.next_held. */
    uint64_t next_id;
    char *in;             /* Read buffer shared by the clients that have no buffered input. */
    fc_budget logins;     /* The clients that have not authenticated, by address. */
    uint32_t keepalive_s; /* Idle seconds before TCP keepalive probes start; 0 disables them. */
    output_limit output_limits[CLIENT_CLASSES];
} connection_list;

/* See timing.c. */
typedef struct command_timing {
    uint64_t last_ns; /* Time of `timing_clock` at the end of the last command. */
    /* The clock that times commands. It has a low resolution, unless SLOWLOG or LATENCY need short durations. */
    clockid_t clock;
    uint64_t reported_us;                   /* SLOWLOG or LATENCY record commands that take at least this long. */
    uint64_t request_us[FC_WAL_SYNC_CELLS]; /* See fc_kvserver_request_times. */
} command_timing;

/* The batches of all shards (batch.c). */
typedef struct batch_pool {
    batch *spares; /* Free list of empty batches. */
    uint32_t spares_count;
    uint64_t waiting_bytes; /* Total size of all pending batches. */
    /* When waiting_bytes exceeds this limit, new writes are paused until waiting_bytes falls below half of the
     * limit. */
    uint32_t waiting_bytes_max;
} batch_pool;

typedef enum script_state { SCRIPT_IDLE, SCRIPT_RUNNING, SCRIPT_BUSY } script_state;

/* See snapshot_schedule.c. */
typedef struct snapshot_schedule {
    uint32_t failures;              /* Number of failed attempts to write a snapshot. */
    struct snapshot_writer *writer; /* The snapshot being written, or NULL. */
    uint32_t next_shard;            /* Round-robin cursor over the shards. */
    /* Event loop time of the last snapshot, or of startup if there was none. */
    uint64_t last_ms;
    uint64_t retry_ms; /* Monotonic time before which a failed snapshot is not retried. */
    bool skip_last;    /* Set by SHUTDOWN NOSAVE. */
} snapshot_schedule;

/* See disk_space.c. All sizes are bytes, as of the last measurement. */
typedef struct disk_space {
    uint64_t base_margin; /* The margin of a node without keys. If it is 0, no space is reserved. */
    uint64_t margin;
    uint64_t free;       /* Free space, including what a running snapshot has taken and the log is deleting. */
    uint64_t reserved;   /* The next snapshots of all shards, and the margin. */
    uint64_t unmeasured; /* Log entries that this node has proposed since the measurement. */
    bool is_short;       /* Snapshots start early. Always set if `is_full` is. */
    bool is_full;        /* Writes that add data are refused. */
} disk_space;

/* The rates that INFO reports, and the counters at the previous sample. */
typedef struct traffic_rates {
    uint64_t commands_before, commands_per_second;
    uint64_t bytes_in_before, bytes_in_per_second, bytes_out_before, bytes_out_per_second;
} traffic_rates;

/* See clock.c. */
typedef struct node_clock {
    uint64_t now_ms;  /* Cached result of kvs_clock_ms. */
    uint64_t read_ns; /* Event loop time at which now_ms was cached. */
    /* Offset from the monotonic clock to this node's wall-clock time, as of the last kvs_clock_tick; 0 if unknown. */
    int64_t base_ms;
    /* Median of all nodes' wall clocks minus the local monotonic clock; 0 if no peer has reported its clock. */
    int64_t cluster_base_ms;
    uint64_t jumped_ms; /* Event loop time of the last reported clock jump. */
} node_clock;

/* See reclaim.c. */
typedef struct reclaimer {
    fc_timer timer;
    uint32_t next_shard;  /* The shard that the next step serves first. */
    uint64_t peak;        /* The highest memory use since free pages were last returned. */
    uint64_t trim_at_ns;  /* Monotonic time before which free pages are not returned again. */
    void *blocks;         /* Free heap memory whose pages are being returned, as a linked list. */
    uint64_t blocks_left; /* Number of further blocks that may be taken. */
} reclaimer;

typedef enum memory_error {
    OOM_FULL,    /* The keys have reached `limit`. */
    OOM_COMMAND, /* A large command or its result would exceed `capacity`. */
    OOM_SCRIPT_WRITES,
    OOM_SCRIPT_VALUES,
    MEMORY_ERRORS
} memory_error;

/* See capacity.c. */
typedef struct node_memory {
    fc_kv_limit capacity; /* Bytes that keys may use before the process risks running out of memory. */
    fc_kv_limit limit;    /* Bytes above which keys are evicted or writes are refused. It never exceeds `capacity`. */
    const char *output_origin;       /* What settings.output_bytes comes from. */
    char errors[MEMORY_ERRORS][256]; /* The replies, which name the limit and its origin. */
} node_memory;

/* See eviction.c. */
typedef struct node_eviction {
    uint64_t used;   /* Memory used by all shards at the last measurement. */
    uint64_t floor;  /* The lowest memory use since the limit or the policy last changed. */
    uint64_t credit; /* Bytes of requests that may be admitted without another measurement. */
} node_eviction;

/* See pause.h. */
typedef struct pause_state {
    uint64_t until_ms; /* End of CLIENT PAUSE, or 0. */
    bool all;          /* Reads are paused as well as writes. */
    bool writes_held;  /* See fc_kvserver_hold_writes. */
} pause_state;

struct fc_kvserver {
    fc_loop *loop;
    fc_disk *disk;
    fc_kv_settings settings;
    const topology *topology;
    /* The features whose hooks of the request path are called, followed by NULL. */
    const feature *active_features[FEATURES_MAX + 1];
    /* The features that fill the roles of roles.h. Never NULL. */
    const access_role *access;
    const blocking_role *blocking;
    const configuration_role *configuration;
    const idempotency_role *idempotency;
    const pubsub_role *pubsub;
    const script_role *interpreter;
    const transaction_role *transactions;

    fc_kv_stats stats;
    uint64_t started_ms; /* Event loop time at which the server started. */
    char node[41];       /* The node's name: 40 hex digits that never change. */

    connection_list connections;
    client *current;       /* The client whose command is running. */
    client *replay_client; /* Runs the CMD_BROADCAST commands of replayed entries. It has neither a user nor a
                              connection. */

    fc_resp_out out; /* Replies to the current client that have not been sent yet. */
    /* The arguments of the command that is being examined. Decoding any other command overwrites them, and may move the
     * array. They point into a client's input or into a batch. */
    fc_slice *args;
    uint32_t args_max;

    registry registries[REGISTRY_KINDS];
    fc_hash_key hash_key;
    bool writes_may_publish; /* A write may cause Pub/Sub messages, so it must keep its order with PUBLISH. */
    bool publishes_expiry;   /* Subscribers are told when keys expire, so that must not be put off. */

    const fc_command *get; /* GET, which has a fast path. */
    /* The shard in which a script is running or suspended, or NULL. Its keyspace has tentative changes, so nothing else
     * may read it, apply entries to it or save it. */
    shard *scripting;
    script_state remote_script; /* Whether the node to which this one forwards is running a long script. */
    command_timing timing;

    shard *shards[FC_KV_GROUPS_MAX]; /* Indexed by group number. Elements may be NULL. */
    uint32_t shards_end;             /* One more than the highest shard number. */
    batch_pool batches;
    uint64_t draining_ms; /* Loop time at which draining began, or 0. */
    bool stopped;         /* The logs are closed, and no task may be scheduled any more. */

    node_eviction eviction;
    reclaimer reclaimer;
    snapshot_schedule snapshots;
    disk_space disk_space;
    uint64_t full_until_ms; /* Loop time until which the disk is assumed to be full. */
    node_clock clock;
    node_memory memory;
    uint64_t rng;

    fc_timer housekeeping;
    bool is_dozing; /* Whether `housekeeping` has been put off, because there are no clients. */
    traffic_rates rates;
    fc_keyspace_stats keyspace_at_reset; /* The counters at the last CONFIG RESETSTAT. */
    counts counts;
    uint64_t bytes_peak; /* Peak memory used by keys and values. */
    pause_state pause;

    uint32_t intercepted_count; /* Requests that topology.intercept has taken, and has not replied to yet. */

    uint64_t settings_version; /* Version of the overrides (kv/admin/config/overrides.h) that are in effect. */
    uint64_t users_version;    /* Its value when a user last changed. */
    /* With topology.users_may_lag: the node has not caught up with a leader since it started. Its users are those of
     * its last snapshot, which may be much older than those that it had before the restart. */
    bool users_unconfirmed;
};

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

/* Returns whether a pause may be in effect, without reading the clock; see kvs_is_paused. */
static inline bool may_be_paused(const server *s) { return s->pause.until_ms || s->pause.writes_held; }

/* Returns whether the shard's log has failed, and no other node can take over its writes. */
static inline bool shard_is_read_only(const shard *sh) { return sh->s->stats.error && !shard_may_be_stale(sh); }

/* Returns whether this node can append entries to the shard's log by itself. */
static inline bool shard_can_propose(const shard *sh) { return sh->is_leader && !shard_is_read_only(sh); }
