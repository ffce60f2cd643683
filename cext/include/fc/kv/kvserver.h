/* A persistent key-value server that speaks the Redis protocol, built on fc/kv/keyspace.h.
 *
 * The requests of a connection are executed in order. Reads are served from memory. The writes of one event loop
 * iteration are batched into one log entry, and are applied and acknowledged once that entry reaches the requested
 * durability. At the default level, clients therefore never see data that can be lost.
 *
 *     fc_kvserver *s;
 *     int error = fc_kvserver_open(disk, &settings, &diagnostic, &s);   loads existing data
 *     fc_kvserver_start(s, loop);
 *     fc_kvserver_listen(s, fd, NULL);
 *     ...
 *     fc_kvserver_stop(s);                                              persists all acknowledged writes
 *     fc_kvserver_free(s);                                              after one more loop iteration
 *
 * If settings.id is not 0, the node is part of a cluster (fc/raft/raft_host.h). Keys map to hash slots as in Redis
 * Cluster, and each range of slots belongs to a Raft group. The group's leader accepts its writes; other nodes redirect
 * clients to the leader. A cluster node also needs:
 *
 *     fc_kvserver_listen_peers(s, fd);                     accepts connections from other nodes
 *     fc_kvserver_set_peer(s, id, &addr);                  sets the address of another node
 *     fc_kvserver_open_group(s, number, members, count);   hosts a replica of a group
 *     fc_kvserver_set_placement(s, placements, count);     sets the slots and replicas of all groups
 *
 * The cluster agent (src/apps/fastcore_services/kv/cluster) decides the placement and records it in the cluster
 * metadata. Group 0 has no slots; it stores that metadata under FC_KV_METADATA_KEY.
 *
 * Keys under configured prefixes are leaderless (fc/kv/leaderless.h): they belong to no group, and any node accepts
 * writes to them.
 *
 * The data directory contains `node` (the node ID), `available/` (leaderless keys), the log segments
 * (fc/storage/wal.h), and snapshots named `<group>-<position>.copy`. A snapshot is written incrementally between
 * requests, after which the log is compacted.
 *
 * Thread safety: a started server must be used only on its event loop's thread. */
#pragma once

#include "fc/base/addr.h"
#include "fc/kv/keyspace.h"
#include "fc/kv/leaderless.h"
#include "fc/net/conn.h"
#include "fc/net/loop.h"
#include "fc/raft/raft.h"
#include "fc/storage/disk.h"
#include "fc/storage/wal.h"

typedef struct fc_kvserver fc_kvserver;

/* The durability that a write must reach before it is acknowledged. A connection may choose any level but FC_KV_MEMORY.
 * With FC_KV_QUORUM, a standalone node acknowledges and exposes a write immediately. */
typedef enum fc_kv_write {
    FC_KV_FLUSHED, /* Synced to disk; in a cluster, on a majority of the replicas. */
    FC_KV_QUORUM,  /* Received by a majority and synced within a second. Survives crashes, but not power loss. */
    FC_KV_MEMORY,  /* Standalone only. No log is written, so a crash loses all writes since the last snapshot. */
} fc_kv_write;

/* Read consistency in a cluster. */
typedef enum fc_kv_read {
    FC_KV_LINEARIZABLE, /* Sees all acknowledged writes. The leader confirms its leadership with ReadIndex. */
    FC_KV_LEASE,        /* Linearizable if clock drift is bounded. The leader relies on its lease. */
    FC_KV_ANY,          /* Served by any replica, and may be stale. */
} fc_kv_read;

/* Consistency levels for the keys with a prefix. Levels set on a connection take precedence. */
typedef struct fc_kv_rule {
    const char *prefix;
    /* Read consistency (fc_kv_read) and write durability (fc_kv_write). A negative value selects the server's
     * default. */
    int8_t read, write;
} fc_kv_rule;

#define FC_KV_PASSWORD_MAX 512u
#define FC_KV_NOTIFY_MAX 16u
#define FC_KV_GROUPS_MAX 1024u
#define FC_KV_REPLICATED_GROUP 1u
#define FC_KV_REPLICAS_MAX FC_RAFT_MEMBERS
#define FC_KV_METADATA_KEY "cluster"
#define FC_KV_PATH_MAX 4096u
#define FC_KV_HOST_MAX 256u
#define FC_KV_MASTER_NAME_MAX 65u

/* Callbacks from the server to its owner. They run on the event loop. */
typedef struct fc_kv_ops {
    /* Receives a message that another node sent with fc_kvserver_send. */
    void (*on_message)(void *owner, uint64_t from, fc_slice text);
    /* Requests a graceful shutdown for SHUTDOWN. Returns false if the owner cannot stop the server. */
    bool (*on_shutdown)(void *owner);
} fc_kv_ops;

/* Identifies a log entry. For a standalone node, group and term are 0. */
typedef struct fc_kv_entry_id {
    uint64_t group, position, term;
} fc_kv_entry_id;

typedef struct fc_kv_settings {
    fc_kv_write write;
    uint32_t clients_max;   /* Connections beyond this limit receive an error and are closed. */
    uint32_t request_bytes; /* Maximum size of a request or transaction. */
    uint64_t output_bytes;  /* Maximum output buffer per client. A client that exceeds it is disconnected. */
    /* Memory limit for keys and values, above which keys are evicted or writes are rejected. 0: no limit. */
    uint64_t memory_bytes;
    uint64_t cgroup_bytes; /* The memory limit of the process's cgroup. 0: no limit. */
    /* The disk space that the data directory has and can get. The node keeps part of it free for a snapshot, and lowers
     * segment_bytes to fit. 0: it does neither. */
    uint64_t disk_bytes;
    uint32_t cpus;                /* The number of CPUs that the process may use. 0: all. */
    fc_eviction_options eviction; /* The server chooses reports_reads and exempt_prefix. */
    uint32_t auth_ms;             /* Time within which a client must authenticate. 0: no limit. */
    uint32_t idle_ms;             /* Clients that are idle for this long are disconnected. 0: never. */
    /* Size of a write-ahead log segment. It is increased if the largest allowed request needs more. New writes are held
     * back while pending writes exceed a quarter of this size. */
    uint64_t segment_bytes;
    /* A snapshot is taken once the log has grown by this many bytes or by the size of the last snapshot, whichever is
     * larger. */
    uint64_t snapshot_log_bytes;
    uint32_t snapshot_interval_ms; /* Time between snapshots with FC_KV_MEMORY, if any key has changed. */
    uint32_t slowlog_threshold_us; /* Commands that take at least this long are recorded in SLOWLOG. */
    uint32_t slowlog_max_len;
    bool scripting_disabled;
    uint32_t script_busy_ms; /* Clients receive BUSY once a script has run this long. 0: they keep waiting. */
    /* The server stores here the ID of the log entry that it is replaying, or zeros. Point it at shared memory to find
     * out which entry caused a crash. May be NULL. */
    volatile fc_kv_entry_id *progress;
    uint16_t port;                        /* Port advertised to clients. */
    char host[FC_KV_HOST_MAX];            /* Host advertised to clients. Empty: the address that they connected to. */
    char notify_events[FC_KV_NOTIFY_MAX]; /* Initial value of notify-keyspace-events, NUL-terminated. */
    /* The name under which SENTINEL reports the leader. */
    char master_name[FC_KV_MASTER_NAME_MAX];
    bool followers_are_masters; /* In replicated mode, ROLE reports every node that accepts writes as a master. */
    char password[FC_KV_PASSWORD_MAX]; /* The default user's password, NUL-terminated. May be empty. */
    /* A second password of the default user, for rotation. May be empty. */
    char alternate_password[FC_KV_PASSWORD_MAX];
    char acl_file[FC_KV_PATH_MAX]; /* Path of the file that defines users. May be empty. */

    fc_leaderless_space spaces[FC_LEADERLESS_SPACES]; /* Only in a sharded cluster. */
    uint32_t spaces_count;

    uint64_t id;                     /* Node ID, fixed for the life of the data directory. 0: standalone. */
    char secret[FC_KV_PASSWORD_MAX]; /* Shared secret that authenticates other nodes. */
    /* Second accepted secret, for rotation. May be empty. */
    char alternate_secret[FC_KV_PASSWORD_MAX];
    fc_securer *outgoing, *incoming; /* TLS for connections to and from other nodes. NULL: plain TCP. */
    uint32_t linger_ms;              /* Group commit delay of the log (fc/storage/wal.h). */
    uint32_t stall_ms;               /* A leader whose disk stalls for this long transfers leadership. */
    uint32_t election_ms;            /* Raft election timeout. */
    /* Replicated mode: every node has a replica of the only data group, FC_KV_REPLICATED_GROUP, and behaves like a
     * standalone server towards its clients. Hash slots do not apply. */
    bool replicated;
    uint32_t failover_ms; /* In replicated mode, how long requests wait for a leader. 0: six election timeouts. */
    char cluster_id[16];  /* If it is known already; see fc_kvserver_set_cluster_id. */
    fc_kv_read read;
    /* Per-prefix consistency levels; the first match applies. The array must outlive the server. */
    const fc_kv_rule *rules;
    uint32_t rules_count;
    /* Callbacks to the owner. May be NULL. */
    const fc_kv_ops *ops;
    void *owner;
} fc_kv_settings;

typedef struct fc_kv_limit {
    uint64_t value;
    const char *origin; /* A static text that names what an operator must raise: a setting, or a limit of the system. */
} fc_kv_limit;

/* The limits in effect. Each is the lower of its setting and what the system allows. */
typedef struct fc_kv_limits {
    fc_kv_limit memory;  /* Bytes of keys and values above which keys are evicted or writes are refused. */
    fc_kv_limit output;  /* Bytes of one client's unsent replies. */
    fc_kv_limit clients; /* Connections. */
} fc_kv_limits;

typedef struct fc_kv_stats {
    uint64_t connections, refused, too_slow, timed_out, commands, errors, entries, bytes_in, bytes_out;
    uint64_t published, snapshots_created, snapshot_bytes, last_snapshot_ms; /* last_snapshot_ms is a Unix time. */
    uint32_t clients, blocked, subscribers;
    fc_keyspace_stats keyspace;
    uint64_t memory_max, output_max, clients_max; /* The values of fc_kv_limits. */
    uint64_t memory_refusals;                     /* Commands that have received an OOM error. */
    bool evicts;                                  /* The eviction policy applies to some of the keys. */
    /* Free bytes on the disk, and how many of them are kept for the next snapshot. Both are 0 if none are kept. */
    uint64_t disk_free, disk_reserved;
    uint64_t log_bytes, syncs, sync_ns;
    uint64_t waiting;       /* Bytes of write requests that are waiting to be logged and applied. */
    uint64_t peers_waiting; /* Bytes queued for sending to other nodes. */
    /* Connections closed because they sent HTTP to the RESP port. */
    uint64_t http_requests;
    uint64_t clock_jumps; /* Times that the wall clock jumped, or was earlier than the log's last timestamp. */
    /* Size of the last clock jump, negative if backwards; 0 if there was none in the last hour. */
    int64_t clock_jump_ms;
    /* How far the system clock is ahead of the median of all nodes' clocks (negative if behind). Differences of up to 5
     * seconds are reported as 0. */
    int64_t clock_error_ms;
    uint64_t expiry_pause_ms;       /* The time until PAUSEEXPIRY lets keys expire again, or 0. */
    uint64_t slow;                  /* Commands recorded in SLOWLOG. */
    int error;                      /* The failure that disabled writes: -errno or an FC_WAL_E* code. 0: none. */
    int snapshot_error;             /* -errno if the last snapshot failed. The log grows until one succeeds. */
    uint32_t groups, led_groups;    /* Numbers of data groups that this node hosts, and that it leads. */
    uint32_t groups_without_leader; /* Groups in the cluster that have no known leader. */
    uint32_t connected;             /* Connected peers. */
    uint32_t polling_clients;       /* Open connections that have sent CLUSTER NODES. */
    bool bulk, applying;            /* See fc_raft_host_stats. */
    uint64_t leader_changes;        /* New leaders that this node has seen in its data groups. */
    uint64_t snapshots_received;    /* Snapshots installed from other nodes. */
    bool full;                      /* The disk is full or nearly full, so writes that add data may be rejected. */
    bool ready;                     /* The node can serve or redirect a command on any key. */
    bool requires_login;            /* A client that does not authenticate lacks some or all permissions. */
    bool users_unconfirmed;         /* `requires_login` may be stale: the node has not caught up since it started. */
    fc_leaderless_stats leaderless;
} fc_kv_stats;

/* A human-readable explanation of why the data directory could not be opened. */
typedef struct fc_kv_diagnostic {
    char text[256];
} fc_kv_diagnostic;

/* Makes all threads of the process share one malloc arena. Call it before any thread is started. */
void fc_kvserver_use_one_heap(void);
/* Opens a data directory and loads its latest snapshots; a standalone node also replays its log. May be called on any
 * thread. Returns 0 and sets *out, or returns a negative error code and fills `diagnostic`. */
int fc_kvserver_open(fc_disk *disk, const fc_kv_settings *settings, fc_kv_diagnostic *diagnostic, fc_kvserver **out);
/* Attaches the server to an event loop. Later calls must come from that loop's thread. Returns 0 or -errno. */
int fc_kvserver_start(fc_kvserver *s, fc_loop *loop);
/* Serves the connected, non-blocking Unix socket `fd` without TLS, and with all permissions. Returns 0 and takes
 * ownership of it, or -errno. */
int fc_kvserver_add_client(fc_kvserver *s, int fd);
/* Accepts clients on the listening socket `fd`, which the caller still owns. `securer` enables TLS (fc/net/tls.h)
 * unless it is NULL. Returns 0 or -errno. */
int fc_kvserver_listen(fc_kvserver *s, int fd, fc_securer *securer);
/* Accepts connections from other nodes on the listening socket `fd`. Returns 0 or -errno. */
int fc_kvserver_listen_peers(fc_kvserver *s, int fd);
/* Sets the 16-byte cluster ID that other nodes must share; see fc_raft_host_set_cluster_id. */
void fc_kvserver_set_cluster_id(fc_kvserver *s, const char *id);
/* Marks the node as holding another cluster's data. While `wrong` is true, commands on keys are rejected. */
void fc_kvserver_set_wrong_cluster(fc_kvserver *s, bool wrong);
/* Sets whether this node's replicas are being moved to other nodes. A leader that stops or stalls then hands over to
 * this node only if no other voter is ready. */
void fc_kvserver_set_decommissioning(fc_kvserver *s, bool is_decommissioning);
/* Closes the connections that have subscribed to channels. */
void fc_kvserver_disconnect_subscribers(fc_kvserver *s);
/* Handles a UDP datagram from the peer port. Returns false if it is not for fc_raft_host_receive_datagram. */
bool fc_kvserver_receive_datagram(fc_kvserver *s, fc_slice text);
/* Returns whether this node has a connection to node `id`. */
bool fc_kvserver_is_connected(const fc_kvserver *s, uint64_t id);
/* Sets or updates the address of another node. Returns 0 or -errno. */
int fc_kvserver_set_peer(fc_kvserver *s, uint64_t id, const fc_addr *addr);
/* Removes a node that has left the cluster. */
void fc_kvserver_drop_peer(fc_kvserver *s, uint64_t id);
/* Starts or stops delaying the writes of all clients. This is independent of CLIENT PAUSE and CLIENT UNPAUSE. */
void fc_kvserver_hold_writes(fc_kvserver *s, bool hold);
/* Begins a graceful shutdown: transfers leadership to other nodes and stops accepting clients, which a cluster node
 * does only after one election timeout. */
void fc_kvserver_drain(fc_kvserver *s);
/* Returns whether draining is complete: no writes are pending and, in a cluster, leadership and active clients have
 * moved to other nodes or the wait for that has timed out. */
bool fc_kvserver_is_drained(const fc_kvserver *s);
/* Closes all connections and the log, or writes a snapshot if there is no log. Blocks until the data is on disk.
 * Returns 0 or a negative error code. A further call only retries a snapshot that has failed. */
int fc_kvserver_stop(fc_kvserver *s);
/* Frees the server. If it was started, call fc_kvserver_stop and run one full loop iteration first. */
void fc_kvserver_free(fc_kvserver *s);

/* --- cluster agent interface -------------------------------------------------------------------------------------- */

/* Sends a message to the cluster agent of node `to`, or of all connected nodes if `to` is 0. Messages arrive in order,
 * but may be lost. */
void fc_kvserver_send(fc_kvserver *s, uint64_t to, fc_slice text);

/* Opens this node's replica of a group, with any data that is already on disk. To bootstrap a new group, pass the same
 * `initial_members` on each member. To join an existing group, pass none.
 *
 * Returns 0, -EEXIST if the group is already open, -EINVAL if `number` or `count` is out of range, or -ENOMEM. */
int fc_kvserver_open_group(fc_kvserver *s, uint32_t number, const uint64_t *initial_members, uint32_t count);
/* Makes this replica skip a log entry instead of applying it. Call it before the group is opened, and on every replica.
 * Returns 0, -EINVAL or -ENOMEM. */
int fc_kvserver_skip_entry(fc_kvserver *s, fc_kv_entry_id entry);
/* Makes this node ignore messages from member `id` of Raft group `number`, as if that member were down. Returns 0,
 * -ENOENT if the group is not open, or -ENOSPC if too many members are already excluded. */
int fc_kvserver_exclude_member(fc_kvserver *s, uint32_t number, uint64_t id);
/* Closes this node's replica of a group and deletes its data. The node must no longer be a voter in the group. */
void fc_kvserver_drop_group(fc_kvserver *s, uint32_t number);
/* Returns the lowest group number >= `from` that has data on this node, whether or not the group is open. Returns
 * FC_KV_GROUPS_MAX if there is none. */
uint32_t fc_kvserver_next_stored_group(const fc_kvserver *s, uint32_t from);

/* The slot range of a group and the nodes that replicate it. */
typedef struct fc_kv_placement {
    uint32_t number;
    uint16_t first, last; /* Inclusive range of hash slots. */
    uint64_t replicas[FC_KV_REPLICAS_MAX];
    uint32_t replica_count;
} fc_kv_placement;

/* Replaces the routing table with the placements of all data groups. Returns 0 or -EINVAL. */
int fc_kvserver_set_placement(fc_kvserver *s, const fc_kv_placement *placements, uint32_t count);

/* Makes CLUSTER NODES list the slots of group `number` for node `id` or, if that is 0, for the group's leader. Returns
 * 0 or -EINVAL. */
int fc_kvserver_set_next_leader(fc_kvserver *s, uint32_t number, uint64_t id);

/* Sets the nodes that store leaderless keys, including this one. Their `connected` fields are ignored. Returns 0, or
 * -EINVAL if `count` exceeds FC_LEADERLESS_NODES. */
int fc_kvserver_set_leaderless_nodes(fc_kvserver *s, const fc_leaderless_node *nodes, uint32_t count);

/* How to serve a leaderless key prefix while the nodes' settings for it differ: with other quorums than the configured
 * ones, or with an error reply. */
typedef struct fc_kv_prefix {
    char prefix[FC_LEADERLESS_PREFIX];
    uint32_t r, w; /* Read and write quorums; see fc_leaderless_adjust. */
    /* Error reply for all commands on keys with this prefix; empty to allow them. */
    char error[512];
} fc_kv_prefix;

/* Replaces all quorum and error overrides for leaderless key prefixes; initially there are none. Returns 0 or
 * -ENOMEM. */
int fc_kvserver_set_prefixes(fc_kvserver *s, const fc_kv_prefix *prefixes, uint32_t count);

typedef struct fc_kv_group {
    uint32_t number;
    uint64_t leader, term;   /* The leader is 0 if it is unknown. */
    fc_raft_members members; /* This node's view of the membership. */
    bool changing;           /* A membership change is in progress. */
    uint64_t committed, keys, bytes;
    /* This replica's latest data checksum and the index at which it was taken. checksum_index is 0 if there is none. */
    uint64_t checksum_index, checksum;
    /* Bitmasks indexed like `members`, set only on the leader. `up` marks the members that have responded recently, and
     * `ready` those that have also caught up with the log and applied it. */
    uint32_t up, ready;
} fc_kv_group;

/* Fills `group` with the status of the first open group whose number is >= `from`. Returns false if there is none. */
bool fc_kvserver_next_group(fc_kvserver *s, uint32_t from, fc_kv_group *group);
/* Starts a membership change in a group that this node leads. Returns 0, an FC_RAFT_E* code, or -ENOENT if the group is
 * not open. */
int fc_kvserver_change_members(fc_kvserver *s, uint32_t number, const fc_raft_members *members);
/* Starts transferring a group's leadership to node `to`. Returns 0, an FC_RAFT_E* code, or -ENOENT if the group is not
 * open. */
int fc_kvserver_transfer_leadership(fc_kvserver *s, uint32_t number, uint64_t to);
/* Makes all replicas of a group compute a checksum at one log index. Returns 0, or -EAGAIN if this node is not the
 * leader or is busy. */
int fc_kvserver_checksum(fc_kvserver *s, uint32_t number);

/* A pending fc_kvserver_call. The caller must keep it alive until on_reply, which is always called. */
typedef struct fc_kv_call {
    /* `reply` is RESP2, and valid only during the callback. */
    void (*on_reply)(struct fc_kv_call *call, fc_slice reply);
} fc_kv_call;

/* Executes a Redis command in a group that this node leads. Failures are reported as error replies. The callback may
 * run before this function returns. */
void fc_kvserver_call(fc_kvserver *s, uint32_t number, const fc_slice *args, uint32_t argc, fc_kv_call *call);
/* Returns this node's possibly stale copy of the cluster metadata; p is NULL if there is none. The slice is valid until
 * the event loop runs again. */
fc_slice fc_kvserver_metadata(fc_kvserver *s);

/* --- backups ------------------------------------------------------------------------------------------------------ */

/* A reader for a snapshot file that was downloaded from a server with the BACKUP command. */
typedef struct fc_kv_snapshot fc_kv_snapshot;

/* Opens the snapshot file `name`. Returns 0 and sets *out, or returns -errno (-EILSEQ if the file is corrupt). */
int fc_kv_snapshot_open(fc_disk *disk, const char *name, fc_kv_snapshot **out);
/* Receives a key and its DUMP payload or, in the system database, its string. `expires_ms` is 0 without a TTL. */
typedef void (*fc_kv_key_fn)(void *owner, uint64_t db, fc_slice key, uint64_t expires_ms, fc_slice payload);
/* Reads and verifies the next block. Unless `each` is NULL, calls it for the block's keys. Returns 1 after a block, 0
 * at the end of the file, or -errno (-EILSEQ if the file is corrupt). */
int fc_kv_snapshot_next(fc_kv_snapshot *c, fc_kv_key_fn each, void *owner);
/* Returns the number of bytes that have been read and verified. */
uint64_t fc_kv_snapshot_offset(const fc_kv_snapshot *c);
/* Closes the file and frees the reader. */
void fc_kv_snapshot_close(fc_kv_snapshot *c);

/* --- statistics --------------------------------------------------------------------------------------------------- */

/* Returns the server's current counters and gauges. */
fc_kv_stats fc_kvserver_stats(fc_kvserver *s);
fc_kv_limits fc_kvserver_limits(const fc_kvserver *s);
/* Fills `out` with the statistics of the write-ahead log, or with zeros if there is no log. */
void fc_kvserver_log_report(const fc_kvserver *s, fc_wal_report *out);
/* Returns a histogram of the microseconds from reading a request to replying, in the layout FC_WAL_SYNC_US. */
const uint64_t *fc_kvserver_request_times(const fc_kvserver *s);
/* Appends the reply to COMMAND DOCS, which describes all commands. */
void fc_kvserver_command_docs(fc_resp_out *out);
/* Returns the node ID as 40 hexadecimal digits. It is fixed for the life of the data directory. */
const char *fc_kvserver_node_id(const fc_kvserver *s);
