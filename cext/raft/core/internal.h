/* Internal state and functions of the Raft core. Names follow Figure 2 of the Raft paper; see ../README.md. */
#pragma once

#include "fc/raft/raft.h"

/* --- log.c -------------------------------------------------------------------------------------------------------- */

typedef struct slot {
    fc_raft_entry entry; /* The log owns the payload. */
    uint64_t end;        /* Cumulative size in bytes of all entries up to and including this one. */
} slot;

/* Consecutive evicted entries of one term, which are sent in one message. */
typedef struct entry_run {
    uint64_t last, term;
    uint64_t end; /* Like slot.end, for the last entry. */
} entry_run;

typedef struct raft_log {
    slot *slots; /* The entries after evicted_index. */
    uint32_t head, len, cap;
    entry_run *runs; /* The entries after snapshot_index, up to evicted_index. */
    uint32_t runs_len, runs_cap;
    uint64_t evicted_index;
    uint64_t snapshot_index, snapshot_term;
    uint64_t compacted_bytes;
} raft_log;

static inline uint64_t raft_log_last_index(const raft_log *l) { return l->evicted_index + l->len; }
/* Return the term of the entry at `index`, or 0 if the index is out of range. */
uint64_t raft_log_term(const raft_log *l, uint64_t index);
const fc_raft_entry *raft_log_at(const raft_log *l, uint64_t index);
/* Return the size of the entries after `after`. Evicted entries count only as whole runs. */
uint64_t raft_log_bytes(const raft_log *l, uint64_t after, uint64_t upto);
/* Return the last index of a batch of at most `bytes` that follows `after`. A larger entry is a batch by itself. */
uint64_t raft_log_batch_end(const raft_log *l, uint64_t after, uint64_t bytes);
/* Append a copy of `entry`. Returns 0 or FC_RAFT_ENOMEM. */
int raft_log_append(raft_log *l, const fc_raft_entry *entry);
/* Append `count` evicted entries of `bytes` in total. Returns false if out of memory. REQUIRES: none is in memory. */
bool raft_log_append_evicted(raft_log *l, uint64_t count, uint64_t term, uint64_t bytes);
/* Evict the oldest entry in memory. Returns false if out of memory. */
bool raft_log_evict(raft_log *l, bool starts_run);
void raft_log_truncate(raft_log *l, uint64_t first); /* Delete the entries from `first` onwards. */
void raft_log_compact(raft_log *l, uint64_t index);
/* Delete all entries, and continue after `snapshot_index`. */
void raft_log_reset(raft_log *l, uint64_t snapshot_index, uint64_t term);
void raft_log_free(raft_log *l);

/* --- configuration.c ---------------------------------------------------------------------------------------------- */

/* Return the highest value that a quorum has reached, where value[i] belongs to members->all[i]. During joint
 * consensus, a quorum needs majorities of both C_old and C_new. */
uint64_t raft_quorum_value(const fc_raft_members *members, const uint64_t *value);
static inline bool is_joint(const fc_raft_members *m)
{
    for (uint32_t i = 0; i < m->len; i++)
        if (m->all[i].role & FC_RAFT_OLD_VOTER)
            return true;
    return false;
}
int raft_find_member(const fc_raft_members *m, uint64_t id); /* Return the member's array index, or -1. */
bool raft_is_voter(const fc_raft_members *m, uint64_t id);

/* A configuration and its log index. The latest one is active even if uncommitted, and log truncation can revert it. */
typedef struct config_entry {
    uint64_t index;
    fc_raft_members members;
} config_entry;

/* --- member state ------------------------------------------------------------------------------------------------- */

typedef enum progress_state {
    PROGRESS_PROBE,     /* Send one AppendEntries at a time until match_index is found. */
    PROGRESS_REPLICATE, /* Pipeline AppendEntries without waiting for responses. */
    PROGRESS_SNAPSHOT,  /* Wait for a snapshot transfer to finish. */
} progress_state;

typedef struct progress {
    uint64_t id, match_index, next_index;
    uint64_t durable_index;  /* Highest matching index that the follower has synced to disk. */
    uint64_t loss_count;     /* Number of power losses that the follower has reported. */
    uint64_t recovery_index; /* Index that the follower must reach to recover from a power loss. */
    uint64_t sent_commit;
    uint64_t round;        /* Latest heartbeat round that the follower acknowledged. */
    uint64_t last_contact; /* Time of the follower's last message, on the fc_raft.time clock. */
    uint64_t last_busy;    /* Time of the last fc_raft_peer_busy for the follower. */
    uint64_t lease_until;  /* The follower grants no votes until this time, on the leader's now_ms clock. */
    uint32_t vote;         /* Vote in the current election: 0 pending, 1 granted, 2 rejected. */
    uint8_t state;
    bool paused;             /* Send no more AppendEntries until the follower responds. */
    bool needs_probe;        /* Send an empty AppendEntries to detect lost messages. */
    bool snapshot_requested; /* InstallSnapshot has been queued for this follower. */
} progress;

typedef struct queued_message {
    fc_raft_message message;
    /* Hold the message until the state change with this sequence number is durable or, if message.unsynced is set,
     * written. */
    uint64_t after;
} queued_message;

typedef struct pending_save {
    uint64_t number, last;
    bool must_sync, written;
} pending_save;

struct fc_raft {
    fc_raft_options o;
    uint64_t current_term, voted_for, leader, commit_index;
    fc_raft_role role;
    raft_log log;
    config_entry *configs; /* Configurations in log order; the first is the one at log.snapshot_index. */
    uint32_t configs_len, configs_cap;

    uint64_t now_ms; /* Latest time supplied by the caller. */
    /* Clock for timeouts, in milliseconds. Each step is capped at heartbeat_ms, so that a process that was paused reads
     * its pending messages before any timeout fires. */
    uint64_t time;
    uint64_t election_at, heartbeat_at;
    uint64_t last_contact; /* Time of the last message from a leader, or of startup. */
    uint32_t promise_ms;   /* How long votes are withheld after last_contact, to protect the leader's lease. */
    bool leader_in_doubt;  /* Since last_contact, the leader has disconnected or campaigned, so it may have resigned. */
    uint64_t rng;

    /* Persistence. Each change to the persistent state gets a sequence number. */
    uint64_t change_seq;    /* Sequence number of the latest change. */
    uint64_t term_seq;      /* Sequence number of the latest change to current_term, voted_for or promise_ms. */
    uint64_t must_sync_seq; /* Sequence number of the latest change that requires an fsync. */
    uint64_t issued_seq, written_seq, durable_seq;
    uint64_t unsaved_from;                 /* First log index not yet returned by fc_raft_to_save. */
    uint64_t durable_index, written_index; /* Last log index synced to disk, and written to the page cache. */
    pending_save saves[FC_RAFT_SAVES];
    uint32_t saves_len;

    /* Power-loss recovery (power_loss.c). */
    uint64_t boot_id, loss_count;
    /* Sequence number of the change that saves boot_id. Entries may be acknowledged before fsync only once that change
     * is durable. */
    uint64_t boot_id_seq;
    uint64_t last_unsynced_at;
    bool recovering;
    /* Whether the current leader's log is known to contain all of this follower's committed entries. Standard Raft
     * guarantees that, but here a power loss can erase entries that were committed before their fsync. */
    bool leader_verified;

    /* Volatile state on leaders. */
    progress peers[FC_RAFT_MEMBERS];
    uint32_t peers_len;
    uint64_t term_start_index;
    uint64_t round;
    bool read_pending;
    uint64_t transfer_target, transfer_deadline;
    bool timeout_now_sent; /* TimeoutNow has been sent to transfer_target. */
    bool lease_revoked;    /* A TimeoutNow was sent in this term, so lease reads are unsafe. */

    queued_message *out;
    uint32_t out_len, out_cap, out_next, out_kept;
    fc_raft_message current_out;
};

/* --- power_loss.c ------------------------------------------------------------------------------------------------- */
void raft_detect_power_loss(fc_raft *r, const fc_raft_state *state);
/* Record the boot ID before an unsynced entry is appended, so that a restart can detect a power loss. */
void raft_mark_unsynced(fc_raft *r);
bool raft_can_ack_unsynced(const fc_raft *r);
void raft_tick_recovery(fc_raft *r);
/* Return whether the leader sent `m` after learning that this member lost power, and with it possibly unsynced log
 * entries. Only the most recent power loss counts. */
bool raft_leader_knows_losses(const fc_raft *r, const fc_raft_message *m);
/* End power-loss recovery if the leader's message confirms that the log has been restored. */
void raft_check_recovered(fc_raft *r, const fc_raft_message *m);
void raft_handle_reset_log(fc_raft *r, const fc_raft_message *m);
/* Reset a follower's progress if it reports a new power loss. Returns false if `m` predates a known power loss. */
bool raft_check_loss_count(fc_raft *r, progress *p, const fc_raft_message *m);
bool raft_is_recovered(const progress *p);
/* Handle a follower that rejected AppendEntries because it has already committed entries after prev_log_index. m->hint
 * is its commit index. The leader must check that it has those entries, which a power loss may have erased. */
void raft_handle_commit_ahead(fc_raft *r, progress *p, const fc_raft_message *m);

/* --- raft.c ------------------------------------------------------------------------------------------------------- */
/* Record a change to the persistent state that requires an fsync, and return its sequence number. */
uint64_t raft_mark_dirty(fc_raft *r);
/* Request an fsync of all changes so far, and return the sequence number to wait for. */
uint64_t raft_request_sync(fc_raft *r);
/* Discard the log and restart it after a snapshot at `index`. */
void raft_reset_to_snapshot(fc_raft *r, uint64_t index, uint64_t term, const fc_raft_members *members);
void raft_become_follower(fc_raft *r, uint64_t term, uint64_t leader);
void raft_mark_term_dirty(fc_raft *r);
const fc_raft_members *raft_current_config(const fc_raft *r);
int raft_append_entry(fc_raft *r, const fc_raft_entry *entry);
void raft_truncate_from(fc_raft *r, uint64_t first);
/* Queue a message, to be sent once the change with sequence number `after` is durable (immediately if 0). */
int raft_send(fc_raft *r, fc_raft_message message, uint64_t after);
progress *raft_find_progress(fc_raft *r, uint64_t id);

/* --- election.c --------------------------------------------------------------------------------------------------- */
void raft_campaign(fc_raft *r, bool is_transfer);
void raft_reset_election_timer(fc_raft *r);
void raft_handle_request_vote(fc_raft *r, const fc_raft_message *m);
void raft_handle_vote_response(fc_raft *r, const fc_raft_message *m);
/* Return how long this member withholds its vote after the last message from a leader, in milliseconds. */
uint32_t raft_vote_delay(const fc_raft *r);
/* Return how long this member waits for a leader before it may campaign. */
uint32_t raft_election_timeout(const fc_raft *r);
/* Promise not to vote for `ms` milliseconds after each message from the leader, which protects the leader's lease.
 * Heartbeat responses are held back until the promise is durable. */
void raft_adopt_promise(fc_raft *r, uint64_t ms);
bool raft_has_recent_leader(const fc_raft *r);
bool raft_can_campaign(const fc_raft *r);

/* --- replication.c ------------------------------------------------------------------------------------------------ */
void raft_become_leader(fc_raft *r);
/* Append an entry of the current term to the leader's log. Returns 0 or FC_RAFT_ENOMEM. */
int raft_leader_append(fc_raft *r, fc_raft_kind kind, const char *p, size_t n);
void raft_rebuild_progress(fc_raft *r);
void raft_advance_commit_index(fc_raft *r);
int raft_handle_append_entries(fc_raft *r, const fc_raft_message *m);
void raft_handle_append_entries_response(fc_raft *r, const fc_raft_message *m);
void raft_handle_heartbeat(fc_raft *r, const fc_raft_message *m);
void raft_handle_heartbeat_response(fc_raft *r, const fc_raft_message *m);
void raft_broadcast_heartbeat(fc_raft *r);
/* Return the highest `value` that a quorum has reached, using `own` for the local member. */
uint64_t raft_quorum_progress(const fc_raft *r, uint64_t (*value)(const progress *p), uint64_t own);

/* --- read_index.c ------------------------------------------------------------------------------------------------- */
/* Each round of heartbeats has a number. Its low 16 bits are a counter, and the higher bits are the time at which the
 * round started, in milliseconds. */
#define ROUND_SHIFT 16

/* Extend the leader lease by the duration granted in a follower's heartbeat response. */
void raft_extend_lease(progress *p, const fc_raft_message *m);

/* --- leadership_transfer.c ---------------------------------------------------------------------------------------- */
/* Send TimeoutNow once the transfer target has caught up. Also starts a transfer if the leader has been removed. */
void raft_advance_transfer(fc_raft *r);
