/* The state of a client. It goes through these stages, and never back:
 *
 *     open        It is in server.connections. Its requests run in order whenever `held` is 0.
 *     closing     Further requests are discarded. The replies to earlier ones are still sent. It may skip this stage.
 *     conn.dead   It has left server.connections and all registries. Its pending writes run without replies, unless a
 *                 failover drops them first.
 *     closed      The event loop no longer refers to it. It is freed once `pending` is 0 and `resume` is not queued.
 *
 * Closing a client therefore never frees it at once, whereas kvs_client_complete_pending may. An internal client has
 * no connection, and starts as closed. So does a stand-in, which only its batch may free (batch.stand_ins).
 *
 * Replies leave in the order of their requests. If one cannot be sent, the connection is closed, because the client
 * would pair all later replies with the wrong requests. */
#pragma once

#include "batch.h"
#include "fc/base/addr.h"
#include "fc/kv/kvserver.h"
#include "fc/net/conn.h"
#include "fc/proto/resp.h"
#include "registry.h"

/* Flags of client.held: reasons why the next request must wait. */
enum {
    HELD_ORDER = 1,   /* The client is paused until its earlier commands have been replied to. */
    HELD_BLOCKED = 2, /* The client is blocked on a key. */
    HELD_OUTPUT = 4,  /* The output buffer is full. */
    /* The server cannot take the request yet, for example because the log is busy or has no leader. */
    HELD_RETRY = 8,
    HELD_SLICE = 16, /* The client has used up its time slice, and continues in the next loop iteration. */
};

/* The state of CLIENT REPLY. */
typedef enum reply_mode {
    REPLY_ON,
    REPLY_OFF,
    REPLY_SKIP_NEXT, /* The current request is CLIENT REPLY SKIP. */
    REPLY_SKIP,      /* The reply to the next or current request is dropped. */
    REPLY_SKIPPED,   /* That request has been dispatched, but its reply may still be pending. */
} reply_mode;

typedef struct blocked_state { /* The command on which a client is blocked. */
    client *client;
    shard *shard;
    const fc_command *command;
    fc_grow args;
    fc_timer timer;
    bool retry_pending; /* Whether a retry of the blocked command has been queued but has not run yet. */
    /* Set if the client timed out or was unblocked while its command was being retried. If that retry finds no data,
     * the client stops blocking and receives `error`, or a null reply if there is no error. */
    bool last_retry;
    bool confirming; /* The pending retry only confirms leadership, and does not run the command. */
    const char *error;
    fc_slice group; /* The consumer group of XREADGROUP, stored after this struct; group.p is NULL otherwise. */
} blocked_state;

/* A reply that is held back until the client's earlier requests have been replied to. */
typedef struct buffered_reply {
    uint32_t seq;
    bool has_data; /* It comes from a batch, so a later invalidation message must not overtake it. */
    size_t n;
    char p[];
} buffered_reply;

#define UNAUTHENTICATED_OUT_MAX 16384u /* Maximum bytes of unread replies before AUTH (CVE-2025-21605). */

/* What the core knows of a user. The access role owns it, and keeps it alive for as long as a client refers to it. */
typedef struct principal {
    const char *name;
    bool restricted;  /* False if the user may do everything, so that no check is needed. */
    bool is_internal; /* The user of the control plane and of internal clients. */
} principal;

/* Special values of login.at_ms. */
#define LOGIN_CONFIRMED 0u
#define LOGIN_REVOKED UINT64_MAX

/* How a client authenticated. A lagging replica checks this again when it learns of a change of the user. */
typedef struct login {
    uint64_t generation, at_ms; /* acl_state.generation and its login_ms. */
    char hash[16];              /* The start of the password's hash; zeros if there was no password. */
    bool recheck;               /* The user changed while requests were pending, which may yet block or subscribe. */
} login;

#define LEVEL_UNSET (-1) /* client.read or client.write of a connection that has not chosen that consistency level. */
#define NO_SLOT UINT32_MAX
#define CLIENT_READ_BYTES 65536u /* Size of one read from a socket. */
#define OUT_FLUSH_BYTES 262144u  /* Accumulated replies are sent when they reach this size. */

/* A client's output (client_output.c). */
typedef struct reply_queue {
    fc_buf *tail; /* Last buffer of the output queue, to which replies are appended. */
    /* Sequence numbers that keep replies in request order: that of the newest request, and that of the next reply to
     * send. */
    uint32_t last_seq, next_seq;
    /* Out-of-order replies, indexed by seq modulo reorder_capacity (a power of two). NULL if there are none. */
    buffered_reply **reorder;
    uint32_t reorder_capacity, reorder_count, reorder_data_count;
    size_t reorder_bytes;
    fc_grow pushes;              /* Out-of-band messages that wait for the end of an unsent reply. */
    uint8_t mode;                /* A reply_mode. */
    uint64_t over_soft_limit_ms; /* Loop time since which the output has exceeded the soft limit, or 0. */
} reply_queue;

/* What later requests must know of a client's pending commands. */
typedef struct pipeline_state {
    uint32_t last_shard;    /* Number of the shard that received the client's last batched command. */
    bool only_reads;        /* They are in read queues (read_queue.h), which later writes could overtake. */
    bool logs_messages;     /* They may put Pub/Sub messages in the log, so a later PUBLISH must follow through it. */
    bool relays_messages;   /* They include a PUBLISH that bypasses the log, which a logged one could overtake. */
    bool caught_up;         /* The ITEM_BARRIER of the next request has completed. */
    uint64_t read_ns;       /* Monotonic time at which the latest requests were read. */
    uint64_t subscribed_ns; /* Loop time at which a subscription last ran after its barrier. */
} pipeline_state;

/* See transaction_role. */
typedef struct multi_state {
    uint8_t db;      /* After MULTI, the database that the queued SELECT commands will have selected. */
    bool executing;  /* The commands of the client's transaction are being executed. */
    bool failed;     /* A command since MULTI was rejected. */
    bool has_login;  /* The transaction ends with AUTH, or HELLO with that option. */
    batch *commands; /* The commands queued since MULTI, which the client owns. NULL outside a transaction. */
    uint32_t slot;   /* In a cluster, the hash slot of all watched and queued keys. */
    fc_grow watched; /* The watched keys and their versions, encoded as in a log entry. */
    uint32_t watched_count;
} multi_state;

/* What CLIENT LIST reports. */
typedef struct client_info {
    const fc_command *last_command;
    uint64_t connected_ms, last_input_ms;
    char *name, *lib_name, *lib_version;
} client_info;

struct client {
    fc_conn conn;
    server *s;
    client *next, *prev;
    client *next_held; /* Next in the list of clients that are waiting to retry a request (HELD_RETRY). */
    uint64_t id;
    fc_resp_request request; /* A request that must wait stays in the input, and is parsed again later. */
    fc_grow in;              /* Input buffer. Unprocessed requests start at in_at. */
    size_t in_at;
    principal *user; /* The default user until the client authenticates. NULL only in server.replay_client. */
    fc_task resume;  /* Flushes output and continues with buffered requests. */
    reply_queue replies;
    /* Its requests that are in batches, or that topology.intercept has taken. While there are any, a later request must
     * queue behind them or wait (HELD_ORDER), unless it cannot depend on them (CMD_OVERTAKES). */
    uint32_t pending;
    pipeline_state pipeline; /* Its flags about pending commands are cleared when `pending` reaches 0. */
    bool is_broadcasting;    /* The running command is executed by every node, because it is in the log. */
    uint8_t held;            /* HELD_* flags. Clearing the last one schedules `resume`. */
    uint8_t protocol;        /* The RESP version: 2 or 3. */
    uint8_t db;              /* The selected database. */
    multi_state multi;
    bool awaits_login; /* The client is counted in s->connections.logins. */
    bool authenticated, no_evict, no_touch;
    bool readonly;      /* Set by READONLY: the client accepts stale reads. */
    int8_t read, write; /* Levels set with CONSISTENCY (fc_kv_read, fc_kv_write); negative if unset. */
    bool closing;       /* Input is discarded, and the connection closes once its output is sent. */
    bool read_eof;      /* The client has finished sending. The connection closes after the last reply. */
    bool closed;        /* The connection is closed, but batches may still refer to this struct. */
    bool processing;    /* The client's requests are being processed, so server.out may hold replies to it. */
    /* The value of server.snapshots.failures when this client requested a snapshot, used to detect later failures. */
    uint32_t snapshot_failures;
    blocked_state *blocked; /* Owned by the blocking role. While it is not NULL, the client has HELD_BLOCKED. */
    bool is_tracking;  /* The client relies on invalidation messages, so it must be closed if any may have been lost. */
    bool caches_reads; /* It may cache what its current request reads, so scripts record the keys that they read. */
    membership_list memberships[REGISTRY_KINDS];
    client_info info;
    /* Time by which the client must authenticate; 0 if it already has, or if there is no limit. */
    uint64_t auth_deadline_ms;
    uint64_t written_shards; /* The shard_bit of each shard to which the client has written since its last WAIT. */
    fc_kv_call *call;        /* Receives the reply if this is an internal client without a connection. */
    fc_addr peer;
    login login;
};

/* Returns the database in which the client's next command will run. */
static inline uint8_t client_db(const client *c) { return c->multi.commands ? c->multi.db : c->db; }

static inline bool is_monitor(const client *c) { return c->memberships[MONITORS].count > 0; }

/* Returns the number of channels and patterns to which the client has subscribed. */
static inline uint32_t subscription_count(const client *c)
{
    return c->memberships[CHANNELS].count + c->memberships[PATTERNS].count + c->memberships[SHARD_CHANNELS].count;
}

/* Returns a client that has neither a connection nor a user, or NULL if memory is exhausted. */
client *kvs_client_new(server *s);
/* Creates an internal client, without a connection, for one command. Returns NULL if memory is exhausted. */
client *kvs_client_for_call(server *s, fc_kv_call *call);
/* Returns the connected client with this ID, or NULL. */
client *kvs_client_find(const server *s, uint64_t id);
/* Returns whether the client will send nothing more. It may still read its replies. */
static inline bool has_hung_up(const client *c) { return c->read_eof || c->conn.peer_closed || c->closing; }
/* Stops executing the client's requests for one HELD_* reason, until kvs_client_release ends that reason. */
void kvs_client_hold(client *c, uint8_t reason);
/* Pauses the client for a HELD_* reason. Returns false, which tells the dispatcher to run the request again later. */
static inline bool defer_request(client *c, uint8_t reason)
{
    kvs_client_hold(c, reason);
    return false;
}
void kvs_client_release(client *c, uint8_t reason);
/* Resumes the clients that are waiting to retry a request (HELD_RETRY), unless too many writes are still pending. */
void kvs_clients_release_held(server *s);
/* Resumes all clients that are waiting to retry a request (HELD_RETRY), however many writes are pending. */
void kvs_clients_release_all_held(server *s);
/* Records that `count` pending commands have been replied to. May free the client if it has disconnected and has no
 * pending commands left. */
void kvs_client_complete_pending(client *c, uint32_t count);
/* Closes the connection now, without sending its queued output. */
void kvs_client_close(client *c);
/* Frees a closed client, unless a batch or a loop task still refers to it. */
void kvs_client_free_if_unused(client *c);
/* Sets the request limits and the login deadline according to whether the client is authenticated. */
void kvs_client_update_limits(client *c);
/* Closes the connection once its queued output has been sent. */
void kvs_client_close_after_reply(client *c);
/* Releases the client's reference to the last buffer of its output queue. */
void kvs_client_drop_tail(client *c);
