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

    FC_UNSAFE_RAFT_VOTE_NOT_SAVED = FC_UNSAFE_STEPS, /* a vote leaves before it is on the disk */
    FC_UNSAFE_RAFT_VOTES_TWICE,                      /* in one term */
    FC_UNSAFE_RAFT_OLD_LOG_ELECTED,                  /* whose log may lack what is committed */
    FC_UNSAFE_RAFT_COUNTS_OLD_TERMS,                 /* an entry of an earlier term is committed by counting */
    FC_UNSAFE_RAFT_ENTRY_NOT_SAVED,                  /* a follower answers before its disk does */
    FC_UNSAFE_RAFT_LEADER_NOT_SAVED,                 /* a leader counts itself before its disk has it */
    FC_UNSAFE_RAFT_ENTRY_BEFORE_UNCHECKED,
    FC_UNSAFE_RAFT_CONFLICT_KEPT,   /* entries that differ from the leader's */
    FC_UNSAFE_RAFT_CUT_BY_REPEATED, /* a message that came late cuts off what came after it */
    FC_UNSAFE_RAFT_OLD_TERM_HEARD,  /* a deposed leader's entries are taken */
    FC_UNSAFE_RAFT_ONE_MAJORITY,    /* of the new voters alone, while both sets count */
    FC_UNSAFE_RAFT_LEARNERS_COUNT,
    FC_UNSAFE_RAFT_CHANGES_OVERLAP,     /* a second change of members before the first is done */
    FC_UNSAFE_RAFT_READ_UNCONFIRMED,    /* by a leader who may have been deposed */
    FC_UNSAFE_RAFT_READ_TOO_EARLY,      /* before the leader knows what his predecessors committed */
    FC_UNSAFE_RAFT_LEADER_UNHEEDED,     /* votes while a leader is heard, whose lease may hold */
    FC_UNSAFE_RAFT_VOTES_AT_START,      /* having forgotten that a leader was heard just before */
    FC_UNSAFE_RAFT_LEASE_AFTER_HANDING, /* another may lead by then */
    FC_UNSAFE_RAFT_OLD_BASE_TAKEN,      /* a snapshot from before what is committed here */
    FC_UNSAFE_RAFT_HANDS_DOUBTS,        /* a planned hand-over before all that was proposed is committed */
    FC_UNSAFE_RAFT_QUICK_CARRIES,       /* an entry that needs flushing counts where it is not flushed */
    FC_UNSAFE_RAFT_QUICK_UNMARKED,      /* acknowledged before the disk says that a loss of power matters */
    FC_UNSAFE_RAFT_FORGOT_AND_VOTES,    /* who lost power votes at once */
    FC_UNSAFE_RAFT_FORGOT_UNNOTICED,    /* a leader counts what a member had before he lost power */
    FC_UNSAFE_RAFT_WHOLE_TOO_EARLY,     /* before he has all that he may have acknowledged */
    FC_UNSAFE_RAFT_HEARD_BEFORE_LOSS,   /* a heartbeat commits what was here before a loss of power */
    FC_UNSAFE_RAFT_OWN_TIMEOUT,         /* a follower withholds its vote for its own timeout, not for the leader's */
    FC_UNSAFE_RAFT_PROMISE_FORGOTTEN,   /* the same, but only after a restart */
    FC_UNSAFE_RAFT_STEPS,
} fc_unsafe_step;

#ifdef FC_TEST_UNSAFE
extern fc_unsafe_step fc_unsafe_now; /* the test's */
#define FC_UNSAFE(step) (fc_unsafe_now == (step))
#else
#define FC_UNSAFE(step) 0
#endif

#endif
