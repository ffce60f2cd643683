/* Multi-Raft host: runs many Raft groups (fc/raft/raft.h) in one process. The groups share one write-ahead log (WAL),
 * one connection per peer and one timer. A group's "owner" is the application that implements its state machine.
 *
 *     fc_raft_host *h;
 *     int error = fc_raft_host_open(disk, &options, &h);     replays the WAL; may run on any thread
 *     fc_raft_host_start(h, loop);
 *     fc_raft_host_listen(h, fd);                            accepts peer connections
 *     fc_raft_host_peer(h, id, &addr);                       sets a peer's address
 *     error = fc_raft_group_open(h, number, &group_options, &g);
 *     fc_raft_group_propose(g, data, n, 0, &index);          ops->apply follows on every member
 *     ...
 *     fc_raft_host_stop(h);                                  syncs the WAL
 *     fc_raft_host_free(h);                                  after one more loop iteration
 *
 * The work of all groups is batched at the end of each event loop iteration, so a thousand writes cost each node one
 * fsync and one send per peer.
 *
 * The owner takes snapshots and reports them with fc_raft_group_snapshot_saved, which allows log compaction. A follower
 * that needs compacted entries receives the snapshot instead.
 *
 * A proposal commits when a quorum has synced it or, with FC_RAFT_UNSYNCED, written it; fc/raft/raft.h describes that
 * weaker guarantee.
 *
 * Nodes authenticate each other by challenge-response with a shared secret (handshake.c). Use TLS to also protect
 * against eavesdropping and man-in-the-middle attacks.
 *
 * Invariants
 *  1. No response to a peer reports state that is not in the WAL.
 *  2. A failed write or fsync is never retried. Leaders transfer leadership, then all groups stop and call ops->failed.
 *  3. Callbacks run from the event loop, not from inside these functions, except for fc_raft_host_stop.
 *  4. Each peer's send queue is bounded by queue_bytes, plus large application messages. Excess messages are dropped,
 * and Raft resends them.
 *
 * Thread safety: use a started host only on the event loop's thread. */
#pragma once

#include "fc/base/addr.h"
#include "fc/net/conn.h"
#include "fc/net/loop.h"
#include "fc/raft/raft.h"
#include "fc/storage/wal.h"

#define FC_RAFT_SECRET_MAX 512u
#define FC_RAFT_CLUSTER_ID 16u /* Length of a cluster ID in bytes. */

typedef struct fc_raft_host fc_raft_host;
typedef struct fc_raft_group fc_raft_group;

/* Options of a Raft host, which runs all Raft groups of one node. A field that is zero gets its default value. */
typedef struct fc_raft_host_options {
    uint64_t id;                               /* Nonzero node ID, fixed for the lifetime of the data directory. */
    char secret[FC_RAFT_SECRET_MAX];           /* NUL-terminated shared secret that authenticates peers. */
    char alternate_secret[FC_RAFT_SECRET_MAX]; /* Second accepted secret, for rotation. May be empty. */
    uint32_t heartbeat_ms;                     /* Heartbeat interval. Default: 100. */
    uint32_t election_ms;                      /* Election timeout. Default: 1000. */
    uint32_t stall_ms; /* Transfer leadership to a faster node when an fsync takes this long. Default: 250. */
    bool lease;        /* Enable lease reads, which assume bounded clock drift. */
    /* ID of the current machine boot, used to detect power loss. It must be above 1 and differ after each reboot.
     * Default: a hash of the Linux boot ID. */
    uint64_t boot_id;
    uint32_t peers_max;   /* Maximum number of peers. Default: 128. */
    uint64_t queue_bytes; /* Send queue limit per peer. Default: 32 MB. */
    /* Log bytes per group that compaction keeps for lagging followers. All groups together keep eight times as many
     * bytes of applied entries in memory, and read older ones from the WAL. Default: 1 MB. */
    uint64_t retained_bytes;
    uint64_t snapshot_bytes_per_s; /* Snapshot rate limit per peer. Default: 128 MB/s. */
    fc_wal_options log;            /* WAL options. Proposals are split to fit in record_bytes_max. */
    /* TLS for outgoing and incoming peer connections (fc/net/tls.h), or NULL for plaintext. */
    fc_securer *outgoing, *incoming;
    /* Receive an application message that node `from` sent with fc_raft_host_send. `text` is valid only during the
     * call. May be NULL. */
    void (*on_message)(void *owner, uint64_t from, fc_slice text);
    void *owner;
} fc_raft_host_options;

/* Snapshot metadata: last included index and term, and the configuration at that index. Store it with the snapshot. */
typedef struct fc_raft_snapshot_meta {
    uint64_t index, term;
    fc_raft_members members;
} fc_raft_snapshot_meta;

#define FC_RAFT_SNAPSHOT_META_MAX 320u

/* Encode snapshot metadata into `p`. Returns the length, at most FC_RAFT_SNAPSHOT_META_MAX. */
size_t fc_raft_snapshot_meta_write(const fc_raft_snapshot_meta *snapshot, char *p);
/* Decode snapshot metadata from exactly `n` bytes. Returns 0, or -1 if it is malformed. */
int fc_raft_snapshot_meta_read(fc_raft_snapshot_meta *snapshot, const char *p, size_t n);

typedef struct fc_raft_committed_entry {
    uint64_t index, term;
    fc_slice entry; /* Payload, valid only during the callback. */
    /* Whether this node proposed the entry. Proposals commit in order, so such an entry matches this node's oldest
     * pending proposal. */
    bool is_local;
} fc_raft_committed_entry;

typedef struct fc_raft_group_ops {
    /* Apply a committed entry to the state machine. Called once per entry, in log order. After a restart, entries are
     * replayed from the snapshot onwards. */
    void (*apply)(void *owner, const fc_raft_committed_entry *entry);
    /* Report the new leader's ID, or 0 for none. If this node was the leader, its pending proposals may or may not
     * commit. Those that do are passed to `apply` as if another node had proposed them. */
    void (*leader_changed)(void *owner, uint64_t leader);
    /* Report that the WAL has failed and the group has stopped. `error` is -errno or an fc/storage/wal.h code. */
    void (*failed)(void *owner, int error);
    /* Ask the application to take a snapshot, because a follower needs one, or because this group's old entries prevent
     * the shared WAL from being truncated. May be NULL. */
    void (*snapshot_needed)(void *owner);

    /* Open the latest snapshot for reading and fill in its metadata. Returns a handle, or NULL to be retried later. */
    void *(*snapshot_open)(void *owner, fc_raft_snapshot_meta *snapshot);
    /* Read snapshot bytes at `offset`. Returns the byte count, 0 at the end, or an error. Reopening a snapshot with the
     * same index must yield the same bytes. */
    int64_t (*snapshot_read)(void *owner, void *reader, uint64_t offset, char *p, size_t n);
    void (*snapshot_close)(void *owner, void *reader);

    /* Begin to receive a snapshot from the leader, abandoning any earlier transfer. Returns 0, or an error to reject
     * the snapshot for now. */
    int (*receive_begin)(void *owner, const fc_raft_snapshot_meta *snapshot);
    /* Receive the next chunk of a snapshot; acknowledge it with fc_raft_group_snapshot_ack for flow control. After the
     * `last` chunk, call fc_raft_group_restore once the snapshot is durable and ready to use. Returns 0 or an error. */
    int (*receive_chunk)(void *owner, uint64_t offset, const char *p, size_t n, bool last);
} fc_raft_group_ops;

typedef struct fc_raft_group_options {
    const fc_raft_group_ops *ops;
    void *owner;
    fc_raft_members members; /* Initial configuration, identical on all nodes. Empty to join an existing group. */
    fc_raft_snapshot_meta snapshot; /* Snapshot that the state machine starts from; index 0 if none. */
    int64_t event_group;            /* The group's number in log events (fc/base/event.h). */
    bool lazy_commit;               /* See fc_raft_options. */
} fc_raft_group_options;

/* --- the host ----------------------------------------------------------------------------------------------------- */

/* Create a host and replay its WAL. Returns 0, -errno or an fc/storage/wal.h error. */
int fc_raft_host_open(fc_disk *disk, const fc_raft_host_options *options, fc_raft_host **out);
/* Attach the host to an event loop and start its timer. Returns 0 or -errno. */
int fc_raft_host_start(fc_raft_host *h, fc_loop *loop);
/* Accept peer connections on a listening socket, which the caller still owns. Returns 0 or -errno. */
int fc_raft_host_listen(fc_raft_host *h, int fd);
/* Set the cluster ID, which is all zeros at first. Nodes connect only if their IDs are equal. A change closes all
 * connections. */
void fc_raft_host_set_cluster_id(fc_raft_host *h, const char id[FC_RAFT_CLUSTER_ID]);
/* Add a peer or update its address. Returns 0, -EINVAL if `id` is 0 or this node, -ENOSPC at peers_max, or -ENOMEM. */
int fc_raft_host_peer(fc_raft_host *h, uint64_t id, const fc_addr *addr);
/* Remove a peer and close its connection. The peer can still reconnect if it knows the secret. */
void fc_raft_host_drop_peer(fc_raft_host *h, uint64_t id);
/* Send an application message to node `to`, or to all nodes if `to` is 0. Messages of up to 4 GB arrive whole at
 * options.on_message, in order with each other and with Raft's messages. They are dropped if the peer is disconnected
 * or its send queue is full. */
void fc_raft_host_send(fc_raft_host *h, uint64_t to, fc_slice text);
/* Handle a UDP datagram that arrived at the port number of the listener, where the caller receives them. Returns false
 * if it is not a peer's signal that its event loop is busy. Those signals prevent elections for up to 30 seconds. */
bool fc_raft_host_receive_datagram(fc_raft_host *h, fc_slice text);
/* Write the queued messages to the network now, instead of at the end of the event loop iteration. */
void fc_raft_host_flush(fc_raft_host *h);
/* Transfer each group that this node leads to its best successor, typically before shutdown. New proposals fail with
 * FC_RAFT_EBUSY meanwhile, and accepted ones commit before leadership moves. */
void fc_raft_host_transfer_all(fc_raft_host *h);
/* Report whether this node is about to stop or to be removed. A leader that chooses its own successor then prefers any
 * other ready voter. */
void fc_raft_host_set_leaving(fc_raft_host *h, bool is_leaving);
/* Return the number of groups that this node leads. */
uint32_t fc_raft_host_leader_count(const fc_raft_host *h);
/* Close all connections and sync the WAL. May call ops->apply. The outcome of proposals that remain uncommitted is
 * unknown. Returns 0 or the WAL's error. */
int fc_raft_host_stop(fc_raft_host *h);
/* Free the host and its groups. REQUIRES: a full event loop iteration has run since fc_raft_host_stop. */
void fc_raft_host_free(fc_raft_host *h);

typedef struct fc_raft_host_stats {
    uint32_t groups, leader_count, peers, connected;
    /* Number of Raft messages queued for sending, and number dropped without being sent. */
    uint64_t messages_out, dropped;
    uint64_t frames_out, bytes_in, bytes_out;
    uint64_t refused; /* Connections closed for failed authentication or a protocol error. */
    uint64_t saves, log_bytes, syncs, sync_ns;
    uint64_t sync_wait_ms; /* How long the oldest unsynced write of Raft state has been waiting for fsync. */
    uint64_t busy_ms;      /* Loop time at which this node or a peer was last known to be in a long callback. */
    int error;             /* Permanent WAL error, or 0. */
    bool bulk;             /* A very large proposal was stored recently, so slow syncs do not mean a faulty disk. */
    bool full;             /* The disk is full, so only FC_RAFT_URGENT proposals are accepted. */
    /* Some group is behind with applying its log, as after a restart. That keeps the event loop busy, so the node is
     * not ready to lead any group. */
    bool applying;
} fc_raft_host_stats;

fc_raft_host_stats fc_raft_host_stats_of(const fc_raft_host *h);
void fc_raft_host_log_report(const fc_raft_host *h, fc_wal_report *out);

/* The values are sent to peers, and a peer of release 0.1.0 takes any but the first for FC_RAFT_DISK_FULL. */
typedef enum fc_raft_disk_state {
    FC_RAFT_DISK_HAS_ROOM,
    FC_RAFT_DISK_FULL,
    /* The disk is full, and snapshots are about to free part of it. Until then, the leaders of groups that accept only
     * FC_RAFT_URGENT proposals return FC_RAFT_EFULL for those. */
    FC_RAFT_DISK_COMPACTING,
} fc_raft_disk_state;

/* Make the disk count as full although the WAL still has space, because the owner needs that space. */
void fc_raft_host_set_disk_state(fc_raft_host *h, fc_raft_disk_state state);

typedef struct fc_raft_peer_status {
    uint64_t id;
    fc_addr addr;
    bool connected;
    uint64_t since_ms;      /* Time since `connected` last changed. */
    uint64_t queued_bytes;  /* Bytes in the send queue. */
    const char *last_error; /* Human-readable reason for the disconnection, or NULL if unknown. */
} fc_raft_peer_status;

/* Get the status of the peer with the lowest ID above `after`. Returns false if there is none. */
bool fc_raft_host_next_peer(const fc_raft_host *h, uint64_t after, fc_raft_peer_status *status);

/* --- groups ------------------------------------------------------------------------------------------------------- */

/* Return the lowest group number above `after` that is open or present in the WAL, or 0 if there is none. */
uint64_t fc_raft_host_next_group(const fc_raft_host *h, uint64_t after);
/* Open a group, restoring its state from the WAL if present. Returns 0, -ENOMEM, -EEXIST, or -EINVAL if `number` is 0
 * or entries are missing between the snapshot and the log. */
int fc_raft_group_open(fc_raft_host *h, uint64_t number, const fc_raft_group_options *options, fc_raft_group **out);
/* Delete a group, open or not, from this node and its WAL. Pending reads fail and snapshot transfers are aborted.
 * Blocks for up to `stall_ms` until the deletion is durable, so that the caller can then remove the group's snapshot.
 * If the group reappears after a crash, call this again. REQUIRES: this node is no longer a voter in the group, because
 * its recorded vote is deleted too. */
void fc_raft_host_delete_group(fc_raft_host *h, uint64_t number);

enum {
    FC_RAFT_URGENT = 1,   /* Accept the proposal even if the disk is full. */
    FC_RAFT_UNSYNCED = 2, /* Commit without waiting for fsync, which follows within log.lazy_ms. */
};

/* Propose an entry of any size and store its log index in `index`. A large one occupies several indexes, but is
 * applied only as a whole, with the last of them. `flags` may contain FC_RAFT_URGENT and FC_RAFT_UNSYNCED.
 * Returns 0, an fc_raft_propose error, or -ENOSPC if the disk has no space for it. */
int fc_raft_group_propose(fc_raft_group *g, const char *p, size_t n, uint32_t flags, uint64_t *index);

typedef struct fc_raft_pending_read { /* Allocated by the caller; must stay valid until `done` is called. */
    struct fc_raft_pending_read *next;
    fc_raft_read_request request;
    /* Called exactly once. If `error` is 0, the state machine includes every write acknowledged before the read began.
     * Otherwise the client must retry on the new leader. */
    void (*done)(struct fc_raft_pending_read *reader, int error);
} fc_raft_pending_read;

/* Start a linearizable read with ReadIndex. Returns 0 or FC_RAFT_ENOTLEADER. */
int fc_raft_group_read(fc_raft_group *g, fc_raft_pending_read *reader);
/* Return whether the leader lease allows a linearizable read right now. If not, use fc_raft_group_read. */
bool fc_raft_group_lease(const fc_raft_group *g);

/* Start a membership change. Returns the same values as fc_raft_change_membership. */
int fc_raft_group_change(fc_raft_group *g, const fc_raft_members *new_config);
/* Start a leadership transfer like fc_raft_transfer_leadership. Also returns FC_RAFT_EBUSY if `to` lags or has not
 * applied its log. */
int fc_raft_group_transfer(fc_raft_group *g, uint64_t to);
bool fc_raft_group_peer_of(const fc_raft_group *g, uint64_t id, fc_raft_peer *peer);
const fc_raft_members *fc_raft_group_members(const fc_raft_group *g);

typedef struct fc_raft_group_status {
    fc_raft_status raft;
    uint64_t last_applied; /* Index of the last entry applied to the state machine. */
    uint64_t last_log_term;
    bool changing; /* A membership change is in progress. */
} fc_raft_group_status;

fc_raft_group_status fc_raft_group_status_of(const fc_raft_group *g);

/* Suspend or resume calls to ops->apply. Replication and elections continue. */
void fc_raft_group_pause(fc_raft_group *g, bool paused);
/* Ignore a member's messages and snapshots until the group is closed, as if it were down. Returns 0, or -ENOSPC after
 * FC_RAFT_MEMBERS calls. */
int fc_raft_group_exclude(fc_raft_group *g, uint64_t id);

/* Return the metadata for a snapshot taken now, after the last whole entry. Its index is 0 if no snapshot may be taken
 * because the state machine has diverged from the log. */
fc_raft_snapshot_meta fc_raft_group_snapshot_meta(const fc_raft_group *g);
/* Report that a snapshot is durable, so that the log can be compacted up to its index. */
void fc_raft_group_snapshot_saved(fc_raft_group *g, const fc_raft_snapshot_meta *snapshot);
/* Acknowledge the first `offset` bytes of the incoming snapshot, which lets the sender continue. */
void fc_raft_group_snapshot_ack(fc_raft_group *g, uint64_t offset);
/* Install a fully received, durable snapshot. Returns 0 if the caller must now replace its state with it, or an error
 * if the snapshot is obsolete and must be discarded. */
int fc_raft_group_restore(fc_raft_group *g, const fc_raft_snapshot_meta *snapshot);
/* Abort the incoming snapshot; the sender offers it again later. The application must end every incoming snapshot
 * transfer with either this function or fc_raft_group_restore. */
void fc_raft_group_snapshot_reject(fc_raft_group *g);

/* --- reading a log without a host, for repair --------------------------------------------------------------------- */

typedef struct fc_raft_journal fc_raft_journal;

typedef struct fc_raft_span {
    uint64_t first, count; /* Range of entries in the log. */
    bool has_gap;          /* Entries between the snapshot and `first` are missing. */
} fc_raft_span;

/* Create an offline reader that rebuilds Raft logs from WAL records. Returns NULL if out of memory. */
fc_raft_journal *fc_raft_journal_new(void);
void fc_raft_journal_free(fc_raft_journal *j);
/* Replay the next WAL record. Returns 0, -ENOMEM or FC_WAL_EFORMAT. */
int fc_raft_journal_add(fc_raft_journal *j, const fc_wal_record *record);
bool fc_raft_journal_has(const fc_raft_journal *j, uint64_t number);
/* Discard the entries that conflict with the snapshot at (`index`, `term`), as fc_raft_group_open does, and return the
 * remaining range. Pass a `term` of 0 if it is unknown. */
fc_raft_span fc_raft_journal_reconcile(fc_raft_journal *j, uint64_t number, uint64_t index, uint64_t term);
/* Return a log entry of group `number`. REQUIRES: `index` is in the range from fc_raft_journal_reconcile. */
fc_raft_entry fc_raft_journal_entry(const fc_raft_journal *j, uint64_t number, uint64_t index);
