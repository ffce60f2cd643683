/* Internal state and functions of the multi-Raft host. ../README.md lists the role of each file. */
#pragma once

#include <inttypes.h>
#include <sys/socket.h>

#include "fc/base/event.h"
#include "fc/net/conn.h"
#include "fc/raft/raft_host.h"

typedef struct fc_raft_host host;
typedef struct fc_raft_group group;
typedef struct peer peer;
typedef struct link link_t;

/* --- id_map.c ----------------------------------------------------------------------------------------------------- */

/* Sorted array of pointers to objects whose first field is a uint64_t ID. */
typedef struct id_map {
    void **all;
    uint64_t *ids; /* ids[i] is the ID of all[i]. With this copy, a search has no cache miss per step. */
    uint32_t len, cap, ids_cap;
} id_map;

void *raft_id_map_find(const id_map *d, uint64_t number);
void *raft_id_map_next(const id_map *d, uint64_t number); /* Return the item with the next higher ID, or NULL. */
/* Insert an item with an unused ID. Returns 0 or -ENOMEM. */
int raft_id_map_add(id_map *d, void *item);
void raft_id_map_remove(id_map *d, uint64_t number);
void raft_id_map_free(id_map *d); /* Free the map's arrays, but not its items. */

/* --- recover.c ---------------------------------------------------------------------------------------------------- */

/* Records which part of the WAL a Raft group still needs: its log entries from index `first` onwards, and its latest
 * persistent state, are all at or after WAL position `begin`. */
typedef struct mark {
    uint64_t first;
    fc_wal_pos begin;
} mark;

#define MARK_BYTES (1u << 20) /* The distance between marks in the WAL, and so the size of one read from it. */

/* Consecutive log entries of one term that are close together in the WAL. A configuration is a run by itself, and so is
 * every entry in an offline journal. Only those runs have a payload, which they own. */
typedef struct recovered_run {
    fc_raft_entry entry; /* The first entry, but with the size of all. */
    uint64_t last;
    fc_wal_pos begin; /* WAL position of the record that contains the first entry. */
} recovered_run;

/* State and log of a group that was recovered from the WAL but has not been opened yet. */
typedef struct image {
    uint64_t number;
    fc_raft_state state;
    uint64_t first, count; /* The range of log indexes. */
    recovered_run *runs;
    uint32_t len, cap;
    fc_wal_pos latest; /* WAL position of the group's latest record. */
    bool known;        /* The WAL has at least one record for the group. */
} image;

int raft_journal_recover(host *h);
void raft_image_free(image *i);
/* Remove and free the recovered state of group `number`. Returns false if there is none. */
bool raft_image_delete(id_map *images, uint64_t number);
/* Return the WAL position of the oldest record that the recovered group needs. */
fc_wal_pos raft_image_begin(const image *i);
/* Reconcile a recovered log with the state machine's snapshot. Returns 0, or -EINVAL if there is a gap between them. */
int raft_image_reconcile(image *i, const fc_raft_snapshot_meta *snapshot);

/* --- record.c ----------------------------------------------------------------------------------------------------- */

enum { RECORD_SAVE = 1, RECORD_DELETE_GROUP = 2 };

typedef struct save_head {
    uint64_t number; /* Group number. */
    fc_raft_state state;
    /* One write of log entries may be split over several WAL records. `first` is the index of this record's first
     * entry, and `last` is the index of the whole write's last entry. */
    uint64_t first, last;
    uint32_t count;
} save_head;

#define SAVE_HEAD 512u /* Upper bound on the size of a record header, in bytes. */

/* Append an encoded record header to `out`. Returns false if out of memory. */
bool raft_save_head_write(fc_grow *out, const save_head *s);
/* Decode a record header. Returns a pointer to the first entry, or NULL if the header is malformed. */
const char *raft_save_head_read(save_head *s, const char *p, const char *end);

/* --- journal.c ---------------------------------------------------------------------------------------------------- */

typedef struct save { /* A write of one group's state and entries to the WAL that is not durable yet. */
    group *g;         /* NULL if the group has been closed. */
    uint64_t number;
    /* WAL position at which the write ends, or FC_WAL_NOTHING while it is waiting for space in the WAL. */
    fc_wal_pos pos;
    uint64_t since_ms;
    bool must_sync; /* Raft is waiting for the fsync. */
} save;

typedef struct journal {
    fc_wal *wal;
    fc_wal_watch watch;
    fc_io io;
    /* Processes WAL writes that completed before the host could ask to be notified, and that therefore raise no I/O
     * event. */
    fc_task poll_task;
    fc_wal_pos end; /* End position of the last appended record. */
    save *saves;    /* FIFO queue of pending WAL writes. The oldest is saves[saves_at]. */
    uint32_t saves_at, saves_len, saves_cap;
    /* Number of writes at the front of `saves` that need no further fc_raft_written call, which tells Raft that a write
     * has reached the page cache. */
    uint32_t written;
    fc_grow record;
    fc_grow backlog; /* Records that are waiting for space in the WAL. Groups write nothing new until this is empty. */
    bool held;
    /* Records before truncate_to may be deleted once the WAL is durable up to truncate_after. */
    fc_wal_pos truncate_to, truncate_after;
    uint64_t truncate_at_ms; /* Time of the next truncation check. */
    uint64_t
        resumed_ms; /* When the event loop last resumed after a long callback, for which the disk is not to blame. */
} journal;

int raft_journal_start(host *h);
/* Append the group's unsaved state and entries to the WAL. */
void raft_journal_save(group *g);
/* Submit all records of this loop iteration to the WAL writer as one group commit. */
void raft_journal_release(host *h);
void raft_journal_delete_group(host *h, uint64_t number);
/* Block until the appended records are durable, but for no longer than `stall_ms`. */
void raft_journal_sync(host *h);
void raft_journal_tick(host *h);
/* Delete the part of the WAL that no group needs any more, at most once per TRUNCATE_INTERVAL_MS. Call this after
 * processing the groups that have pending work. */
void raft_journal_truncate(host *h);
void raft_journal_stop(host *h);
/* Remove the references to a closing group from its pending WAL writes. */
void raft_journal_detach(group *g);
/* Return how long the oldest pending WAL write has been waiting for fsync, in milliseconds. */
uint64_t raft_journal_sync_wait_ms(const host *h);

/* --- group.c ------------------------------------------------------------------------------------------------------ */

typedef struct snapshot_in {        /* State of an incoming snapshot transfer. */
    fc_raft_snapshot_meta snapshot; /* The snapshot being received. Its log index is 0 if no transfer is in progress. */
    uint64_t from;
    uint64_t received, acked; /* Bytes received, and bytes acknowledged by the state machine. */
    bool complete;
} snapshot_in;

/* One Raft group on this node. The host owns it, and only the event loop's thread uses it.
 *
 * A group is running, then perhaps failed, then closed, and never goes back. Events only update the core and schedule
 * the group. Applying entries, saving them and sending messages happen in raft_group_process, at the end of the loop
 * iteration, so that all events of an iteration share one write. */
struct fc_raft_group {
    uint64_t number; /* It must be the first field (see id_map), and is never 0. */
    int64_t event_group;
    host *h;
    fc_raft *r;                   /* The group owns its core. */
    const fc_raft_group_ops *ops; /* The state machine. The group borrows `ops` and `owner`. */
    void *owner;
    group *next_scheduled;
    bool scheduled; /* The group is waiting for raft_group_process, so it must not be queued again. */
    /* A closed group is no longer in host.groups, but it is scheduled. It is freed when its turn comes, so a callback
     * may close the group that called it. */
    bool closed;
    bool failed; /* The group has stopped after a WAL failure. Its core gets no more ticks or messages. */
    /* The last entry that was passed to the state machine or added to `parts`. It exceeds the commit index only after a
     * power loss has reset the log; reads and snapshots then wait until the leader has restored it. */
    uint64_t last_applied;
    uint64_t due_index;   /* The commit index at the previous tick. A group that keeps up has applied it by the next. */
    fc_grow parts;        /* The entries up to last_applied that belong to an incomplete proposal. */
    uint64_t parts_after; /* The index before the first of those entries. */
    uint64_t leader;      /* Leader last reported through ops->leader_changed. */
    /* Term in which this node was reported as leader, or 0 if it is not the leader. It lags behind the core until a
     * deposed leader has applied what was committed. Proposals are accepted only while it equals the core's term. */
    uint64_t leader_term;
    uint64_t leader_since_ms;
    /* The reads that wait for their round or for last_applied, oldest first. They complete in that order. Their callers
     * own them, and each leaves the list before its single call of `done`. reads_end points to the final NULL link. */
    fc_raft_pending_read *reads, **reads_end;
    uint64_t compact_index;  /* Index of a new snapshot to compact the log to, or 0. */
    uint64_t compact_by_ms;  /* Time until which that compaction may wait for slow followers. */
    bool paused;             /* Applying is suspended by fc_raft_group_pause. */
    bool snapshot_requested; /* A snapshot has been requested and is not saved yet. */

    fc_raft_state saved; /* Persistent state last appended to the WAL. */
    uint64_t saved_last;
    uint32_t saves; /* Number of this group's WAL writes that are not durable yet. */
    /* Where this group's Raft entries are in the WAL. Each mark pairs a log index with a WAL position. The marks are in
     * log order, starting with the one for the oldest entry that is still needed. */
    mark *marks;
    uint32_t marks_len, marks_cap;

    uint64_t snapshot_waiters[FC_RAFT_MEMBERS]; /* IDs of the members that are waiting for a snapshot. */
    uint32_t snapshot_waiters_len;
    snapshot_in snapshot_in;

    uint64_t excluded[FC_RAFT_MEMBERS]; /* IDs of the members whose messages are ignored. */
    uint32_t excluded_len;
};

static inline bool group_excludes(const group *g, uint64_t id)
{
    for (uint32_t i = 0; i < g->excluded_len; i++)
        if (g->excluded[i] == id)
            return true;
    return false;
}

/* Schedule the group for processing at the end of this loop iteration. */
void raft_group_schedule(group *g);
void raft_group_process(group *g);
void raft_group_finish(group *g);
void raft_group_close(group *g);
void raft_group_free(group *g);
void raft_group_fail(group *g, int error);
/* Get the progress of the best successor (fc_raft_best_successor). Returns false if no other voter responds. */
bool raft_group_find_successor(const group *g, fc_raft_peer *successor);
/* Start a leadership transfer to that successor, if there is one. */
void raft_group_resign(group *g);
/* Return whether entries that were committed at the previous call are still not applied. Call it once per tick. */
bool raft_group_check_backlog(group *g);

/* --- entry_cache.c ------------------------------------------------------------------------------------------------ */

bool raft_group_mark(group *g, uint64_t first, fc_wal_pos begin);
/* Free the oldest applied entries, down to the group's share of the host's cache. */
void raft_cache_evict(group *g);
/* Append evicted entries to `out`, encoded: from `first` up to at most `last`, a new term or the next mark. Returns
 * their number, which is 0 if the caller must try again later. */
uint32_t raft_cache_read(group *g, uint64_t first, uint64_t last, fc_grow *out);

/* --- frame.c ------------------------------------------------------------------------------------------------------ */

/* Frame layout: payload length (4 bytes), masked CRC32C (4), kind (1), payload. */
enum {
    FRAME_MESSAGES = 1,   /* Raft messages as repeated (group, length, bytes). Empty for a keepalive. */
    FRAME_SNAPSHOT_OFFER, /* Starts a snapshot transfer: group, term, snapshot metadata. */
    FRAME_SNAPSHOT_ACK,   /* Acknowledges an offer or chunk: group, index, offset. */
    FRAME_SNAPSHOT_DONE,  /* Ends a snapshot transfer: group, index, success flag. */
    FRAME_SNAPSHOT_CHUNK, /* Snapshot data: group, index, offset, last-chunk flag, bytes. */
    FRAME_APPLICATION,    /* A message from fc_raft_host_send, or a part of one: FC_PART_* flags, bytes. */
    FRAME_DISK_STATUS,    /* One varint: the sender's fc_raft_disk_state. */
};
#define FRAME_HEAD 9u
#define FRAME_MAX (64u << 20)

/* Start a frame in `out`. Append the payload, then pass `*at` to raft_frame_end. Returns false if out of memory. */
bool raft_frame_begin(fc_grow *out, uint8_t kind, size_t *at);
void raft_frame_end(fc_grow *out, size_t at);
/* Parse one frame. Returns the bytes consumed, 0 if it is incomplete, or -1 if it is malformed. */
int64_t raft_frame_read(const char *p, size_t n, uint8_t *kind, fc_slice *content);
/* Consume `count` varints from the start of `content`. Returns false if it is truncated. */
bool raft_frame_read_varints(fc_slice *content, uint64_t *to, uint32_t count);
/* Append a frame whose payload is `count` varints followed by `rest`. Returns false if out of memory. */
bool raft_frame_write(fc_grow *out, uint8_t kind, const uint64_t *fields, uint32_t count, fc_slice rest);
/* Dispatch a frame from a peer. Returns false on a protocol error. */
bool raft_frame_dispatch(peer *p, uint8_t kind, fc_slice content);

/* --- handshake.c -------------------------------------------------------------------------------------------------- */

#define NONCE 32u
#define PROOF 32u
/* Size of a hello message: "fcraft3\n", sender, recipient, nonce, cluster ID. */
#define HELLO (8u + 8u + 8u + NONCE + FC_RAFT_CLUSTER_ID)

typedef struct handshake {
    char initiator[HELLO], responder[HELLO];
} handshake;

/* Build a hello message with a random nonce. Returns 0, or -EIO if getrandom fails. */
int raft_hello_write(char hello[HELLO], uint64_t from, uint64_t to, const char cluster_id[FC_RAFT_CLUSTER_ID]);
/* Parse a hello message. Returns false if it is invalid. */
bool raft_hello_read(const char hello[HELLO], uint64_t *from, uint64_t *to);
static inline const char *hello_cluster_id(const char hello[HELLO]) { return hello + HELLO - FC_RAFT_CLUSTER_ID; }
bool raft_proof_write(const handshake *s, const char *secret, bool initiator, char proof[PROOF]);
bool raft_proof_verify(const handshake *s, const char *secret, bool initiator, const char proof[PROOF]);

/* --- link.c ------------------------------------------------------------------------------------------------------- */

typedef enum link_stage { LINK_CONNECTING, LINK_HELLO, LINK_PROOF, LINK_ESTABLISHED } link_stage;

struct link {
    fc_conn conn;
    host *h;
    peer *peer; /* NULL until an incoming connection has authenticated. */
    link_t *next, *prev;
    fc_addr source; /* The remote address of an incoming connection. */
    link_stage stage;
    bool initiator; /* This node opened the connection. */
    handshake shake;
    char sent_proof[PROOF], received_proof[PROOF];
    uint64_t signal_ms; /* The sender's time in the latest busy signal. */
    fc_grow in;
    uint64_t last_send_ms, last_receive_ms;
};

int raft_link_connect(peer *p);
int raft_link_accept(host *h, int fd, fc_addr source);
/* Close the oldest unauthenticated connection from `source` (or its IPv6 /64), or else the oldest of all. */
void raft_link_evict_unauthenticated(host *h, fc_addr source);
void raft_link_close(link_t *l);
void raft_link_flush(link_t *l);
void raft_link_renew(link_t *l); /* Restart the timeout of an established connection. */
socklen_t raft_socket_address(const fc_addr *addr, struct sockaddr_storage *to);

/* --- peer.c ------------------------------------------------------------------------------------------------------- */

typedef struct snapshot_out { /* State of an outgoing snapshot transfer. */
    group *g;                 /* NULL if no transfer is in progress. */
    void *reader;
    fc_raft_snapshot_meta snapshot;
    bool accepted; /* The receiver has accepted the offer and sent its start offset. */
    bool ended;    /* The last chunk has been queued. */
    uint64_t sent, acked;
    int64_t allowance; /* Bytes that the rate limit allows until the next tick. */
} snapshot_out;

/* Another node. The host owns it, and all groups share its one connection. */
struct peer {
    uint64_t id; /* It must be the first field (see id_map). */
    host *h;
    fc_addr addr;
    link_t *link; /* The connection, this node's attempt to connect, or NULL. A link frees itself after it closes. */
    /* `link` has completed its handshake. Otherwise `out` is empty: messages are dropped, and Raft repeats them. */
    bool connected;
    bool dropped; /* The peer is freed at the end of the loop iteration, unless it is added or connects again. */
    fc_raft_disk_state disk;           /* What the peer has reported on this connection. */
    fc_raft_disk_state announced_disk; /* What was last sent on this connection. */
    uint64_t since_ms;
    uint32_t backoff_ms;
    fc_timer retry;
    const char *last_error;
    const char *logged_error; /* Last connection error that was logged, so that repeats are not logged. */
    fc_grow out;              /* Queued frames. Those before out_at have been passed to the connection. */
    size_t out_at;
    size_t large_bytes; /* The size of the large application messages in `out`, which may exceed queue_bytes. */
    size_t messages_at; /* Offset in `out` of the open FRAME_MESSAGES frame, if has_messages. */
    bool has_messages;
    fc_grow parts; /* The received parts of an application message. */
    snapshot_out snapshot_out;
    uint64_t snapshot_retry_ms; /* Earliest time to retry after a failed snapshot transfer. */
};

/* Find or create the peer with node ID `id`. Returns NULL if out of memory or if peers_max is reached. */
peer *raft_peer_get_or_create(host *h, uint64_t id);
/* Return whether the peer's existing connection should be kept in preference to `l`. */
bool raft_peer_prefers_existing(const peer *p, const link_t *l);
void raft_peer_connected(peer *p, link_t *l);
void raft_peer_disconnected(peer *p);
void raft_peer_link_closed(peer *p);
void raft_peer_free(peer *p);
/* Queue a Raft message. It is dropped if the peer is disconnected or its send queue is full. */
void raft_peer_send(peer *p, group *g, const fc_raft_message *m);
/* Queue a frame. Returns false if the peer is disconnected or its send queue is full. */
bool raft_peer_write(peer *p, uint8_t kind, const uint64_t *fields, uint32_t count, fc_slice rest);
size_t raft_peer_queued_bytes(const peer *p);
void raft_peer_flush(peer *p);
void raft_peer_tick(peer *p);

/* --- snapshot_send.c, snapshot_receive.c -------------------------------------------------------------------------- */

#define SNAPSHOT_CHUNK (64u << 10)
#define SNAPSHOT_WINDOW (2u << 20) /* Maximum unacknowledged bytes in a snapshot transfer. */

void raft_snapshot_request(group *g); /* Request a new snapshot from the state machine. */
void raft_snapshot_enqueue(group *g, uint64_t member_id);
/* Continue the current snapshot transfer to the peer, or start the next one. */
void raft_snapshot_send(peer *p);
void raft_snapshot_tick(peer *p);
void raft_snapshot_abort_peer(peer *p);
void raft_snapshot_abort_group(group *g); /* Abort the outgoing snapshot transfers of a closing group. */
bool raft_handle_snapshot_ack(peer *p, fc_slice content);
bool raft_handle_snapshot_done(peer *p, fc_slice content);

bool raft_handle_snapshot_offer(peer *p, fc_slice content);
bool raft_handle_snapshot_chunk(peer *p, fc_slice content);

/* --- disk_health.c ------------------------------------------------------------------------------------------------ */

void raft_health_tick(host *h);
/* Note that a proposal of at least `bytes` is being stored. A very large one, and its snapshot, slow a healthy disk. */
void raft_health_note_proposal(host *h, size_t bytes);
void raft_health_failed(host *h, int error);
/* Return whether full disks leave the group without a quorum of connected voters that have free space. */
bool raft_health_quorum_lacks_space(const group *g);
/* Return whether another member has reported FC_RAFT_DISK_COMPACTING. */
bool raft_health_member_is_compacting(const group *g);
/* Return whether the group has entries that this node cannot store, because even its reserved space is used up. */
bool raft_health_is_out_of_space(const group *g);

/* --- busy_signal.c ------------------------------------------------------------------------------------------------ */

typedef struct busy_signal {
    pthread_t thread;
    clockid_t loop_clock; /* The CPU time of the event loop's thread. */
    pthread_cond_t wake;
    pthread_mutex_t lock; /* Protects the fields below, which only the event loop writes. */
    bool running;
    uint64_t ticked_ms;
    fc_grow recipients;
} busy_signal;

int raft_busy_start(host *h);
void raft_busy_stop(host *h);
void raft_busy_tick(host *h);
/* Tell all groups that the peer is alive, although its Raft messages are delayed. */
void raft_peer_is_busy(peer *p);

/* --- host.c ------------------------------------------------------------------------------------------------------- */

/* All Raft groups of one node, with the WAL and the connections that they share. Except for `busy`, only the event
 * loop's thread changes it. */
struct fc_raft_host {
    fc_raft_host_options o;
    char cluster_id[FC_RAFT_CLUSTER_ID];
    fc_loop *loop;
    journal journal;
    busy_signal busy;
    /* The host owns the items of these maps. Opening a group consumes its image, so no number is in both `images` and
     * `groups`. */
    id_map images, groups, peers;
    /* The groups with pending work, oldest first and each at most once. scheduled_end points to the final NULL link. A
     * group that is scheduled during its own turn waits for the next pass. */
    group *scheduled, **scheduled_end;
    fc_task process_task;
    fc_timer tick;
    struct fc_listener *listeners;
    link_t *links;
    uint32_t unauthenticated; /* The number of `links` that have no peer. */
    fc_grow scratch;          /* Buffer for encoding one Raft message. */
    uint64_t rng;
    bool full;                     /* The disk is full. */
    fc_raft_disk_state owner_disk; /* As the owner has set it. Any state but the first implies `full`. */
    uint64_t failed_at_ms, bulk_until_ms;
    bool is_leaving; /* See fc_raft_host_set_leaving. */
    bool stopped;
    fc_raft_host_stats stats;
};

static inline uint64_t now_of(const host *h) { return fc_loop_now_ms(h->loop); }
static inline uint32_t tick_ms(const host *h) { return h->o.heartbeat_ms / 2 ? h->o.heartbeat_ms / 2 : 1; }
void raft_host_schedule(host *h); /* Process groups and flush peers at the end of this loop iteration. */
