/* The Raft consensus algorithm as a pure state machine, without sockets, files or clocks. An fc_raft is one member of a
 * group. The caller delivers its messages, persists its state and supplies the time, so the same code runs in the
 * server and in the simulator. cext/raft/README.md maps the Raft paper and thesis to this code.
 *
 * One iteration of the caller's event loop:
 *
 *     fc_raft_tick(r, now)                       at least every heartbeat_ms
 *     fc_raft_step(r, now, &message)             for each received message
 *     fc_raft_propose, fc_raft_read_index ...    for each client request
 *     fc_raft_flush(r)                           batch the requests into messages
 *     while (fc_raft_to_save(r, &save)) ...      write it; after fsync, call fc_raft_saved(r, save.number)
 *     while ((m = fc_raft_outgoing(r))) ...      encode it with fc_raft_message_write and send it
 *     apply the entries up to status.commit_index, in order
 *
 * Votes and acknowledgements are held back until the state that they report is durable. A leader replicates entries in
 * parallel with its own disk write, and counts itself only once that write is durable (thesis 10.2.1).
 *
 * Membership changes use joint consensus (paper section 6). Linearizable reads use ReadIndex (thesis 6.4).
 *
 * Leases: members may have different timeouts, so each heartbeat carries the leader's election_ms. A follower saves
 * that value, then promises in its reply not to vote or campaign for that long, even across a restart. With `lease`,
 * the leader reads without a heartbeat round while a quorum's promises last. This assumes that no clock runs more than
 * 10% faster than the leader's.
 *
 * Unsynced entries (optional, see fc_raft_propose) commit once a quorum has written them to the OS page cache. They
 * survive a crash of all processes, and a power loss on a minority of machines. A member that lost power may have lost
 * entries that it acknowledged, so it restarts as "recovering": it stays out of elections until a leader has restored
 * those entries. If no leader appears within recovery_timeout_ms, it continues with the log that it has, and unsynced
 * entries may be lost. A member that later returns with such lost commits discards its log and receives a snapshot.
 *
 * Invariants
 *  1. Log indexes start at 1. Entries up to snapshot_index are compacted; the caller's snapshot covers them.
 *  2. A response never reports state that no completed save contains, even if later saves fail.
 *  3. Except in a leadership transfer, a member never votes within promise_ms of its start or of a leader's message.
 *  4. Uncommitted entries are bounded by uncommitted_max or one proposal, and queued messages by the size of the log.
 *
 * Not thread-safe. Entries stay in memory until they are compacted, or until the caller evicts them (fc_raft_evict). */
#pragma once

#include "fc/base/parts.h"

#define FC_RAFT_MEMBERS 15u
#define FC_RAFT_SAVES 16u /* Maximum number of batches of Raft state that may be waiting to become durable. */

enum {
    FC_RAFT_ENOMEM = -1,
    FC_RAFT_ENOTLEADER = -2, /* This member is not the leader; see fc_raft_status.leader. */
    FC_RAFT_EFULL = -3,      /* Uncommitted or unwritten entries exceed uncommitted_max. */
    FC_RAFT_EBUSY = -4,      /* A membership change, leadership transfer or new leader's no-op is pending. */
    FC_RAFT_EMEMBERS = -5,   /* The configuration has no voter, has too many members, or lists a member twice. */
    FC_RAFT_EFORMAT = -6,    /* Malformed message or configuration. */
    FC_RAFT_EUNKNOWN = -7,   /* The target of a leadership transfer is invalid, or a snapshot is obsolete. */
};

typedef enum fc_raft_kind {
    FC_RAFT_DATA = 0,
    FC_RAFT_NOOP = 1,          /* First entry of a leader's term (paper section 8). */
    FC_RAFT_MEMBERSHIP = 2,    /* Configuration entry; decode it with fc_raft_members_read. */
    FC_RAFT_DATA_UNSYNCED = 3, /* Application data that may commit before fsync. */
} fc_raft_kind;

typedef struct fc_raft_entry {
    uint64_t term;
    const char *p;
    uint32_t n;
    uint8_t kind;
    uint8_t part; /* FC_PART_* flags, if the entry is one of several that a large proposal was split into. */
} fc_raft_entry;

/* Append an entry to `out`, in the encoding of messages. Returns false if out of memory. */
bool fc_raft_entry_write(fc_grow *out, const fc_raft_entry *e);
/* Decode one entry; e->p points into `p`. Returns a pointer past it, or NULL if it is malformed. */
const char *fc_raft_entry_read(fc_raft_entry *e, const char *p, const char *end);

enum {
    FC_RAFT_VOTER = 1,
    FC_RAFT_OLD_VOTER = 2, /* Voter in C_old during joint consensus. */
    FC_RAFT_LEARNER = 4,   /* Non-voting member that receives the log. */
};

typedef struct fc_raft_member {
    uint64_t id; /* Must be nonzero. */
    uint8_t role;
} fc_raft_member;

typedef struct fc_raft_members {
    uint32_t len;
    fc_raft_member all[FC_RAFT_MEMBERS];
} fc_raft_members;

/* Persistent state of a member, other than its log entries (Raft paper, Figure 2). */
typedef struct fc_raft_state {
    uint64_t current_term, voted_for, commit_index;
    uint64_t snapshot_index, snapshot_term; /* Index and term of the last compacted entry. */
    fc_raft_members members;                /* Configuration as of snapshot_index. */
    /* The machine's boot ID, saved while the log has entries that were acknowledged before fsync. A different ID after
     * a restart means that those entries may be lost. The special value 1 means that all such entries have been synced,
     * and 0 that there never were any. */
    uint64_t boot_id;
    /* Number of power failures in which this member may have lost entries that it had acknowledged. */
    uint64_t loss_count;
    bool recovering;
    /* How long this member must refuse to vote after a message from the leader or after a restart. The value is the
     * election timeout of the most recent leader. If it is 0 (unknown), the member uses its own election timeout. */
    uint32_t promise_ms;
} fc_raft_state;

/* Options of a member. A zero field selects its default. */
typedef struct fc_raft_options {
    uint64_t id;
    uint32_t heartbeat_ms; /* Heartbeat interval. Default: 100. */
    uint32_t election_ms;  /* Election timeout, randomized up to twice this value. Default: 1000. */
    /* Maximum bytes of log entries per message and per save; a larger entry goes alone. Default: 1 MB. */
    uint32_t message_bytes;
    uint32_t part_bytes;      /* Larger proposals are split into entries of this size. Default: 2 MB. */
    uint32_t inflight_max;    /* Maximum unacknowledged entries per follower. Default: 65536. */
    uint64_t inflight_bytes;  /* Maximum unacknowledged bytes per follower. Default: 8 MB. */
    uint64_t uncommitted_max; /* Maximum bytes of uncommitted entries. Default: 64 MB. */
    bool lease;
    /* Let followers learn of a commit from the next entry or heartbeat, instead of from a message of its own. That
     * saves a third of the messages, but a follower may apply the last entry up to heartbeat_ms later. */
    bool lazy_commit;
    /* ID of the current machine boot, used to detect power loss. Pass a value above 1 that differs after each reboot.
     * Alternatively, pass 0 to disable the detection, in which case every entry waits for fsync. */
    uint64_t boot_id;
    /* How long a member that lost power waits for a leader to restore its log. Default: ten times the larger of
     * election_ms and promise_ms. */
    uint32_t recovery_timeout_ms;
    uint64_t seed; /* Random seed for election timeouts. */
} fc_raft_options;

typedef enum fc_raft_message_kind {
    FC_RAFT_PRE_VOTE = 1,
    FC_RAFT_PRE_VOTE_RESPONSE,
    FC_RAFT_REQUEST_VOTE,
    FC_RAFT_REQUEST_VOTE_RESPONSE,
    FC_RAFT_APPEND_ENTRIES,
    FC_RAFT_APPEND_ENTRIES_RESPONSE,
    FC_RAFT_HEARTBEAT,
    FC_RAFT_HEARTBEAT_RESPONSE,
    /* Asks the application to send member `to` a snapshot that includes the log up to at least `index`. */
    FC_RAFT_INSTALL_SNAPSHOT,
    FC_RAFT_TIMEOUT_NOW, /* Makes the target of a leadership transfer start an election (thesis 3.10). */
    /* Tells the recipient to discard its log, because it has committed an entry that the rest of the group lost in a
     * power failure. `index` and `log_term` identify that entry. */
    FC_RAFT_RESET_LOG,
} fc_raft_message_kind;

/* A Raft request or response. All kinds share one layout; the unions name each field's meaning per kind. */
typedef struct fc_raft_message {
    uint64_t to, from, term;
    union {
        /* In an AppendEntries response, the last matching log index on success, or the rejected prev_log_index on
         * failure. Code that handles all message kinds also accesses the union through this field. */
        uint64_t index;
        uint64_t prev_log_index; /* AppendEntries: index of the entry that precedes the new ones. */
        uint64_t last_log_index; /* RequestVote, PreVote and their responses: the candidate's last entry. */
        /* In a heartbeat and its response, how long the follower must refuse to vote for another candidate. The
         * leader's read lease relies on this. */
        uint64_t promise_ms;
    };
    union {
        uint64_t log_term; /* AppendEntries rejection: term of the follower's entry at `hint`. */
        uint64_t prev_log_term, last_log_term;
    };
    union {
        /* In an AppendEntries rejection, the last log index that may match the leader's log. If the follower has
         * already committed past the rejected index, it reports its commit index here instead. */
        uint64_t hint;
        /* In a heartbeat or TimeoutNow, how many power losses the recipient has reported to the leader so far. */
        uint64_t known_loss_count;
        /* In a heartbeat response or a successful AppendEntries response, the sender's fc_raft_handicap flags. Older
         * versions send 0 and ignore the field. */
        uint64_t handicaps;
    };
    union {
        uint64_t leader_commit; /* AppendEntries, heartbeat: index up to which the follower may commit. */
        /* In an AppendEntries response, how many times the sender may have lost acknowledged entries in a power
         * failure. */
        uint64_t loss_count;
    };
    /* Heartbeat sequence number, echoed in responses; 0 if no response is needed. */
    uint64_t round;
    /* The encoded log entries. In an outgoing message, fc_raft_message_write takes them from the log, unless they are
     * evicted (prev_log_index < evicted_index): the caller must then read them from its disk and set this field. */
    fc_slice entries;
    uint32_t count;
    uint8_t kind;
    /* In a response, true means that the request was rejected. Heartbeats reuse the field: true tells the follower that
     * it has not yet recovered all entries that it may have lost in a power failure. */
    bool rejected;
    /* In RequestVote, true if a leadership transfer started the election. Members may then vote even though the old
     * leader's lease has not expired. */
    bool is_transfer;
    bool unsynced; /* AppendEntries response: the entries are written but may not be synced. */
} fc_raft_message;

typedef enum fc_raft_role { FC_RAFT_FOLLOWER, FC_RAFT_PRE_CANDIDATE, FC_RAFT_CANDIDATE, FC_RAFT_LEADER } fc_raft_role;

typedef struct fc_raft_status {
    uint64_t id, term, leader; /* `leader` is 0 if unknown. */
    uint64_t commit_index, last_log_index, snapshot_index;
    /* Last log index synced to the local disk. The application must not persist the effects of later entries. */
    uint64_t durable_index;
    uint64_t written_index; /* Last log index that is known to have reached the page cache. */
    uint64_t evicted_index; /* Only later entries are in memory. At least snapshot_index. */
    fc_raft_role role;
    bool recovering;
} fc_raft_status;

/* A member that has been silent, or lags, for more heartbeat intervals than this would delay a leadership transfer. */
#define FC_RAFT_PROMPT_HEARTBEATS 3u

/* Replication progress of one member, as seen by the leader. */
typedef struct fc_raft_peer {
    uint64_t id, match_index, next_index;
    uint64_t since_contact_ms;
    /* The member has every entry that was committed this long ago. UINT64_MAX if it has not caught up in this term. */
    uint64_t lag_ms;
    bool needs_snapshot;
    /* The member responds, lags by less than an election timeout and has applied its log, so it could lead at once. */
    bool is_ready;
} fc_raft_peer;

typedef struct fc_raft fc_raft;

/* --- lifecycle ---------------------------------------------------------------------------------------------------- */

/* Create a member from its last saved state. To bootstrap a group, pass a zeroed state with the same `members` on every
 * node. To join an existing group, leave `members` empty too. Returns NULL if out of memory. */
fc_raft *fc_raft_new(const fc_raft_options *options, const fc_raft_state *state, uint64_t now_ms);
/* Load one saved log entry. Call it for each entry after state.snapshot_index, in order, right after fc_raft_new.
 * Returns 0 or FC_RAFT_ENOMEM. */
int fc_raft_load(fc_raft *r, const fc_raft_entry *entry);
/* Like fc_raft_load and fc_raft_evict, for a run of `count` entries of one term. first->n is their total size. Only a
 * configuration needs its payload, and must be a run by itself. REQUIRES: no entry is in memory. */
int fc_raft_load_evicted(fc_raft *r, const fc_raft_entry *first, uint64_t count);
void fc_raft_free(fc_raft *r);

/* Advance the election and heartbeat timers to the monotonic time `now_ms`. */
void fc_raft_tick(fc_raft *r, uint64_t now_ms);
/* Process a received message. Returns 0, FC_RAFT_ENOMEM (treat the message as lost), or FC_RAFT_EFORMAT if it conflicts
 * with a committed entry. */
int fc_raft_step(fc_raft *r, uint64_t now_ms, const fc_raft_message *m);
/* Generate the messages for all proposals and reads since the last call. */
void fc_raft_flush(fc_raft *r);
fc_raft_status fc_raft_status_of(const fc_raft *r);

/* --- client requests ---------------------------------------------------------------------------------------------- */

/* Append a copy of `n` bytes to the leader's log. The entry is committed once commit_index reaches it within the same
 * term; a later leader may overwrite it before then. With `unsynced`, it may commit before fsync.
 * More than part_bytes become consecutive entries, of which a later leader may keep only the first ones.
 * Returns the last entry's index, FC_RAFT_ENOTLEADER, FC_RAFT_EBUSY, FC_RAFT_EFULL or FC_RAFT_ENOMEM. */
int64_t fc_raft_propose(fc_raft *r, const char *p, size_t n, bool unsynced);

typedef struct fc_raft_read_request {
    uint64_t term, round, index;
} fc_raft_read_request;

/* Start a ReadIndex request for all reads received so far. Returns 0 or FC_RAFT_ENOTLEADER. */
int fc_raft_read_index(fc_raft *r, fc_raft_read_request *request);
/* Poll a ReadIndex request. Returns 1 if the read is linearizable once request->index has been applied, 0 if it is
 * still pending, or FC_RAFT_ENOTLEADER if leadership was lost and the client must retry on the new leader. */
int fc_raft_read_ready(const fc_raft *r, const fc_raft_read_request *request);
/* Return whether this member holds the leader lease, and so may serve reads at commit_index without ReadIndex. */
bool fc_raft_has_lease(const fc_raft *r, uint64_t now_ms);

/* --- membership --------------------------------------------------------------------------------------------------- */

/* Start a change to the given voters and learners. The change is complete when the latest configuration is committed
 * and has no FC_RAFT_OLD_VOTER. Returns 0, FC_RAFT_ENOTLEADER, FC_RAFT_EBUSY, FC_RAFT_EMEMBERS or FC_RAFT_ENOMEM. */
int fc_raft_change_membership(fc_raft *r, const fc_raft_members *new_config);
/* Return the latest configuration in the log, which may be uncommitted. */
const fc_raft_members *fc_raft_members_of(const fc_raft *r);
/* Start a leadership transfer to voter `to`. New proposals are rejected until the transfer completes, or is aborted
 * after election_ms. Returns 0, FC_RAFT_ENOTLEADER, FC_RAFT_EUNKNOWN or FC_RAFT_EBUSY.
 *
 * The leader sends TimeoutNow only once its whole log is committed. If the caller applies committed entries before it
 * sends messages, it can therefore reply to all pending proposals before it loses leadership. */
int fc_raft_transfer_leadership(fc_raft *r, uint64_t to);
/* Return the other voter that is best suited to take over, or 0 if there is none or this is not the leader. That is a
 * ready one (fc_raft_peer.is_ready) if possible, then one that is not leaving, and among equals the one with the
 * longest log. Voters that have not responded for FC_RAFT_PROMPT_HEARTBEATS come last. */
uint64_t fc_raft_best_successor(const fc_raft *r);

/* What makes a member a poor leader. It does not affect elections. */
typedef enum fc_raft_handicap {
    /* It is behind with applying committed entries, as after a restart, and would serve no clients until then. */
    FC_RAFT_APPLYING = 1,
    /* It is about to stop or to be removed, so it would have to transfer leadership again. */
    FC_RAFT_LEAVING = 2,
} fc_raft_handicap;

/* Set this member's fc_raft_handicap flags. Its responses report them to the leader. */
void fc_raft_set_handicaps(fc_raft *r, uint32_t handicaps);
/* Get the replication progress of member `id`. Returns false if this is not the leader or `id` is not a member. */
bool fc_raft_peer_of(const fc_raft *r, uint64_t id, fc_raft_peer *peer);
/* Report that the connection to member `id` broke, so that unacknowledged entries are resent. */
void fc_raft_unreachable(fc_raft *r, uint64_t id);

/* Report that member `id` is alive, but too busy to send messages. That postpones elections and CheckQuorum as a
 * message would, but extends no lease and confirms no read. */
void fc_raft_peer_busy(fc_raft *r, uint64_t id);

/* Encode a configuration as a log entry payload. Returns its length, or -1 if `capacity` is too small. */
int fc_raft_members_write(const fc_raft_members *members, char *p, size_t capacity);
/* Decode a configuration. Returns 0 or FC_RAFT_EFORMAT. */
int fc_raft_members_read(fc_raft_members *members, const char *p, size_t n);
/* Return whether the members `a` and `b` alone are a quorum of this configuration. */
bool fc_raft_members_pair_is_quorum(const fc_raft_members *members, uint64_t a, uint64_t b);

/* --- messages ----------------------------------------------------------------------------------------------------- */

/* Return the next message that is ready to send, or NULL. It is valid until the next call that modifies `r`. */
const fc_raft_message *fc_raft_outgoing(fc_raft *r);
/* Append the encoded message to `out`. Call it right after fc_raft_outgoing. Returns 0 or FC_RAFT_ENOMEM. */
int fc_raft_message_write(const fc_raft *r, const fc_raft_message *m, fc_grow *out);
/* Decode and validate a message; m->entries points into `p`. Returns 0, or FC_RAFT_EFORMAT, after which the caller
 * should close the connection. */
int fc_raft_message_read(fc_raft_message *m, const char *p, size_t n);

/* --- persistence and snapshots ------------------------------------------------------------------------------------ */

typedef struct fc_raft_save {
    uint64_t number;
    fc_raft_state state;
    /* First log index to write. Previously saved entries at or after this index must be discarded. */
    uint64_t first;
    uint64_t last; /* Last log index to write; first - 1 if there are no entries. */
    /* If true, call fsync right after writing this batch, because Raft is waiting for it. Otherwise it may be
     * deferred. */
    bool must_sync;
} fc_raft_save;

/* Fill *save with the next batch to write to disk: the state and entries that have changed since the last call. Returns
 * false if nothing changed, or if FC_RAFT_SAVES batches are still waiting to be synced. Batches must be written in
 * order, but one need not be synced before the next is written. */
bool fc_raft_to_save(fc_raft *r, fc_raft_save *save);
/* Report that the batches returned by fc_raft_to_save, up to sequence number `number`, have reached the OS page cache.
 * The call is optional for batches with `must_sync`. */
void fc_raft_written(fc_raft *r, uint64_t number);
/* Report that the batches returned by fc_raft_to_save, up to sequence number `number`, have been synced to disk. */
void fc_raft_saved(fc_raft *r, uint64_t number);
/* Prepare for a clean shutdown. The next batch from fc_raft_to_save then syncs all entries and records that none is
 * unsynced, so that no power-loss recovery is needed after a reboot. */
void fc_raft_mark_clean(fc_raft *r);
/* Return the entry at `index`; the log owns its payload. REQUIRES: evicted_index < index <= last_log_index. */
fc_raft_entry fc_raft_entry_at(const fc_raft *r, uint64_t index);
uint64_t fc_raft_term_at(const fc_raft *r, uint64_t index);
/* Return the approximate size of the entries after index `after`, up to `upto`. */
uint64_t fc_raft_bytes(const fc_raft *r, uint64_t after, uint64_t upto);
/* Free the oldest entry in memory. Evicted entries form runs, each of which is sent as one message; a new term always
 * starts one. Returns false if out of memory. REQUIRES: evicted_index < written_index. */
bool fc_raft_evict(fc_raft *r, bool starts_run);
/* Discard the entries up to `index`, which a durable snapshot must cover. REQUIRES: index <= commit_index. */
void fc_raft_compact(fc_raft *r, uint64_t index);

/* Get the term and configuration to store with a snapshot taken at `index`.
 * REQUIRES: snapshot_index <= index <= last_log_index. */
void fc_raft_snapshot_meta_at(const fc_raft *r, uint64_t index, uint64_t *term, fc_raft_members *members);
/* Return whether to install a received snapshot that ends at `index` and `term`. This is the case if `index` is above
 * the commit index, and the local log has no entry with that index and term. */
bool fc_raft_needs_snapshot(const fc_raft *r, uint64_t index, uint64_t term);
/* Reset the log to start after an installed snapshot. The caller must persist the snapshot atomically with the state
 * that fc_raft_to_save returns next. Returns 0, or FC_RAFT_EUNKNOWN if the snapshot is obsolete. */
int fc_raft_restore(fc_raft *r, uint64_t index, uint64_t term, const fc_raft_members *members);
/* Report to the leader that a snapshot transfer to member `id` has ended. `index` is the snapshot's index, or 0 if the
 * transfer failed. */
void fc_raft_snapshot_done(fc_raft *r, uint64_t id, uint64_t index);
