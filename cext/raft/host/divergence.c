/* Recovery of a state machine that has applied entries which are not in the committed log. There are two cases:
 *
 * If the entries were never committed, the state machine is restored from the local snapshot, and the log is replayed.
 *
 * If they were committed, but a quorum lost them in a power failure, the Raft core has already discarded the local log,
 * and the leader sends a snapshot. */
#include <errno.h>

#include "internal.h"

bool raft_has_diverged(const group *g) { return g->diverged || g->last_applied > fc_raft_status_of(g->r).commit_index; }

void fc_raft_group_rollback(group *g)
{
    g->diverged = !g->failed;
    raft_group_schedule(g);
}

/* Start restoring the state machine from this node's own snapshot, to undo entries that were applied but not committed.
 * Returns false if the restore cannot start yet and must be retried. */
static bool begin_rollback(group *g)
{
    fc_raft_status s = fc_raft_status_of(g->r);
    fc_raft_snapshot_meta snapshot = {.index = s.snapshot_index};
    fc_raft_snapshot_meta_at(g->r, snapshot.index, &snapshot.term, &snapshot.members);
    if (g->has_snapshot && !(g->rollback_reader = g->ops->snapshot_open(g->owner, &snapshot)))
        return false;
    if (snapshot.index < s.snapshot_index || snapshot.index > s.commit_index ||
        g->ops->receive_begin(g->owner, &snapshot) < 0) {
        raft_rollback_end(g);
        return false;
    }
    g->snapshot_in = (snapshot_in){.snapshot = snapshot, .from = g->h->o.id};
    return true;
}

void raft_rollback_end(group *g)
{
    if (g->rollback_reader)
        g->ops->snapshot_close(g->owner, g->rollback_reader);
    g->rollback_reader = NULL;
}

void raft_rollback_step(group *g)
{
    snapshot_in *t = &g->snapshot_in;
    if (!g->diverged || !fc_raft_status_of(g->r).snapshot_index || (!t->snapshot.index && !begin_rollback(g)))
        return;
    while (t->from == g->h->o.id && !t->complete && t->received - t->acked < SNAPSHOT_WINDOW) {
        char chunk[SNAPSHOT_CHUNK];
        int64_t n = g->rollback_reader
                        ? g->ops->snapshot_read(g->owner, g->rollback_reader, t->received, chunk, sizeof chunk)
                        : 0;
        if (n == -EAGAIN)
            return;
        uint64_t at = t->received;
        t->received += n > 0 ? (uint64_t)n : 0;
        t->complete = n == 0;
        if (n < 0 || g->ops->receive_chunk(g->owner, at, chunk, (size_t)n, t->complete) < 0)
            fc_raft_group_snapshot_reject(g);
    }
}
