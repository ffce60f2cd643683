/* Fault injection: disables individual safety steps to verify that the simulations detect their absence.
 *
 * FC_UNSAFE(step) is the constant 0 in normal builds. With -DFC_TEST_UNSAFE (`make -C cext check VARIANT=unsafe`), it
 * is true for the step that a test_unsafe_*.c program selects. */
#pragma once

typedef enum fc_unsafe_step {
    FC_UNSAFE_NOTHING = 0,
    FC_UNSAFE_LOG_NOT_SYNCED,     /* Injected bug: treat a batch as durable without syncing the log. */
    FC_UNSAFE_LOG_DIR_NOT_SYNCED, /* Injected bug: skip the directory sync after creating a log segment. */
    FC_UNSAFE_LOG_TORN_RECORD,    /* Injected bug: replay a record whose checksum is wrong. */
    FC_UNSAFE_LOG_REMOVED_EARLY,  /* Injected bug: delete log segments before the manifest marks them obsolete. */
    /* Injected bug: install a flushed table without waiting for its writes to reach the write-ahead log. */
    FC_UNSAFE_LOG_NOT_WAITED_FOR,
    FC_UNSAFE_TABLE_NOT_SYNCED, /* Injected bug: add a table to the manifest without syncing the table. */
    FC_UNSAFE_TABLE_DIR_NOT_SYNCED,
    FC_UNSAFE_TABLE_AFTER_MANIFEST, /* Injected bug: sync a table only after adding it to the manifest. */
    FC_UNSAFE_TABLES_REMOVED_EARLY, /* Injected bug: delete tables that the manifest still lists. */
    FC_UNSAFE_MANIFEST_NOT_SYNCED,
    FC_UNSAFE_CURRENT_BEFORE_MANIFEST, /* Injected bug: point CURRENT at a manifest before syncing that manifest. */
    FC_UNSAFE_CURRENT_DIR_NOT_SYNCED,
    FC_UNSAFE_DELETIONS_DROPPED, /* Injected bug: drop tombstones above the last level. */
    FC_UNSAFE_SNAPSHOTS_IGNORED, /* Injected bug: ignore open snapshots during compaction. */
    FC_UNSAFE_CHECKPOINT_NOT_SYNCED,
    /* Marks the end of the injected storage engine bugs. The values from here on inject bugs into Raft. */
    FC_UNSAFE_STEPS,

    FC_UNSAFE_RAFT_VOTE_NOT_SAVED = FC_UNSAFE_STEPS, /* Injected bug: send a vote before it is durable. */
    FC_UNSAFE_RAFT_VOTES_TWICE,                      /* Injected bug: vote twice in one term. */
    /* Injected bug: vote for a candidate whose log is not up-to-date. */
    FC_UNSAFE_RAFT_OLD_LOG_ELECTED,
    /* Injected bug: commit an entry from an earlier term just because a majority stores it (Raft paper, 5.4.2). */
    FC_UNSAFE_RAFT_COUNTS_OLD_TERMS,
    FC_UNSAFE_RAFT_ENTRY_NOT_SAVED, /* Injected bug: acknowledge entries before they are durable. */
    /* Injected bug: count the leader's own copy of an entry towards the quorum before that copy is durable. */
    FC_UNSAFE_RAFT_LEADER_NOT_SAVED,
    FC_UNSAFE_RAFT_PREV_LOG_UNCHECKED, /* Injected bug: skip the AppendEntries consistency check. */
    FC_UNSAFE_RAFT_CONFLICT_KEPT,      /* Injected bug: keep entries that conflict with the leader's. */
    /* Injected bug: let a delayed AppendEntries truncate newer entries. */
    FC_UNSAFE_RAFT_STALE_APPEND_TRUNCATES,
    FC_UNSAFE_RAFT_OLD_TERM_ACCEPTED, /* Injected bug: accept entries from a deposed leader. */
    FC_UNSAFE_RAFT_ONE_MAJORITY,      /* Injected bug: ignore the old voters during joint consensus. */
    FC_UNSAFE_RAFT_LEARNERS_COUNT,    /* Injected bug: count learners towards quorums. */
    FC_UNSAFE_RAFT_CHANGES_OVERLAP,   /* Injected bug: allow concurrent membership changes. */
    FC_UNSAFE_RAFT_READ_UNCONFIRMED,  /* Injected bug: serve reads without confirming leadership. */
    /* Injected bug: serve reads before committing an entry of the current term. */
    FC_UNSAFE_RAFT_READ_TOO_EARLY,
    FC_UNSAFE_RAFT_VOTES_DURING_LEASE, /* Injected bug: vote while the leader's lease may be valid. */
    /* Injected bug: vote right after a restart, although the current leader's lease may still be valid. */
    FC_UNSAFE_RAFT_VOTES_AT_START,
    FC_UNSAFE_RAFT_LEASE_AFTER_TRANSFER, /* Injected bug: keep using the lease after sending TimeoutNow. */
    /* Injected bug: install a snapshot that is older than the commit index. */
    FC_UNSAFE_RAFT_OLD_SNAPSHOT_INSTALLED,
    FC_UNSAFE_RAFT_TRANSFER_UNCOMMITTED, /* Injected bug: transfer leadership with uncommitted proposals. */
    /* Injected bug: commit entries that require fsync before a quorum has synced them to disk. */
    FC_UNSAFE_RAFT_COMMIT_WITHOUT_SYNC,
    /* Injected bug: acknowledge unsynced entries before saving the kernel's boot ID, by which a restart detects a power
     * loss. */
    FC_UNSAFE_RAFT_BOOT_ID_NOT_SAVED,
    /* Injected bug: vote right after a power loss, although this node may have lost entries that it acknowledged. */
    FC_UNSAFE_RAFT_VOTES_AFTER_POWER_LOSS,
    /* Injected bug: keep a follower's match_index after its power loss. */
    FC_UNSAFE_RAFT_POWER_LOSS_IGNORED,
    /* Injected bug: treat a follower as recovered from a power loss before it has regained the entries that it lost. */
    FC_UNSAFE_RAFT_RECOVERED_TOO_EARLY,
    /* Injected bug: a follower trusts a commit index that the leader sent before learning of the follower's power
     * loss. */
    FC_UNSAFE_RAFT_STALE_HEARTBEAT_COMMITS,
    /* Injected bug: after hearing from the leader, a follower refuses to vote only for the length of its own election
     * timeout, although the leader's lease may last longer. */
    FC_UNSAFE_RAFT_OWN_TIMEOUT,
    /* Injected bug: after a restart, forget how long the leader's lease requires this node to withhold votes. */
    FC_UNSAFE_RAFT_PROMISE_FORGOTTEN,
    FC_UNSAFE_RAFT_STEPS,
} fc_unsafe_step;

#ifdef FC_TEST_UNSAFE
extern fc_unsafe_step fc_unsafe_now; /* The safety step to omit. The test program defines this variable. */
#define FC_UNSAFE(step) (fc_unsafe_now == (step))
#else
#define FC_UNSAFE(step) 0
#endif
