/* fc/base/unsafe.h - safety steps that a test may leave out, to show that its crashes would notice.
 *
 * FC_UNSAFE(step) is false, and the compiler removes what hangs on it. In a library built with -DFC_TEST_UNSAFE
 * (`make -C cext check VARIANT=unsafe`) it is true for the step that cext/test/test_unsafe_*.c have named, which
 * require that each one is caught.
 */
#ifndef FC_BASE_UNSAFE_H
#define FC_BASE_UNSAFE_H

typedef enum fc_unsafe_step {
    FC_UNSAFE_NOTHING = 0,
    FC_UNSAFE_LOG_NOT_SYNCED,        /* a batch counts as durable when it was written */
    FC_UNSAFE_LOG_FOLDER_NOT_SYNCED, /* a new segment's name may be lost */
    FC_UNSAFE_LOG_TORN_RECORD,       /* a record whose checksum is wrong is replayed */
    FC_UNSAFE_LOG_GIVEN_UP_EARLY,    /* before the manifest says that it is not needed */
    FC_UNSAFE_LOG_NOT_WAITED_FOR,    /* a table is installed whose batches may be half in the log */
    FC_UNSAFE_TABLE_NOT_SYNCED,      /* before the manifest names it */
    FC_UNSAFE_TABLE_FOLDER_NOT_SYNCED,
    FC_UNSAFE_TABLE_AFTER_MANIFEST, /* the manifest names a table that is synced afterwards */
    FC_UNSAFE_TABLES_REMOVED_EARLY, /* before the manifest says so */
    FC_UNSAFE_MANIFEST_NOT_SYNCED,
    FC_UNSAFE_CURRENT_BEFORE_MANIFEST, /* CURRENT names a manifest that is synced afterwards */
    FC_UNSAFE_CURRENT_FOLDER_NOT_SYNCED,
    FC_UNSAFE_DELETIONS_DROPPED,   /* above the last level */
    FC_UNSAFE_SNAPSHOTS_FORGOTTEN, /* by compaction */
    FC_UNSAFE_CHECKPOINT_NOT_SYNCED,
    FC_UNSAFE_STEPS, /* of the store */

    FC_UNSAFE_RAFT_VOTE_NOT_SAVED = FC_UNSAFE_STEPS, /* Send a vote before it is durable. */
    FC_UNSAFE_RAFT_VOTES_TWICE,                      /* Vote twice in one term. */
    FC_UNSAFE_RAFT_OLD_LOG_ELECTED,                  /* Vote for a candidate whose log is not up-to-date. */
    FC_UNSAFE_RAFT_COUNTS_OLD_TERMS,                 /* Commit an earlier term's entry by counting replicas. */
    FC_UNSAFE_RAFT_ENTRY_NOT_SAVED,                  /* Acknowledge entries before they are durable. */
    FC_UNSAFE_RAFT_LEADER_NOT_SAVED,                 /* Count the leader's entries before they are durable. */
    FC_UNSAFE_RAFT_PREV_LOG_UNCHECKED,               /* Skip the AppendEntries consistency check. */
    FC_UNSAFE_RAFT_CONFLICT_KEPT,                    /* Keep entries that conflict with the leader's. */
    FC_UNSAFE_RAFT_STALE_APPEND_TRUNCATES,           /* Let a delayed AppendEntries truncate newer entries. */
    FC_UNSAFE_RAFT_OLD_TERM_ACCEPTED,                /* Accept entries from a deposed leader. */
    FC_UNSAFE_RAFT_ONE_MAJORITY,                     /* Ignore the old voters during joint consensus. */
    FC_UNSAFE_RAFT_LEARNERS_COUNT,                   /* Count learners towards quorums. */
    FC_UNSAFE_RAFT_CHANGES_OVERLAP,                  /* Allow concurrent membership changes. */
    FC_UNSAFE_RAFT_READ_UNCONFIRMED,                 /* Serve reads without confirming leadership. */
    FC_UNSAFE_RAFT_READ_TOO_EARLY,                   /* Serve reads before committing an entry of the current term. */
    FC_UNSAFE_RAFT_VOTES_DURING_LEASE,               /* Vote while the leader's lease may be valid. */
    FC_UNSAFE_RAFT_VOTES_AT_START,                   /* Vote right after a restart, ignoring a possible lease. */
    FC_UNSAFE_RAFT_LEASE_AFTER_TRANSFER,             /* Keep using the lease after sending TimeoutNow. */
    FC_UNSAFE_RAFT_OLD_SNAPSHOT_INSTALLED,           /* Install a snapshot that is older than the commit index. */
    FC_UNSAFE_RAFT_TRANSFER_UNCOMMITTED,             /* Transfer leadership with uncommitted proposals. */
    FC_UNSAFE_RAFT_COMMIT_WITHOUT_SYNC,              /* Commit regular entries before a quorum has synced them. */
    FC_UNSAFE_RAFT_BOOT_ID_NOT_SAVED,                /* Acknowledge unsynced entries before the boot ID is durable. */
    FC_UNSAFE_RAFT_VOTES_AFTER_POWER_LOSS,           /* Vote right after a power loss. */
    FC_UNSAFE_RAFT_POWER_LOSS_IGNORED,               /* Keep a follower's match_index after its power loss. */
    FC_UNSAFE_RAFT_RECOVERED_TOO_EARLY,              /* End power-loss recovery before the log is restored. */
    FC_UNSAFE_RAFT_STALE_HEARTBEAT_COMMITS,          /* Trust a commit index sent before a power loss. */
    FC_UNSAFE_RAFT_OWN_TIMEOUT,                      /* Withhold votes for the local timeout, not the leader's. */
    FC_UNSAFE_RAFT_PROMISE_FORGOTTEN,                /* Lose the leader's lease duration on restart. */
    FC_UNSAFE_RAFT_STEPS,
} fc_unsafe_step;

#ifdef FC_TEST_UNSAFE
extern fc_unsafe_step fc_unsafe_now; /* the test's */
#define FC_UNSAFE(step) (fc_unsafe_now == (step))
#else
#define FC_UNSAFE(step) 0
#endif

#endif
