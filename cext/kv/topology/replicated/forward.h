/* Replicated mode, in which every node serves clients as if it were the leader.
 *
 * A node always executes its own clients' commands, on its own replica, so connection state never leaves it. A follower
 * asks the leader for only three things:
 *
 *     writes    It forwards each batch's log entry, recognises the entry by its random seed when it is committed, and
 *               then executes the batch and replies.
 *     reads     It obtains the leader's commit index (ReadIndex), and executes the batch once it has applied it.
 *     scripts   It forwards the whole batch. The leader runs it (features/scripting/effects.c) and returns the
 *               results, from which the follower builds the batch that it would have produced itself
 *               (forward_scripts.c).
 *
 * A follower's messages belong to a session, which ends with the term at the latest. The leader accepts a session's
 * entries only in sequence, so retransmission can neither duplicate nor reorder them. A new session starts with a
 * ReadIndex that covers the leader's whole log. Once the follower has applied that index, the entries that it has not
 * seen can never commit, so it submits them again.
 *
 * The exception is a batch that may have stopped the leader (batch.is_suspect). The leader tells the follower before it
 * runs a batch's scripts, and again if they have ended harmlessly. In between, they are never submitted again.
 *
 * forward.c has the follower's side and failover, and forward_leader.c the leader's side. */
#pragma once

#include "kv/topology/cluster/replica.h"

#define POSITION_UNKNOWN UINT64_MAX /* batch.position until the leader's response or the log reveals it. */

typedef enum forward_type {
    /* Requests to the leader. */
    FORWARD_ENTRY,   /* sequence, flags, and the batch's settings_version as index; the payload is a log entry. */
    FORWARD_SCRIPTS, /* The same and a seed; the payload is a batch with scripts. */
    FORWARD_POLL,    /* The last sequence sent, a ReadIndex round, and whether an entry is overdue. */
    FORWARD_KILL,    /* SCRIPT KILL. */
    /* Responses. */
    FORWARD_READ_INDEX, /* round, index; the payload has the match index (8 bytes) of each of the leader's followers. */
    FORWARD_RESEND,     /* The entries after `sequence` were lost. */
    FORWARD_REFUSED,    /* The log refused entry `sequence`; `flags` is the error number, or EAGAIN if unknown. */
    FORWARD_RESULTS,    /* The scripts of `sequence` ran at log index `index`, and wrote nothing. */
    FORWARD_OUTDATED,   /* The session's further entries are ignored, because a user has changed since. */
    FORWARD_SCRIPT_STATE, /* To all followers. `flags` is the leader's script_state. */
    FORWARD_TRIAL,        /* `flags` is batch.is_suspect for the scripts with this `seed`. It outlives the session. */
} forward_type;

/* A PEER_FORWARD message: these fields as varints, then the payload. Fields that a type does not use are 0. */
typedef struct forward_message {
    uint64_t type, term, session, sequence, round, index, seed, flags;
    fc_slice payload;
} forward_message;

#define MATCH_INDEX_BYTES 8u    /* Size of one match index in FORWARD_READ_INDEX. */
#define RESULTS_OFFSET_BYTES 4u /* An entry with the results of scripts ends with the offset at which they start. */

#define FORWARD_DISK_FULL (1u << 8) /* In addition to the PROPOSE_* flags: batch.disk_full. */

/* This node's session with the leader. */
typedef struct forwarder {
    uint64_t term, session;
    uint64_t sequence, round;                /* The numbers of entries and ReadIndex rounds requested in the session. */
    uint64_t sync_index;                     /* The index at which shard.is_synced becomes true, or POSITION_UNKNOWN. */
    bool has_served;                         /* Some session has been synced. */
    bool announced_script;                   /* Other nodes believe that this node is running a script. */
    uint64_t script_seen_ms;                 /* Loop time at which the leader last reported its script. */
    uint64_t match_indexes[FC_RAFT_MEMBERS]; /* Of the leader's followers, for WAIT. */
    uint32_t match_count;
} forwarder;

extern feature kvs_forwarder_feature;

static inline forwarder *forwarder_of(const shard *sh) { return shard_state(sh, &kvs_forwarder_feature); }
/* Returns the shard that has all keys, or NULL if this node has no replica of it yet. */
static inline shard *data_shard(const server *s) { return s->shards[FC_KV_REPLICATED_GROUP]; }

/* --- forward.c ---------------------------------------------------------------------------------------------------- */

void kvs_forward_send(server *s, uint64_t to, const forward_message *m);
void kvs_forward_receive(server *s, uint64_t from, fc_slice encoded);
/* Returns whether a load balancer should use this node: it can serve requests, or is waiting for a normal election. */
bool kvs_forward_is_ready(const shard *sh);
/* Forwards a batch's entry, or starts a ReadIndex round if it has none. Returns 0, or -EAGAIN if it must wait. */
int kvs_forward_submit(shard *sh, batch *b);
/* Asks the leader to run the scripts of the oldest waiting batch. Does nothing if there is no leader. */
void kvs_forward_scripts(shard *sh);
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
/* Asks the leader to kill its script. REQUIRES: server.remote_script is not SCRIPT_IDLE. */
void kvs_forward_kill_script(server *s);
/* Retransmits, and enforces the time limits. Called periodically. */
void kvs_forward_tick(server *s);
/* Closes the connections that wait for messages or, if `also_blocked`, for keys, because they cannot notice a loss. */
void kvs_forward_close_listeners(server *s, bool also_blocked);

/* --- forward_leader.c --------------------------------------------------------------------------------------------- */

void kvs_forward_serve(shard *sh, uint64_t from, const forward_message *m);
/* Passes the results of a follower's scripts to it. If `output` has a log entry, they are added to that, so that they
 * survive this leader, and the result is true. */
bool kvs_forward_return_results(shard *sh, batch *output);
/* Tells the follower that has sent `b` whether it is suspect. */
void kvs_forward_report_trial(server *s, const batch *b);
/* Tells a follower that the log refused its entry `b` with the negative error code `error`. */
void kvs_forward_refuse(shard *sh, const batch *b, int error);

/* --- forward_scripts.c -------------------------------------------------------------------------------------------- */

/* The encoders abort if memory is exhausted, and the decoders return false or NULL. */

void kvs_encode_scripts(fc_grow *to, const batch *b);
/* Fills the empty batch `b` from the output of kvs_encode_scripts. */
bool kvs_decode_scripts(server *s, batch *b, fc_slice encoded);
void kvs_encode_results(fc_grow *to, const batch *output);
/* Returns the batch that the leader has made of `source`, and sets *next_item to the first item that has not run.
 * `entry` is that batch's log entry without the results, and may be empty. */
batch *kvs_decode_results(server *s, const batch *source, fc_slice entry, fc_slice results, uint32_t *next_item);
