/* Replicated mode, in which every node serves clients as if it were the leader.
 *
 * A node always executes its own clients' commands, on its own replica, so connection state never leaves it. A follower
 * asks the leader for only three things:
 *
 *     writes    It forwards each batch's log entry, recognises the entry by its random seed when it is committed, and
 *               then executes the batch and replies.
 *     reads     It obtains the leader's commit index (ReadIndex), and executes the batch once it has applied it.
 *     scripts   It obtains the log lock: the leader commits all earlier entries, and appends no others until the
 *               follower has run its scripts and forwarded their writes (scripting/effects.c).
 *
 * A follower's messages belong to a session, which ends with the term at the latest. The leader accepts a session's
 * entries only in sequence, so retransmission can neither duplicate nor reorder them. A new session starts with a
 * ReadIndex that covers the leader's whole log. Once the follower has applied that index, the entries that it has not
 * seen can never commit, so it submits them again.
 *
 * forward.c has the follower's side and failover, and forward_leader.c the leader's side. */
#ifndef FC_KV_CLUSTER_FORWARD_H
#define FC_KV_CLUSTER_FORWARD_H

#include "kv/server/log.h"

#define POSITION_UNKNOWN UINT64_MAX /* batch.position until the leader's response or the log reveals it. */

typedef enum forward_type {
    /* Requests to the leader. */
    FORWARD_ENTRY, /* sequence, lock, flags, and the batch's settings_version as index; the payload is a log entry. */
    FORWARD_POLL,  /* The last sequence sent, the lock wanted, a ReadIndex round, and whether an entry is overdue. */
    /* Responses. */
    FORWARD_READ_INDEX, /* round, index; the payload has the match index (8 bytes) of each of the leader's followers. */
    FORWARD_RESEND,     /* The entries after `sequence` were lost. */
    FORWARD_REFUSED,    /* The log refused entry `sequence`; `flags` is the error number. */
    FORWARD_LOCKED,     /* `lock` is granted, at log index `index` and time `time_ms`. */
    FORWARD_EXPIRED,    /* `lock` has expired, so its entry and all later ones of the session are ignored. */
    FORWARD_OUTDATED,   /* The session's further entries are ignored, because a user has changed since. */
    /* Messages between any nodes. */
    FORWARD_SCRIPT, /* `flags` is the sender's script_state. */
    FORWARD_KILL,   /* SCRIPT KILL. */
} forward_type;

/* A PEER_FORWARD message: these fields as varints, then the payload. Fields that a type does not use are 0. */
typedef struct forward_message {
    uint64_t type, term, session, sequence, lock, round, index, time_ms, flags;
    fc_slice payload;
} forward_message;

typedef enum script_state { SCRIPT_IDLE, SCRIPT_RUNNING, SCRIPT_BUSY } script_state;

/* This node's session with the leader. */
typedef struct forwarder {
    uint64_t term, session;
    uint64_t sequence, round, locks; /* The numbers of entries, ReadIndex rounds and locks requested in the session. */
    bool synced;                     /* The outcome of all entries of earlier sessions is known. */
    uint64_t sync_index;             /* The index at which `synced` becomes true, or POSITION_UNKNOWN. */
    uint64_t lock;                   /* The number of the log lock that is requested or held, or 0. */
    uint64_t lock_index;             /* The lock is held once this index is applied; POSITION_UNKNOWN until granted. */
    uint64_t lock_time_ms;           /* The leader's clock when it granted the lock. */
    uint64_t progress_ms;            /* Loop time at which no request was waiting, or one completed. */
    uint64_t available_ms;           /* Loop time at which the node was last able to serve requests. */
    bool cut_off;                    /* Requests are no longer held, because no leader was found in time. */
    bool has_served;                 /* Some session has been synced. */
    bool announced_script;           /* Other nodes believe that this node is running a script. */
    uint64_t script_seen_ms;         /* Loop time at which `script_node` last reported its script. */
    uint64_t script_node;
    uint64_t match_indexes[FC_RAFT_MEMBERS]; /* Of the leader's followers, for WAIT. */
    uint32_t match_count;
    uint64_t lock_expires_ms; /* On the leader: when the lock that a follower holds expires; 0 if none is held. */
} forwarder;

/* The leader's record of a follower's session. */
typedef struct follower_session {
    uint64_t id;
    uint64_t start_index;    /* No entry of an earlier session has a higher log index. */
    uint64_t sequence, lock; /* The last entry and the last lock request that were accepted. */
    uint32_t late_entries;   /* Consecutive entries that arrived after their lock had expired. */
} follower_session;

/* --- forward.c ---------------------------------------------------------------------------------------------------- */

void kvs_forward_send(server *s, uint64_t to, const forward_message *m);
void kvs_forward_receive(server *s, uint64_t from, fc_slice text);
/* Returns whether a load balancer should use this node: it can serve requests, or is waiting for a normal election. */
bool kvs_forward_is_ready(const shard *sh);
/* Forwards a batch's entry, or starts a ReadIndex round if it has none. Returns 0, or -EAGAIN if it must wait. */
int kvs_forward_submit(shard *sh, batch *b);
/* Requests the log lock, and returns whether this node holds it. */
bool kvs_forward_acquire_lock(shard *sh);
/* Requests the followers' match indexes, unless this node is the leader. */
void kvs_forward_refresh_matches(shard *sh);
/* If a committed entry belongs to one of this node's batches, sets that batch's position and returns true. */
bool kvs_forward_claim(shard *sh, const fc_raft_committed_entry *e);
/* Executes the batches that the applied entries have made ready. */
void kvs_forward_advance(shard *sh);
void kvs_forward_on_leader_changed(shard *sh, bool was_leader);
/* Submits the unfinished batches again. REQUIRES: all entries of earlier sessions that will ever commit are applied. */
void kvs_forward_resume(shard *sh);
/* Handles the installation of a snapshot, which skips log entries that this node's clients may be waiting for. */
void kvs_forward_on_snapshot(shard *sh);
/* Tells the other nodes whether this node is running a script. */
void kvs_forward_announce_script(shard *sh);
/* Asks the node that is running a script to kill it. REQUIRES: server.remote_script is not SCRIPT_IDLE. */
void kvs_forward_kill_script(server *s);
/* Retransmits, and enforces the time limits. Called periodically. */
void kvs_forward_tick(server *s);
/* Closes the connections that wait for messages or, if `blocked`, for keys. They would not notice that they miss any.
 */
void kvs_forward_close_listeners(server *s, bool blocked);
/* Returns whether a request that failed may get an error reply; `reason` is that of kvs_batch_reject. If not, its
 * connection must be closed, from which clients recover by reconnecting. */
bool kvs_forward_may_reject(const server *s, const item *it, const char *reason);
/* Returns the error for a request that this node cannot serve. The current client is closed after it, so that it
 * reconnects to another node. */
const char *kvs_forward_refuse_client(server *s);

/* --- forward_leader.c --------------------------------------------------------------------------------------------- */

void kvs_forward_serve(shard *sh, uint64_t from, const forward_message *m);
/* Grants the lock request at the head of the queue. REQUIRES: all earlier entries are applied. */
void kvs_forward_grant_lock(shard *sh);
/* Extends the lock if node `from` holds it. */
void kvs_forward_renew_lock(shard *sh, uint64_t from);
/* Revokes the lock if its holder has disconnected or has not used it in time. */
void kvs_forward_expire_lock(shard *sh);
/* Tells a follower that the log refused its entry `b` with the negative error code `error`. */
void kvs_forward_refuse(shard *sh, const batch *b, int error);

#endif
