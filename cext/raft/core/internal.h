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

/* The log has three consecutive parts: compacted entries up to snapshot_index, evicted entries up to evicted_index,
 * and entries in memory. Thus snapshot_index <= evicted_index <= raft_log_last_index. Terms never decrease along the
 * log. The log owns both arrays and all payloads. */
typedef struct raft_log {
    /* The entries in memory: slots[head + i] has the index evicted_index + 1 + i, for each i < len. An append may move
     * the slots, but not their payloads. */
    slot *slots;
    uint32_t head, len, cap;
    /* The evicted entries, in log order and without gaps. Only the caller's disk has their payloads. There are no runs
     * if evicted_index equals snapshot_index; otherwise the last run ends at evicted_index. */
    entry_run *runs;
    uint32_t runs_len, runs_cap;
    uint64_t evicted_index;
    /* The last compacted entry. Its term is kept for the consistency check of the entry that follows it. */
    uint64_t snapshot_index, snapshot_term;
    uint64_t compacted_bytes; /* Like slot.end, for snapshot_index. Only differences between such sums have meaning. */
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

/* How the leader sends entries to one follower. Each follower starts a term in PROBE. The transitions are:
 *
 *   any state -> REPLICATE   The follower accepts entries up to the leader's snapshot index or beyond.
 *   any state -> SNAPSHOT    The entry at next_index has been compacted.
 *   any state -> PROBE       The follower reports a new power loss.
 *   REPLICATE -> PROBE       The follower rejects entries, or its connection is lost.
 *   SNAPSHOT  -> PROBE       The caller reports the end of the transfer, successful or not.
 */
typedef enum progress_state {
    PROGRESS_PROBE,     /* Send one AppendEntries at a time until match_index is found. */
    PROGRESS_REPLICATE, /* Pipeline AppendEntries without waiting for responses. */
    PROGRESS_SNAPSHOT,  /* Wait for a snapshot transfer to finish. */
} progress_state;

/* What a leader knows about one member. A new leader starts afresh, so nothing here outlives a term. A candidate uses
 * only `id` and `vote`. The local member has an item too, but quorums take its values from fc_raft instead. */
typedef struct progress {
    uint64_t id;
    /* The follower's log is known to equal the leader's up to this index, though perhaps only in its page cache. It
     * never decreases, except that a power loss resets it to 0. */
    uint64_t match_index;
    /* The first entry of the next AppendEntries. Invariant: match_index < next_index. In REPLICATE, the entries between
     * the two are in flight. In PROBE, it is a guess, which sending does not advance. */
    uint64_t next_index;
    /* Highest matching index that the follower has synced to disk. Invariant: durable_index <= match_index. */
    uint64_t durable_index;
    /* Number of power losses that the follower has reported. An AppendEntries response with a lower count is ignored,
     * because it may acknowledge entries that no longer exist. */
    uint64_t loss_count;
    /* Index that the follower must reach to recover from a power loss. It never decreases, and heartbeats tell the
     * follower that it has not recovered while match_index is lower. */
    uint64_t recovery_index;
    /* The commit index in the latest AppendEntries or heartbeat. A heartbeat has no consistency check, so it announces
     * at most match_index, and this value can decrease. */
    uint64_t sent_commit;
    /* Latest heartbeat round that the follower acknowledged. It never decreases. The follower was still in the leader's
     * term after that round began. */
    uint64_t round;
    uint64_t last_contact; /* Time of the follower's last message, on the fc_raft.time clock. */
    /* Time of the last fc_raft_peer_busy for the follower. It keeps the leader from stepping down, but it neither
     * confirms a read nor extends the lease. */
    uint64_t last_busy;
    /* The follower grants no votes until this time, on the leader's now_ms clock, except in a leadership transfer. It
     * never decreases. */
    uint64_t lease_until;
    /* Lag is measured in time, because entries differ in size (thesis 4.2.1). `awaited_index` was the commit index at
     * the time `awaited_since`. Once the follower has it, that time becomes `current_as_of`, and the next wait begins.
     * `has_caught_up` is false until the first wait has ended. */
    uint64_t awaited_index, awaited_since, current_as_of;
    bool has_caught_up;
    /* The follower's latest response said that it keeps up with applying. A lost connection clears the flag, because
     * the follower may be restarting. */
    bool has_applied;
    bool is_leaving; /* The follower's latest response had FC_RAFT_LEAVING. */
    uint32_t vote;   /* Vote in the current election: 0 pending, 1 granted, 2 rejected. */
    uint8_t state;   /* A progress_state. */
    /* A probe is unanswered, so no further one is sent. A heartbeat response also clears this flag, so that a lost
     * probe is repeated. It is always false in REPLICATE. */
    bool paused;
    /* The follower answered a heartbeat while entries were in flight. Send an empty AppendEntries to detect lost
     * messages. It has an effect only in REPLICATE. */
    bool needs_probe;
    /* InstallSnapshot has been queued for this follower. Between calls, it is true exactly in SNAPSHOT. */
    bool snapshot_requested;
} progress;

typedef struct queued_message {
    fc_raft_message message;
    /* Hold the message until the state change with this sequence number is durable or, if message.unsynced is set,
     * written. */
    uint64_t after;
} queued_message;

/* A write that fc_raft_to_save has handed to the caller, and that is not durable yet. */
typedef struct pending_save {
    uint64_t number; /* The sequence number of the last change that it covers. */
    uint64_t last; /* The last log index that it covers. A truncation lowers it, so that it vouches for no new entry. */
    bool must_sync, written;
} pending_save;

/* One member of one group. The caller owns it and serializes all calls. The core does no I/O, reads no clock and has no
 * callbacks, so the invariants below hold between any two calls, once the log has been loaded. */
struct fc_raft {
    fc_raft_options o;
    uint64_t current_term; /* It never decreases. A PreVote round does not change it. */
    uint64_t voted_for;    /* The vote in current_term, or 0. Once set, it changes only with the term. */
    uint64_t leader;       /* The leader of current_term, or 0 if none is known or this member is campaigning. */
    /* Invariant: log.snapshot_index <= commit_index <= the last log index. It may exceed durable_index, because a
     * quorum need not include this member. It decreases only when the leader resets the log after a power loss. */
    uint64_t commit_index;
    /* A follower becomes a pre-candidate, then a candidate, then the leader. A leadership transfer skips the
     * pre-candidate, and a candidate that times out returns to it. Any role can fall back to follower, and a leader can
     * do nothing else. */
    fc_raft_role role;
    raft_log log;
    /* Configurations in log order. There is always at least one: the first is the one at log.snapshot_index, and the
     * last is the active one. */
    config_entry *configs;
    uint32_t configs_len, configs_cap;

    uint64_t now_ms; /* Latest time supplied by the caller. */
    /* Clock for timeouts, in milliseconds. Each step is capped at heartbeat_ms, so that a process that was paused reads
     * its pending messages before any timeout fires. */
    uint64_t time;
    uint64_t election_at,
        heartbeat_at;      /* Deadlines on that clock. A leader uses only the second, others only the first. */
    uint64_t last_contact; /* Time of the last message from a leader, or of startup. */
    uint32_t promise_ms;   /* How long votes are withheld after last_contact, to protect the leader's lease. */
    bool leader_in_doubt;  /* Since last_contact, the leader has disconnected or campaigned, so it may have resigned. */
    uint32_t handicaps;    /* See fc_raft_set_handicaps. */
    uint64_t rng;

    /* Persistence. Each change to the persistent state gets a sequence number. A change is first issued by
     * fc_raft_to_save, then written to the page cache, then durable, and changes pass each stage in order:
     *
     *   durable_seq <= written_seq <= issued_seq <= change_seq
     *   log.snapshot_index <= durable_index <= written_index < unsaved_from <= the last log index + 1
     *
     * Sequence numbers never decrease, but a truncation lowers the indexes. Messages therefore wait for sequence
     * numbers. */
    uint64_t change_seq;    /* Sequence number of the latest change. */
    uint64_t term_seq;      /* Sequence number of the latest change to current_term, voted_for or promise_ms. */
    uint64_t must_sync_seq; /* Sequence number of the latest change that requires an fsync. */
    uint64_t issued_seq, written_seq, durable_seq;
    uint64_t unsaved_from;                 /* First log index not yet returned by fc_raft_to_save. */
    uint64_t durable_index, written_index; /* Last log index synced to disk, and written to the page cache. */
    pending_save saves[FC_RAFT_SAVES];     /* In the order of their numbers. While it is full, no change is issued. */
    uint32_t saves_len;

    /* Power-loss recovery (power_loss.c). */
    uint64_t boot_id, loss_count;
    /* Sequence number of the change that saves boot_id. Entries may be acknowledged before fsync only once that change
     * is durable. */
    uint64_t boot_id_seq;
    uint64_t last_unsynced_at;
    /* This member may have lost entries that it acknowledged. Until that ends, it neither votes nor campaigns. */
    bool recovering;
    /* Whether the current leader's log is known to contain all of this follower's committed entries. Standard Raft
     * guarantees that, but here a power loss can erase entries that were committed before their fsync. */
    bool leader_verified;

    /* Volatile state on leaders. */
    /* On a leader or candidate, peers[i] belongs to member i of the active configuration, which quorum calculations
     * rely on. On a follower, the array is stale. A membership change moves the items. */
    progress peers[FC_RAFT_MEMBERS];
    uint32_t peers_len;
    /* The index of this leader's no-op. Until it commits, commit_index may lag behind that of an earlier leader, so
     * reads wait for it, and there is no lease and no membership change. */
    uint64_t term_start_index;
    /* The latest round of heartbeats (see ROUND_SHIFT). It never decreases. A read waits until a quorum has
     * acknowledged a round that began after the read did, so all reads between two rounds share the second. */
    uint64_t round;
    bool read_pending; /* A read waits for a round that has not begun. The next fc_raft_flush begins it. */
    /* The member that is to take over, or 0, and when the attempt is abandoned. Only a leader has a target, and it
     * refuses proposals and membership changes meanwhile. */
    uint64_t transfer_target, transfer_deadline;
    bool timeout_now_sent; /* TimeoutNow has been sent to transfer_target. */
    bool lease_revoked;    /* A TimeoutNow was sent in this term, so lease reads are unsafe. */

    /* The outgoing messages. During a pass of fc_raft_outgoing, those before out_kept still wait for the disk, and
     * those from out_next have not been examined. Both are 0 between passes. A message that waits does not delay later
     * ones. Messages refer to entries by index, and own no memory. */
    queued_message *out;
    uint32_t out_len, out_cap, out_next, out_kept;
    fc_raft_message current_out; /* The result of fc_raft_outgoing: a copy, because `out` may move. */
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
/* Measure how far each follower lags. The leader calls this on every tick. */
void raft_track_lag(fc_raft *r);
uint64_t raft_lag_ms(const fc_raft *r, const progress *p); /* See fc_raft_peer.lag_ms. */
bool raft_is_ready(const fc_raft *r, const progress *p);   /* See fc_raft_peer.is_ready. */
